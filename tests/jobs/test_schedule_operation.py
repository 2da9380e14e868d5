"""Schedules as people operate them: bad runs, changed rules, pauses, removals, and asyncio."""

from __future__ import annotations

import asyncio
import datetime
import logging
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest
from support.dev import CONCOORD
from support.waiting import until

import concoord
from concoord.aio.schedule import Schedule as AwaitedSchedule
from concoord.exception import LockLost, ObjectRemovedError
from concoord.object.schedule import BACKLOG_MAX
from concoord.proxy.schedule import Rule, Schedule
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

HOUR, DAY = datetime.timedelta(hours=1), datetime.timedelta(days=1)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, Schedule, options=["--session-timeout", "3"]) as cluster:
        yield cluster


@pytest.fixture
def name(request) -> str:
    return request.node.name


@pytest.fixture
def connect(cluster, name):
    """Return a function that creates proxies of this test's schedule. It is then 00:30 UTC."""
    proxies = []

    def connect(**rule):
        proxies.append(Schedule(cluster.address, name=name, **rule))
        return proxies[-1]

    with Schedule(cluster.address, name="clock") as clock:
        cluster.advance(seconds=(1800 - clock._call("now") / 1000) % DAY.total_seconds())
    yield connect
    for proxy in proxies:
        proxy.close()


def missed(schedule: Schedule) -> list[datetime.datetime]:
    """Complete the runs that are due, and return their due times."""
    times = []
    while run := schedule.take(timeout=0):
        run.complete()
        times.append(run.due)
    return times


def hours(schedule: Schedule) -> list[int]:
    return [due.hour for due in missed(schedule)]


@pytest.mark.long
def test_run_that_kills_its_workers_is_skipped_after_max_failures(cluster, connect, name):
    due = connect(every=DAY).next_due()
    cluster.advance(days=2)
    program = f"""
import os
from concoord.proxy.schedule import Schedule
def job(run):
    print(run.due.date(), run.attempt, run.failures, flush=True)
    os.kill(os.getpid(), 9)
Schedule({cluster.address!r}, name={name!r}).run_forever(job, max_failures=1)
"""
    command = [sys.executable, "-c", program]
    ends = [subprocess.run(command, capture_output=True, text=True, check=False) for _ in range(3)]
    first, second = due.date(), (due + DAY).date()
    assert [it.stdout for it in ends] == [f"{first} 1 0\n", f"{first} 2 1\n", f"{second} 1 0\n"]
    assert "is skipped: 2 attempts have failed" in ends[2].stderr


def test_run_that_an_asyncio_proxy_loses_counts_as_a_failure(cluster, connect, name):
    async def die():
        async with AwaitedSchedule(cluster.address, name=name) as dying:
            await dying.take()

    successor = connect(every=DAY)
    cluster.advance(days=1)
    asyncio.run(die())
    run = successor.take()
    assert (run.attempt, run.failures) == (2, 1)


@pytest.mark.parametrize("max_failures", [1, 3])
def test_first_lost_attempt_is_repeated_even_if_it_was_the_last(cluster, connect, max_failures):
    deployed, successor, runs = connect(every=DAY), connect(), []
    cluster.advance(days=2)
    for _ in range(max_failures - 1):
        deployed.take().release()
    due = deployed.take().due
    deployed.close()

    def job(run):
        runs.append((run.due, run.failures))
        successor.close()

    successor.run_forever(job, max_failures=max_failures)
    assert runs == [(due, max_failures)]


def test_run_that_exceeds_its_time_limit_goes_to_another_worker(cluster, connect):
    first, second = connect(every=DAY), connect()
    cluster.advance(days=2)
    hung = first.take(time_limit=600)
    cluster.advance(minutes=9)
    assert second.take(timeout=0) is None
    cluster.advance(minutes=1)
    with second.take(timeout=0, time_limit=600) as run:
        assert (run.due, run.attempt, run.failures) == (hung.due, 2, 1)
        with pytest.raises(LockLost, match="exceeded its time limit"):
            hung.complete()
    # The limit of a run that has ended does not concern the next one.
    with first.take():
        cluster.advance(hours=1)


def test_latest_runs_only_the_newest_missed_due_time_also_after_a_failure(cluster, connect):
    schedule = connect(cron="0 7 * * *", catch_up="latest")
    due = schedule.next_due()
    cluster.advance(days=5, hours=7)
    run = schedule.take(timeout=0)
    assert (run.due, run.attempt) == (due + 5 * DAY, 1)
    run.release()
    cluster.advance(days=3)
    assert missed(schedule) == [due + 5 * DAY, due + 8 * DAY]


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        ({"cron": "0 4,16 * * *"}, [10, 16, 4, 16]),
        ({"cron": "0  10,16 * * *"}, [10, 16, 10, 16]),
        ({"every": 12 * HOUR}, [10, 16, 12, 0]),
        ({"cron": "0 5 * * *", "catch_up": "latest"}, [16, 5]),
        ({"cron": "0 5,6 * * *", "catch_up": False}, [10, 5]),
    ],
)
def test_missed_runs_outlast_a_change_of_the_rule(cluster, connect, rule, expected):
    connect(cron="0 10,16 * * *")
    cluster.advance(hours=24)
    schedule = connect(**rule)
    cluster.advance(hours=24)
    assert hours(schedule) == expected


