"""Uses of `Session.get` for type checkers, never run. Comments mark errors as in `mistakes.py`."""

import uuid
from collections import deque
from collections.abc import Iterator
from typing import assert_type

import concoord
from concoord import aio, proxy
from concoord.testing import LocalObjects


class Cart:
    by_owner = concoord.Index("owner")

    def __init__(self) -> None:
        self.owner = ""

    def add(self, item: str) -> int:
        return len(item)

    @property
    def total(self) -> int:
        return 0

    def __iter__(self) -> Iterator[str]:
        return iter([])

    def __getitem__(self, index: int) -> str:
        return str(index)

    def other(self) -> None:
        assert_type(concoord.get(Cart, 7).total, int)
        assert_type(concoord.one(Cart.by_owner, "ada"), Cart | None)


@concoord.atomic
class User:
    def __init__(self, name: str) -> None:
        self.notes = concoord.SortedDict[int, str]()
        assert_type(self.notes.append(name), int)


class Admin(User):
    def ban(self) -> bool:
        return concoord.remove(concoord.get(User, 1, name="Ada"))


def in_bulk(db: concoord.Session) -> None:
    with db.batch() as batch:
        assert_type(db.get(Admin, 1, name="Ada").ban(), bool)
    assert_type(batch, concoord.Batch)
    assert_type(concoord.remove(db.get(User, name="1"), wait=True), bool)


def with_threads(db: concoord.Session, objects: LocalObjects) -> None:
    cart = db.get(Cart, uuid.uuid4())
    assert_type(list(cart), list[str])
    assert_type(db.get(deque[int], 7).pop(), int)
    assert_type(db.get(proxy.Lock, "deploy"), proxy.Lock)
    assert_type(db.jobs("mail"), proxy.Jobs)
    assert_type(objects.one(Cart.by_owner, "ada"), Cart | None)
    assert_type(concoord.guarded_by(cart, db.get(proxy.Lock)), Cart)
    cart.ad("tea")  # attr-defined AttributeAccessIssue
    cart.add(7)  # arg-type ArgumentType
    print(cart.holder)  # attr-defined AttributeAccessIssue
    print(cart.total + "1")  # operator OperatorIssue
    len(cart)  # arg-type ArgumentType
    db.get(Cart, 1.5)  # arg-type ArgumentType
    db.one(Cart.by_owner, "ada").add("tea")  # union-attr OptionalMemberAccess
    objects.get(Cart).add()  # call-arg CallIssue


async def with_asyncio(db: aio.Session) -> None:
    cart = db.get(Cart, "ada")
    assert_type(await aio.call(cart, Cart.add, "tea"), int)
    assert_type(await cart[0], str)
    assert_type([it async for it in cart], list[str])
    assert_type(await concoord.exists(cart), bool)
    assert_type(await db.one(Cart.by_owner, "ada"), aio.AwaitedProxy[Cart] | None)
    assert_type(db.get(aio.Lock, "deploy"), aio.Lock)
    assert_type(db.jobs("mail"), aio.Jobs)
    print(await cart.total + await cart.add("tea"))
    cart.add("tea")  # unused-coroutine UnusedCoroutine
    print(cart.total + 1)  # operator OperatorIssue
    await cart["0"]  # index ArgumentType
    await aio.call(cart, Cart.add, 7)  # arg-type ArgumentType
    await aio.call(cart, Cart.ad, "tea")  # attr-defined AttributeAccessIssue
    await aio.call(cart, Cart.add)  # call-arg CallIssue
