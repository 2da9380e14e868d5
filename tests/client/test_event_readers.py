"""Readers of events: threads, asyncio and the command, on replicas that fail."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import itertools
import json
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import pytest
from feeds import Feed, Post
from support.dev import CONCOORD
from support.stopwatch import Stopwatch, takes_less_than
from support.tokens import key_client
from support.waiting import retried

import concoord
from concoord import aio
from concoord.exception import (
    AccessDeniedError,
    ClosedError,
    EventsLostError,
    TooLargeError,
    TransactionError,
    UnreachableError,
)
from concoord.proxy import Counter, Lock, Map
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

Feeds = concoord.proxy_for(Feed)


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with Cluster(1, Feed) as cluster:
        yield cluster.address


@pytest.fixture
def session(address: str) -> Iterator[concoord.Session]:
    with contextlib.closing(concoord.Session(address)) as session:
        yield session


def present(events: concoord.Events) -> list[Any]:
    """Return the values of all calls that have ended."""
    return [event.value for event in iter(lambda: events.next(0), None)]


def test_reader_starts_when_it_is_created_and_resumes_after_any_position(session) -> None:
    feed = Feeds(session=session, name="start")
    feed.post("before")
    events = concoord.events(feed)
    start = events.position
    feed.post(Post("ada", 1), None)
    with pytest.raises(ValueError, match="refused"):
        feed.post_and_fail("never")
    Feeds(session=session, name="other").post("elsewhere")
    feed.post(3)
    first, second, third = itertools.islice(events, 3)
    assert [first.value, second.value, third.value] == [Post("ada", 1), None, 3]
    assert dataclasses.is_dataclass(first.value)
    assert start < first.position < second.position < third.position == events.position
    assert list(itertools.islice(concoord.events(feed, after=start), 3)) == [first, second, third]
    assert present(concoord.events(feed, after=second.position)) == [3]


def test_reader_opens_no_session_and_creates_no_object(address: str) -> None:
    with Feeds(address, name="missing") as feed:
        assert present(concoord.events(feed)) == []
        assert feed.session.number is None
        assert not concoord.exists(feed)


def test_wait_may_be_longer_than_the_timeout_of_the_proxy(address: str) -> None:
    with retried(lambda: Feeds(address, timeout=0.5, name="quiet")) as feed:
        events = retried(lambda: concoord.events(feed))
        with Stopwatch() as watch:
            assert events.next(timeout=0.8) is None
        assert 0.8 <= watch.elapsed < 2.5 + watch.delay


def test_map_is_followed_by_key_or_prefix(session) -> None:
    items = Map(session=session, name="keys")
    selections = [{}, {"key": None}, {"key": 1.0}, {"prefix": "a/"}, {"prefix": b"a/"}]
    with ThreadPoolExecutor(len(selections)) as pool:
        readers = [concoord.events(items, **selection) for selection in selections]
        woken = [pool.submit(events.next) for events in readers]
        keys = ["b", None, 1, "a/x", b"a/x"]
        for key in keys:
            items.put(key, 0)
        # A reader that no event wakes would ask again after three seconds.
        with takes_less_than(2):
            assert [it.result(30).value for it in woken] == [("put", key, 0) for key in keys]
    items.remove("a/x")
    assert [len(present(events)) for events in readers] == [5, 0, 0, 1, 0]


def test_mistakes_are_reported_at_the_start(session) -> None:
    feed, items = Feeds(session=session), Map(session=session)
    for proxy, arguments, error, words in [
        (Feed(), {}, TypeError, "expected a proxy"),
        (Lock(session=session), {}, TypeError, "Lock publishes no events"),
        (feed, {"key": 1}, TypeError, "only a Map has keys"),
        (items, {"key": [1]}, TypeError, "unhashable"),
        (items, {"key": 1, "prefix": "a"}, TypeError, "either a key"),
        (items, {"key": "x" * 2000}, TooLargeError, "1024"),
        (feed, {"after": "7"}, TypeError, "position"),
        (feed, {"after": -1}, ValueError, "no position"),
        (feed, {"after": 1 << 52}, EventsLostError, "never had this position"),
    ]:
        with pytest.raises(error, match=words):
            concoord.events(proxy, **arguments)
    with pytest.raises(TransactionError), session.transaction():
        concoord.events(feed)


def test_closing_the_reader_ends_the_loop_and_closing_the_proxy_fails_it(address: str) -> None:
    feed = Feeds(address, name="closed")
    with concoord.events(feed) as events:
        feed.post(1, 2)
        assert next(events).value == 1
    assert list(events) == []
    with pytest.raises(ClosedError):
        events.next()
    events = concoord.events(feed)
    threading.Timer(0.1, concoord.close, [feed]).start()
    with pytest.raises(ClosedError):
        next(events)


def test_cancelled_tasks_lose_no_event(address: str) -> None:
    async def main() -> None:
        async with aio.proxy_for(Feed)(address, name="aio") as feed:
            events = await concoord.events(feed)
            assert await events.next(timeout=0.01) is None
            values = []
            for number in range(200):
                reading = asyncio.create_task(events.next())
                await feed.post(number)
                if not reading.cancel():
                    values.append(reading.result().value)
            async with events:
                while len(values) < 200:
                    values.append((await anext(events)).value)
            assert values == list(range(200))
            assert [event async for event in events] == []

    asyncio.run(main())


def test_token_needs_to_read_the_object_until_it_is_revoked(address: str, tmp_path: Path) -> None:
    path = tmp_path / "token"
    subprocess.run([*key_client(), "web", "--read=Feed/a", "-o", path], check=True)
    with Feeds(f"{address}?key={path}", name="a") as feed:
        with pytest.raises(AccessDeniedError, match="Feed/b"):
            concoord.events(Feeds(session=feed.session, name="b"))
        events = concoord.events(feed)
        subprocess.run([*CONCOORD, "key", "revoke", "web", "-b", address], check=True)
        with pytest.raises(AccessDeniedError, match="revoked"):
            events.next(timeout=20)


def test_command_prints_one_event_in_each_line(address: str, session) -> None:
    items = Map(session=session, name="printed")
    command = [*CONCOORD, "objects", "events", "Map", "printed", "-b", address, "--limit=1"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([*command, "--prefix=b", "--json"], **pipes) as process:
        start = int(process.stderr.readline().split()[-1])
        items.put("a", "\x1b[2J")
        items.put("b", 2)
        event = json.loads(process.stdout.read())
    assert event == {"position": start + 2, "value": {"$tuple": ["put", "b", 2]}}
    line = subprocess.check_output([*command, f"--after={start}", '--map-key="a"'], text=True)
    assert line == f'{start + 1} {{"$tuple":["put","a","\\u001b[2J"]}}\n'


def test_slow_reader_gets_an_error_and_delays_nobody() -> None:
    with Cluster(1, Feed) as cluster, Feeds(cluster.address) as feed:
        subprocess.run([*CONCOORD, "quota", "--events=64KiB", "-b", cluster.address], check=True)
        slow, fast = concoord.events(feed), concoord.events(feed)
        quiet = concoord.events(Feeds(session=feed.session, name="quiet"))
        for number in range(20):
            feed.post((number, bytes(10_000)))
            assert next(fast).value[0] == number
        with pytest.raises(EventsLostError, match="start a reader without a position"):
            next(slow)
        assert present(quiet) == []


@pytest.mark.long
def test_readers_continue_after_a_kill_a_pause_and_a_restart_of_all_replicas() -> None:
    with (
        Cluster(3, Feed, durable=True) as cluster,
        Feeds(cluster.address) as feed,
        Counter(session=feed.session) as counter,
        Feeds(cluster.address, timeout=1) as impatient,
    ):
        posts, counts, late = (concoord.events(it) for it in (feed, counter, impatient))
        numbers = itertools.count(1)

        def check() -> None:
            number = next(numbers)
            with Feeds(cluster.address) as writer:
                writer.post(number)
                Counter(session=writer.session).increment()
            assert (present(posts), present(counts)) == ([number], [number])

        check()
        leader = cluster.leader
        leader.kill()
        check()
        leader.restart()
        leader = cluster.leader
        leader.pause()
        check()
        leader.resume()
        for replica in cluster.replicas:
            replica.kill()
        with pytest.raises(UnreachableError):
            present(late)
        cluster.restart()
        check()
        assert [event.value for event in itertools.islice(late, 4)] == [1, 2, 3, 4]
