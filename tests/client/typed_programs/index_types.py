"""Uses of indexes and items. This file is never run. Mistakes are marked as in `mistakes.py`."""

from collections.abc import ItemsView, MutableMapping
from typing import Any, assert_type

from rooms import Message
from tickets import Offer, Order, Show
from ticketsproxy import AsyncShow
from ticketsproxy import Show as ShowProxy

import concoord
from concoord import Event, FieldsRow, Row, SortedDict, aio
from concoord.testing import LocalObjects


def with_threads(show: ShowProxy, objects: LocalObjects, offer: Offer) -> None:
    session = show.session
    assert_type(concoord.create(show, offer), bool)
    assert_type(list(session.find(Order.by_user, "bob", reverse=True, limit=20)), list[Row])
    assert_type(session.count("tickets.Order.by_user", start="b"), int)
    assert_type(next(session.events(Show, after=7)).name, str)
    assert_type(objects.find(Order.by_user), list[Row])
    assert_type(list(session.find(Order, prefix="b")), list[Row])
    assert_type(next(session.find(Order, fields=["user"])), FieldsRow)
    assert_type(objects.find(Order.by_user, fields=True), list[FieldsRow])
    assert_type(concoord.fields(show), dict[str, Any])
    assert_type(concoord.object_name(show), str)
    session.count(Order, prefix=7)  # arg-type ArgumentType
    session.find(Order.by_name)  # attr-defined AttributeAccessIssue
    session.count(Order.by_user, limit=1)  # call-arg CallIssue


async def with_asyncio(show: AsyncShow, offer: Offer) -> None:
    session = aio.Session("127.0.0.1")
    assert_type(await concoord.create(show, offer), bool)
    assert_type([row async for row in session.find(Order.by_user)], list[Row])
    assert_type(await concoord.fields(show), dict[str, Any])
    assert_type(await session.count(Order.by_user, "bob"), int)
    assert_type([event async for event in await session.events(AsyncShow)], list[Event])
    concoord.create(show, offer)  # unused-coroutine UnusedCoroutine
    session.events(Show)  # unused-coroutine UnusedCoroutine
    print(session.count(Order.by_user) + 1)  # operator OperatorIssue


def in_a_method(offer: Offer) -> MutableMapping[int, Message]:
    assert_type(concoord.create(concoord.get(Show, "opera"), offer), bool)
    assert_type(concoord.find(Order.by_user, "bob"), list[Row])
    assert_type(concoord.count(Order.by_user), int)
    messages = SortedDict[int, Message]()
    assert_type(messages.get(7), Message | None)
    assert_type(messages.keys(limit=20), list[int])
    assert_type(messages.values(reverse=True, limit=20), list[Message])
    assert_type(messages.items(start=7), ItemsView[int, Message])
    assert_type(messages.popitem(last=False), tuple[int, Message])
    messages[7] = "hi"  # assignment ArgumentType
    print(messages["7"])  # index ArgumentType
    print(messages.values()[0])  # index IndexIssue
    return messages
