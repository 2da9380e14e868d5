"""`RateLimiter`."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import pickle
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest
from support.dev import CONCOORD
from support.frames import WorkerProcess
from support.paths import CLASSES
from support.waiting import until

from concoord._client.rate_limits import FRESH_SECONDS
from concoord.aio import ratelimiter as aio
from concoord.exception import ConcoordError, RateLimitedError
from concoord.object.ratelimiter import SWEEP_SECONDS
from concoord.proxy.ratelimiter import RateLimiter
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

HOUR = 3600


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3, RateLimiter) as cluster:
        yield cluster


@pytest.fixture
def connect(cluster, request):
    """Return a function that creates proxies with a limit of one unit an hour."""
    proxies = []

    def connect(**limit):
        limit = {"rate": 1, "per": HOUR, **limit}
        proxies.append(RateLimiter(cluster.address, name=request.node.name, **limit))
        return proxies[-1]

    yield connect
    for proxy in proxies:
        proxy.close()


def hours_to_wait(limiter: RateLimiter, key="", **request) -> int:
    """Use the limit if that needs no wait."""
    try:
        limiter.acquire(key, **{"timeout": 0, **request})
    except RateLimitedError as error:
        return round(error.retry_after / HOUR)
    return 0


def test_burst_is_granted_at_once_and_refills_at_the_rate(cluster, connect):
    limiter, other = connect(burst=3), connect(burst=3)
    assert [hours_to_wait(each) for each in (limiter, other, limiter, other)] == [0, 0, 0, 1]
    assert hours_to_wait(limiter, cost=3) == 3
    cluster.advance(hours=2)
    assert [hours_to_wait(limiter) for _ in range(3)] == [0, 0, 1]
    cluster.advance(days=7)
    assert [hours_to_wait(limiter) for _ in range(4)] == [0, 0, 0, 1]


def test_keys_have_separate_limits_and_idle_keys_are_deleted(cluster, connect):
    limiter = connect()
    with limiter.batch():
        for user in range(1000):
            limiter.acquire(user, timeout=0)
    assert (hours_to_wait(limiter, 7), hours_to_wait(limiter, "7")) == (1, 0)
    cluster.advance(minutes=30)
    assert limiter.text() == "1001 keys, 0 waiting"
    cluster.advance(minutes=31)
    assert limiter.text() == "0 keys, 0 waiting"


def test_waiters_are_served_in_order_and_a_cheap_request_does_not_overtake(cluster, connect):
    limiter = connect(burst=2)
    limiter.acquire(cost=2)
    with ThreadPoolExecutor() as threads:
        waiters = []
        for cost in 2, 1:
            waiters.append(threads.submit(limiter.acquire, cost=cost))
            until(lambda: limiter.text().endswith(f"{len(waiters)} waiting"))
        cluster.advance(hours=1)
        assert (hours_to_wait(limiter), limiter.text()) == (3, "1 keys, 2 waiting")
        for waiter in waiters:
            assert not waiter.done()
            cluster.advance(hours=1)
            waiter.result(20)


def test_waiter_that_is_gone_uses_nothing_of_the_limit(cluster, connect):
    limiter, gone = connect(), connect()
    limiter.acquire()
    with ThreadPoolExecutor() as threads:
        waiter = threads.submit(gone.acquire)
        until(lambda: hours_to_wait(limiter) == 2)
        gone.close()
        assert isinstance(waiter.exception(), ConcoordError)
    until(lambda: hours_to_wait(limiter) == 1)


def test_timeout_refuses_at_once_if_the_wait_is_longer(connect):
    limiter = connect()
    limiter.acquire()
    assert hours_to_wait(limiter, timeout=HOUR / 2) == 1


@pytest.mark.parametrize("is_turn_due", [False, True])
def test_timeout_ends_a_longer_wait_unless_its_turn_is_due_too(cluster, connect, is_turn_due):
    limiter = connect()
    limiter.acquire()
    with ThreadPoolExecutor() as threads:
        first = threads.submit(limiter.acquire)
        until(lambda: limiter.text().endswith("1 waiting"))
        second = threads.submit(limiter.acquire, timeout=2.5 * HOUR)
        until(lambda: limiter.text().endswith("2 waiting"))
        # The first one is served late, so the turn of the second one moves to 2.9 hours.
        cluster.advance(hours=1.9)
        first.result(20)
        if is_turn_due:
            cluster.advance(hours=1.1)
            second.result(20)
        else:
            cluster.advance(hours=0.7)
            assert round(second.exception(20).retry_after / HOUR, 1) == 0.3


def test_used_units_count_as_units_under_a_higher_limit(connect):
    free, paid = connect(rate=100, per=30 * 24 * HOUR, burst=100), connect(rate=2, burst=100)
    free.acquire("ann", cost=50)
    assert paid.remaining("ann") == 50
    assert (hours_to_wait(paid, "ann", cost=50), hours_to_wait(paid, "ann", cost=4)) == (0, 2)


def test_refund_gives_back_units_up_to_the_burst(connect):
    tokens = connect(burst=8000)
    for served in range(1, 21):
        tokens.acquire(cost=4000, timeout=0)
        tokens.refund(cost=3800)
        assert tokens.remaining() == 8000 - 200 * served
    for key, cost in ("", 0), ("", 8000), ("idle", 1):
        tokens.refund(key, cost=cost)
    assert (tokens.remaining(), tokens.remaining("idle")) == (8000, 8000)
    assert tokens.text() == "1 keys, 0 waiting"


def test_remaining_grows_with_time_and_reset_concerns_one_key(cluster, connect):
    limiter = connect(burst=5)
    for key in "ann", "bob":
        limiter.acquire(key, cost=5)
    cluster.advance(hours=2.5)
    limiter.reset("ann")
    assert (limiter.remaining("ann"), limiter.remaining("bob")) == (5, 2)


@pytest.mark.parametrize("method", ["refund", "reset"])
def test_units_that_come_back_go_to_a_waiter(connect, method):
    limiter = connect(burst=2)
    limiter.acquire()
    with ThreadPoolExecutor() as threads:
        waiter = threads.submit(limiter.acquire, cost=2)
        until(lambda: limiter.remaining() == 0)
        getattr(limiter, method)()
        waiter.result(20)
    assert hours_to_wait(limiter) == 1


def test_tasks_refund_read_and_reset(cluster):
    async def main():
        limiter = aio.RateLimiter(cluster.address, name="settled", rate=1, per=HOUR, burst=9)
        await limiter.acquire("ann", cost=7)
        await limiter.refund("ann", cost=3)
        assert await limiter.remaining("ann") == 5
        await limiter.reset("ann")
        assert await limiter.remaining("ann") == 9
        await limiter.close()

    asyncio.run(main())


def test_invalid_refund_or_key_changes_nothing(connect):
    limiter = connect()
    limiter.acquire()
    for cost in -1, 2, 0.5:
        with pytest.raises(ValueError, match="cost must be an int between 0 and burst"):
            limiter.refund(cost=cost)
    for method in limiter.refund, limiter.remaining, limiter.reset:
        with pytest.raises(TypeError, match="a key is"):
            method(1.5)
    assert limiter.remaining() == 0


def test_proxy_is_created_while_the_cluster_is_down_and_works_when_it_is_back():
    with Cluster(1, RateLimiter, durable=True) as cluster:
        cluster.replicas[0].kill()
        limiter = RateLimiter(cluster.address, timeout=0.5, rate=1, per=HOUR)
        with pytest.raises(ConnectionError):
            limiter.acquire(timeout=0)
        cluster.restart()

        def is_refused() -> bool:
            try:
                return hours_to_wait(limiter) == 1
            except (ConnectionError, TimeoutError):
                return False

        until(is_refused)
        limiter.close()


@pytest.fixture
def cluster_of_2_0(tmp_path, monkeypatch) -> Iterator[Cluster]:
    """A cluster that stores the `RateLimiter` of release 2.0."""
    shutil.copy(CLASSES / "ratelimiter-2.0.txt", tmp_path / "ratelimiter.py")
    (tmp_path / "sitecustomize.py").write_text(
        f"import concoord.object\nconcoord.object.__path__.insert(0, {str(tmp_path)!r})\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    with Cluster(1, RateLimiter) as cluster:
        yield cluster


def test_upgrade_keeps_units_waiters_and_timers_of_2_0(cluster_of_2_0, tmp_path):
    cluster = cluster_of_2_0
    limiter = RateLimiter(cluster.address, name="api", rate=1, per=HOUR, burst=10)
    for key, cost in ("used", 7), ("raised", 5), ("queue", 10):
        limiter.acquire(key, cost=cost)
    with ThreadPoolExecutor() as threads, contextlib.closing(limiter):
        waiters = []
        for cost, timeout in (10, None), (1, 11.5 * HOUR), (1, None):
            waiters.append(threads.submit(limiter.acquire, "queue", cost=cost, timeout=timeout))
            until(lambda: limiter.text().endswith(f"{len(waiters)} waiting"))

        (tmp_path / "ratelimiter.py").unlink()
        subprocess.run([*CONCOORD, "upgrade", "RateLimiter", "-b", cluster.address], check=True)

        assert limiter.remaining("used") == 3
        # The rate of these units is unknown, but they block no more than one burst.
        paid = RateLimiter(session=limiter.session, name="api", rate=10, per=HOUR, burst=10)
        assert hours_to_wait(paid, "raised", cost=10) == 1
        cluster.advance(hours=1)
        assert (limiter.remaining("used"), paid.remaining("raised")) == (4, 10)

        # A timer of 2.0 serves the first waiter late, so another one ends the wait of the second.
        cluster.advance(hours=9.9)
        waiters[0].result(20)
        cluster.advance(hours=0.7)
        assert isinstance(waiters[1].exception(20), RateLimitedError)
        assert not waiters[2].done()
        limiter.refund("queue")
        waiters[2].result(20)
        cluster.advance(hours=11)
        assert limiter.text() == "0 keys, 0 waiting"


def test_cluster_stores_no_source_of_the_other_ready_made_classes(cluster, tmp_path):
    subprocess.run([*CONCOORD, "classes", "--write", tmp_path, "-b", cluster.address], check=True)
    assert {it.name for it in tmp_path.rglob("*.py")} == {"ratelimiter.py", "_migrations.py"}


def test_next_request_restores_dropped_timers(tmp_path):
    (tmp_path / "limits.py").write_text(
        "import concoord\n"
        "from concoord.object.ratelimiter import RateLimiter\n"
        "class Limiter(RateLimiter):\n"
        "    def drop_timers(self):\n"
        "        concoord._host.runtime.scope.waits().stop_timers_after(0)\n"
    )
    acquire = "acquire", ("key", 1)
    with WorkerProcess("limits.Limiter", folder=tmp_path) as worker:
        worker.apply(acquire, acquire, ("drop_timers", ()))
        assert worker.wake_at is None
        worker.apply(acquire)
        assert worker.wake_at == 1000
        # Both waiters are granted. Then only the timer of the sweep is left.
        for clock_ms in 100_000, 101_000:
            worker.apply(("now", ()), clock_ms=clock_ms)
        assert worker.wake_at == 100_000 + SWEEP_SECONDS * 1000


def test_tasks_share_the_limit_and_a_cancelled_one_leaves_the_queue(cluster):
    async def main():
        limiter = aio.RateLimiter(cluster.address, name="tasks", rate=100)
        grants = await asyncio.gather(*(limiter.acquire() for _ in range(20)))
        # The time of day has whole milliseconds, and so has log time.
        assert min(b - a for a, b in itertools.pairwise(sorted(grants))) > 0.0075
        slow = aio.RateLimiter(session=limiter, name="slow tasks", rate=1, per=HOUR)
        async with slow:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(slow.acquire(), 0.1)
        with pytest.raises(RateLimitedError) as refused:
            await slow.acquire(timeout=0)
        assert round(refused.value.retry_after / HOUR) == 1
        await limiter.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("module", "call"), [("proxy", "limiter.acquire()"), ("aio", "asyncio.run(limiter.acquire())")]
)
@pytest.mark.parametrize("hours_late", [0, 2])
def test_grant_is_used_unless_it_is_late_by_an_interval(cluster, connect, module, call, hours_late):
    limiter = connect()
    limiter.acquire()
    program = f"""
