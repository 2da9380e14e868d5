"""Stores generated objects with uneven values. SQL must give what Python computes, or raise."""

from __future__ import annotations

import datetime as dt
import enum
import functools
import http
import itertools
import math
import operator
from decimal import Decimal
from fractions import Fraction
from typing import TYPE_CHECKING, Any

import duckdb
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from queried import Color, Rank, Size, Uneven

import concoord
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    Ask = Callable[[str], list[Any]]

ROWS = 5
MISSING = ...
PATHS = "a", "b", "rank", "data.x", "data.y", "line.cents", "line.extra"
COMPARISONS = {"<": operator.lt, "=": operator.eq, ">=": operator.ge, "<>": operator.ne}
EDGES = [2**53, 2**63, 10**30, 2**127]

INTS = st.integers(-200, 200)
LONG_INTS = st.builds(
    lambda sign, edge, step: sign * edge + step,
    st.sampled_from([1, -1]),
    st.sampled_from(EDGES),
    st.integers(-1, 1),
)
FLOATS = st.one_of(INTS.map(lambda it: it / 4), INTS.map(lambda it: it / 10), st.just(2.0**53))
DECIMALS = st.decimals(-1000, 1000, places=2)
NUMBERS = [
    INTS,
    LONG_INTS,
    FLOATS,
    DECIMALS,
    st.booleans(),
    st.floats(),
    st.sampled_from([Size.SMALL, Size.LARGE, http.HTTPStatus.OK]),
    st.sampled_from([Decimal(1) / 3, Decimal(0.1), Decimal("1E+7"), Decimal("Infinity")]),  # noqa: RUF032
]
OTHERS = [
    st.sampled_from(["", "4", "100", "9", "kim", "Kim", "é", Color.RED]),
    st.binary(max_size=2),
    st.dates(),
    st.datetimes(),
    st.timedeltas(dt.timedelta(-99), dt.timedelta(99)),
    st.uuids(),
    st.tuples(st.sampled_from("ab"), INTS),
    st.lists(INTS, max_size=2),
    st.builds(Rank, st.one_of(INTS, DECIMALS)),
    st.builds(Rank, st.one_of(FLOATS, DECIMALS)),
]


@st.composite
def columns(draw) -> list[Any]:
    pool = draw(st.sampled_from([NUMBERS[:4], NUMBERS, OTHERS, NUMBERS + OTHERS]))
    kinds = draw(st.lists(st.sampled_from(pool), min_size=1, max_size=2))
    cycle = [*kinds, *kinds, *kinds][: ROWS - 1] if len(kinds) > 1 else kinds * (ROWS - 1)
    last = st.one_of(st.sampled_from([MISSING, None]), *kinds)
    return draw(st.permutations([*map(draw, cycle), draw(last)]))


TABLES = st.fixed_dictionaries({path: columns() for path in PATHS})
COMBINATIONS = [
    "SELECT sum(coalesce(a * rank, b * rank)) FROM Uneven",
    "SELECT sum(CASE WHEN a IS NULL THEN b * rank ELSE a * rank END) FROM Uneven",
    "SELECT sum(coalesce(a * rank, b * b)) FROM Uneven",
    (
        "SELECT sum(it) FROM (SELECT sum(a * rank) AS it FROM Uneven "
        "UNION ALL SELECT sum(b * rank) FROM Uneven WHERE a IS NULL)"
    ),
]


@st.composite
def offers(draw) -> list[tuple[Any, Any, int]]:
    """Return rows with a decimal or `None`, a decimal of another scale, and a count."""
    scales = draw(st.permutations([0, 1, 2, 4, 9, 12]))
    offer, price = (st.decimals(-1000, 1000, places=it) for it in scales[:2])
    return [(draw(offer) if at % 2 else None, draw(price), draw(INTS)) for at in range(ROWS)]


