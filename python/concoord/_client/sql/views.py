"""Offers each copied table as a view, in which the use of a mixed column or field fails.

The file has a mixed column `owner` as JSON, under the name `owner_json`. In the view, `owner` is an
expression that raises an error. DuckDB evaluates it only if the result depends on it, also in a
relation that was derived later. In a struct, a mixed field has only the name with `_json`, so no
expression can reach it by its own name.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from concoord._client.sql.statements import quoted

if TYPE_CHECKING:
    from collections.abc import Collection

    from duckdb import DuckDBPyConnection, DuckDBPyRelation

    from concoord._client.sql.copied_tables import Mixture, Table

_BUFFER_BYTES_MIN = 1 << 20

_ALL_COLUMNS = re.compile(r"\bcolumns\s*\(", re.IGNORECASE)
"""Finds `COLUMNS(...)`, which computes with columns that it does not name."""


def create(
    connection: DuckDBPyConnection, table: Table, text: str, as_times: Collection[str] = ()
) -> None:
    """Create or replace the view of a table.

    `text` is the query with its parameters. The columns `as_times` have only NULL, and get the type
    of a time.
    """
    types = {name: "TIMESTAMP" if name in as_times else it for name, it in table.columns.items()}
    rows = connection.read_json(
        table.path,
        format="newline_delimited",
        records="true",
        columns=types | {it.odd_column: "VARCHAR" for it in table.mixtures},
        maximum_object_size=table.line_bytes_max + _BUFFER_BYTES_MIN,
        hive_partitioning=False,
    )
    if table.mixtures:
        rows = rows.project(", ".join(_guarded_columns(table, text)))
    rows.create_view(table.name)


def show_as_json(relation: DuckDBPyRelation, tables: list[Table], text: str) -> DuckDBPyRelation:
    """Put the JSON in the place of each mixed column that only `*` has selected."""
    names = relation.columns
    positions = list(range(len(names)))
    for mixture in (it for table in tables for it in table.mixtures):
        is_selected = names.count(mixture.name) == names.count(mixture.column) == 1
        if is_selected and not mixture.is_field and not mentions(text, mixture.name):
            positions.remove(names.index(mixture.column))
            positions[positions.index(names.index(mixture.name))] = names.index(mixture.column)
    if len(positions) == len(names):
        return relation
    return relation.project(", ".join(f"#{at + 1} AS {quoted(names[at])}" for at in positions))


def mentions(text: str, name: str, *, after: str = r"(?<!\w)") -> bool:
    """Return whether a query has this name, also in quotes or in a text."""
    return re.search(rf"{after}{re.escape(name)}(?!\w)", text, re.IGNORECASE) is not None


def _guarded_columns(table: Table, text: str) -> list[str]:
    columns = {name: quoted(name) for name in table.columns}
    # These come last, so that `ORDER BY 2` can't reach JSON in place of a mixed column.
    further = [it.odd_column for it in table.mixtures if mentions(text, it.odd_column)]
    for mixture in table.mixtures:
        column = quoted(mixture.column)
        if not mixture.is_field:
            columns[mixture.column] = f"{_error(mixture)}::VARCHAR AS {quoted(mixture.name)}"
            # After `* EXCLUDE (owner)`, the values must not appear under another name.
            may_show = not mentions(text, mixture.name) and not _ALL_COLUMNS.search(text)
            if may_show or mentions(text, mixture.column):
                further.append(mixture.column)
        elif mentions(text, mixture.name, after=r"""[.'"/]\s*"""):
            # `data->>'cents'` would give NULL for the missing field.
            guarded = f"CASE WHEN {_error(mixture)}::BOOLEAN THEN {column} END"
            columns[mixture.column] = f"{guarded} AS {column}"
    return [*columns.values(), *map(quoted, dict.fromkeys(further))]


def _error(mixture: Mixture) -> str:
    message = mixture.message.replace("'", "''")
    return f"error('{message}')"