import asyncio
from concoord.{module}.ratelimiter import RateLimiter
limiter = RateLimiter({cluster.address!r}, name={limiter._client.name!r}, rate=1, per={HOUR})
{call}
"""
    with subprocess.Popen([sys.executable, "-c", program]) as client:
        until(lambda: limiter.text().endswith("1 waiting"))
        client.send_signal(signal.SIGSTOP)
        cluster.advance(hours=1)
        assert limiter.text().endswith("0 waiting")
        cluster.advance(hours=hours_late)
        time.sleep(2 * FRESH_SECONDS)
        client.send_signal(signal.SIGCONT)
        assert client.wait(20) == 0
    # In both cases, the client has used a unit just now.
    assert hours_to_wait(limiter) == 1


def test_with_acquires_and_a_pickled_proxy_keeps_its_limit(connect):
    limiter = connect(burst=2)
    copy = pickle.loads(pickle.dumps(limiter))
    with limiter, copy:
        pass
    assert hours_to_wait(copy) == 1
    copy.close()


@pytest.mark.parametrize(
    "request_",
    [
        {"cost": 2},
        {"cost": 0},
        {"timeout": -1},
        {"timeout": float("nan")},
        {"key": 1.5},
        {"key": "x" * 1001},
    ],
)
def test_invalid_request_changes_nothing(connect, request_):
    limiter = connect()
    with pytest.raises((ValueError, TypeError), match=next(iter(request_))):
        limiter.acquire(**request_)
    assert limiter.text() == "0 keys, 0 waiting"


@pytest.mark.parametrize("limit", [{"rate": 0}, {"per": float("inf")}, {"burst": 1.5}])
def test_invalid_limit_is_refused_before_connecting(limit):
    with pytest.raises(ValueError, match=next(iter(limit))):
        RateLimiter("127.0.0.1:1", **{"rate": 1, **limit})
