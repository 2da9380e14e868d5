"""Offers each copied table as a view, in which the use of a mixed column or field fails.

In the view, a mixed column `owner` is an expression that raises an error. DuckDB evaluates it only
if the result depends on it, also in a relation that was derived later. The values are in
`owner_json`. A struct with a mixed field is such a column too, and its other fields work
under `data_json`.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from concoord._client.sql.statements import quoted

if TYPE_CHECKING:
    from collections.abc import Collection

    from duckdb import DuckDBPyConnection, DuckDBPyRelation

    from concoord._client.sql.copied_tables import Mixture, Table
    from concoord._client.sql.references import References

_BUFFER_BYTES_MIN = 1 << 20


def create(
    connection: DuckDBPyConnection,
    table: Table,
    references: References | None,
    as_times: Collection[str],
    *,
    reads_file: bool,
) -> None:
    """Create or replace the view of a table.

    `references` is `None` if no table has a mixture. The columns `as_times` have only NULL, and get
    the type of a time. A view that reads no file has only the types.
    """
    types = {name: "TIMESTAMP" if name in as_times else it for name, it in table.columns.items()}
    types |= {it.odd_column: "VARCHAR" for it in table.mixtures}
    if reads_file:
        rows = connection.read_json(
            table.path,
            format="newline_delimited",
            records="true",
            columns=types,
            maximum_object_size=table.line_bytes_max + _BUFFER_BYTES_MIN,
            hive_partitioning=False,
        )
    else:
        nulls = (f"NULL::{it} AS {quoted(name)}" for name, it in types.items())
        rows = connection.sql(f"SELECT {', '.join(nulls)}")
    if references and table.mixtures:
        rows = rows.project(", ".join(_guarded_columns(table, references)))
    rows.create_view(table.name)


def show_as_json(
    relation: DuckDBPyRelation, tables: list[Table], references: References
) -> DuckDBPyRelation:
    """Put the JSON in the place of each mixed column that only `*` has selected."""
    names = relation.columns
    positions = list(range(len(names)))
    mixtures = (it for table in tables for it in table.mixtures if _is_only_in_star(it, references))
    for name, json_name in {it.name: it.json_column for it in mixtures}.items():
        if names.count(name) == names.count(json_name) == 1:
            positions.remove(names.index(json_name))
            positions[positions.index(names.index(name))] = names.index(json_name)
    if len(positions) == len(names):
        return relation
    return relation.project(", ".join(f"#{at + 1} AS {quoted(names[at])}" for at in positions))


def mentions(query: str, name: str) -> bool:
    """Return whether a query has this word anywhere, and so may use a column with this name."""
    return re.search(rf"(?<!\w){re.escape(name)}(?!\w)", query, re.IGNORECASE) is not None


def _guarded_columns(table: Table, references: References) -> list[str]:
    columns = {name: quoted(name) for name in table.columns}
    # These come last, so that `ORDER BY 2` can't reach JSON in place of a mixed column.
    further = []
    for it in table.mixtures:
        columns[it.column] = f"{_error(it)}::VARCHAR AS {quoted(it.name)}"
        if _is_only_in_star(it, references) or references.has(it.json_column):
            further.append(f"{quoted(it.column)} AS {quoted(it.json_column)}")
        if references.has(it.odd_column):
            further.append(quoted(it.odd_column))
    return [*columns.values(), *further]


def _is_only_in_star(mixture: Mixture, references: References) -> bool:
    # After `* EXCLUDE (owner)`, the values must not appear under another name.
    return references.has_plain_star and not references.has(mixture.name)


def _error(mixture: Mixture) -> str:
    message = mixture.message.replace("'", "''")
    return f"error('{message}')"
