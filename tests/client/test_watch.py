"""Watches of objects on replicas that die."""

from __future__ import annotations

import asyncio
import threading
from typing import TYPE_CHECKING, Any

import pytest
import tencounter
from support.dev import Dev

import concoord
from concoord import aio
from concoord.proxy.lock import Lock
from concoord.proxy.queue import Queue
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

TenCounter = concoord.proxy_for(tencounter.TenCounter)


class Watcher(threading.Thread):
    """A thread that reads `count` changes of an object."""

    def __init__(self, changes: Iterator[Any], count: int) -> None:
        super().__init__(daemon=True)
        self._changes = changes
        self._count = count
        self.half = threading.Event()
        self.seen: list[Any] = []
        self.start()

    def run(self) -> None:
        for change in self._changes:
            self.seen.append(change)
            if len(self.seen) == self._count // 2:
                self.half.set()
            if len(self.seen) == self._count:
                return

    def all(self) -> list[Any]:
        self.join(30)
        assert not self.is_alive(), f"{len(self.seen)} of {self._count} changes"
        return self.seen


@pytest.mark.long
def test_watch_returns_every_change_in_order_while_the_leader_dies() -> None:
    with (
        Cluster(3, "tencounter.TenCounter") as cluster,
        TenCounter(cluster.address) as watched,
        TenCounter(cluster.address) as counter,
    ):
        counter.echo("before")
        watchers = [Watcher(watched.watch(), 200) for _ in range(2)]
        for number in range(100):
            counter.echo(number)
        # The watches are up to date, and continue with the changes that the next leader sends.
        assert all(watcher.half.wait(30) for watcher in watchers)
        cluster.leader.kill()
        for number in range(100, 200):
            assert counter.echo(number, by="hand") == [(number,), {"by": "hand"}]
            counter.getvalue()  # a read is not a change
        changes = [("echo", (number,), {}) for number in range(100)]
        changes += [("echo", (number,), {"by": "hand"}) for number in range(100, 200)]
        assert watchers[0].all() == changes
        assert watchers[1].all() == changes


def test_slow_watch_catches_up_after_the_leader_died() -> None:
    with (
        Cluster(3) as cluster,
        Queue(cluster.address, name="q") as watched,
        Queue(cluster.address, name="q") as queue,
    ):
        changes = watched.watch()
        for number in range(50):
            queue.put(number)
        cluster.leader.kill()
        queue.put(50)
        # All changes happened before the first one is read.
        assert Watcher(changes, 51).all() == [("put", size) for size in range(1, 52)]


def test_watch_on_a_class_without_changes_raises() -> None:
    async def watch(address: str) -> None:
        barrier = aio.Barrier(address, name="start")
        with pytest.raises(TypeError, match="Barrier sends no changes"):
            await barrier.watch()
        with pytest.raises(TypeError, match="Barrier sends no changes"):
            await anext(barrier.watch())
        await barrier.close()

    with Cluster(1) as cluster:
        lock = Lock(cluster.address, name="door")
        with pytest.raises(TypeError, match="Lock sends no changes"):
            lock.watch()
        concoord.close(lock)
        asyncio.run(watch(cluster.address))


def test_gateway_refuses_the_watch_of_a_class_without_changes(tmp_path: Path) -> None:
    with Dev(tmp_path) as dev:
        assert dev.ask("GET", "watch/Lock?name=door") == "422 raised"
