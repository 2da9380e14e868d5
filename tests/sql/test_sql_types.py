"""Stores random values of all kinds, and checks that SQL returns each one unchanged."""

from __future__ import annotations

import collections
import dataclasses
import datetime as dt
import decimal
import enum
import http
import ipaddress
import itertools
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

import duckdb
import numpy as np
import pytest
from queried import Box, Color, Crate, Pair, Parcel, Sealed, Shelf, Size, Stamped, Stock
from support.dev import CONCOORD

import concoord
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    Maker = Callable[[], Any]

COLUMNS, ROWS = 150, 4
MIXED = "mixed"
STRUCTS = Box, Sealed, Pair, Crate, Parcel
TEXTS = str, PurePosixPath, ipaddress.IPv4Address, ipaddress.IPv6Network
ZONES = [ZoneInfo(it) for it in ("Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "UTC")]


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with Cluster(1, [Shelf, Stock]) as cluster:
        yield cluster.address


@pytest.fixture
def db(address: str) -> Iterator[concoord.Session]:
    with concoord.Session(address) as session:
        for cls in Shelf, Stock:
            for name in list(session.objects(cls)):
                concoord.remove(session.get(cls, name))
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
            lambda: (left(), right()),
            lambda: {self.choice(["a", "left", "it's"]): left() for _ in size()},
            lambda: {self.choice(["a", "A", ""]): left() for _ in size()},
            lambda: {self.choice([1, 2.5, 30]): left() for _ in size()},
            lambda: {self.choice(["1", 1, None, (1, 2)]): left() for _ in size()},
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


def check_value(found: Any, stored: Any, exported: Any, sql_type: Any) -> None:
    stored = plain(stored)
    if stored is None:
        assert found is None
    elif str(sql_type) == "JSON":
        assert json.loads(found) == exported
    elif sql_type.id in {"list", "tuple"}:
        if isinstance(stored, set | frozenset):
            assert set(exported) == stored
            stored = exported = sorted(stored)
        types = itertools.cycle(it for _, it in sql_type.children)
        for parts in zip(found, stored, exported, strict=True):
            check_value(*parts, next(types))
    elif sql_type.id == "struct":
        check_fields(found, fields_of(stored), exported, dict(sql_type.children))
    elif sql_type.id == "map":
        assert list(found) == list(fields_of(stored))
        for key, value in fields_of(stored).items():
            check_value(found[key], value, exported[str(key)], sql_type.children[1][1])
    elif type(stored) is float:
        assert float(found) == stored
    elif sql_type.id == "varchar":
        assert isinstance(stored, TEXTS)
        assert found == str(stored)
    elif sql_type.id == "timestamp with time zone":
        assert (found, found.utcoffset()) == (stored.astimezone(dt.UTC), dt.timedelta())
    else:
        assert found == stored


def fields_of(stored: Any) -> dict:
    if type(stored) is Stamped:
        return dataclasses.asdict(stored)
    if type(stored) in STRUCTS:
        return {"left": stored.left, "right": stored.right}
    return stored


def check_fields(found: dict, stored: dict, exported: dict, types: dict) -> None:
    names = {name.removesuffix("_json"): name for name in found if name != "$class"}
    assert stored.keys() <= names.keys()
    for field, name in names.items():
        check_value(found[name], stored.get(field), exported.get(field), types[name])


@pytest.mark.long_after(2)
@pytest.mark.parametrize("seed", range(40))
def test_each_value_comes_back_unchanged(db, address: str, seed: int) -> None:
    values = Values(seed)
    makers = {f"c{number}": values.column() for number in range(COLUMNS)}
    rows = [
        {name: make() for name, make in makers.items() if not number or values.random() < 0.9}
        for number in range(ROWS)
    ]
    types = check_table(db, address, rows)
    # Some types make the command write all rows twice. Also test a table that is written once.
    written_once = [
        name
        for name, it in types.items()
        if not re.search(r"JSON|\$class|DECIMAL|INT|DOUBLE", str(it))
    ]
    rows = [{name: row[name] for name in written_once if name in row} for row in rows]
    check_table(db, address, rows)


def check_table(db: concoord.Session, address: str, rows: list[dict]) -> dict[str, Any]:
    """Return the types of the columns."""
    store(db, rows)
    lines = subprocess.check_output([*CONCOORD, "export", "Shelf", "-b", address]).splitlines()
    exported = [json.loads(line)["state"] for line in lines[1:-1]]
    relation = db.sql("SELECT * EXCLUDE (object_name, times, ring, tree) FROM Shelf")
    assert [it.removesuffix("_json") for it in relation.columns] == list(rows[0])
    types = dict(zip(relation.columns, relation.types, strict=True))
    for found, row, state in zip(relation.fetchall(), rows, exported, strict=True):
        check_fields(dict(zip(types, found, strict=True)), row, state, types)
    return types


TYPES = [
    ("BOOLEAN", True, np.False_),
    ("BIGINT", True, 2**63 - 1, Size.LARGE, http.HTTPStatus.OK, np.int8(1)),
    ("HUGEINT", 1, 2**63),
    ("DOUBLE", 2**53, 0.1, math.inf),
    ("DECIMAL(20,2)", 2**53 + 1, 0.1),
    ("DECIMAL(19,2)", 3.5, 1, Decimal("8.00")),
    ("VARCHAR", "a", Color.RED, PurePosixPath("/a")),
    ("BLOB", b"\\x00\xff"),
    ("DATE", dt.date(1, 1, 1)),
    ("TIME", dt.time(1)),
    ("TIMESTAMP", dt.datetime(2027, 1, 1)),
    ("TIMESTAMP WITH TIME ZONE", dt.datetime(2027, 1, 1, tzinfo=ZONES[0])),
    ("INTERVAL", dt.timedelta(-1, 0, 1)),
    ("UUID", uuid.UUID(int=1)),
    ("DOUBLE[]", (1, 2.5), [3], {4}),
    ("TUPLE(VARCHAR, BIGINT)", ("a", 1), ("b", 2)),
    ("STRUCT(a BIGINT, b VARCHAR)", {"a": 1}, {}, {"b": "c"}),
    ('STRUCT("left" BIGINT, "right" VARCHAR)', Box(1, "a")),
    (
        'STRUCT("left" BIGINT, "right" BIGINT, stamp BIGINT, "$class" VARCHAR)',
        Sealed(1, 2),
        Stamped(1, 2, 3),
    ),
    ('MAP(VARCHAR, "NULL")', {}),
    ("MAP(VARCHAR, BIGINT)", {"a": 1}, {"A": 2}),
    ("MAP(VARCHAR, BIGINT)", {str(it): it for it in range(101)}),
    ("MAP(BIGINT, VARCHAR)", {}, {1: "a"}),
    (MIXED, {1: "a"}, {(1, 2): "b"}),
    (MIXED, 1j),
    ('"NULL"', None),
    (MIXED, 0.1, Decimal("0.1")),
    (MIXED, Decimal(1) / 30000, 10**7),
    (MIXED, 2**53 + 1, math.inf),
    (MIXED, 1.0, math.nan),
    (MIXED, 2**127),
    (MIXED, dt.date(2027, 1, 1), dt.datetime(2027, 1, 1)),
    (MIXED, ["a", 1]),
]


def test_columns_have_the_documented_types(db, address: str) -> None:
    rows = [
        {f"c{at}": values[number % len(values)] for at, (_, *values) in enumerate(TYPES)}
        for number in range(5)
    ]
    types = check_table(db, address, rows)
    found = [MIXED if name.endswith("_json") else str(it) for name, it in types.items()]
    assert found == [expected for expected, *_ in TYPES]


def test_dicts_with_thousands_of_keys_are_maps(db) -> None:
    def orders(row: int) -> dict:
        return {f"{row}-{it}": {"item": "tea", "cents": it} for it in range(300)}

    rows = [{"it": {"owner": "ada", "orders": orders(row)}} for row in range(10)]
    store(db, [*rows, {"sizes": {str(it): it for it in range(5000)}}])
    query = "SELECT max(it.orders['7-100'].cents), max(it.owner), max(sizes['4999']) FROM Shelf"
    assert db.sql(query).fetchall() == [(100, "ada", 4999)]


def test_keys_of_dicts_are_read_as_fields_and_as_json(db) -> None:
    store(db, [{"it": {"theme": "dark", "cents": cents}} for cents in (9, 100, 20)])
    query = "SELECT it.cents, it->>'theme', it['theme'] FROM Shelf ORDER BY it.cents DESC LIMIT 1"
    assert db.sql(query).fetchall() == [(100, "dark", "dark")]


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
    relation = db.sql("SELECT * EXCLUDE (times, ring, tree) FROM Shelf")
    renamed = ["object_name_2", "total", "Total_3", "total_2", "_", "_a"]
    assert relation.columns == ["object_name", *renamed, *odd, "box"]
    assert relation.fetchall() == [("0000", *range(len(names)), vars(box))]


def test_dataclass_that_is_stored_by_position_has_its_fields(db) -> None:
    store(db, [{"it": Stamped(1, "a", 7)}])
    assert db.sql("SELECT it.* FROM Shelf").fetchall() == [(1, "a", 7)]


def test_cycles_are_json_and_structs_have_a_limit(db) -> None:
    db.get(Shelf, "a").entangle()
    relation = db.sql("""SELECT ring_json, "$refs_json", tree_json FROM Shelf""")
    ((ring, references, _),) = relation.fetchall()
    assert (json.loads(ring), len(json.loads(references))) == ([1, {"$ref": 0}], 1)
    assert str(relation.types[2]).count("STRUCT") <= 1000


@pytest.mark.long
def test_mixed_column_fails_only_the_queries_that_use_it(db) -> None:
    store(db, [{"owner": it, "fine": at} for at, it in enumerate(["kim", 4, "4", None])])
    for query in (
        "SELECT owner FROM Shelf",
        "SELECT count(*) FROM Shelf WHERE owner::TEXT = 'kim'",
        "SELECT max(owner + 1) FROM Shelf",
        "SELECT fine FROM Shelf ORDER BY owner",
        "FROM Shelf ORDER BY 2",
        "SELECT DISTINCT * FROM Shelf",
        "SELECT max(COLUMNS(*)) FROM Shelf",
    ):
        examples = 'Shelf.owner exactly: str in object "0000", int in object "0001"'
        with pytest.raises(duckdb.Error, match=examples) as raised:
            db.sql(query).fetchall()
    (finder,) = re.findall("odd objects: (.*)", str(raised.value))
    assert db.sql(finder).fetchall() == [("0001", "int")]
    everything = db.sql("FROM Shelf WHERE fine < ? ORDER BY fine DESC", [2])
    assert everything.columns[:3] == ["object_name", "owner_json", "fine"]
    assert [it[:3] for it in everything.fetchall()] == [("0001", "4", 1), ("0000", '"kim"', 0)]
    with pytest.raises(duckdb.BinderException):
        everything.aggregate("max(owner)")
    assert "owner_json" not in db.sql("SELECT * EXCLUDE (owner) FROM Shelf").columns
    query = "SELECT sum(fine) FROM Shelf WHERE (owner_json->>'$') = '4'"
    assert db.sql(query).fetchall() == [(3,)]


@pytest.mark.long
def test_mixed_field_leaves_the_other_fields_usable(db) -> None:
    amounts = [1.5, 2, math.nan]
    store(db, [{"data": {"cents": it, "it's": it, "item": "tea"}} for it in amounts])
    assert db.sql("SELECT DISTINCT s.data_json.item FROM Shelf s").fetchall() == [("tea",)]
    for query in (
        "SELECT data.item FROM Shelf",
        "FROM Shelf WHERE data.item = 'tea'",
        "FROM Shelf WHERE data_json.item = 'tea' ORDER BY 2",
    ):
        with pytest.raises(duckdb.Error, match=r"work under data_json, as in data_json\.item"):
            db.sql(query).fetchall()
    query = "SELECT data_json.cents_json FROM Shelf"
    assert db.sql(query).fetchall() == [("1.5",), ("2",), ('"NaN"',)]
    with pytest.raises(duckdb.BinderException):
        db.sql("FROM Shelf WHERE data_json.item = 'tea'").aggregate("max(data->>'cents')")
    for use in "data.cents", "data->>'cents'", "data":
        with pytest.raises(duckdb.Error, match=r'data\.cents .* NaN in object "0002"') as raised:
            db.sql(f"SELECT max({use}) FROM Shelf").fetchall()
    (finder,) = re.findall("odd objects: (.*)", str(raised.value))
    found = db.sql(finder).fetchall()
    assert found == [("0002", "cents: NaN, it's: NaN")]


def test_name_of_a_mixed_column_in_a_text_or_of_a_table_is_no_use(db) -> None:
    store(db, [{"shelf": "a"}, {"shelf": 1}])
    relation = db.sql("FROM Shelf WHERE object_name <> 'the shelf'")
    assert [it[1] for it in relation.fetchall()] == ['"a"', "1"]


def test_decimals_with_different_scales_are_not_rounded_together(db) -> None:
    store(db, [{"price": Decimal("12.49"), "offer": it} for it in (Decimal(10), None)])
    found = db.sql("SELECT sum(coalesce(offer, price)), max(price * price) FROM Shelf").fetchall()
    assert found == [(Decimal("22.49"), Decimal("12.49") ** 2)]


def test_products_of_decimals_are_not_rounded_together(db) -> None:
    store(db, [{"price": Decimal("12.49"), "offer": it, "qty": 1} for it in (Decimal(10), None)])
    for total in (
        "sum(coalesce(offer * qty, price * qty))",
        "sum(CASE WHEN offer IS NULL THEN price * qty ELSE offer * qty END)",
    ):
        assert db.sql(f"SELECT {total} FROM Shelf").fetchall() == [(Decimal("22.49"),)]
        assert db.sql("FROM Shelf").aggregate(total).fetchall() == [(Decimal("22.49"),)]


def test_query_that_would_round_decimals_fails_and_names_the_cast(db) -> None:
    store(db, [{"price": Decimal("12.49"), "offer": None, "qty": 1}, {"offer": Decimal(10)}])
    rate = Decimal("1.19")
    for query, params in (
        ("SELECT coalesce(offer * qty, price * 1.19) FROM Shelf", None),
        ("SELECT 'é', coalesce(offer * qty, price * ?) FROM Shelf WHERE qty = ?", [rate, 1]),
        ("SELECT coalesce(offer * qty, price * $rate) FROM Shelf", {"rate": rate}),
        ("SELECT sum(offer) FROM Shelf UNION SELECT sum(price * price) FROM Shelf", None),
    ):
        with pytest.raises(duckdb.Error, match=r"would round.*\n.*::DECIMAL\(38, 4\)"):
            db.sql(query, params)
    exact = "coalesce((offer * qty)::DECIMAL(38, 4), price * 1.19)"
    found = db.sql(f"SELECT max({exact}), max(price::DECIMAL(38, 1)) FROM Shelf").fetchall()
    assert found == [(Decimal("12.49") * rate, Decimal("12.5"))]


def test_pivot_that_may_round_must_name_its_columns(db) -> None:
    row = {"price": Decimal("12.49"), "qty": 1, "kind": "a"}
    store(db, [row | {"offer": it} for it in (Decimal(3), None)])
    total = "USING sum(coalesce(offer * qty, price * 1.19)) GROUP BY qty"
    with pytest.raises(duckdb.Error, match="List the values"):
        db.sql(f"PIVOT Shelf ON kind {total}")
    with pytest.raises(duckdb.Error, match="would round"):
        db.sql(f"PIVOT Shelf ON kind IN ('a') {total}")
    found = db.sql("PIVOT Shelf ON kind IN ('a') USING max(price * 1.19) GROUP BY qty").fetchall()
    assert found == [(1, Decimal("12.49") * Decimal("1.19"))]


def test_zeros_of_a_constant_and_a_long_neighbour_disturb_no_decimal(db) -> None:
    store(db, [{"price": Decimal("120.5"), "rate": Decimal("1.123456789")}])
    query = "SELECT coalesce(sum(price), 0.00), max(price * price * price * price) FROM Shelf"
    assert db.sql(query).fetchall() == [(Decimal("120.5"), Decimal("120.5") ** 4)]
    with pytest.raises(duckdb.Error, match="would round"):
        db.sql("SELECT coalesce(sum(price), 0.05) FROM Shelf")


@pytest.mark.long
@pytest.mark.parametrize("stored", [Decimal("0.2"), 2])
def test_text_that_would_be_rounded_to_its_column_is_refused(db, stored) -> None:
    store(db, [{"price": stored, "code": "0.16"}])
    for condition, params in (
        ("price > ?", ["0.16"]),
        ("price = '0.16'", None),
        ("price IN ('1', $a)", {"a": "16e-2"}),
        ("price BETWEEN ? AND 3", ["0.16"]),
    ):
        with pytest.raises(duckdb.Error, match="would round the text"):
            db.sql(f"SELECT count(*) FROM Shelf WHERE {condition}", params)
    exact = "price = ? AND code = ? AND price >= '0.16'::DECIMAL(9, 1)"
    found = db.sql(f"SELECT count(*) FROM Shelf WHERE {exact}", [f"{stored:.2f}", "0.16"])
    assert found.fetchall() == [(1,)]


@pytest.mark.parametrize("count", [101, 300])
def test_values_of_a_class_leave_its_instances_uniform(db, count: int) -> None:
    db.get(Stock, "a").fill(count)
    relation = db.sql("SELECT articles, odd_json FROM Stock")
    assert str(relation.types[0]) == 'MAP(VARCHAR, STRUCT("name" VARCHAR, cents BIGINT))'
    ((articles, odd),) = relation.fetchall()
    assert articles["key 100"] == {"name": "tea", "cents": 100}
    assert json.loads(odd)[0].keys() == {"$class", "name", "cents"}


@pytest.mark.parametrize(("assigned", "value"), [("a", None), ("b", None), ("b", 7)])
def test_value_of_a_class_is_mixed_once_it_is_assigned(db, assigned: str, value: object) -> None:
    for name in "ab":
        db.get(Stock, name).fill(1)
    db.get(Stock, assigned).assign(value)
    assert db.sql("SELECT max(jacket_json.pages) FROM Stock").fetchall() == [(1,)]
    for use in '"LIMIT"', "articles['key 0'].MAX":
        with pytest.raises(duckdb.Error, match="default that the class computes"):
            db.sql(f"SELECT {use} FROM Stock").fetchall()


def test_default_of_a_class_that_loads_itself_is_mixed(db) -> None:
    db.get(Stock, "a").fill(1)
    with pytest.raises(duckdb.Error, match=r"jacket\.color exactly: default that the class"):
        db.sql("SELECT jacket->>'color' FROM Stock").fetchall()


def test_equal_sets_are_one_group(db) -> None:
    db.get(Shelf, "a").collect([0, 8, 16])
    db.get(Shelf, "b").collect([16, 8, 0])
    assert db.sql("SELECT DISTINCT times FROM Shelf").fetchall() == [([0, 8, 16],)]


def test_overflow_names_the_decimal_column(db) -> None:
    store(db, [{"total": it} for it in (Decimal(1) / 3, 9 * 10**9, 9 * 10**9)])
    with pytest.raises(duckdb.Error, match=r"Shelf\.total has 28 digits.*::DECIMAL\(38, 2\)"):
        db.sql("SELECT sum(total) FROM Shelf").fetchall()
    rounded = db.sql("SELECT sum(total::DECIMAL(38, 2)) FROM Shelf")
    assert rounded.fetchall() == [(Decimal("18000000000.33"),)]


def test_member_of_an_enum_is_a_parameter(db) -> None:
    store(db, [{"size": it} for it in Size])
    query = "SELECT object_name FROM Shelf WHERE size = $one AND size IN $all"
    assert db.sql(query, {"one": Size.LARGE, "all": list(Size)}).fetchall() == [("0001",)]


def test_column_user_is_no_function(db) -> None:
    store(db, [{"name": "ada"}])
    with pytest.raises(duckdb.Error, match="has the column user"):
        db.sql("SELECT user FROM Shelf").fetchall()
    store(db, [{"user": "ada"}])
    assert db.sql("SELECT user FROM Shelf").fetchall() == [("ada",)]


def test_long_row_is_read_and_too_many_columns_are_refused(db) -> None:
    store(db, [{"text": "\0" * 3_500_000}, {"text": "a"}])
    assert db.sql("SELECT length(text) FROM Shelf").fetchall() == [(3_500_000,), (1,)]
    store(db, [dict.fromkeys(map(str, range(1000)))])
    with pytest.raises(concoord.exception.ConcoordError, match="more than 1000 different attr"):
        db.sql("FROM Shelf")
