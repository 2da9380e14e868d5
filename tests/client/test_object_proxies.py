"""The proxies of `Session.get` and `LocalObjects.get` behave like their objects."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import heapq
import json
import pickle
import uuid

import market
import pydantic
import pytest
import sortedcontainers
from market import Cart, Clerk, Dynamic, Lookup, Plain, Shelf, Stock

import concoord
from concoord import aio
from concoord.exception import (
    FenceError,
    ResultTooLargeError,
    TooLargeError,
    TransactionError,
)
from concoord.object.jobs import Jobs
from concoord.proxy import Lock, Semaphore
from concoord.testing import Cluster, LocalObjects

CLASSES = Cart, Clerk, Dynamic, Lookup, Plain, Shelf, Stock


@pytest.fixture(scope="module")
def address():
    with Cluster(1, [*CLASSES, Jobs, "sortedcontainers.SortedList"]) as cluster:
        yield cluster.address


@pytest.fixture
def session(address):
    with contextlib.closing(concoord.Session(address)) as opened:
        yield opened


@pytest.fixture(params=[pytest.param("session", marks=pytest.mark.cluster), "local"])
def db(request):
    is_local = request.param == "local"
    return LocalObjects(*CLASSES) if is_local else request.getfixturevalue("session")


@pytest.fixture
def name():
    return uuid.uuid4()


def test_all_public_names_belong_to_the_object(db, name):
    cart = db.get(Cart, name)
    assert cart.add("tea") is cart
    assert (cart.name, cart.session, cart.close(), cart.total) == (None, 7, "closed", 1)
    assert (cart.ticket, cart.ticket, cart.CURRENCY, cart.currency()) == (8, 9, "EUR", "EUR")
    assert cart.round(1.26) == 1.3
    assert db.get(Dynamic).say_hello == "hello"
    for missing in "watch", "text", "_secret", "__dict__":
        assert not hasattr(cart, missing)


def test_operators_are_those_of_the_class(db, name):
    cart = same = db.get(Cart, name)
    assert not cart
    cart += ["tea", "jam"]
    cart[0] = "milk"
    assert cart is same
    assert (list(cart), cart[:1], len(cart), 2 * cart) == (
        ["jam", "milk"],
        ["milk"],
        2,
        ["milk", "jam"] * 2,
    )
    assert "jam" in cart
    assert str(cart) == f"{cart}" == "milk and jam"
    with pytest.raises(TypeError, match="unsupported operand"):
        cart - 1
    plain = db.get(Plain, "p")
    assert plain
    assert str(plain) == repr(plain) == "<Plain 'p'>"
    assert not callable(plain)
    with pytest.raises(TypeError, match="not iterable"):
        iter(plain)


def test_methods_in_c_work(db, name):
    stock = db.get(Stock, name)
    stock.update(((it, 1) for it in "ab"), c=2)
    assert (stock.pop("a"), list(stock.items())) == (1, [("b", 1), ("c", 2)])
    with pytest.raises(KeyError):
        stock["a"]


def test_equality_concerns_the_class_and_the_name(db, name):
    assert len({db.get(Cart, 7), db.get(Cart, "7"), db.get(Stock, 7)}) == 2
    assert db.get(Cart, name) == db.get(Cart, str(name))
    for wrong in True, 1.5, None:
        with pytest.raises(TypeError, match="a str, an int or a UUID"):
            db.get(Cart, wrong)


def test_assignment_within_the_copy_of_an_attribute_raises(db, name):
    cart = db.get(Cart, name)
    with pytest.raises(TypeError, match="would be lost"):
        cart.notes["to"][0].lines = []
    assert cart.notes["to"][0].lines == ["Elm Street"]
    assert "would be lost" in db.get(Clerk).attempt("field")
    assert db.get(Cart, "tried").notes["to"][0].lines == ["Elm Street"]


def test_heapq_changes_only_the_copy_of_an_attribute(db, name):
    cart = db.get(Cart, name).add("tea")
    heapq.heappush(cart.items, "jam")
    assert db.get(Clerk).pop_from_copy(name) == "tea"
    assert cart.items == ["tea"]


def test_attribute_refuses_changes_at_every_depth(db, name):
    cart = db.get(Cart, name)
    for change in (
        lambda: cart.items.append(1),
        lambda: cart.notes.clear(),
        lambda: cart.notes["gifts"][0].add(1),
        lambda: cart.notes["to"][0].lines.sort(),
    ):
        with pytest.raises(TypeError, match="would be lost"):
            change()
    with pytest.raises(AttributeError, match="call a method"):
        cart.name = "ada"
    with pytest.raises(AttributeError, match="call a method"):
        del cart.name
    for plain in cart.notes.copy(), copy.deepcopy(cart.notes), cart.echo(cart.notes):
        assert plain == Cart().notes
        assert type(plain) is dict
        plain["gifts"][0].add(1)
    assert (json.dumps(cart.items), repr(cart.items)) == ("[]", "[]")


def test_internal_methods_stay_hidden(db, name):
    cart = db.get(Cart, name).add("tea")
    with pytest.raises(AttributeError):
        cart.audit()
    with pytest.raises(AttributeError):
        cart.shortcut()
    with pytest.raises(AttributeError):
        del cart[0]
    assert cart.items == ["tea"]


def test_iterator_arrives_as_its_items(db, name):
    cart = db.get(Cart, name).add("a").add("b").add("c")
    assert cart.shouted() == ["A", "B", "C"]
    with pytest.raises(ValueError, match="a"):
        cart.take_until("a")
    taken = cart.take_all()
    assert (next(taken), list(taken), cart.items) == ("c", ["b", "a"], [])
    assert cart.views() == {"keys": ["gifts", "to"]}


@pytest.mark.heavy
def test_endless_iterator_ends_at_the_limit_and_a_stored_one_stays(db, name):
    cart = db.get(Cart, name)
    assert cart.next_number() == 0
    with pytest.raises(ResultTooLargeError):
        cart.endless(1 << 20)
    with pytest.raises(ResultTooLargeError, match="never end"):
        list(db.get(Lookup))
    with pytest.raises(ResultTooLargeError):
        cart.stored_numbers()
    with pytest.raises(TooLargeError):
        cart.echo(Cart().endless(1 << 20))
    assert cart.next_number() == 1


def test_transaction_takes_operators(db, name):
    cart = same = db.get(Cart, name)
    with db.transaction() as block:
        cart += ["tea"]
        db.get(Stock, name)["tea"] = 1
        cart.add("jam")
    assert cart is same
    assert block.results == [cart, None, cart]
    with pytest.raises(KeyError), db.transaction():  # noqa: PT012
        cart[0] = "undone"
        del db.get(Stock, name)["missing"]
    with pytest.raises(TransactionError), db.transaction():
        list(cart)
    assert cart.items == ["tea", "jam"]


def test_methods_use_other_objects_in_the_same_way(db):
    name = uuid.uuid4().int
    clerk = db.get(Clerk)
    assert clerk.use(name) == (1, ["milk"], ["milk"], ["milk", "jam"], True, "milk")
    assert "would be lost" in clerk.attempt("change")
    with pytest.raises(RuntimeError, match=r"Cart\.ticket, which is not read-only"):
        clerk.ticket(name)


def test_read_only_method_refuses_a_loop_that_may_write(db):
    with pytest.raises(RuntimeError, match=r"Shelf\.__iter__, which is not read-only"):
        db.get(Clerk).books()


def test_stored_copy_of_an_attribute_survives_an_undo(db, name):
    clerk = db.get(Clerk, name)
    clerk.keep(name)
    with pytest.raises(KeyError):
        clerk.drop()
    assert clerk.kept == Cart().notes


def test_class_methods_of_a_library_are_out_of_reach():
    class Model(pydantic.BaseModel):
        size: int = 1

    model = LocalObjects(Model).get(Model)
    assert model.size == 1
    with pytest.raises(AttributeError, match="parse_raw"):
        model.parse_raw("{}")


def test_one_finds_a_proxy_or_none(db, name):
    owner = str(name)
    assert db.one(Cart.by_owner, owner) is db.get(Clerk).owned_by(owner) is None
    concoord.create(db.get(Cart, name), owner)
    assert db.one(Cart.by_owner, owner) == db.get(Cart, name)
    assert db.get(Clerk).owned_by(owner) == owner
    concoord.create(db.get(Cart, f"{name}2"), owner)
    with pytest.raises(LookupError, match="several"):
        db.one(Cart.by_owner, owner)
    assert concoord.remove(db.get(Cart, name))
    assert not concoord.exists(db.get(Cart, name))


def test_reads_create_no_object(db, name):
    stock = db.get(Stock, name)
    assert (list(stock), stock.get(1), len(stock), db.get(Cart, name).items) == ([], None, 0, [])
    assert not concoord.exists(stock)
    assert not concoord.exists(db.get(Cart, name))


def test_session_gives_the_usual_proxies_of_its_own_classes(session, name):
    assert type(session.get(concoord.object.Lock, name)) is Lock
    assert session.get(Semaphore, name, value=2).acquire()
    assert session.get(Jobs, "mail").session.number == session.number
    assert session.jobs("mail").task(lambda _job: None).queue == "mail"


def test_functions_of_concoord_take_the_proxy(session, name):
    cart = session.get(Cart, name).add("tea")
    with session.get(Lock, name) as _, concoord.batch(cart) as batch:
        cart[0] = "secret"
        cart.close()
    assert batch.results == [None, "closed"]
    assert pickle.loads(pickle.dumps(cart)).items == ["secret"]
    assert "secret" not in repr(list(concoord.history(cart)))
    lock = session.get(Lock, name)
    with lock:
        guarded = concoord.guarded_by(cart, lock)
        guarded[0] = "held"
    with pytest.raises(FenceError):
        guarded[0] = "late"


def test_class_has_one_identity(session, address, name):
    cls = sortedcontainers.SortedList
    with session.transaction():
        session.get(cls, name).update([2, 1])
    with concoord.proxy_for(cls)(address, name=str(name)) as older:
        assert (older.pop(), list(older), concoord.exists(older)) == (2, [1], True)
    assert list(session.objects(cls)) == [str(name)]
    assert list(session.history(cls))
    session.events(cls).close()

    async def use():
        db = aio.Session(address)
        assert await aio.proxy_for(cls)(session=db, name=str(name)).count(1) == 1
        assert await db.get(cls, name)[0] == 1
        assert await concoord.remove(db.get(cls, name))

    asyncio.run(use())


def test_proxy_class_is_cached_until_its_class_changes(monkeypatch):
    for proxy_for in concoord.proxy_for, aio.proxy_for:
        assert proxy_for(Plain) is proxy_for(Plain)
    monkeypatch.setattr(market.Plain, "added", lambda _self: 1, raising=False)
    assert hasattr(concoord.proxy_for(Plain), "added")


@pytest.mark.long
@pytest.mark.heavy
def test_older_proxies_iterate_as_the_class_does(session, address, name):
    session.get(Cart, name).add("a").add("b")
    assert list(concoord.proxy_for(Cart)(session=session, name=str(name))) == ["b", "a"]
    with concoord.connect(address, cls="market.Cart", name=str(name)) as connected:
        assert list(connected) == ["b", "a"]
    with pytest.raises(TypeError, match="would never end"):
        list(concoord.proxy_for(Lookup)(session=session))


def test_asyncio_awaits_what_python_lets_it(address, name):
    async def use():
        db = aio.Session(address)
        cart = db.get(Cart, name)
        assert await cart.add("tea") is cart
        await aio.call(cart, Cart.add, "jam")
        await cart.__setitem__(0, "milk")
        assert (await cart.total, await cart[1], await cart.__len__()) == (2, "jam", 2)
        assert (await cart.CURRENCY, await cart.round(1.26)) == ("EUR", 1.3)
        assert [it async for it in cart] == ["jam", "milk"]
        for unawaited in len, bool, list, lambda it: bool(it.total):
            with pytest.raises(TypeError, match="await"):
                unawaited(cart)
        with pytest.raises(TypeError, match="await"):
            cart[0] = "lost"
        async with db.transaction() as block:
            cart[0] = "tea"
            with pytest.raises(TransactionError, match="has no value"):
                _ = cart.items
            await cart.add("rum")
        assert (len(block.results), await cart.items) == (2, ["tea", "jam", "rum"])
        with pytest.raises(TypeError, match=r"Cart\.numbers can't be sent"):
            await concoord.fields(cart)
        assert await concoord.create(db.get(Cart, f"{name}2"), str(name))
        assert await db.one(Cart.by_owner, str(name)) == db.get(Cart, f"{name}2")
        assert await db.one(Cart.by_owner, "nobody") is None
        assert type(db.get(Lock)) is aio.Lock
        assert type(db.jobs("mail")) is aio.Jobs

    asyncio.run(use())


def test_stored_copy_of_an_attribute_is_plain_for_later_calls():
    with Cluster(1, [Clerk, Cart]) as cluster, concoord.Session(cluster.address) as session:
        session.get(Cart, "ada").add("tea")
        clerk = session.get(Clerk)
        clerk.keep_items("ada")
        assert clerk.add_to_copy("milk") == ["tea", "milk"]