@pytest.fixture(scope="module")
def db() -> Iterator[concoord.Session]:
    with Cluster(1, Uneven) as cluster, concoord.Session(cluster.address) as session:
        concoord.remove(session.get(Uneven))
        yield session


def read(instance: Uneven, path: str) -> Any:
    """Return the value that Python finds, or `None`. A member of an enum gives its value."""
    value: Any = instance
    for name in path.split("."):
        value = value.get(name) if isinstance(value, dict) else getattr(value, name, None)
    return value.value if isinstance(value, enum.Enum) else value


def digits(values: list[Any]) -> float:
    """Return the digits that these numbers need together, as Python prints them."""
    numbers = [Decimal(repr(it) if type(it) is float else it) for it in values]
    if not all(it.is_finite() for it in numbers):
        return math.inf
    scale = max(0, *(-it.as_tuple().exponent for it in numbers))
    return scale + max(0, *(it.adjusted() + 1 for it in numbers))


def must_work(values: list[Any]) -> bool:
    types = {int if type(it) is bool else type(it) for it in values}
    if types == {Rank}:
        return must_work([it.value for it in values])
    if types == {float}:
        return not any(map(math.isnan, values))
    if types <= {int, float} or types <= {int, Decimal}:
        return digits(values) <= 38
    return len(types) == 1


def literal(value: Any) -> str | None:
    """Return a text that DuckDB converts to this value in the type of its column."""
    if type(value) is bool or (type(value) is float and value.is_integer()):
        return f"'{int(value)}'"
    return f"'{value}'" if isinstance(value, int | float | Decimal | str | dt.date) else None


def is_same(found: Any, expected: Any) -> bool:
    if type(expected) is Rank:
        return is_same(found["value"], expected.value)
    # Beside large integers, a float is the decimal that Python prints for it.
    is_printed = type(expected) is float and type(found) is Decimal and not expected.is_integer()
    return found == (Decimal(repr(expected)) if is_printed else expected)


def check_column(ask: Ask, path: str, values: dict[str, Any]) -> None:
    present = f"FROM Uneven WHERE {path} IS NOT NULL"
    order = ask(f"SELECT object_name {present} ORDER BY {path}, object_name")
    assert [name for (name,) in order] == sorted(values, key=values.get)
    ((least, greatest),) = ask(f"SELECT min({path}), max({path}) FROM Uneven")
    assert is_same(least, min(values.values()))
    assert is_same(greatest, max(values.values()))
    pivot = next(iter(values.values()))
    for sign, compare in COMPARISONS.items():
        names = "SELECT one.object_name, other.object_name FROM Uneven one, Uneven other"
        join = f"{names} WHERE one.{path} {sign} other.{path}"
        pairs = itertools.product(values, repeat=2)
        assert set(ask(join)) == {(a, b) for a, b in pairs if compare(values[a], values[b])}
        if text := literal(pivot):
            found = ask(f"SELECT object_name FROM Uneven WHERE {path} {sign} {text}")
            assert set(found) == {(name,) for name, it in values.items() if compare(it, pivot)}


def check_sum(ask: Ask, path: str, values: list[Any]) -> None:
    if not all(isinstance(it, int | float | Decimal) and abs(it) < 1e300 for it in values):
        return
    exact = sum(map(Fraction, values))
    size = sum(abs(Fraction(it)) for it in values)
    try:
        ((found,),) = ask(f"SELECT sum({path}) FROM Uneven")
    except duckdb.OutOfRangeException:
        assert digits([*values, int(size)]) > 38
        return
    # Python also rounds a sum of floats.
    tolerance = size / 2**50 if float in map(type, values) else 0
    assert abs(Fraction(found) - exact) <= tolerance


