"""Keeps DuckDB from rounding decimals in silence.

A sum or a product has 38 digits. If `coalesce`, `CASE` or `UNION` combines it with a decimal that
has more digits after the point, DuckDB rounds that decimal. So the columns share one scale, and a
query whose plan still has such a cast fails.
"""

from __future__ import annotations

import json
import re
from decimal import Decimal
from typing import TYPE_CHECKING, Any

import duckdb

from concoord._client.sql.references import nodes_in

if TYPE_CHECKING:
    from concoord._client.sql.copied_tables import Table

_DIGITS_MAX = 38

_SHARED_SCALE_MAX = 9
"""A longer scale is not shared, since it would leave no room for products."""

_TYPE = re.compile(r'"[^"]*"|DECIMAL\((\d+),(\d+)\)')
"""Finds the width and the scale of a decimal. It matches a quoted name only to skip it."""


def scales_in(tables: list[Table]) -> set[int]:
    """Return the scales of all decimals in these tables."""
    types = (it for table in tables for it in table.columns.values())
    return {int(scale) for it in types for _, scale in _TYPE.findall(it) if scale}


def with_one_scale(tables: list[Table]) -> list[Table]:
    """Give all decimals the same number of digits after the point, where that fits."""
    shared = max((it for it in scales_in(tables) if it <= _SHARED_SCALE_MAX), default=0)

    def widened(found: re.Match[str]) -> str:
        if not found[1] or int(found[2]) > shared:
            return found[0]
        width = int(found[1]) - int(found[2]) + shared
        return f"DECIMAL({width},{shared})" if width <= _DIGITS_MAX else found[0]

    return [
        table._replace(columns={name: _TYPE.sub(widened, it) for name, it in table.columns.items()})
        for table in tables
    ]


def refuse_rounding(connection: duckdb.DuckDBPyConnection, query: str, params: object) -> None:
    """Raise if DuckDB would round a decimal to a type that the query does not name.

    DuckDB describes a plan only if its views read no files.
    """
    typed = _with_numbers(connection, query, params)
    describe = "SELECT json_serialize_plan(?, optimize := false)"
    ((plan,),) = connection.execute(describe, [typed]).fetchall()
    named = {int(it) for it in re.findall(rf"\(\s*{_DIGITS_MAX}\s*,\s*(\d+)\s*\)", query)}
    casts = (it for it in nodes_in(json.loads(plan)) if it.get("type") == "OPERATOR_CAST")
    for cast in casts:
        types = zip(_types(cast["arguments"]), _types(cast["return_type"]), strict=False)
        for (_, scale), (width, rounded) in types:
            if width == _DIGITS_MAX and rounded < scale and rounded not in named:
                raise duckdb.InvalidInputException(
                    f"the query combines decimals with {rounded} and {scale} digits after the "
                    f"point, and DuckDB would round them to {rounded}.\nCast each of them to one "
                    f"type, as in coalesce(a::DECIMAL(38, {scale}), b::DECIMAL(38, {scale}))."
                )


def _types(tree: Any) -> list[tuple[int, int]]:
    """Return the width and the scale of each decimal in a part of a plan."""
    decimals = (it for it in nodes_in(tree) if it.get("type") == "DECIMAL_TYPE_INFO")
    return [(it["width"], it["scale"]) for it in decimals]


def _with_numbers(connection: duckdb.DuckDBPyConnection, query: str, params: object) -> str:
    """Replace each parameter that is a number by a value of its type, which the plan needs."""
    if isinstance(params, list | tuple):
        params = dict(enumerate(params, 1))
    if not isinstance(params, dict):
        return query
    values = {str(name).lower(): it for name, it in params.items()}
    ((tree,),) = connection.execute("SELECT json_serialize_sql(?)", [query]).fetchall()
    places = {
        (it["query_location"], it["query_location_length"]): values.get(it["identifier"].lower())
        for it in nodes_in(json.loads(tree))
        if it.get("class") == "PARAMETER"
    }
    # DuckDB counts the positions in bytes.
    text = bytearray(query.encode())
    for (start, length), value in sorted(places.items(), reverse=True):
        if isinstance(value, int | float | Decimal):
            ((name,),) = connection.execute("SELECT typeof(?)", [value]).fetchall()
            text[start : start + length] = f" CAST('{value}' AS {name}) ".encode()
    return text.decode()
