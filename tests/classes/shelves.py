"""Objects with indexes and items, which follow the instructions of a seeded test."""

import concoord


class Shelf:
    by_code = concoord.Index("code", unique=True)
    by_place = concoord.Index("room", "data.height", keep_none=False)

    def __init__(self):
        self.code, self.room, self.data = None, "hall", {"height": None}
        self.books = concoord.SortedDict()
        self.boxes = {"old": concoord.SortedDict({0: [0]})}
        self.loose = {}

    def __concoord_migrate__(self):
        if self.loose:
            self.boxes["old"], self.loose = concoord.SortedDict(self.loose), {}

    @staticmethod
    def __concoord_migrate_item__(attribute, _key, value):
        value.append(attribute)

    def plain(self, steps):
        return [getattr(self, f"_{name}")(*arguments) for name, *arguments in steps]

    atomic = concoord.atomic(plain)

    @concoord.readonly
    def contents(self):
        both = self.books, self.boxes["old"]
        return [(len(it), list(it.items())) for it in both]

    def _put(self, key, value):
        self.books[key] = held = []
        held.append(value)

    def _append(self, key, value):
        self.books.get(key, []).append(value)

    def _pop(self, key):
        return self.books.pop(key, None) is not None

    def _page(self, start, stop, reverse, limit):
        return repr(self.books.items(start=start, stop=stop, reverse=reverse, limit=limit))

    def _count(self, start, stop):
        return self.books.count(start=start, stop=stop)

    def _cut(self, start, stop, limit):
        return self.books.delete_range(start=start, stop=stop, limit=limit)

    def _clear(self):
        self.books.clear()

    def _replace(self):
        self.books = concoord.SortedDict()

    def _swap(self):
        self.books, self.boxes["old"] = self.boxes["old"], self.books

    def _loosen(self, keys):
        self.loose = {key: [] for key in keys}

    def _label(self, code, room, height):
        self.code, self.room, self.data["height"] = code, room, height

    def _fail(self):
        raise ZeroDivisionError

    def _nested(self, key, steps):
        """Change an item after an undo, through a reference from before it."""
        held = self.books.get(key, [])
        try:
            return self.atomic(steps)
        except ZeroDivisionError:
            held.append("undone")

    def _inner(self, name, method, steps):
        try:
            return getattr(concoord.get(Shelf, name), method)(steps)
        except (ZeroDivisionError, ValueError, TypeError) as error:
            return type(error).__name__

    def _remove(self, name):
        return concoord.remove(concoord.get(Shelf, name))

    def _find(self, room):
        return [row.name for row in concoord.find(Shelf.by_place, room)]
