"""Values such as a `deque` or a numpy array can be sent."""

from __future__ import annotations

import contextlib
import json
import types
from collections import Counter, OrderedDict, defaultdict, deque

import numpy as np
import pytest
from market import Clerk
from support.frames import Raised, WorkerProcess

import concoord
from concoord import decode, encode
from concoord._concoord import plain_json
from concoord._host.json.results import plain
from concoord._values import common
from concoord.exception import TooLargeError
from concoord.proxy import Map
from concoord.standin import Origin, Record
from concoord.testing import Cluster

VALUES = [
    (deque([1, (2,)], maxlen=3), [1, [2]]),
    (Counter(a=2, b=-1), {"a": 2, "b": -1}),
    (OrderedDict(b=1, a=deque()), {"b": 1, "a": []}),
    (defaultdict(list, a=[1]), {"a": [1]}),
    (defaultdict(), {}),
    (range(10**18), {"start": 0, "stop": 10**18, "step": 1}),
    (slice("a", None), {"start": "a", "stop": None, "step": None}),
    (np.float32(1.5), 1.5),
    (np.uint64(2**64 - 1), 2**64 - 1),
    (np.True_, True),
    (np.arange(4, dtype="int16").reshape(2, 2).T, [[0, 2], [1, 3]]),
    (np.array(1.5), 1.5),
    (np.zeros((0, 3), dtype=complex), []),
]


@pytest.fixture(scope="module")
def address():
    with Cluster(1, Clerk) as cluster:
        yield cluster.address


@pytest.fixture
def db(address):
    with contextlib.closing(concoord.Session(address)) as session:
        yield session


def sent(kind, /, **fields):
    """Encode a value of this kind with arbitrary fields, as a client in another language could."""
    return encode(
        Record(
            Origin(0, hashable=False, ordered=False, module=common.MODULE, name=kind), fields, {}
        )
    )


@pytest.mark.parametrize(("value", "as_json"), VALUES, ids=repr)
def test_value_keeps_its_type_and_has_a_form_in_json(value, as_json):
    assert repr(decode(encode(value))) == repr(value)
    assert json.loads(plain_json(plain(value))) == as_json


def test_views_arrive_as_their_items():
    mapping = {"a": 1}
    views = [mapping.keys(), OrderedDict(mapping).items(), types.MappingProxyType(mapping)]
    assert decode(encode(views)) == [["a"], [("a", 1)], mapping]


def test_array_arrives_in_the_order_of_this_host_and_can_be_changed():
    array = decode(encode(np.array([1, 2], dtype=">i4")))
    array += 1
    assert (array.dtype, array.tolist()) == (np.dtype("int32"), [2, 3])


@pytest.mark.parametrize(
    "value",
    [
        defaultdict(lambda: 0),
        type("Subclass", (deque,), {})(),
        np.array([None]),
        np.array(["text"]),
        np.zeros((10**9, 0)),
        np.ma.array([1]),
        [iter([])],
    ],
    ids=type,
)
def test_code_and_other_arrays_are_refused(value):
    with pytest.raises(TypeError, match="cannot encode"):
        encode(value)


@pytest.mark.parametrize(
    "encoded",
    [
        sent("array", dtype="float64", shape=[10**18, 10**18], data=b""),
        sent("array", dtype="float64", shape=[10**18, 0], data=b""),
        sent("array", dtype="float64", shape=[-1], data=bytes(8)),
        sent("array", dtype="object", shape=[1], data=bytes(8)),
        sent("number", name="int8", value=1000),
        sent("defaultdict", items={}, factory="eval"),
        sent("deque", items=10**18, maxlen=None),
        sent("Counter", items=range(10**18)),
        sent("range", start=0, stop=1, step=0),
        sent("unknown"),
    ],
)
def test_invalid_value_is_refused_before_it_is_built(encoded):
    with pytest.raises(ValueError):  # noqa: PT011
        decode(encoded)


def test_size_of_an_array_is_checked_before_it_is_copied(db):
    with pytest.raises(TooLargeError):
        db.get(Clerk).describe(np.broadcast_to(1.0, (10**9, 10**9)))


def test_worker_uses_numpy_only_if_hosted_code_does(db):
    clerk = db.get(Clerk)
    assert (clerk.describe(deque()), clerk.describe(np.int64(1))) == ("deque", "int")
    with pytest.warns(Warning, match="stand-in"):
        assert clerk.describe(np.zeros(1)) == "Record"


def test_built_in_objects_store_them_and_take_numbers_as_keys(db):
    stored = db.get(Map, "common")
    stored.put(np.int64(3), Counter("aa"))
    assert repr(stored.get(3)) == "Counter({'a': 2})"


def test_exception_keeps_the_repr_of_a_common_value(db):
    with pytest.raises(ValueError, match="deque") as raised:
        db.get(Clerk).fail()
    assert raised.value.args == ("deque([1])",)


@pytest.mark.heavy
def test_version_3_keeps_its_results():
    """In cluster version 3, these calls must have the results that release 2.2 gave."""
    results = {
        "attribute": "AttributeError: <Cart 'tried'> has no public method 'items'; its attributes "
        "are out of reach",
        "operator": "TypeError: unsupported operand type(s) for *: 'int' and 'Reference'",
        "method in C": "AttributeError: market.Stock has no public method 'clear'",
        "iterable": False,
        "number": "TypeError: the name of an object is a str, not int",
        "encode": "TypeError: cannot encode collections.deque",
    }
    with WorkerProcess("market.Clerk", "market.Cart", "market.Stock") as worker:
        worker.version = 3
        assert {it: worker.call("attempt", it) for it in results} == results
        assert worker.call("describe", deque()) == "Record"
        assert all(isinstance(worker.call(it), Raised) for it in ("recent", "keys", "lazy"))
        worker.version = 4
        assert [worker.call("attempt", it) for it in results] == [
            [],
            [],
            None,
            True,
            "closed",
            True,
        ]
