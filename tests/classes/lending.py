"""Hosted classes that use all options of indexes. A test changes them through `Desk`."""

import concoord


class Author:
    def touch(self):
        concoord.emit("touched")


class Publisher:
    def touch(self):
        pass

    def close(self):
        concoord.remove_self()


class Book:
    by_author = concoord.Index("author", "year", references=Author, on_remove="cascade")
    by_original = concoord.Index("original", references="Book", on_remove="cascade")
    by_publisher = concoord.Index("publisher", references=Publisher)
    by_tag = concoord.Index(concoord.each("tags"), "year")
    by_room = concoord.Index("room", concoord.each("tags"), "year", keep_none=True)
    by_code = concoord.Index(concoord.each("codes"), unique=True)
    by_title = concoord.Index("title", "room", keep_none=True)

    def __init__(self):
        self.author = self.original = self.publisher = None
        self.year = self.room = self.title = None
        self.tags = []
        self.codes = ()

    def set(self, **fields):
        vars(self).update(fields)
        concoord.emit("set")

    @concoord.readonly
    def shown(self, *viewers):
        return self.title, *viewers


class Loan:
    """A child of a book, with a removal hook that does what the test has chosen."""

    by_book = concoord.Index("book", references=Book, on_remove="cascade")

    def __init__(self):
        self.book = self.on_removal = None

    def set(self, book, on_removal=None):
        self.book = book
        self.on_removal = on_removal

    @concoord.atomic
    def __concoord_removing__(self):
        concoord.get(Desk, "returns").note(concoord.object_name())
        match self.on_removal:
            case "refuse":
                raise concoord.exception.RefusedError("no")
            case "move", other, book:
                concoord.get(Loan, other).set(book)
            case "touch", author:
                concoord.get(Author, author).touch()
            case "remove", other:
                concoord.remove(concoord.get(Book, other))


class Desk:
    __concoord_needs__ = Loan, Book, Author

    def __init__(self):
        self.notes = []

    def note(self, text):
        self.notes.append(text)

    @concoord.readonly
    def read_notes(self):
        return self.notes

    @concoord.atomic
    def run(self, steps):
        for action, cls, name, *fields in steps:
            found = concoord.get(globals()[cls], name)
            match action:
                case "touch":
                    found.touch()
                case "set":
                    found.set(**fields[0])
                case "remove":
                    concoord.remove(found)
                case "fail":
                    raise ZeroDivisionError

    @concoord.atomic
    def run_and_look(self, steps):
        """Return what a search finds before the changes of the steps are saved."""
        self.run(steps)
        return {it.name: it.fields for it in concoord.find(Book, fields=True)}, concoord.count(Book)

    def remove_later(self, author):
        concoord.call_later(1, "run", [("remove", "Author", author)])

    @concoord.atomic
    def write(self, author, start, stop):
        for number in range(start, stop):
            concoord.get(Book, f"{author} {number}").set(author=author, year=number)

    @concoord.readonly
    def feed(self, authors, tag):
        search = Book.by_author, concoord.any_of(authors)
        where = [(Book.by_tag, tag)]
        rows = concoord.find(*search, where=where, offset=1, call="shown", args=("me",))
        years = concoord.distinct(*search, where=where)
        return [it.result for it in rows], concoord.count(*search, where=where), years
