"""Calls of asyncio tasks."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import threading
from typing import TYPE_CHECKING, Any

import pytest

from concoord import aio
from concoord._client.base_proxy import DESCRIBE
from concoord.exception import ClosedError, TooLargeError
from concoord.proxy.counter import Counter

if TYPE_CHECKING:
    from collections.abc import Iterator

    from support.cluster import Cluster


class Relay:
    """Forwards a connection to a replica, and counts the segments that the client sends."""

    def __init__(self, address: str) -> None:
        host, _, port = address.rpartition(":")
        self._listener = socket.create_server((host, 0))
        self.address = f"{host}:{self._listener.getsockname()[1]}"
        self._replica = socket.create_connection((host, int(port)))
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        self._client, _ = self._listener.accept()
        threading.Thread(
            target=self._forward, args=(self._replica, self._client), daemon=True
        ).start()
        self._forward(self._client, self._replica)

    def _forward(self, one: socket.socket, other: socket.socket) -> None:
        # Either side may have closed its connection.
        with contextlib.suppress(OSError):
            while some := one.recv(1 << 16):
                other.sendall(some)
            other.shutdown(socket.SHUT_WR)

    @property
    def segments(self) -> int:
        """How many segments with data the client has sent: one for each short write."""
        info = self._client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 160)
        return int(struct.unpack_from("=I", info, 152)[0])

    def close(self) -> None:
        for each in (self._listener, self._replica, self._client):
            each.close()


@pytest.fixture
def relay(shared: Cluster) -> Iterator[Relay]:
    relay = Relay(shared.addresses[0])
    yield relay
    relay.close()


def test_calls_of_one_turn_of_the_event_loop_are_sent_together(relay: Relay) -> None:
    async def work() -> None:
        async with aio.Counter(relay.address) as counter:
            await counter.increment()
            before = relay.segments
            await asyncio.gather(*(counter.increment() for _ in range(100)))
            # The calls need four segments. A fifth may be a keepalive of the session.
            assert relay.segments - before <= 5
            assert await counter.getvalue() == 101

    asyncio.run(work())


def test_argument_that_cannot_be_encoded_fails_only_its_call(shared: Cluster) -> None:
    async def work() -> None:
        async with aio.Map(shared.bootstrap, name="m") as items:
            done = await asyncio.gather(
                items.put("a", 1),
                items.put("b", object()),
                items.put("c", bytes(64 << 20)),
                items.put("d", 4),
                return_exceptions=True,
            )
            assert [type(each) for each in done[1:3]] == [TypeError, TooLargeError]
            assert dict(await items.items()) == {"a": 1, "d": 4}

    asyncio.run(work())


def test_calls_of_a_task_take_effect_in_order(shared: Cluster) -> None:
    async def work() -> None:
        async with aio.Log(shared.bootstrap, name="l") as log:
            calls = [asyncio.ensure_future(log.append(number)) for number in range(300)]
            await asyncio.gather(*calls)
            assert await log.read() == list(range(300))

    asyncio.run(work())


def test_call_cancelled_before_it_is_sent_does_not_acquire(shared: Cluster) -> None:
    async def work() -> None:
        lock = aio.Lock(shared.bootstrap, name="k")
        assert await lock.acquire()
        waiting = asyncio.create_task(lock.acquire())
        await asyncio.sleep(0)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        await lock.release()
        async with aio.Lock(shared.bootstrap, name="k") as token:
            assert token
        await lock.close()
        with pytest.raises(ClosedError):
            await lock.acquire()

    asyncio.run(work())


@pytest.mark.long
@pytest.mark.parametrize("is_awaited", [True, False])
def test_copy_read_after_watch_plus_changes_is_complete(shared: Cluster, is_awaited: bool) -> None:
    async def write(items: aio.Map, number: int) -> None:
        for key in range(30):
            await items.put(key, number)

    async def work() -> None:
        bootstrap = shared.bootstrap
        async with aio.Map(bootstrap, name="w") as items, aio.Map(bootstrap, name="w") as others:
            for number in range(20):
                writing = asyncio.create_task(write(others, number))
                changes = items.watch()
                if is_awaited:
                    await changes
                copy = dict(await items.items())
                await writing
                await others.put("last", number)
                async for _, key, value in changes:
                    copy[key] = value
                    if key == "last":
                        break
                await changes.aclose()
                assert copy == dict(await others.items())

    asyncio.run(work())


def test_watch_closed_before_its_first_change_ends(shared: Cluster) -> None:
    with Counter(shared.bootstrap) as counter:

        def watchers() -> int:
            described: dict[str, int] = counter._client.call(DESCRIBE)
            return described["watchers"]

        changes = counter.watch()
        assert watchers() == 1
        changes.close()  # type: ignore[attr-defined]
        assert watchers() == 0

        async def watch() -> None:
            async with aio.Counter(shared.bootstrap) as awaited:
                changes = await awaited.watch()
                assert watchers() == 1
                await changes.aclose()
                assert watchers() == 0

        asyncio.run(watch())


def test_asyncio_proxy_is_true_and_has_a_repr(shared: Cluster) -> None:
    async def work() -> None:
        async with aio.Map(shared.bootstrap, name="m") as items:
            assert items, "a proxy is true even if the map is empty"
            assert str(items) == repr(items) == f"<Map 'm' at {shared.bootstrap}>"
            assert await items.text() == "{}"
            with pytest.raises(TypeError):
                "a" in items  # noqa: B015 - it raises

    asyncio.run(work())


class InterruptedLoop(asyncio.SelectorEventLoop):
    """An event loop that receives Ctrl-C once, at a chosen moment."""

    moment = ""

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> asyncio.Handle:
        """Schedule a callback. Interrupt the loop if this is the moment."""
        moment = "in a task" if asyncio.current_task(self) else "outside of tasks"
        if moment != self.moment:
            return super().call_soon(callback, *args, context=context)
        self.moment = ""
        if moment == "in a task":
            # Replace the callback: the loop has removed it from its queue and does not run it.
            return super().call_soon(interrupt, context=context)
        super().call_soon(callback, *args, context=context)
        raise KeyboardInterrupt


def interrupt() -> None:
    """Do the same as Python's handler of SIGINT."""
    raise KeyboardInterrupt


def test_ctrl_c_during_delivery_of_a_reply_ends_the_event_loop(shared: Cluster) -> None:
    loop = InterruptedLoop()
    counter = aio.Counter(shared.bootstrap, name="interrupted")

    async def work() -> None:
        await counter.increment()
        loop.moment = "outside of tasks"
        await counter.increment()

    with pytest.raises(KeyboardInterrupt):
        loop.run_until_complete(work())
    assert loop.run_until_complete(asyncio.wait_for(counter.getvalue(), 20)) == 2
    loop.run_until_complete(counter.close())
    loop.close()


def test_calls_work_after_ctrl_c_replaced_a_callback(shared: Cluster) -> None:
    loop = InterruptedLoop()
    counter = aio.Counter(shared.bootstrap, name="interrupted before")

    async def work() -> None:
        loop.moment = "in a task"
        await counter.increment()

    with contextlib.suppress(KeyboardInterrupt):
        loop.run_until_complete(work())
    loop.moment = ""
    assert loop.run_until_complete(asyncio.wait_for(counter.getvalue(), 20)) == 1
    loop.run_until_complete(counter.close())
    loop.close()
