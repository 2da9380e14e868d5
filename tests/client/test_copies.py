"""A copy can't be changed by mistake: in a folder, on three replicas, and in `LocalObjects`."""

from __future__ import annotations

import asyncio
import copy
import dataclasses
import uuid

import attrs
import borrowing
import numpy as np
import pytest
from borrowing import ACTIONS, Book, Fine, Hold, Loan, Reader, Shelf, Tags, WishList, use_list
from support.frames import Raised, WorkerProcess

import concoord
from concoord import aio
from concoord.proxy import Map
from concoord.testing import Cluster, LocalObjects


@pytest.fixture(scope="module")
def address():
    with Cluster(3, [borrowing, WishList]) as cluster:
        yield cluster.address


@pytest.fixture(
    scope="module",
    params=["local", *(pytest.param(it, marks=pytest.mark.cluster) for it in ("folder", "three"))],
)
def db(request, tmp_path_factory):
    if request.param == "local":
        yield LocalObjects(borrowing, WishList)
    elif request.param == "folder":
        folder = tmp_path_factory.mktemp("copies") / "data"
        with concoord.open(folder, borrowing, WishList) as session:
            yield session
    else:
        with concoord.open(request.getfixturevalue("address")) as session:
            yield session


@pytest.fixture
def name():
    return str(uuid.uuid4())


def refused():
    return pytest.raises(TypeError, match="the change would be lost")


@pytest.mark.parametrize("attribute", ["loan", "fine", "hold"])
def test_instance_in_an_attribute_refuses_assignments(db, name, attribute):
    book = db.get(Book, name)
    with refused():
        getattr(book, attribute).days = 9
    with refused():
        del getattr(book, attribute).days
    with refused():
        db.get(Reader).assign(name, attribute)
    assert getattr(book, attribute).days == 3


def test_instance_refuses_its_own_methods_and_nested_assignments(db, name):
    book = db.get(Book, name)
    with refused():
        book.loan.extend(6)
    with refused():
        book.past["ada"][0].days += 1


@pytest.mark.parametrize("value", [Loan(3), Fine(3), Hold(days=3)], ids=repr)
def test_read_only_instance_equals_a_plain_one_and_is_sent_as_one(db, name, value):
    book = db.get(Book, name)
    book.put("first", value)
    book.put("second", book.first)
    assert book.first == book.second == value
    assert concoord.encode(book.first) == concoord.encode(value)
    assert type(concoord.fields(book)["second"]) is type(value)


def test_copy_of_a_read_only_instance_can_be_changed_and_passed_back(db, name):
    book = db.get(Book, name)
    for changed in (
        *(copy.copy(book.loan), copy.deepcopy(book.loan), dataclasses.replace(book.loan)),
        *(attrs.evolve(book.fine), book.hold.model_copy(), book.past.copy()["ada"][0]),
    ):
        changed.days = 9
        book.put("changed", changed)
        assert book.changed == changed


def test_result_of_a_method_stays_plain(db, name):
    for loan in db.get(Book, name).current(), db.get(Reader).look(name):
        loan.days = 9
        assert type(loan) is Loan


def test_stored_copy_is_indexed_and_is_plain_for_later_calls(db, name):
    days = uuid.UUID(name).int >> 80
    db.get(Book, name).put("loan", Loan(days))
    reader = db.get(Reader, name)
    reader.keep(name)
    assert db.one(Reader.by_days, days) == reader
    assert reader.change_kept()
    assert (reader.loan, list(reader.ratings)) == (Loan(days + 1, ["renewed"]), [1, 1])
    assert db.get(Book, name).loan == Loan(days)


def test_awaited_attribute_refuses_assignments(address, name):
    async def use():
        with aio.open(address) as db, refused():
            (await db.get(Book, name).loan).days = 9

    asyncio.run(use())


@pytest.mark.heavy
def test_logged_assignment_of_version_5_still_succeeds():
    with WorkerProcess("borrowing.Reader", "borrowing.Book", version=5) as worker:
        assert worker.call("assign", "emma", "loan") is None
        worker.version = 6
        assert isinstance(worker.call("assign", "emma", "loan"), Raised)


@pytest.mark.parametrize("action", ["[]", "get", "setdefault", "values", "items", "variable"])
def test_item_of_a_dict_refuses_changes(db, name, action):
    tags = db.get(Tags, name)
    tags["tea"] = []
    with refused():
        ACTIONS[action](tags)
    with refused():
        db.get(Reader).use_tags(name, action)
    assert tags["tea"] == []


@pytest.mark.parametrize("action", ["[]", "get", "setdefault", "loop"])
def test_item_of_a_container_in_python_refuses_changes(db, name, action):
    shelf = db.get(Shelf, name)
    shelf["tea"] = []
    with refused():
        ACTIONS[action](shelf)
    with refused():
        db.get(Reader).use_shelf(name, action)
    assert shelf["tea"] == []


