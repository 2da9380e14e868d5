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
    """The dotted names in a query, such as `book.data.cents`."""

    def __init__(self, connection: DuckDBPyConnection, query: str) -> None:
        """Parse a query."""
        ((text,),) = connection.execute("SELECT json_serialize_sql(?)", [query]).fetchall()
        tree = json.loads(text)
        nodes = [it for it in _parts(tree) if isinstance(it, dict)]
        stars = [it for it in nodes if it.get("class") == "STAR"]
        paths = [it["column_names"] for it in nodes if it.get("class") == "COLUMN_REF"]
        in_stars = _parts([star.get(part) for star in stars for part in _STAR_PARTS])
        paths += [[it] for it in in_stars if isinstance(it, str)]
        self._paths = [[name.lower() for name in path] for path in paths]
        self.has_plain_star = bool(stars) and not any(it["columns"] for it in stars)
        """Whether the query has a `*`, and no `COLUMNS`, which computes with what it selects.

        DuckDB gives no tree for a statement such as `PIVOT`, so that has neither stars nor names.
        """

    def fields_of(self, column: str) -> set[str | None]:
        """Return the fields that the query reads of a column, and `None` if it uses the whole."""
        return {
            following
            for path in self._paths
            for name, following in zip(path, [*path[1:], None], strict=True)
            if name == column.lower()
        }


def _parts(node: Any) -> Iterator[Any]:
    left = [node]
    while left:
        yield (part := left.pop())
        if isinstance(part, dict | list):
            left += part.values() if isinstance(part, dict) else part
