"""Corner cases of proxies: loops by index, `@internal` aliases, and lost changes."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import logging
import subprocess
import uuid

import numpy as np
import pytest
from corners import (
    Basket,
    Defaults,
    Desk,
    Letters,
    Ordered,
    Row,
    Sized,
    Stack,
    Tally,
    Tray,
    Vault,
    Visitor,
)
from support.frames import Raised, WorkerProcess
from support.tokens import key_client

import concoord
from concoord import aio
from concoord._base.facets import Reach, reach_of
from concoord._host.json.results import plain
from concoord._values import common, own_copies
from concoord._values.adapter import add_attribute
from concoord._values.effort import Budget
from concoord.exception import (
    AccessDeniedError,
    ResultTooLargeError,
    TransactionError,
)
from concoord.testing import Cluster, LocalObjects

CLASSES = Visitor, Basket, Defaults, Letters, Row, Sized, Stack, Tally, Tray, Vault


@pytest.fixture(scope="module")
def address():
    with Cluster(1, list(CLASSES)) as cluster:
        yield cluster.address


@pytest.fixture
def db(address):
    with contextlib.closing(concoord.Session(address)) as session:
        yield session


@pytest.fixture
def name():
    return str(uuid.uuid4())


def test_loop_with_a_token_without_attributes_uses_indexes_only_as_python_does(address, tmp_path):
    command = [*key_client(), "web", "--call", "*"]
    path = tmp_path / "token"
    path.touch(0o600)
    path.write_bytes(subprocess.check_output(command))
    with contextlib.closing(concoord.Session(f"{address}?key={path}")) as db:
        letters = concoord.proxy_for(Letters)(session=db)
        assert (list(letters), list(reversed(letters))) == (["a", "b"], ["b", "a"])
        for cls in Row, Defaults, Stack:
            with pytest.raises(AccessDeniedError, match="--attributes"):
                iter(concoord.proxy_for(cls)(session=db))
    with concoord.connect(f"{address}?key={path}", cls="corners.Row") as row:
        for loop in iter, reversed:
            with pytest.raises(AccessDeniedError, match="--attributes"):
                loop(row)


def test_loop_over_a_sequence_has_the_order_of_its_own_methods(address, db):
    with concoord.connect(address, cls="corners.Stack") as connected:
        for stack in concoord.proxy_for(Stack)(session=db), connected:
            assert (list(stack), list(reversed(stack))) == (["b", "a"], ["a", "b"])
    with concoord.connect(address, cls="corners.Letters") as letters:
        assert (list(letters), list(reversed(letters))) == (["a", "b"], ["b", "a"])


def test_loop_whose_items_are_too_large_raises(db, name):
    stack = concoord.proxy_for(Stack)(session=db, name=name)
    stack.repeat(1 << 26)
    with pytest.raises(ResultTooLargeError):
        iter(stack)


def test_loop_in_a_read_only_method_uses_indexes_up_to_version_5_except_for_a_mapping():
    with WorkerProcess("corners.Visitor", "corners.Row", "corners.Defaults", version=5) as worker:
        assert worker.call("loops") == (["a", "b"], ["b", "a"])
        assert isinstance(worker.call("loop_over_mapping"), Raised)
        worker.version = 6
        assert isinstance(worker.call("loops"), Raised)


def test_reference_has_the_operators_of_its_class_from_version_4_on():
    with WorkerProcess("corners.Visitor", "corners.Row", version=3) as worker:
        worker.call("keep")
        assert worker.call("kinds") == [[], []]
        worker.version = 4
        assert worker.call("kinds") == [["Iterable", "Reversible"], []]
        worker.call("keep")
        assert worker.call("kinds") == [["Iterable", "Reversible"], []]


@pytest.mark.parametrize(
    "method",
    [
        *("_write:dynamic", "_write:dynamic()", "_write:audited", "_write:partial_audit()"),
        *("_write:stored_partial()", "_write:stored_alias()", "_write:partial_login()"),
        "_write:__iter__()",
    ],
)
def test_marked_method_runs_under_no_other_name(db, method):
    vault = db.get(Vault)
    with pytest.raises(AttributeError, match=r"no public method|no attribute"):
        vault._call(method)
    assert (vault.size, vault.login("word"), vault[0]) == (1, "word", "secret")


def test_reader_that_may_run_unmarked_code_is_a_write(db):
    with pytest.raises(AttributeError, match="no public method"):
        db.get(Tally)._call("_read:__le__()", collections.Counter("a"))
    assert reach_of(Ordered, "copy") is Reach.WRITE
    for member in "__getattribute__", "most_common":
        cls = type("Own", (collections.Counter,), {member: lambda *_: None})
        assert reach_of(cls, "__repr__") is Reach.WRITE
    assert reach_of(collections.Counter, "__le__") is Reach.READ


def test_ranges_of_a_call_are_limited_as_their_lists_would_be(db):
    visitor = db.get(Visitor)
    huge = 1 << 10_000
    for ranges in [range(10**9)], [range(10**30)], [range(huge, huge + 10**4)], [range(10**6)] * 2:
        with pytest.raises(ValueError, match="more than 4 MiB"):
            visitor.count(*ranges)
        assert visitor.count(range(10**6)) == 10**6


def test_empty_arrays_count_with_their_rows():
    budget = Budget()
    for _ in range(4):
        common.count_unsent_items(np.zeros((1 << 20, 0)), budget)
    with pytest.raises(ValueError, match="more than 4 MiB"):
        common.count_unsent_items(np.zeros((1, 0)), budget)


@pytest.mark.parametrize("cls", [Basket, Tray])
def test_chained_calls_reach_a_dataclass_and_other_proxies_get_a_copy(db, name, cls):
    proxy = db.get(cls, name)
    assert proxy.add("a").add("b") is proxy
    with db.transaction() as block:
        proxy.add("c")
        concoord.proxy_for(cls)(session=db, name=name).add("d")
    assert block.results == [proxy, cls(["a", "b", "c", "d"])]


def test_only_the_dataclass_itself_becomes_the_proxy(address, db, name):
    async def add():
        awaited = aio.Session(address).get(Basket, name)
        assert await awaited.add("b") is awaited

    basket = db.get(Basket, name)
    assert basket.add_whole("a") is basket
    asyncio.run(add())
    assert basket.copy() == Basket(["a", "b"])
    local = LocalObjects(Basket).get(Basket)
    assert local.add("a") is local


def test_copy_of_the_object_has_no_further_attribute():
    basket = Basket()
    # A client before 2.3 does not know this marker, and adds it like any other attribute.
    add_attribute(basket, own_copies.ATTRIBUTE, value=True)
    assert vars(basket) == plain(own_copies.OwnCopy(basket)) == {"items": []}


@pytest.mark.parametrize("use", [lambda it: it.data, lambda it: 1 in it, bool, str, len, list])
def test_batch_refuses_what_needs_its_result_at_once(db, use):
    proxy = db.get(Defaults)
    with pytest.raises(TransactionError, match="in a batch"), concoord.batch(proxy):
        use(proxy)
    assert not proxy


def test_containers_in_ordinary_instances_refuse_changes():
    helper = LocalObjects(Desk).get(Desk).helper
    for items in helper.items, helper.in_slot, helper.following.items:
        with pytest.raises(TypeError, match="would be lost"):
            items.append(1)
    assert type(logging.getLogger("corners").handlers) is list


def test_arguments_create_an_object_whose_constructor_needs_them(address, db, name):
    async def grow():
        session = aio.Session(address)
        older = aio.proxy_for(Sized)(session=session, name=f"{name}4", size=3)
        return await session.get(Sized, f"{name}3", size=3).grow(), await older.grow()

    assert db.get(Sized, name, size=3).grow() == 4
    assert db.get(Visitor).grow(f"{name}1") == 4
    assert concoord.proxy_for(Sized)(session=db, name=f"{name}2", size=3).grow() == 4
    assert asyncio.run(grow()) == (4, 4)
    explicit = type("Explicit", (Sized,), {"__concoord_explicit__": True})
    with pytest.raises(TypeError, match=r"concoord\.create"):
        db.get(explicit, name, size=3)


def test_read_of_a_stored_file_leaves_its_pickle():
    desk = LocalObjects(Desk).get(Desk)
    before = desk.pickled()
    assert desk.file.getvalue() == b"text"
    assert desk.pickled() == before
