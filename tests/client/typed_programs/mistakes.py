"""Typical mistakes in the use of proxies. This file is never run.

The comment of each names what mypy and pyright must report in that line.
"""

from rooms import Message, Room
from roomsproxy import AsyncRoom
from roomsproxy import Room as RoomProxy

import concoord
from concoord import aio
from concoord.proxy import Map, Queue


def with_threads(room: RoomProxy, queue: Queue[Message], seen: Map[str, int]) -> None:
    room.send(Message("hi"))  # attr-defined AttributeAccessIssue
    room.post("hi")  # arg-type ArgumentType
    room.post(Message("hi"), sticky=True)  # call-arg CallIssue
    print(room.latest().text)  # union-attr OptionalMemberAccess
    print(room.messages)  # attr-defined AttributeAccessIssue
    room.capacity = 20  # attr-defined AttributeAccessIssue
    RoomProxy(session=room.session, capacity="20")  # arg-type ArgumentType
    concoord.proxy_for(Room)(session=room.session).move()  # call-arg CallIssue
    queue.put("hi")  # arg-type ArgumentType
    print(seen.get("ada") + 1)  # operator OptionalOperand


async def with_asyncio(room: AsyncRoom, jobs: aio.LockingQueue[Message], lock: aio.Lock) -> None:
    room.move("lobby")  # unused-coroutine UnusedCoroutine
    print(room.post(Message("hi")) + 1)  # operator OperatorIssue
    await room.move(7)  # arg-type ArgumentType
    await room._clear()  # attr-defined AttributeAccessIssue
    AsyncRoom(session="127.0.0.1:14000")  # arg-type ArgumentType
    print(len(room))  # arg-type ArgumentType
    for _ in room.watch():  # attr-defined GeneralTypeIssues
        pass
    aio.proxy_for(Room)(session=room.session).move("lobby")  # unused-coroutine UnusedCoroutine
    print((await jobs.get()).text)  # attr-defined AttributeAccessIssue
    with lock:  # attr-defined GeneralTypeIssues
        pass
