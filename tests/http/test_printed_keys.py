"""Any key that the gateway or `concoord objects find` prints can be used to search for its row."""

import contextlib
import datetime as dt
import json
import math
import random
import uuid
from decimal import Decimal
from urllib.parse import quote
from zoneinfo import ZoneInfo

import pytest
from keyed import Color, Key, Level, Pair, Shape, Word
from support.cluster import Cluster
from support.dev import Api

import concoord

NOON = dt.datetime(2026, 1, 31, 12, 0, 0, 5, tzinfo=dt.UTC)
SCALARS = [
    *[0, 42, -7, True, 2**70, 2**53 + 1, 0.1, -52.52, 1e300, 5e-324, math.inf, -math.inf],
    *[Decimal("0.10"), Decimal("1E+30"), Decimal("-Infinity")],
    *["", "42", "null", "-x", "a b+c&d", 'say "hi"', "\0\n", "[1]", '{"$int":"7"}', "ü"],
    *[b"", b"i\xb7\x1d", b"\xab\xcd", b"\xfb\xff"],
    *Color, *Shape, *Level, *Word,
    *[NOON, NOON.date(), NOON.replace(tzinfo=None), NOON.time(), NOON.timetz()],
    *[NOON.replace(year=1880, tzinfo=ZoneInfo("Europe/Berlin")), dt.datetime.max],
    *[dt.timedelta(), dt.timedelta(microseconds=-1), dt.timedelta.max, uuid.UUID(int=5)],
]  # fmt: skip


def random_key(generator, depth=0):
    kind = generator.choice(["scalar"] * (1 + 2 * depth) + ["tuple", "tuple", "named"])
    if kind == "scalar" or depth == 3:
        return generator.choice(SCALARS)
    if kind == "named":
        return Pair(random_key(generator, depth + 1), random_key(generator, depth + 1))
    return tuple(random_key(generator, depth + 1) for _ in range(generator.randrange(4)))


class Keys:
    def __init__(self, cluster, api, session):
        self.cluster = cluster
        self.api = api
        self.session = session

    def store(self, *keys, group="g"):
        for key in keys:
            name = str(self.session.count(Key.by_key))
            concoord.proxy_for(Key)(session=self.session, name=name).set(key, group)

    def ask(self, query, index="by_key"):
        connection = self.api.send("GET", f"find/Key/{index}?{query}", None)
        with connection.getresponse() as response:
            answer = json.load(response)
        connection.close()
        return answer

    def names(self, query, index="by_key"):
        answer = self.ask(query, index)
        assert "rows" in answer, (query, answer)
        return [it["name"] for it in answer["rows"]]


@pytest.fixture(scope="module")
def served():
    with Cluster() as cluster:
        cluster.start("keyed.Key")
        token = cluster.ask("key", "client", "web", "--admin", "*").strip()
        api = Api(f"http://{cluster.gateway()}", token)
        with contextlib.closing(concoord.Session(cluster.bootstrap)) as session:
            yield Keys(cluster, api, session)


@pytest.fixture
def keys(served):
    yield served
    for row in list(served.session.find(Key.by_key)):
        concoord.remove(concoord.proxy_for(Key)(session=served.session, name=row.name))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
def test_key_from_the_gateway_finds_its_row(keys, seed):
    generator = random.Random(seed)
    keys.store(*(random_key(generator) for _ in range(40)) if seed else SCALARS)
    for form in "plain=true", "plain=false":
        for row in keys.ask(form)["rows"]:
            (key,) = row["key"]
            value = quote(key if isinstance(key, str) else json.dumps(key))
            assert row["name"] in keys.names(f"value={value}"), key
            assert row["name"] in keys.names(f"value={value}&value=g", "by_both"), key


@pytest.mark.long
def test_key_from_the_command_finds_its_row(keys):
    keys.store("\t\n", 'say "hi"', b"i\xb7\x1d", dt.timedelta(-1), (Color.RED, -math.inf, NOON))
    for line in keys.cluster.ask("objects", "find", "Key.by_key").splitlines()[1:]:
        name, printed = line.split(maxsplit=1)
        # The first two keys are strings, which are typed without their quotes.
        key = json.loads(printed) if name in "01" else printed
        found = keys.cluster.ask("objects", "find", "Key.by_key", key, "--json")
        assert [it["name"] for it in json.loads(found)] == [name]


def test_null_is_refused_if_it_may_mean_none_and_a_text(keys):
    keys.store("a", group=None)
    assert keys.names("value=a&value=null", "by_both") == ["0"]
    keys.store("b", group="null")
    assert keys.names("value=b&value=null", "by_both") == ["1"]
    keys.store("a", group="null")
    assert "both None and the text 'null'" in str(keys.ask("value=a&value=null", "by_both"))


def test_quotes_are_a_part_of_the_value_whatever_keys_exist(keys):
    def found(value):
        rows = json.loads(keys.cluster.ask("objects", "find", "Key.by_key", value, "--json"))
        return [it["name"] for it in rows]

    keys.store("x")
    assert (found("x"), found('"x"')) == (["0"], [])
    keys.store('"x"')
    assert (found("x"), found('"x"')) == (["0"], ["1"])


def test_each_part_of_a_tuple_has_its_own_type(keys):
    keys.store((0, 0), (52.52, 13.405), (1, 2), (1, 2, 3), (1, "x"))
    for name, text in enumerate(["[0,0]", "[52.52,13.405]", "[1,2]", "[1,2,3]", '[1,"x"]']):
        assert keys.names(f"value={quote(text)}") == [str(name)]
    assert keys.names("value=[2,2,2]") == []
    assert keys.names("start=[1,2,0]&stop=[2]") == ["3", "4"]


def test_number_in_quotes_is_a_bound_among_numbers(keys):
    keys.store(1, 3)
    assert keys.names("start=" + quote('"2"')) == ["1"]


def test_text_finds_each_key_that_it_may_mean_in_pages(keys):
    keys.store(42, "42", 42, "43")
    assert keys.names("value=42&reverse") == ["2", "1", "0"]
    cursor = keys.ask("value=42&limit=2")["next"]
    assert keys.names(f"value=42&after={cursor}") == ["2"]
    assert keys.names("value=" + quote('{"$int":"42"}')) == ["0", "2"]
    assert keys.names("value=" + quote('"42"')) == ["0", "1", "2"]
    assert "ambiguous" in keys.ask("start=42")["detail"]


def test_date_is_a_bound_for_times_with_a_zone(keys):
    keys.store(NOON - dt.timedelta(hours=13), NOON, NOON + dt.timedelta(hours=12))
    assert keys.names("start=2026-01-31&stop=2026-02-01") == ["1"]


def test_error_for_an_unknown_parameter_lists_value_first(keys):
    assert 'one of ["value", "any_of"' in keys.ask("key=7")["detail"]
