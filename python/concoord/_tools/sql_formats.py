"""Writes the result of `concoord sql` as a table, as CSV, as JSON or as Parquet.

All formats take the rows in pieces, so a result need not fit into memory.
"""

from __future__ import annotations

import base64
import csv
import datetime
import itertools
import json
import math
import re
import unicodedata
from typing import TYPE_CHECKING, Any, TextIO

from concoord._client.sql.statements import quoted
from concoord._tools.terminal import one_line, write

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from duckdb import DuckDBPyConnection, DuckDBPyRelation
    from duckdb.sqltypes import DuckDBPyType

_PIECE_ROWS = 1000

_PADDING_MAX = 100
"""A longer cell of a table is printed whole, but does not widen its column."""

_NUMERIC = re.compile(r"u?(tiny|small|big|huge)int|u?integer|float|double|decimal|bignum")

_FORMULA = re.compile(r"[\t\r\n]|\s*[-=+@\uff1d\uff0b\uff0d\uff20]")
"""How a text begins that a spreadsheet may run as a formula. The last four signs are wide forms."""

_FOR_PARQUET = {
    # DuckDB would write a rounded double. Each sum of integers has one of these types.
    "hugeint": "{}::DECIMAL(38,0)",
    "uhugeint": "{}::DECIMAL(38,0)",
    # Parquet's intervals have no sign and no microseconds, and its times have no offset.
    "interval": "epoch_us({})",
    "time with time zone": "{}::VARCHAR",
}
"""The expression that converts a value of each type that Parquet would change."""


class _Unquoted(str):
    """A text that the module `csv` takes for a number, and so writes without quotes."""

    __slots__ = ()

    def __float__(self) -> float:
        return float(str(self))


def print_table(connection: DuckDBPyConnection, relation: DuckDBPyRelation) -> None:
    """Print aligned columns. The first rows decide on their widths."""
    are_numeric = _numeric_columns(relation)
    texts = itertools.chain([relation.columns], _rows(connection, _as_texts(relation)))
    rows = (["NULL" if it is None else one_line(it) for it in row] for row in texts)
    first_rows = list(itertools.islice(rows, _PIECE_ROWS))
    columns = zip(*first_rows, strict=True)
    widths = [min(max(map(_width, column)), _PADDING_MAX) for column in columns]
    for row in itertools.chain(first_rows, rows):
        cells = []
        for text, width, is_numeric in zip(row, widths, are_numeric, strict=True):
            padding = " " * (width - _width(text))
            cells.append(padding + text if is_numeric else text + padding)
        write("  ".join(cells).rstrip())


def write_csv(
    connection: DuckDBPyConnection, relation: DuckDBPyRelation, file: TextIO, *, exact_texts: bool
) -> None:
    """Write CSV with a header. All values but numbers are in quotes, and NULL is an empty field.

    In a single column, NULL is `""`, since readers skip an empty line.
    """
    is_terminal = file.isatty()

    def field(text: str | None, is_numeric: bool = False) -> str:
        if text is None or is_numeric:
            return _Unquoted(text or "")
        if not exact_texts and _FORMULA.match(text):
            text = f"'{text}"
        return one_line(text) if is_terminal else text

    are_numeric = _numeric_columns(relation)
    rows = _rows(connection, _as_texts(relation))
    writer = csv.writer(file, quoting=csv.QUOTE_NONNUMERIC, lineterminator="\n")
    writer.writerow(map(field, relation.columns))
    writer.writerows(map(field, row, are_numeric) for row in rows)


def write_json(connection: DuckDBPyConnection, relation: DuckDBPyRelation, file: TextIO) -> None:
    """Write an array with one object for each row. Values have the forms of an export."""
    names = _distinct(relation.columns)
    types = relation.types
    file.write("[")
    for number, row in enumerate(_rows(connection, relation)):
        values = map(_as_json, row, types)
        file.write(",\n" if number else "\n")
        file.write(json.dumps(dict(zip(names, values, strict=True))))
    file.write("\n]\n")


def write_parquet(relation: DuckDBPyRelation, path: str) -> None:
    """Write a Parquet file. A duration becomes its microseconds."""
    columns = [
        f"{_for_parquet(f'#{at + 1}', relation.types[at])} AS {quoted(name)}"
        for at, name in enumerate(_distinct(relation.columns))
    ]
    relation.project(", ".join(columns)).write_parquet(path, use_tmp_file=False)


