"""Keeps DuckDB from rounding decimals in silence.

A sum or a product has 38 digits. If `coalesce`, `CASE` or `UNION` combines it with a decimal that
has more digits after the point, DuckDB rounds that decimal. So the columns share one scale, and a
query whose plan still has such a cast fails. DuckDB also rounds a text such as `'0.14'` to the type
of the column with which it is compared.
"""

from __future__ import annotations

import json
import re
from decimal import Decimal
from fractions import Fraction
from typing import TYPE_CHECKING, Any, TypeGuard

import duckdb

from concoord._client.sql.references import nodes_in

if TYPE_CHECKING:
    from concoord._client.sql.copied_tables import Table

_DIGITS_MAX = 38

_SHARED_SCALE_MAX = 4
"""A longer scale is not shared, since it would leave no room for products."""

_TYPE = re.compile(r'"[^"]*"|DECIMAL\((\d+),(\d+)\)')
"""Finds the width and the scale of a decimal. It matches a quoted name only to skip it."""

_FRACTION = re.compile(r"\s*[-+]?(\d*\.\d+|\d+\.?\d*[eE]-\d{1,4})\s*")
"""Matches a number that may have digits after the point."""

_INTEGER_TYPE = re.compile(r"U?(TINY|SMALL|BIG|HUGE)INT|U?INTEGER")


def may_round(tables: list[Table], query: str, params: object) -> bool:
    """Return whether `refuse_rounding` has anything to look for."""
    texts = [*query.split("'"), *_by_name(params).values()]
    return bool(scales_in(tables)) or any(map(_is_fraction, texts))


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
    _refuse_unchecked_pivot(connection, query)
    typed = _with_numbers(connection, query, params)
    describe = "SELECT json_serialize_plan(?, optimize := false)"
    ((plan,),) = connection.execute(describe, [typed]).fetchall()
    named = {int(it) for it in re.findall(rf"\(\s*{_DIGITS_MAX}\s*,\s*(\d+)\s*\)", query)}
    casts = (it for it in nodes_in(json.loads(plan)) if it.get("type") == "OPERATOR_CAST")
    for cast in casts:
        _refuse_rounded_text(cast)
        types = zip(_types(cast["arguments"]), _types(cast["return_type"]), strict=False)
        for (_, scale), (width, rounded) in types:
            is_chosen = width == _DIGITS_MAX and rounded not in named
            if is_chosen and rounded < scale and not _is_exact_constant(cast, scale - rounded):
                raise duckdb.InvalidInputException(
                    f"the query combines decimals with {rounded} and {scale} digits after the "
                    f"point, and DuckDB would round them to {rounded}.\nCast each of them to one "
                    f"type, as in coalesce(a::DECIMAL(38, {scale}), b::DECIMAL(38, {scale}))."
                )


def _refuse_unchecked_pivot(connection: duckdb.DuckDBPyConnection, query: str) -> None:
    """Refuse a `PIVOT` whose columns depend on the data. DuckDB gives no plan for such a query."""
    (statement,) = connection.extract_statements(query)
    if statement.type.name == "MULTI":
        raise duckdb.InvalidInputException(
            "DuckDB may round the numbers of this PIVOT, and that can be checked only if the query "
            "names its columns.\nList the values of each ON column as constants, as in "
            "ON status IN ('open', 'paid')."
        )


def _is_exact_constant(cast: dict[str, Any], dropped_digits: int) -> bool:
    """Return whether a cast drops only zeros of a constant, as in `coalesce(sum(price), 0.00)`."""
    (source,) = cast["children"]
    digits = source.get("value", {}).get("value")
    return type(digits) is int and digits % 10**dropped_digits == 0


def _refuse_rounded_text(cast: dict[str, Any]) -> None:
    (source,) = cast["children"]
    text = source.get("value", {}).get("value")
    # A cast that the query names is longer than its text.
    is_named = cast.get("query_location_length", 0) > source.get("query_location_length", 0)
    target = cast["return_type"]
    if is_named or not _is_fraction(text):
        return
    if target["id"] == "DECIMAL":
        scale = target["type_info"]["scale"]
    elif _INTEGER_TYPE.fullmatch(target["id"]):
        scale = 0
    else:
        return
    if (Fraction(text) * 10**scale).denominator != 1:
        raise duckdb.InvalidInputException(
            f"DuckDB would round the text {text!r:.60} to {scale} digits after the point.\n"
            "Pass a number, such as a Decimal, or write the number without quotes."
        )


def _is_fraction(value: Any) -> TypeGuard[str]:
    return isinstance(value, str) and _FRACTION.fullmatch(value) is not None


def _by_name(params: object) -> dict[str, Any]:
    if isinstance(params, list | tuple):
        params = dict(enumerate(params, 1))
    if not isinstance(params, dict):
        return {}
    return {str(name).lower(): it for name, it in params.items()}


def _types(tree: Any) -> list[tuple[int, int]]:
    """Return the width and the scale of each decimal in a part of a plan."""
    decimals = (it for it in nodes_in(tree) if it.get("type") == "DECIMAL_TYPE_INFO")
    return [(it["width"], it["scale"]) for it in decimals]


def _with_numbers(connection: duckdb.DuckDBPyConnection, query: str, params: object) -> str:
    """Replace each parameter that is a number by a value of its type, which the plan needs."""
    values = _by_name(params)
    if not values:
        return query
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
        elif _is_fraction(value):
            text[start : start + length] = f" '{value}' ".encode()
    return text.decode()
