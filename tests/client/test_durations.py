"""Each duration of the Python API may be seconds, a `timedelta`, or text with units."""

from __future__ import annotations

import ast
import asyncio
import decimal
import pickle
import time
from datetime import timedelta
from pathlib import Path
from queue import Empty

import pytest
from kettle import Kettle
from support.frames import WorkerProcess

import concoord
from concoord import aio, proxy
from concoord import object as local
from concoord._base.duration import to_seconds
from concoord._client.builtin_objects import interface_by_name
from concoord.exception import RateLimitedError
from concoord.testing import Cluster, LocalObjects


@pytest.fixture(scope="module")
def running():
    with Cluster(1, [Kettle, proxy.RateLimiter], durable=True, timeout="1m") as cluster:
        yield cluster


@pytest.fixture
def session(running):
    session = concoord.Session(running.address, timeout="30s")
    yield session
    session.close()


@pytest.mark.parametrize(
    ("duration", "seconds"),
    [
        *[("250ms", 0.25), ("10s", 10), ("1h30m", 5400), ("2d", 172800), ("1w", 604800)],
        *[(" 1h 30m\n", 5400), ("10 s", 10), ("1.1h", 3960), (".5s", 0.5), ("60", 60)],
        *[("3 min", 180), ("2 days 1 second", 172801), ("1minute500ms", 60.5), ("5e-1", 0.5)],
        *[("5s\r", 5), ("1.14s", 1.14)],
        *[(timedelta(minutes=2), 120), (decimal.Decimal("1.5"), 1.5), (-1, -1)],
    ],
)
def test_each_form_gives_its_seconds(duration, seconds):
    assert to_seconds("lease", duration) == seconds


@pytest.mark.parametrize("text", ["", "s", "1M", "1h30", "-1s", "1,5s", "1:30", "nan", "1" * 9999])
def test_unclear_text_is_refused_by_the_name_of_its_argument(text):
    with pytest.raises(ValueError, match=r"^lease must be .* '1h30m' .{,80}$"):
        to_seconds("lease", text)


@pytest.mark.parametrize("version", [2, 5, 6])
def test_worker_reads_durations_by_the_rules_of_the_call(version):
    with WorkerProcess("kettle.Kettle", version=version) as worker:
        only_old, only_new = (worker.call("start", it) for it in ("\ufeff5s", "+5"))
    accepted, refused = (only_old, only_new) if version < 6 else (only_new, only_old)
    assert accepted is None
    assert str(refused.error) == (
        "seconds must be a number of seconds, a timedelta, or text such as '250ms', '10s', "
        "'1h30m' or '2d', not " + ("'+5'" if version < 6 else r"'\ufeff5s'")
    )


def test_no_public_parameter_takes_only_a_number_of_seconds():
    names = {"timeout", "delay", "lease", "ttl", "per", "seconds", "since", "until"}
    root = Path(concoord.__file__).parent
    files = ["object/__init__.pyi", "testing.py", "tooz.py", "*/ratelimiter.py", "_client/*.py"]
    only_numbers = {
        (file.name, function.name)
        for pattern in files
        for file in root.glob(pattern)
        # The hosted class gets numbers from its proxy.
        if file != root / "object/ratelimiter.py"
        for definition in ast.parse(file.read_text()).body
        # As in etcd, its leases are ids and it counts in revisions and whole seconds.
        if getattr(definition, "name", None) != "Keyspace"
        for function in ast.walk(definition)
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        if not function.name.startswith("_") or function.name.endswith("__")
        for parameter in function.args.args + function.args.kwonlyargs
        if parameter.arg in names and "Duration" not in ast.unparse(parameter.annotation)
    }
    # Tooz's own code reads this one.
    assert only_numbers == {("tooz.py", "run_watchers")}


def test_replicas_declare_durations_as_numbers():
    put = next(it for it in interface_by_name("Map").methods if it.name == "put")
    assert (put.parameters[-1].name, put.parameters[-1].annotation) == ("ttl", "float | None")


