"""Finds the columns that a query names, in DuckDB's parse tree."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

    from duckdb import DuckDBPyConnection

_STAR_PARTS = (
    "relation_name",
    "exclude_list",
    "qualified_exclude_list",
    "replace_list",
    "rename_list",
)
"""The parts of a `*` that name columns."""


class References:
    """The names in a query. Each part of `book.data.cents` is one."""

    def __init__(self, connection: DuckDBPyConnection, query: str) -> None:
        """Parse a query."""
        ((text,),) = connection.execute("SELECT json_serialize_sql(?)", [query]).fetchall()
        tree = json.loads(text)
        nodes = list(nodes_in(tree))
        stars = [it for it in nodes if it.get("class") == "STAR"]
        paths = [it["column_names"] for it in nodes if it.get("class") == "COLUMN_REF"]
        in_stars = _parts([star.get(part) for star in stars for part in _STAR_PARTS])
        paths += [[it] for it in in_stars if isinstance(it, str)]
        self._names = {name.lower() for path in paths for name in path}
        self.has_plain_star = bool(stars) and not any(it["columns"] for it in stars)
        """Whether the query has a `*`, and no `COLUMNS`, which computes with what it selects.

        DuckDB gives no tree for a statement such as `PIVOT`, so that has neither stars nor names.
        """

    def has(self, column: str) -> bool:
        """Return whether the query may name this column."""
        return column.lower() in self._names


def nodes_in(tree: Any) -> Iterator[dict[str, Any]]:
    """Yield the objects in a tree of JSON, at any depth."""
    return (it for it in _parts(tree) if isinstance(it, dict))


def _parts(node: Any) -> Iterator[Any]:
    left = [node]
    while left:
        yield (part := left.pop())
        if isinstance(part, dict | list):
            left += part.values() if isinstance(part, dict) else part
