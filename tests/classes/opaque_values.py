"""One object has a value that pickles itself, and another one uses its copy."""

import concoord


class Shelf:
    def put(self, module, expression):
        self.value = eval(expression, vars(__import__(module)))


class Borrower:
    @concoord.atomic
    def use(self, name, statement, *, is_kept=False):
        copied = concoord.get(Shelf, name).value
        exec(statement, {"it": copied})
        if is_kept:
            concoord.get(Borrower, "keeper").keep(copied)

    def keep(self, value):
        self.kept = value
