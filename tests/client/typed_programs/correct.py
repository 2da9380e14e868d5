"""Correct uses of proxies, with their expected types. This file is never run."""

from collections.abc import Iterator
from datetime import timedelta
from typing import Any, assert_type

import rooms
from rooms import Message
from roomsproxy import AsyncDoor, AsyncRoom, Door, Room

import concoord
from concoord import aio, proxy
from concoord.object.counter import Counter as LocalCounter
from concoord.object.map import Map as LocalMap
from concoord.proxy.barrier import Barrier
from concoord.proxy.counter import Counter
from concoord.proxy.lock import Lock
from concoord.proxy.map import Map


def calls(local: LocalCounter, counter: Counter, lock: Lock, barrier: Barrier) -> LocalCounter:
    assert_type(local.get(), int)
    assert_type(counter.increment_and_get(by=2), int)
    with lock as token:
        assert_type((token, lock.acquire(timeout=1), lock.lost), tuple[int, bool, bool])
    assert_type((lock.acquire(timeout="1s"), barrier.wait(timedelta(1))), tuple[bool, int])
    assert_type(barrier.parties, int)
    return counter


async def awaited(counter: aio.Counter, lock: aio.Lock, barrier: aio.Barrier) -> None:
    assert_type(await counter.increment_and_get(by=2), int)
    async with lock as token:
        assert_type((token, await lock.acquire(timeout=1)), tuple[int, bool])
    assert_type((await barrier.parties(), await barrier.wait("1s")), tuple[int, int])
    assert_type(await aio.RateLimiter("", "5s", rate=1, per="1m").acquire(), float)
    assert_type(proxy.RateLimiter(rate=1).acquire(timeout=timedelta(1)), float)


async def containers_without_arguments(m: Map, awaited: aio.Map) -> Map[str, int]:
    assert_type((len(m), "key" in m), tuple[int, bool])
    assert_type((m.get(1), m.get("a", 0), m.put(1, "a"), m.remove(1)), tuple[Any, Any, Any, Any])
    assert_type((m.pop(1, None), m.setdefault(1), m.put_if_absent(1, 2)), tuple[Any, Any, Any])
    assert_type(await awaited.get(1), Any)
    assert_type([key async for key in awaited], list[Any])
    queue = proxy.Queue("address", maxsize=3)
    queue.put(1)
    queue.put("a")
    assert_type(queue.get(), Any)
    LocalMap({"a": 1}).put(1, "a")
    return m


def containers(session: concoord.Session) -> Map:
    m = Map[str, int](session=session)
    assert_type(
        (m["a"], m.get("a", 0), m.pop("a"), m.setdefault("a", 0)), tuple[int, int, int, int]
    )
    assert_type((m.get("a"), m.put("a", 1)), tuple[int | None, int | None])
    assert_type(m.pop("a", "none"), int | str)
    assert_type((list(m), m.items()), tuple[list[str], list[tuple[str, int]]])
    assert_type(proxy.Queue[Message](session=session).get(), Message)
    assert_type(proxy.PriorityQueue[int](session=session).get_nowait(), int)
    assert_type(proxy.DelayQueue[Message](session=session).get(), Message)
    assert_type(proxy.LockingQueue[Message](session=session).get(), tuple[int, Message])
    assert_type(proxy.AtomicReference[str | None](session=session).get(), str | None)
    assert_type(proxy.Log[Message](session=session).read(), list[Message])
    assert_type(proxy.Membership[str](session=session).members(), list[str])
    return m


async def awaited_containers(session: concoord.Session) -> None:
    async with aio.Map[str, int](session=session) as m:
        assert_type((await m["a"], await m.get("a")), tuple[int, int | None])
        assert_type([key async for key in m], list[str])
    assert_type(await aio.Queue[Message](session=session).get(), Message)
    assert_type(await aio.PriorityQueue[int](session=session).get_nowait(), int)
    assert_type(await aio.DelayQueue[Message](session=session).get(), Message)
    assert_type(await aio.LockingQueue[Message](session=session).get(), tuple[int, Message])
    assert_type(await aio.AtomicReference[str | None](session=session).get(), str | None)
    assert_type(await aio.Log[Message](session=session).read(), list[Message])
    assert_type(await aio.Membership[str](session=session).members(), list[str])


def generated(lock: Lock) -> None:
    with Room("address", name="lobby", capacity=3) as room:
        assert_type((room.post(Message("hi")), len(room)), tuple[int, int])
        assert_type(room.guarded_by(lock).latest(), Message | None)
        assert_type(room.watch(), Iterator[Any])
        assert_type(Door(session=room.session).close(force=True), bool)


async def generated_for_asyncio(lock: aio.Lock) -> None:
    async with AsyncRoom(session=lock, name="lobby", capacity=3) as room:
        assert_type(await room.post(Message("hi"), pinned=True), int)
        assert_type(await room.guarded_by(lock).latest(), Message | None)
        assert_type([change async for change in await room.watch()], list[Any])
        assert_type(await AsyncDoor(session=room.session).state(), str)


def not_generated() -> None:
    room = concoord.proxy_for(rooms.Room)("address", capacity=3)
    assert_type(room.latest(), Message | None)
    assert isinstance(room, concoord.Proxy)
    assert_type((room.latest(), room.session), tuple[Message | None, concoord.Session])
    with room:
        assert_type(room.watch(), Iterator[Any])


async def not_generated_for_asyncio() -> None:
    async with aio.proxy_for(rooms.Room)("address", capacity=3) as room:
        assert_type(await room.post(Message("hi")), Any)
        assert_type((room.session, room.watch()), tuple[concoord.Session, aio.Watch])
    door = aio.proxy_for(rooms.Door)(session=room)
    await door.close(force=await door.state() == "open")
    await aio.proxy_for(rooms.Guard)(session=room).watch("front")


def found(session: concoord.Session, room: Room) -> None:
    plain = concoord.proxy_for(rooms.Room)
    for cls in rooms.Room, Room, plain, Map, "rooms.Room":
        assert_type(list(session.objects(cls, prefix="a", limit=3)), list[str])
    assert_type((concoord.exists(room), concoord.remove(plain(session=session))), tuple[bool, bool])


async def found_with_asyncio(session: concoord.Session, room: AsyncRoom) -> None:
    assert_type([name async for name in session.objects(AsyncRoom, after="a")], list[str])
    plain = aio.proxy_for(rooms.Room)(session=session)
    assert_type((await concoord.exists(room), await concoord.remove(plain)), tuple[bool, bool])


def fenced(room: Room, door: Door, awaited: AsyncRoom, awaited_door: AsyncDoor) -> None:
    concoord.emit({"paid": 5})
    assert_type((concoord.caller().name, concoord.fencing_token()), tuple[str, int])
    assert_type(room.guarded_by(door, 7), Room)
    assert_type(awaited.guarded_by(awaited_door, 7), AsyncRoom)


async def transactions(session: concoord.Session, room: Room, awaited: AsyncRoom) -> None:
    with session.transaction() as t:
        room.move("lobby")
    async with session.transaction() as u:
        await awaited.move("lobby")
    assert_type((t.results, u.results, u.failed), tuple[list[Any], list[Any], int | None])


async def readers(room: Room, awaited: AsyncRoom, items: Map[str, int]) -> None:
    with concoord.events(room, after=7) as events:
        assert_type((next(events).position, events.next(1)), tuple[int, concoord.Event | None])
    assert_type(list(concoord.events(items, prefix="a")), list[concoord.Event])
    async with await concoord.events(awaited) as others:
        assert_type([event async for event in others], list[concoord.Event])