def test_each_of_several_rules_keeps_the_due_times_of_its_own_period(cluster, connect):
    schedule = connect()
    for cron in "0 1,2,9 * * *", "0 23 * * *", "0 1,7 * * *":
        schedule.set_rule(cron=cron)
        cluster.advance(hours=3)
    schedule.set_rule(cron="0 8,10 * * *")
    cluster.advance(hours=1)
    assert hours(schedule) == [1, 2, 7, 10]


def test_backlog_of_rules_is_limited(cluster, connect):
    schedule = connect()
    for number in range(BACKLOG_MAX + 5):
        schedule.set_rule(every=0.001 * (1 + number % 2), catch_up=False)
    schedule.set_rule(every=DAY, catch_up=False)
    times = missed(schedule)
    assert (times, len(times) <= BACKLOG_MAX) == (sorted(set(times)), True)


def test_worker_warns_once_if_another_client_has_replaced_its_rule(cluster, connect, caplog):
    new = connect(cron="0 9 * * *")
    connect(cron="0 3 * * *")
    cluster.advance(days=2)
    assert hours(new) == [3, 3]
    (warning,) = (it.getMessage() for it in caplog.records if it.levelno >= logging.WARNING)
    assert "follows the rule (cron='0 3 * * *'" in warning


def test_rule_without_replace_is_only_the_first_one(connect, caplog):
    connect(cron="0 3 * * *", replace=False).set_rule(cron="0 9 * * *")
    schedule = connect(cron="0 3 * * *", replace=False)
    assert (schedule.rule().cron, schedule.take(timeout=0), caplog.text) == ("0 9 * * *", None, "")


def test_pause_skips_its_due_times_and_keeps_earlier_ones(cluster, connect):
    schedule = connect(every=HOUR)
    cluster.advance(hours=2)
    with schedule.take():
        connect().pause()
    cluster.advance(hours=5)
    # Neither a restart nor a new rule ends the pause.
    for each in connect(every=HOUR), connect(cron="0 * * * *"):
        assert (each.take(timeout=0), each.next_due(), each.rule().paused) == (None, None, True)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(schedule.take)
        until(lambda: schedule.text() == "paused, not running, 1 waiting")
        connect().resume()
        with waiting.result() as run:
            assert run.due.hour == 2
    cluster.advance(hours=1)
    schedule.resume()
    assert hours(schedule) == [8]


def test_missing_schedule_is_not_created_by_pause_resume_or_a_read(connect):
    schedule = connect()
    for method in schedule.pause, schedule.resume:
        with pytest.raises(LookupError, match="there is no schedule"):
            method()
    assert (schedule.rule(), schedule.take(timeout=0), schedule.take(timeout=0.01)) == (None,) * 3
    assert (concoord.exists(schedule), schedule.delete()) == (False, False)


def test_removal_ends_the_running_worker_like_the_idle_one(cluster, connect):
    running, idle, operator = connect(every=DAY), connect(), connect()
    cluster.advance(days=1)
    with ThreadPoolExecutor() as threads:

        def job(_):
            waiting.append(threads.submit(idle.run_forever, print))
            until(lambda: operator.text().endswith("1 waiting"))
            assert operator.delete()

        waiting = []
        with pytest.raises(ObjectRemovedError):
            running.run_forever(job)
        assert isinstance(waiting[0].exception(), ObjectRemovedError)
    with pytest.raises(ObjectRemovedError):
        running._call("take", 1, None, needs_rule=True)
    assert not concoord.exists(operator)


def test_rules_are_listed_by_prefix(cluster, connect, name):
    session = connect().session
    ada, bob = (Schedule(session=session, name=f"{name}/{it}") for it in ("ada", "bob"))
    ada.set_rule(cron="@daily", timezone="Asia/Tokyo", catch_up="latest")
    bob.set_rule(every=90)
    bob.pause()
    assert list(Schedule.rules(session, f"{name}/")) == [
        Rule(f"{name}/ada", None, "0 0 * * *", "Asia/Tokyo", "latest", False, ada.next_due()),
        Rule(f"{name}/bob", datetime.timedelta(seconds=90), None, "UTC", True, True, None),
    ]
    assert list(Schedule.rules(session, f"{name}/", after=f"{name}/ada")) == [bob.rule()]
    assert (ada.delete(), list(Schedule.rules(session, f"{name}/"))) == (True, [bob.rule()])


