"""Stores random values of all kinds, and compares what SQL returns with a model of the rules."""

from __future__ import annotations

import collections
import datetime as dt
import decimal
import enum
import ipaddress
import json
import math
import random
import re
import subprocess
import uuid
from decimal import Decimal
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import numpy as np
import pytest
from queried import Box, Color, Crate, Pair, Parcel, Sealed, Shelf, Size, Stamped
from support.dev import CONCOORD

import concoord
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    Maker = Callable[[], Any]

COLUMNS, ROWS = 150, 4
STRUCTS = Box, Sealed, Pair, Crate, Parcel
LISTS = list, tuple, set, frozenset, collections.deque
TEXTS = str, PurePosixPath, ipaddress.IPv4Address, ipaddress.IPv6Network
ZONES = [ZoneInfo(it) for it in ("Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "UTC")]


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with Cluster(1, Shelf) as cluster:
        yield cluster.address


@pytest.fixture
def db(address: str) -> Iterator[concoord.Session]:
    with concoord.Session(address) as session:
        for name in list(session.objects(Shelf)):
            concoord.remove(session.get(Shelf, name))
        yield session


def store(db: concoord.Session, rows: list[dict]) -> None:
    for number, row in enumerate(rows):
        db.get(Shelf, f"{number:04}").fill(row)


class Values(random.Random):
    """Chooses the kinds of values of a column, and then values of those kinds."""

    def column(self, depth: int = 0) -> Maker:
        pool = self.choice([self.numbers(), self.scalars(), self.scalars()])
        if depth < 3 and self.random() < 0.35:
            pool = self.containers(depth + 1)
        kinds = self.sample(pool, self.choice([1, 1, 2]))
        if self.random() < 0.1:
            kinds.append(self.choice(self.scalars()))
        return lambda: None if self.random() < 0.15 else self.choice(kinds)()

    def numbers(self) -> list[Maker]:
        edges = [2**63, 2**127, 10**38, 2**1022]
        floats = [math.nan, math.inf, -math.inf, -0.0, 5e-324, 1.7976931348623157e308]
        decimals = "NaN -Infinity 1E+37 1E+38 -1E-38 1E-39 0E+50 0E-7 -0.00 1.5E+999999 1.20E-9"
        return [
            lambda: self.randint(-1000, 1000),
            lambda: self.choice([-1, 1]) * self.choice(edges) + self.randint(-1, 1),
            lambda: 10**400,
            lambda: self.uniform(-1, 1) * 10.0 ** self.randint(-30, 30),
            lambda: self.choice(floats),
            lambda: Decimal(f"{self.randint(-(10**15), 10**15)}E{self.randint(-12, 6)}"),
            lambda: Decimal(self.randint(-9999, 9999)).scaleb(-2),
            lambda: Decimal(self.choice(decimals.split())),
            lambda: self.choice(list(Size)),
            lambda: self.choice([np.int8, np.int64, np.float32, np.float64])(self.randint(-99, 99)),
            lambda: np.uint64(2**64 - 1),
        ]

    def scalars(self) -> list[Maker]:
        return [
            *self.numbers()[::3],
            lambda: self.choice([True, False, np.True_]),
            lambda: "".join(self.choices("a1 \0\n\"'\\é😀", k=self.randint(0, 6))),
            lambda: self.choice(["2027-01-31", "null", "NaN", "1.5", Color.RED]),
            lambda: self.moment().date(),
            lambda: self.choice([self.moment(), dt.datetime(1, 1, 1), dt.datetime(9999, 12, 31)]),
            lambda: self.moment().replace(tzinfo=self.offset(23)),
            lambda: self.moment().replace(hour=12, tzinfo=self.choice(ZONES)),
            lambda: self.moment().time(),
            lambda: self.moment().time().replace(tzinfo=self.offset(15)),
            lambda: dt.timedelta(microseconds=self.randint(-(10**19), 10**19)),
            lambda: dt.timedelta(seconds=self.randint(-99, 99)),
            lambda: uuid.UUID(int=self.getrandbits(self.choice([8, 128]))),
            lambda: self.choice([PurePosixPath("/a/b"), ipaddress.ip_address("10.0.0.1")]),
            lambda: ipaddress.ip_network("fd00::/8"),
            lambda: self.randbytes(3),
            lambda: complex(self.random(), 2),
            lambda: self.choice([range(3), slice(1, 2), np.arange(3), KeyError("a")]),
            lambda: self.choice([collections.Counter("aab"), collections.OrderedDict(a=1)]),
            lambda: collections.defaultdict(list, a=[1]),
        ]

    def containers(self, depth: int) -> list[Maker]:
        left, right = self.column(depth), self.column(depth)
        size = lambda: range(self.randint(0, 3))  # noqa: E731
        return [
            lambda: [left() for _ in size()],
            lambda: self.choice([tuple, collections.deque])(left() for _ in size()),
            lambda: self.choice([set, frozenset])(self.randint(0, 99) for _ in size()),
            lambda: {self.choice(["a", "1", 1]): left() for _ in size()},
            *(lambda cls=cls: cls(left=left(), right=right()) for cls in STRUCTS),
        ]

    def moment(self) -> dt.datetime:
        # Before 1970, the databases of time zones differ.
        return dt.datetime(1980, 1, 1) + dt.timedelta(microseconds=self.getrandbits(52))

    def offset(self, hours: int) -> dt.timezone:
        return dt.timezone(dt.timedelta(minutes=self.randint(-hours * 60, hours * 60)))


def plain(value: Any) -> Any:
    if isinstance(value, enum.Enum):
        return value.value
    return value.item() if isinstance(value, np.generic) else value


def kind_of(value: Any) -> Any:
    if type(value) in STRUCTS:
        return type(value)
    if type(value) in LISTS:
        return list
    if type(value) in (int, float, Decimal):
        return "number"
    if isinstance(value, TEXTS):
        return "VARCHAR"
    if isinstance(value, dt.datetime | dt.time):
        name = "TIMESTAMP" if isinstance(value, dt.datetime) else "TIME"
        return f"{name} WITH TIME ZONE" if value.tzinfo else name
    names = {bool: "BOOLEAN", dt.date: "DATE", dt.timedelta: "INTERVAL", uuid.UUID: "UUID"}
    return names.get(type(value), "JSON")


def type_of(values: list[Any]) -> Any:
    """Return the name of a type, a list with the type of the items, or a dict for a struct."""
    values = [plain(it) for it in values if it is not None]
    kinds = set(map(kind_of, values))
    if len(kinds) != 1:
        return "JSON" if kinds else "NULL"
    (kind,) = kinds
    if kind is list:
        return [type_of([item for it in values for item in it])]
    if kind in STRUCTS:
        return {name: type_of([getattr(it, name) for it in values]) for name in ("left", "right")}
    return type_of_numbers(values) if kind == "number" else kind


def type_of_numbers(numbers: list[Any]) -> str:
    kinds = set(map(type, numbers))
    if {float, Decimal} <= kinds:
        return "JSON"
    if Decimal in kinds:
        exact = list(map(Decimal, numbers))
        if not all(it.is_finite() for it in exact):
            return "VARCHAR"
        scale = max(0, *(-it.as_tuple().exponent for it in exact))
        whole = max(0, *(it.adjusted() + 1 if it else 0 for it in exact))
        return f"DECIMAL(38,{scale})" if whole + scale <= 38 else "VARCHAR"
    integers = [it for it in numbers if type(it) is int]
    limits = {"DOUBLE": 2**1023} if float in kinds else {"BIGINT": 2**63, "HUGEINT": 2**127}
    fitting = (name for name, end in limits.items() if all(-end <= it < end for it in integers))
    return next(fitting, "VARCHAR")


def check_type(found: Any, expected: Any) -> None:
    if isinstance(expected, list):
        assert found.id == "list"
        check_type(found.children[0][1], expected[0])
    elif isinstance(expected, dict):
        assert [name for name, _ in found.children] == list(expected)
        for name, part in found.children:
            check_type(part, expected[name])
    else:
        assert str(found) == ('"NULL"' if expected == "NULL" else expected)


def check_value(found: Any, stored: Any, exported: Any, sql_type: Any) -> None:
    stored = plain(stored)
    if stored is None:
        assert found is None
    elif sql_type == "JSON":
        assert json.loads(found) == exported
    elif isinstance(sql_type, list):
        if isinstance(stored, set | frozenset):
            assert set(exported) == stored
            stored = exported
        for parts in zip(found, stored, exported, strict=True):
            check_value(*parts, sql_type[0])
    elif isinstance(sql_type, dict):
        for name, part in sql_type.items():
            check_value(found[name], getattr(stored, name), exported[name], part)
    elif sql_type == "DOUBLE" or type(stored) is float:
        assert repr(float(found)) == repr(float(stored))
    elif sql_type == "VARCHAR":
        assert found == str(stored)
    elif sql_type == "TIMESTAMP WITH TIME ZONE":
        assert (found, found.utcoffset()) == (stored.astimezone(dt.UTC), dt.timedelta())
    else:
        assert found == stored


@pytest.mark.long_after(2)
@pytest.mark.parametrize("seed", range(40))
def test_each_value_comes_back_as_the_rules_say(db, address: str, seed: int) -> None:
    values = Values(seed)
    makers = {f"c{number}": values.column() for number in range(COLUMNS)}
    rows = [
        {name: make() for name, make in makers.items() if not number or values.random() < 0.9}
        for number in range(ROWS)
    ]
    check_table(db, address, rows)
    # A column that widens to JSON or text makes the command write all rows twice. Also test a table
    # that is written once.
    for name in makers:
        column = [plain(row[name]) for row in rows if row.get(name) is not None]
        is_uniform = set(map(kind_of, column)) in ({"JSON"}, {"VARCHAR"})
        if not is_uniform and re.search("JSON|VARCHAR", str(type_of(column))):
            for row in rows:
                row.pop(name, None)
    check_table(db, address, rows)


def check_table(db: concoord.Session, address: str, rows: list[dict]) -> None:
    """The first row has all attributes."""
    store(db, rows)
    lines = subprocess.check_output([*CONCOORD, "export", "Shelf", "-b", address]).splitlines()
    exported = [json.loads(line)["state"] for line in lines[1:-1]]

    relation = db.sql("FROM Shelf")
    assert relation.columns == ["object_name", *rows[0]]
    found = relation.fetchall()
    for at, name in enumerate(rows[0], 1):
        expected = type_of([row.get(name) for row in rows])
        check_type(relation.types[at], expected)
        for result, row, state in zip(found, rows, exported, strict=True):
            check_value(result[at], row.get(name), state.get(name), expected)


def test_sums_of_decimals_are_exact(db) -> None:
    values = random.Random(1)
    rows = [
        {
            "cents": Decimal(values.randint(1, 10**6)).scaleb(-2),
            "wide": Decimal(f"{values.randint(-(10**25), 10**25)}E{values.randint(-10, 0)}"),
            "mixed": values.choice([2**60 + 1, Decimal("0.1")]),
            "box": Box(Decimal("0.1"), [Decimal("0.7")] * 3),
        }
        for _ in range(50)
    ]
    store(db, rows)
    query = "SELECT sum(cents), sum(wide), sum(mixed), sum(box.left), sum(list_sum(box.right))"
    with decimal.localcontext(decimal.Context(prec=100)):
        sums = [sum(row[name] for row in rows) for name in ("cents", "wide", "mixed")]
    assert db.sql(f"{query} FROM Shelf").fetchall() == [(*sums, 5, 105)]


def test_times_while_the_clocks_change_have_the_moments_of_python(db) -> None:
    times = [(2027, 3, 28, 2, 30), (2027, 10, 31, 2, 30)]
    db.get(Shelf, "a").add_times("Europe/Berlin", times)
    local = Shelf()
    local.add_times("Europe/Berlin", times)
    expected = [it.astimezone(dt.UTC) for it in local.times]
    assert db.sql("SELECT times FROM Shelf").fetchall() == [(expected,)]


def test_names_reach_sql_only_as_identifiers(db) -> None:
    odd = ['a" INT); DROP VIEW Shelf; --', "it's", "a.b", "é", "?", "select"]
    names = ["object_name", "total", "Total", "total_2", "", "\0a", *odd]
    box = Box(1, 2)
    store(db, [{**{name: at for at, name in enumerate(names)}, "box": box}])
    relation = db.sql("FROM Shelf")
    renamed = ["object_name_2", "total", "Total_3", "total_2", "_", "_a"]
    assert relation.columns == ["object_name", *renamed, *odd, "box"]
    assert relation.fetchall() == [("0000", *range(len(names)), vars(box))]


def test_dataclass_that_is_stored_by_position_has_its_fields(db) -> None:
    store(db, [{"it": Stamped(1, "a", 7)}])
    assert db.sql("SELECT it.* FROM Shelf").fetchall() == [(1, "a", 7)]


def test_cycles_and_huge_structs_are_json(db) -> None:
    db.get(Shelf, "a").entangle()
    relation = db.sql("""SELECT ring, "$refs", tree FROM Shelf""")
    ((ring, references, _),) = relation.fetchall()
    assert (ring[0], json.loads(ring[1]), len(references)) == ("1", {"$ref": 0}, 1)
    assert str(relation.types[2]).count("STRUCT") <= 1000


def test_long_row_is_read_and_too_many_columns_are_refused(db) -> None:
    store(db, [{"text": "\0" * 3_500_000}, {"text": "a"}])
    assert db.sql("SELECT length(text) FROM Shelf").fetchall() == [(3_500_000,), (1,)]
    store(db, [dict.fromkeys(map(str, range(1000)))])
    with pytest.raises(concoord.exception.ConcoordError, match="more than 1000 different attr"):
        db.sql("FROM Shelf")