def test_augmented_assignment_changes_an_item(db, name):
    tags = db.get(Tags, name)
    tags.update(tea=[], sizes={1}, weights=np.zeros(2), nested={"tea": []})
    # Python specializes an instruction that has run often.
    for _ in range(20):
        tags["tea"] += ["bob"]
    db.get(Reader).add_tag(name)
    tags["sizes"] |= {2}
    tags["weights"] += 1
    with refused():
        tags["nested"]["tea"] += ["ada"]
    assert tags["tea"] == ["bob"] * 20 + ["ada"]
    assert (tags["sizes"], list(tags["weights"]), tags["nested"]) == ({1, 2}, [1, 1], {"tea": []})


def test_own_method_pop_and_copy_return_plain_values(db, name):
    tags = db.get(Tags, name)
    shelf = db.get(Shelf, name)
    tags["tea"] = shelf["tea"] = []
    plain = tags.names("tea"), shelf.values()[0], tags.copy()["tea"], tags["tea"].copy()
    assert [type(it) for it in (*plain, tags.pop("tea"))] == [list] * 5


def test_new_list_of_items_is_plain_but_its_elements_refuse_changes(db, name):
    tags, rows = db.get(Tags, name), db.get(borrowing.Rows, name)
    tags.update(tea=[2], jam=[1])
    rows.extend([[2], [1]])
    for items in tags.values(), rows[0:2]:
        items.sort()
        assert items == [[1], [2]]
        with refused():
            items[0].append(3)


def test_loops_and_tests_take_no_place_in_a_batch(db, name):
    rows = db.get(borrowing.Rows, name)
    with db.batch() as batch:
        rows.append(1)
        assert (list(rows), 1 in rows, bool(rows), rows[0]) == ([1], True, True, 1)
    assert batch.results == [None, 1]


def test_item_in_the_results_of_a_transaction_refuses_changes(db, name):
    with db.transaction() as block:
        db.get(Tags, name).setdefault("tea", [])
    with refused():
        block.results[0].append("ada")


def test_items_of_a_map_and_of_other_kinds_of_proxies_refuse_changes(address, name):
    async def use():
        with aio.open(address) as db:
            older = aio.proxy_for(Shelf)(session=db, name=name)
            for mapping in db.get(aio.Map, name), db.get(Shelf, name), older:
                for item in await mapping["tea"], await mapping.setdefault("tea", []):
                    with refused():
                        item.append("ada")

    with concoord.open(address) as db:
        for mapping in db.get(Map, name), concoord.proxy_for(Shelf)(session=db, name=name):
            for action in "setdefault", "[]", "get":
                with refused():
                    ACTIONS[action](mapping)
        db.get(Map, name).items().sort()
        for action in "values", "items":
            with refused():
                ACTIONS[action](db.get(Map, name))
    asyncio.run(use())


@pytest.mark.heavy
def test_logged_change_of_an_item_of_version_5_still_succeeds():
    with WorkerProcess("borrowing.Reader", "borrowing.Tags", version=5) as worker:
        assert worker.call("use_tags", "", "setdefault") is None
        worker.version = 6
        assert isinstance(worker.call("use_tags", "", "setdefault"), Raised)


def test_proxy_refuses_to_be_copied(db, name):
    book = db.get(Book, name)
    for attempt in (
        lambda: copy.copy(book),
        lambda: copy.deepcopy(book),
        lambda: copy.deepcopy({"book": book}),
    ):
        with pytest.raises(TypeError, match=r"concoord\.fields"):
            attempt()
    assert book.loan == Loan(3)
    # An object may store a proxy, so a method may copy the values that contain one.
    assert db.get(Reader).copy_list_of(name)


def test_other_kinds_of_proxies_refuse_a_deep_copy(address):
    with concoord.open(address) as db, aio.open(address) as awaited:
        older = concoord.proxy_for(Book)(session=db)
        for proxy in older, db.get(Map), awaited.get(Book), awaited.get(aio.Map):
            with pytest.raises(TypeError, match="would change the same object"):
                copy.deepcopy(proxy)


def test_proxy_behaves_like_its_object_in_a_program_and_in_a_method(db, name):
    expected = use_list(WishList())
    assert use_list(db.get(WishList, name)) == expected
    assert db.get(Reader).use_list(f"{name} in a method") == expected


def test_assignment_in_a_method_gets_the_advice_of_a_program(db, name):
    with pytest.raises(AttributeError, match="can't set 'limit' of WishList: call a method"):
        db.get(Reader).raise_limit(name)


def test_loop_in_a_read_only_method_has_the_order_of_the_object_or_raises(db, name):
    with pytest.raises(RuntimeError, match="__iter__, which is not read-only"):
        db.get(Reader).loop_over_list(name)
    assert db.get(Reader).loop_over_pages() == (["a", "b"], ["b", "a"])


def test_proxy_of_a_callable_iterator_is_passed_between_objects_as_a_proxy(db, name):
    assert db.get(Reader).use_kept_list(name, name)


@pytest.mark.heavy
def test_logged_calls_of_version_5_keep_their_proxies():
    with WorkerProcess("borrowing.Reader", "borrowing.WishList", version=5) as worker:
        assert worker.call("describe_list") == (True, "<WishList ''>", ["Emma"])
        assert "'Reference' object" in str(worker.call("raise_limit", ""))
