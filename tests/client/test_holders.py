"""The holders of an object, as Python programs list them."""

from __future__ import annotations

import asyncio
import os
import socket
import time
from typing import TYPE_CHECKING

import concoord
from concoord import aio
from concoord.proxy.lock import Lock

if TYPE_CHECKING:
    from support.cluster import Cluster


def test_holders_are_listed_after_a_timeout(cluster: Cluster) -> None:
    cluster.start("concoord.object.counter.Counter")
    lock = Lock(cluster.bootstrap, name="deploy")
    other = Lock(cluster.bootstrap, name="deploy")
    assert lock.holders() == []
    assert other.acquire()
    assert not lock.acquire(timeout=0.05)
    (holder,) = concoord.holders(lock)
    assert (holder.host, holder.process) == (socket.gethostname(), os.getpid())
    assert holder.program
    assert holder.address.startswith("127.")
    assert holder.session == other.session.number
    assert 0 <= time.time() - holder.since < 60

    async def ask() -> list[concoord.Party]:
        waiting = aio.Lock(cluster.bootstrap, name="deploy")
        holders = await waiting.holders()
        await waiting.close()
        return holders

    assert asyncio.run(ask()) == [holder]
    lock.close()
    other.close()