def test_built_in_objects_keep_durations_and_leave_other_text_alone(running, session):
    items, queue = proxy.Map(session=session), proxy.DelayQueue(session=session)
    items.put("10s", "1h", ttl="1h")
    with items.batch():
        items.put("batch", timedelta(1), False, timedelta(hours=2))
    with session.transaction():
        items.put("transaction", 1, ttl="30m")
    queue.put("5m", delay="90m")
    asyncio.run(aio.Map(session=session).put("aio", 1, ttl="3h"))
    running.advance("59m")
    assert dict(items.items()) == {"10s": "1h", "batch": timedelta(1), "aio": 1}
    with pytest.raises(Empty):
        queue.get(timeout="1ms")
    running.advance(timedelta(minutes=2), hours=1)
    assert (items.keys(), queue.get(True, "10s")) == (["aio"], "5m")


def test_each_kind_of_wait_ends_after_its_duration(running, session):
    async def awaited():
        condition = aio.Condition(session=session, name="aio")
        async with condition:
            return await condition.wait_for(bool, "20ms")

    def wait_for(condition):
        with condition:
            return condition.wait_for(bool, "20ms")

    waits = [
        lambda: proxy.Semaphore(session=session, value=0).acquire(timeout="20ms"),
        lambda: local.Event().wait(timedelta(milliseconds=20)),
        lambda: wait_for(proxy.Condition(session=session)),
        lambda: wait_for(local.Condition()),
        lambda: asyncio.run(awaited()),
        lambda: session.lost_event.wait("20ms"),
        lambda: concoord.events(proxy.Map(session=session, name="quiet")).next("20ms"),
    ]
    for wait in waits:
        start = time.monotonic()
        assert not wait()
        assert 0.015 < time.monotonic() - start < 10


def test_timeouts_of_proxies_and_limits_are_converted(running):
    with proxy.Counter(running.address, "2m") as counter:
        assert pickle.loads(pickle.dumps(counter))._client.timeout == 120
    assert aio.Counter(running.address, timedelta(hours=1))._client.timeout == 3600
    limiter = proxy.RateLimiter(running.address, rate=1, per="1h")
    limiter.acquire(timeout="1s")
    with pytest.raises(RateLimitedError) as raised:
        asyncio.run(aio.RateLimiter(running.address, rate=1, per="60m").acquire(timeout="1m"))
    assert 3500 < raised.value.retry_after <= 3600
    limiter.close()


def test_timeout_in_place_of_blocking_is_refused(session):
    lock, queue = proxy.Lock(session=session), proxy.Queue(session=session)
    with pytest.raises(TypeError, match=r"write acquire\(timeout="):
        lock.acquire("1s")
    with pytest.raises(TypeError, match=r"^block must be a bool"):
        queue.get(block="1s")


def test_port_in_place_of_the_timeout_is_refused():
    for host in "127.0.0.1", "::1", "[::1]?dns=127.0.0.1:53":
        with pytest.raises(ValueError, match="write 'HOST:14001'"):
            aio.Counter(host, 14001)
    for arguments in ("127.0.0.1:1", 14001), ("[::1]:1", 14001), ("::1", 3600), ("::1", "14001s"):
        aio.Counter(*arguments)


def test_history_takes_ages_but_no_time_stamp(session):
    counter = proxy.Counter(session=session, name="aged")
    counter.increment()
    assert len(list(concoord.history(counter, since="1h"))) == 1
    assert list(concoord.history(counter, until=3600)) == []
    with pytest.raises(ValueError, match=r"^since=.* as a datetime"):
        concoord.history(counter, since=time.time())


def test_timers_take_durations_also_in_a_constructor():
    objects = LocalObjects(Kettle)
    kettle = objects.get(Kettle)
    kettle.start(timedelta(minutes=30))
    objects.advance("29m")
    assert kettle.boil() == 1
    objects.advance("30m", minutes=1)
    assert kettle.boil() == 4


def test_such_a_constructor_survives_a_restart(running):
    running.restart()
    with concoord.proxy_for(Kettle)(running.address, name="new") as kettle:
        assert kettle.try_lock("1s")
        running.advance("1h")
        assert kettle.boil() == 2


def test_methods_under_version_1_fail_as_in_release_2_0():
    with WorkerProcess("kettle.Kettle", version=1) as worker:
        assert "bad operand type for unary -: 'str'" in str(worker.call("start", "1s").error)
        assert "a number of seconds, not str" in str(worker.call("try_lock", "1s").error)