def check_table(db: concoord.Session, table: dict[str, list[Any]]) -> None:
    local = {str(number): Uneven() for number in range(ROWS)}
    for number, (name, instance) in enumerate(local.items()):
        row = {path: it[number] for path, it in table.items() if it[number] is not MISSING}
        instance.fill(row, number % 2)
        db.get(Uneven, name).fill(row, number % 2)
    assert db.sql("SELECT count(object_name) FROM Uneven").fetchall() == [(ROWS,)]
    for path in PATHS:
        values = {name: it for name in local if (it := read(local[name], path)) is not None}
        try:
            column, copy = copy_column(db, path)
        except duckdb.Error as error:
            if must_work([*values.values()]) or "This query finds the odd" not in str(error):
                raise
        else:
            # A copy for each query would take long, so these queries use the views of this one.
            ask = functools.partial(ask_copy, copy)
            check_column(ask, column, values)
            check_sum(ask, column, [*values.values()])


def copy_column(db: concoord.Session, path: str) -> tuple[str, duckdb.DuckDBPyRelation]:
    """Select a column. Beside a mixed field, use the name that the error offers."""
    try:
        copy = db.sql(f"SELECT {path} FROM Uneven")
        copy.fetchall()
    except duckdb.Error as error:
        name, _, field = path.partition(".")
        if not field or f"work under {name}_json" not in str(error):
            raise
        copy = db.sql(f"SELECT {name}_json FROM Uneven")
        if "JSON" in str(dict(copy.types[0].children).get(field, "JSON")):
            raise
        return f"{name}_json.{field}", copy
    return path, copy


def check_combination(db: concoord.Session, rows: list[tuple[Any, Any, int]], query: str) -> None:
    for number, (a, b, count) in enumerate(rows):
        db.get(Uneven, str(number)).fill({"a": a, "b": b, "rank": count}, is_gift=False)
    is_square = "b * b" in query
    expected = sum(
        Fraction(b) * Fraction(b if is_square else count) if a is None else Fraction(a) * count
        for a, b, count in rows
    )
    try:
        ((found,),) = db.sql(query).fetchall()
    except duckdb.Error as error:
        scales = [-it.as_tuple().exponent for a, b, _ in rows for it in (a, b) if it is not None]
        if "::DECIMAL(38" not in str(error) or (max(scales) <= 4 and not is_square):
            raise
    else:
        assert Fraction(found) == expected


def ask_copy(copy: duckdb.DuckDBPyRelation, query: str) -> list[Any]:
    return copy.query("unused", query).fetchall()


@pytest.mark.long
@pytest.mark.parametrize(
    "examples", [8, pytest.param(400, marks=[pytest.mark.long, pytest.mark.timeout(3600)])]
)
def test_sql_gives_what_python_computes_or_raises(db, examples: int) -> None:
    # With `@seed`, the examples would depend on the modules that other tests have imported.
    @settings(
        max_examples=examples,
        derandomize=True,
        database=None,
        suppress_health_check=list(HealthCheck),
    )
    @given(TABLES, offers(), st.sampled_from(COMBINATIONS))
    def check(table: dict[str, list[Any]], rows: list[tuple[Any, Any, int]], query: str) -> None:
        check_table(db, table)
        check_combination(db, rows, query)

    check()


def test_integers_beside_other_numbers_keep_their_order(db) -> None:
    table = {
        "a": [2**53 + 1, 2.0**53, 0.1, 2**53, -7],
        "b": [True, 0, 2, False, 0.5],
        "rank": [9, MISSING, 100, Decimal("20.5"), None],
        "data.x": [9, 100, 20, Decimal("0.1"), 10**30],
        "data.y": [Decimal("8.00"), Decimal("25.00"), 3.5, 0.0, MISSING],
        "line.cents": [MISSING, MISSING, 100, 9, http.HTTPStatus.OK],
        "line.extra": [1.5, math.inf, -0.0, 0, 1e-300],
    }
    check_table(db, table)
    # None of these columns is refused.
    assert db.sql(
        f"SELECT count(COLUMNS(*)) FROM (SELECT {', '.join(PATHS)} FROM Uneven)"
    ).fetchall()
