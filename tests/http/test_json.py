"""Values on their way between Python and JSON, through a real gateway."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import datetime
import decimal
import enum
import json
import math
import random
import struct
import subprocess
import uuid
from decimal import Decimal
from typing import TYPE_CHECKING, Any, NamedTuple

import pytest
from support.dev import CONCOORD, Dev

import concoord
from concoord import aio
from concoord._concoord import encode
from concoord.proxy import AtomicReference, Map, Queue
from concoord.standin import Unreadable

if TYPE_CHECKING:
    from collections.abc import Iterator

SEED = 30


@dataclasses.dataclass
class Order:
    item: Any
    note: Any = dataclasses.field(compare=False)


class Point(NamedTuple):
    x: Any
    y: Any


class Colour(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 2


class Values(random.Random):
    """Generates values of all kinds from a seed."""

    def any(self, depth: int) -> object:
        if not depth:
            return self.key(1)
        one, other = self.any(depth - 1), self.any(depth - 1)
        items = [one, other][: self.randint(0, 2)]
        kinds = [
            lambda: items,
            lambda: tuple(items),
            lambda: {self.key(depth) for _ in range(self.randint(0, 4))},
            lambda: {self.key(depth): item for item in items},
            lambda: {self.choice(["$date", "$map", "$set", "a"]): item for item in items},
            lambda: Order(one, other),
            lambda: Point(one, other),
            lambda: KeyError(*items),
        ]
        return self.choice(kinds)()

    def key(self, depth: int) -> object:
        if depth and self.random() < 0.3:
            kind = self.choice([tuple, frozenset])
            return kind(self.key(depth - 1) for _ in range(self.randint(0, 3)))
        moment = self.moment()
        kinds = [
            lambda: self.choice([None, True, False, Colour.RED, Level.HIGH]),
            lambda: self.signed(self.choice([1, 53, 63, 64, 65, 200])),
            self.float,
            lambda: complex(self.float(), self.float()),
            lambda: "".join(self.choices('a$"\\\0\n,:[{\x7fé\u2028😀', k=self.randint(0, 5))),
            lambda: self.randbytes(self.randint(0, 5)),
            lambda: self.choice([moment, moment.date(), moment.timetz()]),
            lambda: datetime.timedelta(microseconds=self.signed(self.choice([10, 40, 66]))),
            lambda: Decimal(f"{self.signed(self.choice([1, 10, 100]))}e{self.signed(4)}"),
            lambda: Decimal(self.choice(["-0", "Infinity", "-NaN12"])),
            lambda: uuid.UUID(bytes=self.randbytes(16)),
        ]
        return self.choice(kinds)()

    def signed(self, bits: int) -> int:
        return self.choice([1, -1]) * self.getrandbits(bits)

    def float(self) -> float:
        (number,) = struct.unpack("d", self.randbytes(8))
        # JSON has only one NaN.
        number = math.nan if math.isnan(number) else number
        return self.choice([number, number, self.random(), 2.0, -0.0, math.nan, -math.inf])

    def moment(self) -> datetime.datetime:
        offset = datetime.timedelta(seconds=self.choice([0, 900, 1]) * self.signed(6))
        first = datetime.datetime(1, 1, 2, tzinfo=self.choice([None, datetime.timezone(offset)]))
        fraction = self.choice([0, 1000, self.randrange(10**6)])
        return first + datetime.timedelta(0, self.getrandbits(38), fraction)


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    with Dev(tmp_path_factory.mktemp("json")) as dev:
        yield dev


@pytest.fixture(scope="module")
def session(dev: Dev) -> Iterator[concoord.Session]:
    with contextlib.closing(concoord.Session(dev.bootstrap)) as session:
        yield session


def check_round_trip(dev: Dev, session: concoord.Session, value: object) -> None:
    source = AtomicReference(session=session, name="source")
    source.set(value)
    # Python parses and writes the JSON, as any client would.
    with contextlib.closing(dev.send("GET", "call/AtomicReference/get?name=source")) as connection:
        as_json = json.load(connection.getresponse())["result"]
    assert dev.ask("POST", "call/AtomicReference/set?name=copy", [as_json]) is None
    # Equal bytes mean equal types, order and bits, too.
    assert encode(AtomicReference(session=session, name="copy").get()) == encode(value)
    swap = "call/AtomicReference/compare_and_set?name=source"
    assert dev.ask("POST", swap, [as_json, None]) is True


@pytest.mark.parametrize("seed", range(10))
def test_any_value_survives_json(dev: Dev, session: concoord.Session, seed: int) -> None:
    values = Values(seed)
    check_round_trip(dev, session, [values.any(values.randint(0, 4)) for _ in range(200)])


def floats() -> list[float]:
    numbers = random.Random(SEED)
    patterns = struct.unpack("1000d", numbers.randbytes(8000))
    computed = [numbers.random() * 10 ** numbers.randint(-3, 9) for _ in range(1000)]
    return [0.9999999999999999, 5e-324, -0.0, 1e22, *filter(math.isfinite, patterns), *computed]


def test_floats_and_extreme_values_survive_json(dev: Dev, session: concoord.Session) -> None:
    check_round_trip(dev, session, [*floats(), 1 << 20_000, -(1 << 20_000), Decimal("sNaN")])
    deep: object = 1
    for _ in range(88):
        deep = {"$a": deep}
    check_round_trip(dev, session, deep)


def test_command_line_converts_values_as_the_gateway_does(
    dev: Dev, session: concoord.Session
) -> None:
    def call(*words: str) -> subprocess.CompletedProcess[str]:
        command = [*CONCOORD, "call", *words, "--class", "AtomicReference", "-b", dev.bootstrap]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    assert call("set", json.dumps([[floats(), {"$time": "10:00Z"}]])).returncode == 0
    ten = datetime.time(10, tzinfo=datetime.UTC)
    assert encode(AtomicReference(session=session).get()) == encode([floats(), ten])
    assert json.loads(call("get").stdout) == [floats(), {"$time": "10:00Z"}]
    assert 'write it as "2026-01-31"' in call("set", '[{"$date": "31.01.2026"}]').stderr


def at(*parts: int, hours: float | None = None) -> datetime.datetime:
    zone = None if hours is None else datetime.timezone(datetime.timedelta(hours=hours))
    return datetime.datetime(2026, 1, 31, *parts, tzinfo=zone)


SPELLINGS = [
    ({"$datetime": "2026-01-31T10:00:00.000Z"}, at(10, hours=0)),
    ({"$datetime": "2026-01-31t10:00-00:00"}, at(10, hours=0)),
    ({"$datetime": "2026-01-31 10:00:01,5+0530"}, at(10, 0, 1, 500_000, hours=5.5)),
    ({"$datetime": "20260131T100000.123456000-03"}, at(10, 0, 0, 123_456, hours=-3)),
    ({"$datetime": "2026-01-31T10:00:00z"}, at(10, hours=0)),
    ({"$datetime": "2026-01-31"}, at()),
    ({"$datetime": "2026-W05-6_10:00:00 +0100"}, at(10, hours=1)),
    ({"$time": "T10"}, datetime.time(10)),
    ({"$date": "20240229"}, datetime.date(2024, 2, 29)),
    ({"$time": "10:30"}, datetime.time(10, 30)),
    ({"$timedelta": [0, 90_000, -1]}, datetime.timedelta(0, 90_000, -1)),
    ({"$decimal": "+01.50e0"}, Decimal("1.50")),
    ({"$frozenset": [2, 1, 2]}, frozenset([1, 2])),
    ({"$tuple": [{"$date": "20260131"}]}, (datetime.date(2026, 1, 31),)),
]


@pytest.mark.parametrize(("spelling", "value"), SPELLINGS)
def test_any_spelling_of_a_value_is_the_same_key(
    dev: Dev, session: concoord.Session, spelling: object, value: object
) -> None:
    values = Map(session=session, name="spellings")
    values.clear()
    assert dev.ask("POST", "call/Map/put?name=spellings", [spelling, spelling]) is None
    assert values.items() == [(value, value)]
    returned = dev.ask("POST", "call/Map/get?name=spellings", [spelling])
    swap = "call/Map/compare_and_set?name=spellings"
    assert dev.ask("POST", swap, [spelling, returned, spelling]) is True
    assert values.compare_and_set(value, value, "found")
    assert dev.ask("POST", "call/Map/put_if_absent?name=spellings", [spelling, 2]) == "found"


def test_values_come_back_as_they_were_written(dev: Dev) -> None:
    written = [
        {"$datetime": "2026-01-31T10:00:00.000Z"},
        {"$time": "10:00:00.123456789"},
        {"$decimal": "+01.50e0"},
        {"$timedelta": [0, 90_000, 0]},
        {"$set": [1, 1]},
        {"$map": [[1, "a"], [1, "b"]]},
    ]
    dev.ask("POST", "call/AtomicReference/set?name=written", [written])
    assert dev.ask("GET", "call/AtomicReference/get?name=written") == written


def test_decimals_are_checked_and_compared_as_in_python(
    dev: Dev, session: concoord.Session
) -> None:
    numbers = random.Random(SEED)
    parts = [*"0001579..eE+-_ ,", "000", "inf", "Infinity", "NaN", "s", "9" * 18]
    texts = {"".join(numbers.choices(parts, k=numbers.randint(0, 6))) for _ in range(5000)}
    valid = {}
    for text in sorted(texts):
        with contextlib.suppress(decimal.InvalidOperation):
            valid[text] = Decimal(text)
    echo = "call/Map/get?name=empty"
    assert len(valid) > 200
    dev.ask("POST", "call/AtomicReference/set?name=decimals", [[{"$decimal": it} for it in valid]])
    assert AtomicReference(session=session, name="decimals").compare_and_set([*valid.values()], 0)
    for text in numbers.sample(sorted(texts - valid.keys()), 150):
        assert dev.ask("POST", echo, [0, {"$decimal": text}]) == "400 bad-request", text


def test_week_dates_are_compared_as_in_python(dev: Dev, session: concoord.Session) -> None:
    dates = [
        datetime.date(year, 1, 1) + datetime.timedelta(days)
        for year in range(1990, 2110)
        for days in (*range(-5, 6), 59, 200)
    ]
    weeks = [{"$date": "{}-W{:02}-{}".format(*date.isocalendar())} for date in dates]
    dev.ask("POST", "call/AtomicReference/set?name=weeks", [weeks])
    assert AtomicReference(session=session, name="weeks").compare_and_set(dates, 0)


def stored(tag: str, text: str) -> Unreadable:
    """Return what passes a text with a CBOR tag unchecked, as the gateway of release 2.0 does."""
    return Unreadable("", "", bytes.fromhex(tag) + encode(text))


DATE, NAIVE, AWARE, TIME, DECIMAL = "d903ec", "da63630003", "c0", "da63630004", "da63630006"
INVALID = [
    *(
        ({kind: text}, stored(tag, text))
        for kind, tag, text in [
            ("$date", DATE, "31.01.2026"),
            ("$date", DATE, "2026-02-29"),
            ("$date", DATE, "0000-01-01"),
            ("$date", DATE, "2025-W53-1"),
            ("$datetime", NAIVE, "2026-01-31T25:00:00"),
            ("$datetime", AWARE, "2026-01-31T10:00:00+24:00"),
            ("$time", TIME, "10:00:60"),
            ("$time", TIME, "10:00 pm"),
            ("$decimal", DECIMAL, "1,50"),
        ]
    ),
    ({"$timedelta": [10**9, 0, 0]}, Unreadable("", "", b"\xdacc\0\5" + encode([10**9, 0, 0]))),
    ({"$set": [[1]]}, Unreadable("", "", b"\xd9\1\2" + encode([[1]]))),
    ({"$map": [[{"$tuple": [{}]}, 1]]}, Unreadable("", "", b"\xa1" + encode(({},)) + encode(1))),
]


@pytest.mark.parametrize(("invalid", "as_stored"), INVALID, ids=[str(it) for it, _ in INVALID])
def test_invalid_value_is_refused_and_harmless_if_it_is_stored(
    dev: Dev, session: concoord.Session, invalid: object, as_stored: Unreadable
) -> None:
    queue = Queue(session=session)
    assert dev.ask("POST", "call/Queue/put", [{"when": invalid}]) == "400 bad-request"
    assert queue.empty()
    queue.put({"id": 1, "when": as_stored})
    queue.put("later")
    item = queue.get()
    assert (item["id"], type(item["when"])) == (1, Unreadable)
    assert queue.get() == "later"
    queue.put(item)
    assert dev.ask("POST", "call/Queue/get") == {"id": 1, "when": invalid}


def test_map_with_an_invalid_key_can_be_read_and_repaired(
    dev: Dev, session: concoord.Session
) -> None:
    values = Map(session=session, name="old")
    values.update({stored(DATE, "31.01.2026"): 1, stored(TIME, "10:00"): 1})
    key, _ = dict(values.items())
    assert key.kind == "date"
    assert "31.01.2026" in repr(key)

    async def keys() -> list[object]:
        async with aio.Map(dev.bootstrap, name="old") as again:
            return await again.keys()

    assert asyncio.run(keys()) == [key, datetime.time(10)]
    assert values.remove(key) == 1
    assert values.remove(datetime.time(10)) == 1
    assert len(values) == 0
