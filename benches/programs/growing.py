"""The classes of `growth`. Two have the same methods: one for items, and one for objects."""

import concoord

TEXT, PAGE = "x" * 100, 20


class Items:
    """Has an item for each key."""

    def __init__(self) -> None:
        """Start without items."""
        self.items = concoord.SortedDict[int, str]()

    @concoord.atomic
    def insert(self, *keys: int) -> None:
        """Add items."""
        for key in keys:
            self.items[key] = TEXT

    @concoord.atomic
    def delete(self, *keys: int) -> None:
        """Delete items."""
        for key in keys:
            del self.items[key]

    @concoord.readonly
    def look_up(self, key: int) -> str:
        """Return the text of a key."""
        return self.items[key]

    @concoord.readonly
    def page(self, key: int) -> list[str]:
        """Return the texts from a key on."""
        return self.items.values(start=key, limit=PAGE)


class Note:
    """An object with an index."""

    __concoord_explicit__ = True
    by_key = concoord.Index("key", unique=True)
    # The upgrade adds: by_rank = concoord.Index("rank")

    def __init__(self, key: int) -> None:
        """Take a rank whose order is not that of the keys."""
        self.key, self.rank, self.text = key, pow(key, 3, 1_000_000_007), TEXT

    @concoord.readonly
    def read(self) -> str:
        """Return the text."""
        return self.text


class Objects:
    """Has a `Note` for each key."""

    __concoord_needs__ = (Note,)

    @concoord.atomic
    def insert(self, *keys: int) -> None:
        """Create objects."""
        for key in keys:
            concoord.create(concoord.get(Note, f"{key:012}"), key)

    @concoord.atomic
    def delete(self, *keys: int) -> None:
        """Remove objects."""
        for key in keys:
            concoord.remove(concoord.get(Note, f"{key:012}"))

    @concoord.readonly
    def look_up(self, key: int) -> str:
        """Return the text of a key."""
        return concoord.find(Note.by_key, key, call="read")[0].result

    @concoord.readonly
    def page(self, key: int) -> list[str]:
        """Return the texts from a key on."""
        return [it.result for it in concoord.find(Note.by_key, start=key, limit=PAGE, call="read")]