@pytest.mark.long
def test_run_forever_continues_when_its_invalid_token_is_replaced(tmp_path, cluster, caplog):
    def key(*words: object) -> None:
        subprocess.run([*CONCOORD, "key", *words], check=True, capture_output=True)

    def write_token(client: str) -> None:
        rights = "--call", "Schedule/token"
        key("client", client, *rights, "-o", tmp_path / client, "-b", cluster.address)
        (tmp_path / client).replace(tmp_path / "token")

    write_token("old")
    address, runs = f"{cluster.address}?key={tmp_path / 'token'}", []
    with ThreadPoolExecutor() as threads, Schedule(address, name="token", every=DAY) as schedule:
        worker = threads.submit(schedule.run_forever, runs.append)
        key("revoke", "old", "-b", cluster.address)
        until(lambda: "revoked" in caplog.text or worker.done())
        write_token("new")
        cluster.advance(days=1)
        until(lambda: runs or worker.done())
    assert (worker.result(), len(runs)) == (None, 1)


def test_proxy_for_asyncio_takes_runs_and_manages_its_rule(cluster, connect, name):
    async def main():
        async with AwaitedSchedule(cluster.address, name=name, every=HOUR) as schedule:
            cluster.advance(hours=1)
            with pytest.raises(ZeroDivisionError):
                async with await schedule.take():
                    raise ZeroDivisionError
            await (await schedule.take()).release()
            async with await schedule.take() as run:
                assert (run.due.hour, run.failures) == (1, 2)
            await schedule.pause()
            await schedule.set_rule(cron="0 9 * * *")
            assert await schedule.next_due() is None
            await schedule.resume()
            (rule,) = [each async for each in AwaitedSchedule.rules(schedule.session, name)]
            assert (rule, rule.next_due.hour) == (await schedule.rule(), 9)
            assert (await schedule.delete(), await schedule.rule()) == (True, None)

    asyncio.run(main())


def test_asyncio_cancels_a_job_at_its_time_limit_and_releases_a_cancelled_run(
    cluster, connect, name
):
    other, attempts = connect(every=DAY), []
    cluster.advance(days=1)

    async def main():
        hanging = asyncio.Event()

        async def job(run):
            attempts.append(run.attempt)
            if run.attempt == 2:
                hanging.set()
            await asyncio.Event().wait()

        schedule = AwaitedSchedule(session=other.session, name=name)
        worker = asyncio.create_task(schedule.run_forever(job, retry_delay=0, time_limit=0.5))
        await hanging.wait()
        worker.cancel()
        await asyncio.wait([worker])
        run = await schedule.take()
        assert (attempts, run.attempt) == ([1, 2], 3)
        # Closing a borrower gives its run back, and ends its loop.
        worker = asyncio.create_task(schedule.run_forever(job))
        await asyncio.to_thread(until, lambda: other.text().endswith("1 waiting"))
        await schedule.close()
        await worker

    asyncio.run(main())
    assert (other.take().failures, attempts) == (2, [1, 2])


def test_asyncio_repeats_a_run_at_its_time_limit_if_the_cluster_is_late(cluster, connect, name):
    due, runs = connect(every=DAY).next_due(), []
    cluster.advance(days=2)

    async def main():
        async def without_timer(client, method, *args, **kwargs):
            return await call(client, method, *(args[:1] if method == "begin" else args), **kwargs)

        async def job(run):
            runs.append((run.due, run.attempt))
            if len(runs) == 1:
                await asyncio.Event().wait()
            if len(runs) == 2:
                raise TimeoutError
            is_done.set()

        async with AwaitedSchedule(cluster.address, name=name) as schedule:
            call, schedule._calls.call = schedule._calls.call, without_timer
            is_done = asyncio.Event()
            worker = asyncio.create_task(schedule.run_forever(job, max_failures=1, time_limit=0.1))
            await is_done.wait()
        await worker

    asyncio.run(main())
    assert runs == [(due, 1), (due, 2), (due + DAY, 1)]


def test_calls_of_a_proxy_of_release_2_0_keep_working(cluster, connect):
    """Those proxies pass the rule to a class with four fields, and confirm no run."""
    new, old = connect(every=HOUR, catch_up="latest"), connect()._call
    rule = {"every_ms": 3_600_000, "cron": None, "timezone": "UTC", "catch_up": "latest"}
    cluster.advance(hours=1)
    due_ms, daily = old("status")["due_ms"], {**rule, "every_ms": 86_400_000, "catch_up": True}
    assert old("status")["rule"] == rule
    assert old("define", daily, due_ms + 23 * 3_600_000) is True
    run = old("take", 1, None)
    assert (run["rule"], run["due_ms"]) == ({**rule, "catch_up": True}, due_ms)
    assert old("complete", run["token"], due_ms + 3_600_000) is True
    assert (new.rule().every, new.next_due().hour) == (DAY, 0)
