"""Lists, arguments and results of several megabytes."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

import pytest

from concoord import aio
from concoord.proxy.map import Map
from concoord.proxy.membership import Membership

if TYPE_CHECKING:
    from support.cluster import Cluster

MIB = 1 << 20


def test_map_larger_than_a_reply_is_read_in_pages(cluster: Cluster) -> None:
    cluster.start("concoord.object.counter.Counter")
    large = Map(cluster.bootstrap, name="large")
    expected = {key: bytes([key]) * MIB for key in range(9)}
    for key, value in expected.items():
        large.put(key, value)
    assert dict(large.items()) == expected
    assert large.values() == list(expected.values())
    assert list(large) == large.keys() == list(expected)
    names = Map(session=large.session, name="names")
    keys = [f"{key:0>1000000}" for key in range(6)]
    names.update(dict.fromkeys(keys[:3]))
    names.update(dict.fromkeys(keys[3:]))
    assert names.keys() == list(names) == keys
    members = Membership(session=large.session)
    for key in keys:
        members.add(key)
    assert members.members() == keys

    async def read() -> None:
        again = aio.Map(cluster.bootstrap, name="large")
        assert dict(await again.items()) == expected
        assert [key async for key in again] == list(expected)
        await again.close()

    asyncio.run(read())
    large.close()


def test_tasks_can_read_more_at_once_than_a_connection_buffers(cluster: Cluster) -> None:
    cluster.start("concoord.object.counter.Counter")

    async def read() -> None:
        values = aio.Map(cluster.bootstrap, name="large")
        expected = [bytes([key]) * 4_000_000 for key in range(9)]
        await asyncio.gather(*(values.put(key, value) for key, value in enumerate(expected)))
        number = values.session.number
        assert await asyncio.gather(*(values.get(key) for key in range(9))) == expected
        assert values.session.number == number, "the session has not changed"
        await values.close()

    asyncio.run(read())


async def forward_slowly(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while part := await reader.read(MIB // 16):
            writer.write(part)
            await asyncio.sleep(len(part) / (MIB / 4))


# The larger call takes longer than the session timeout.
@pytest.mark.parametrize("size", [MIB, pytest.param(4_000_000, marks=pytest.mark.long)])
def test_large_call_passes_a_slow_link_with_a_large_buffer(cluster, size):
    cluster.start("concoord.object.counter.Counter")
    links = []

    async def relay(from_client, to_client):
        links.append(to_client)
        from_replica, to_replica = await asyncio.open_connection(*cluster.bootstrap.split(":"))
        await asyncio.gather(
            forward_slowly(from_client, to_replica), forward_slowly(from_replica, to_client)
        )

    async def call():
        server = await asyncio.start_server(relay, cluster.host, limit=8 * MIB)
        with contextlib.closing(server):
            items = aio.Map(f"{cluster.host}:{server.sockets[0].getsockname()[1]}", timeout=40)
            await items.put("large", bytes(size))
            assert await items.keys() == ["large"]
            await items.close()

    asyncio.run(call())
    assert len(links) == 1
