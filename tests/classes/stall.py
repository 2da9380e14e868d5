"""A hosted class with a method that never returns."""


class Stall:
    def __init__(self):
        self.notes = []

    def note(self, text):
        self.notes.append(text)
        return list(self.notes)

    def hang(self):
        self.notes.append("hang")
        while True:
            pass
