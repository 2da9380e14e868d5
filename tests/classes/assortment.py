"""Indexed products and a diary of items. The soak test edits this file for its upgrades."""

from __future__ import annotations

import concoord

SCHEMA = 0
"""The number of migrations. Objects and items count them too, so a missed or repeated one shows."""


class Product:
    """An object with two indexes."""

    __concoord_explicit__ = True
    by_code = concoord.Index("code", unique=True)
    by_shelf = concoord.Index("shelf", "price")

    def __init__(self, code: int, shelf: int, price: int) -> None:
        self.code, self.shelf, self.price, self.schema = code, shelf, price, SCHEMA

    def change(self, code: int, shelf: int, price: int) -> None:
        self.code, self.shelf, self.price = code, shelf, price

    @concoord.readonly
    def read(self) -> tuple[int, int, int]:
        assert self.schema == SCHEMA, (self.schema, SCHEMA)
        return self.code, self.shelf, self.price

    def __dormant_migrate__(self) -> None:
        self.schema += 1


class Diary:
    """Texts in a `SortedDict`."""

    def __init__(self) -> None:
        self.entries = concoord.SortedDict()

    @concoord.atomic
    def write(self, key: int, text: str, deleted: int | None) -> int:
        """Insert one item, delete another, and return the length."""
        self.entries[key] = SCHEMA, text
        if deleted is not None:
            self.entries.pop(deleted, None)
        return len(self.entries)

    @concoord.readonly
    def page(self, start: int, limit: int) -> list[tuple[int, str]]:
        items = self.entries.items(start=start, limit=limit)
        assert all(schema == SCHEMA for _, (schema, _) in items), (items, SCHEMA)
        return [(key, text) for key, (_, text) in items]

    @concoord.readonly
    def edition(self) -> str:
        return "edition 0"

    @staticmethod
    def __dormant_migrate_item__(_attribute: str, _key: int, value: tuple) -> tuple[int, str]:
        schema, text = value
        return schema + 1, text