def _for_parquet(value: str, sql_type: DuckDBPyType, depth: int = 0) -> str:
    """Return an expression that gives each part of a value a type that Parquet keeps exactly."""
    if not _needs_conversion(sql_type):
        return value
    if sql_type.id in _FOR_PARQUET:
        return _FOR_PARQUET[sql_type.id].format(value)
    item = f"item{depth}"
    parts = _parts(sql_type)
    if sql_type.id in {"list", "array"}:
        converted = _for_parquet(item, parts[0][1], depth + 1)
        return f"list_transform({value}, lambda {item}: {converted})"
    if sql_type.id == "map":
        pair = ", ".join(_for_parquet(f"{item}.{name}", it, depth + 1) for name, it in parts)
        entries = f"list_transform(map_entries({value}), lambda {item}: ({pair}))"
        return f"map_from_entries({entries})"
    fields = []
    for at, (name, part) in enumerate(parts, 1):
        field = _for_parquet(f"struct_extract_at({value}, {at})", part, depth)
        fields.append(f"{quoted(name or f'element{at}')} := {field}")
    return f"CASE WHEN {value} IS NOT NULL THEN struct_pack({', '.join(fields)}) END"


def _needs_conversion(sql_type: DuckDBPyType) -> bool:
    return sql_type.id in _FOR_PARQUET or any(_needs_conversion(it) for _, it in _parts(sql_type))


def _parts(sql_type: DuckDBPyType) -> list[tuple[str, Any]]:
    """Return the names and types of the parts of a nested type."""
    if sql_type.id in {"list", "array"}:
        return sql_type.children[:1]
    return sql_type.children if sql_type.id in {"struct", "tuple", "map"} else []


def _rows(connection: DuckDBPyConnection, relation: DuckDBPyRelation) -> Iterator[Sequence[Any]]:
    # A relation would keep all its rows in memory. Only a connection streams.
    result = connection.execute(relation.sql_query())
    while piece := result.fetchmany(_PIECE_ROWS):
        yield from piece


def _as_texts(relation: DuckDBPyRelation) -> DuckDBPyRelation:
    """Let DuckDB convert each column to text. `#1` is the first column, whatever its name."""
    positions = range(1, len(relation.columns) + 1)
    return relation.project(", ".join(f"#{it}::VARCHAR" for it in positions))


def _numeric_columns(relation: DuckDBPyRelation) -> list[bool]:
    return [_NUMERIC.fullmatch(it.id) is not None for it in relation.types]


def _width(text: str) -> int:
    """Return how many cells of a terminal a text takes."""
    if text.isascii():
        return len(text)
    wide = sum(unicodedata.east_asian_width(it) in "WF" for it in text)
    return len(text) + wide - sum(unicodedata.combining(it) > 0 for it in text)


def _distinct(names: Sequence[str]) -> list[str]:
    """Add a suffix such as `_2` to each name that equals an earlier one."""
    taken = set(names)
    distinct: list[str] = []
    for name in names:
        suffixed = (f"{name}_{number}" for number in itertools.count(2))
        chosen = next(it for it in suffixed if it not in taken) if name in distinct else name
        taken.add(chosen)
        distinct.append(chosen)
    return distinct


def _as_json(value: Any, sql_type: DuckDBPyType) -> Any:
    """Convert a value that DuckDB has returned to one that `json` can write."""
    if value is None:
        return None
    if isinstance(value, str):
        return json.loads(value, parse_constant=str) if str(sql_type) == "JSON" else value
    if not isinstance(value, list | tuple | dict) or sql_type.id in {"union", "variant"}:
        return _scalar_as_json(value)
    parts: list[Any] = [part for _, part in sql_type.children]
    if sql_type.id in {"list", "array"}:
        return [_as_json(item, parts[0]) for item in value]
    if sql_type.id == "map":
        pairs = _pairs(value, parts[0])
        return {_as_key(_as_json(key, parts[0])): _as_json(it, parts[1]) for key, it in pairs}
    if isinstance(value, dict):
        return dict(zip(value, map(_as_json, value.values(), parts), strict=True))
    return list(map(_as_json, value, parts))


def _pairs(mapping: Any, key_type: DuckDBPyType) -> Iterable[tuple[Any, Any]]:
    # For keys that Python can't hash, DuckDB returns two lists.
    is_split = key_type.id != "varchar" and list(mapping) == ["key", "value"]
    return zip(mapping["key"], mapping["value"], strict=False) if is_split else mapping.items()


def _as_key(key: object) -> str:
    return key if isinstance(key, str) else json.dumps(key)


def _scalar_as_json(value: object) -> object:
    if isinstance(value, float) and not math.isfinite(value):
        return json.dumps(value)
    if isinstance(value, int | float):
        return value
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, datetime.date | datetime.time):
        return value.isoformat()
    if isinstance(value, datetime.timedelta):
        return _duration(value)
    return str(value)


def _duration(delta: datetime.timedelta) -> str:
    """Return a duration in ISO 8601, such as `P1DT2H0M3.5S`."""
    size = abs(delta)
    sign = "" if size == delta else "-"
    minutes, seconds = divmod(size.seconds, 60)
    fraction = f".{size.microseconds:06}".rstrip("0").rstrip(".")
    return f"{sign}P{size.days}DT{minutes // 60}H{minutes % 60}M{seconds}{fraction}S"
