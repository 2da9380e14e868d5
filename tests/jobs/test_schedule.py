"""`Schedule`, and `Cluster.advance`, which lets its due times come at once."""

from __future__ import annotations

import datetime
import inspect
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING
from zoneinfo import ZoneInfo

import pytest
from support.dev import CONCOORD
from support.frames import WorkerProcess
from support.servers import reserved_port
from support.waiting import retried, until

import concoord
from concoord._jobs.schedules.rules import StoredRule
from concoord.exception import CallTimeoutError, LockLost, RefusedError, UnreachableError
from concoord.object import schedule as hosted
from concoord.proxy.counter import Counter
from concoord.proxy.lock import Lock
from concoord.proxy.map import Map
from concoord.proxy.schedule import Schedule
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

DAY = datetime.timedelta(days=1)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3, Schedule, options=["--session-timeout", "2"]) as cluster:
        yield cluster


@pytest.fixture
def connect(cluster, request):
    """Return a function that creates proxies of this test's schedule, each with its own session."""
    proxies = []

    def connect(**rule):
        proxies.append(Schedule(cluster.address, name=request.node.name, **rule))
        return proxies[-1]

    yield connect
    for proxy in proxies:
        proxy.close()


def waiters(schedule: Schedule) -> int:
    return schedule._call("status")["waiters"]


def test_due_time_goes_to_one_worker_and_not_before_its_time(cluster, connect):
    first, second = connect(every=DAY), connect(every=DAY)
    due = first.next_due()
    assert (due.time(), first.take(timeout=0.05)) == (datetime.time(0), None)
    cluster.advance(days=1)
    with first.take() as run:
        assert (run.due, run.attempt, second.take(timeout=0)) == (due, 1, None)
    assert (second.next_due(), second.take(timeout=0)) == (due + DAY, None)


def test_waiting_workers_get_due_times_in_turn(cluster, connect):
    workers = [connect(every=DAY) for _ in range(3)]
    due = workers[0].next_due()
    with ThreadPoolExecutor() as threads:
        runs = []
        for worker in workers:
            runs.append(threads.submit(worker.take))
            until(lambda: waiters(workers[0]) == len(runs))
        cluster.advance(days=3)
        for number, future in enumerate(runs):
            with future.result() as run:
                assert run.due == due + number * DAY
                assert waiters(workers[0]) == 2 - number
    tokens = [future.result().token for future in runs]
    assert tokens == sorted(set(tokens))


def test_run_of_a_paused_worker_goes_to_another_and_can_be_completed_only_there(cluster, connect):
    schedule = connect(every=DAY)
    cluster.advance(days=1)
    program = f"""
import os, signal
from concoord.proxy.schedule import Schedule
with Schedule({cluster.address!r}, name={schedule._client.name!r}).take() as run:
    print(run.token, flush=True)
    os.kill(os.getpid(), signal.SIGSTOP)
"""
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", program], **pipes) as paused:
        token = int(paused.stdout.readline())
        run = schedule.take()
        paused.send_signal(signal.SIGCONT)
        assert "LockLost" in paused.communicate()[1]
    assert (run.attempt, run.token > token, schedule.next_due()) == (2, True, run.due)
    run.complete()
    assert schedule.next_due() == run.due + DAY


def test_run_of_a_killed_waiter_goes_to_another_as_the_second_attempt():
    with (
        Cluster(1, Schedule, options=["--session-timeout", "5"]) as cluster,
        Schedule(cluster.address, every=DAY) as schedule,
    ):
        due = schedule.next_due()
        program = f"from concoord.proxy.schedule import *; Schedule({cluster.address!r}).take()"
        with subprocess.Popen([sys.executable, "-c", program]) as killed:
            try:
                until(lambda: waiters(schedule) == 1)
            finally:
                killed.kill()
        cluster.advance(days=1)
        with schedule.take(timeout=20) as run:
            assert (run.due, run.attempt, run.failures) == (due, 2, 0)


def test_worker_starts_while_the_first_replica_of_its_list_is_down(cluster):
    with (
        reserved_port() as down,
        Schedule(f"127.0.0.1:{down},{cluster.address}", name="one is down", every=DAY) as schedule,
    ):
        cluster.advance(days=1)
        schedule.take(timeout=20).complete()


def test_exception_releases_the_run_and_its_token_is_invalid(cluster, connect):
    first, second = connect(every=DAY), connect()
    cluster.advance(days=1)
    with pytest.raises(ZeroDivisionError), first.take() as failed:
        raise ZeroDivisionError
    run = second.take()
    assert (run.due, run.attempt) == (failed.due, 2)
    with pytest.raises(LockLost):
        failed.complete()
    run.release(delay=60)
    assert first.take(timeout=0) is None
    cluster.advance(seconds=60)
    assert first.take(timeout=0).attempt == 3


def test_run_is_released_if_take_is_interrupted_after_the_reply(cluster, connect, monkeypatch):
    first, second = connect(every=DAY), connect()
    cluster.advance(days=1)

    def interrupt(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr("concoord.proxy.schedule.Run", interrupt)
        with pytest.raises(KeyboardInterrupt):
            first.take()
    assert second.take(timeout=20).attempt == 2


def test_take_that_arrives_after_its_cancellation_gets_no_run(cluster, connect):
    schedule = connect(every=DAY)
    cluster.advance(days=1)
    schedule._call("cancel", 7)
    assert schedule._call("take", 7, None) is None
    assert schedule.take(timeout=0).attempt == 1


def test_guard_is_refused_because_it_would_fence_the_completion(cluster, connect):
    lock = Lock(session=connect().session)
    with lock, pytest.raises(TypeError, match="can't be guarded"):
        connect().guarded_by(lock)
    with lock, pytest.raises(TypeError, match="can't be guarded"):
        concoord.guarded_by(connect(), lock)


def test_forked_child_does_not_end_the_run_of_its_parent(cluster, connect):
    schedule = connect(every=DAY)
    cluster.advance(days=1)
    with schedule.take() as run:
        child = multiprocessing.get_context("fork").Process(target=run.__exit__, args=[None])
        child.start()
        child.join()
        assert (child.exitcode, schedule.next_due()) == (0, run.due)


def test_runs_that_end_during_an_outage_end_in_the_cluster_after_it():
    with Cluster(1, Schedule, durable=True) as cluster:
        done = retried(lambda: Schedule(cluster.address, timeout=1, name="done", every=DAY))
        failed = Schedule(session=done.session, name="failed", every=DAY)
        cluster.advance(days=1)
        first, second = done.take(), failed.take()
        cluster.replicas[0].kill()
        with pytest.raises(ZeroDivisionError), second:
            raise ZeroDivisionError
        for call in first.complete, done.next_due:
            with pytest.raises((CallTimeoutError, UnreachableError)):
                call()
        cluster.restart()
        with Schedule(cluster.address, name="failed") as other:
            assert other.take(timeout=20).attempt == 2
        with Schedule(cluster.address, name="done") as other:
            until(lambda: other.next_due() == first.due + DAY)
        done.close()


def test_run_forever_refuses_what_would_fail_only_at_night(cluster, connect):
    async def job(run):
        pass

    schedule = connect(every=DAY)
    with pytest.raises(TypeError, match="does not await"):
        schedule.run_forever(job)
    with pytest.raises(ValueError, match="retry_delay must be"):
        schedule.run_forever(print, retry_delay="soon")
    cluster.advance(days=1)
    with pytest.raises(TypeError, match="does not await"):
        schedule.run_forever(lambda run: job(run))
    assert schedule.take().attempt == 2


@pytest.mark.parametrize(("catch_up", "runs"), [(True, 5), (False, 1)])
def test_missed_due_times_are_run_or_merged(cluster, connect, catch_up, runs):
    schedule = connect(every=DAY, catch_up=catch_up)
    due = schedule.next_due()
    cluster.advance(days=5)
    for _ in range(runs):
        schedule.take(timeout=0).complete()
    assert (schedule.take(timeout=0), schedule.next_due()) == (None, due + 5 * DAY)


def test_new_rule_takes_effect_after_the_current_run(cluster, connect):
    old = connect(every=DAY)
    cluster.advance(days=1)
    with old.take():
        new = connect(cron="17 4 1 1 *", timezone="Asia/Tokyo")
    for schedule in old, new:
        assert f"{schedule.next_due():%m-%d %H:%M %Z}" == "01-01 04:17 JST"
    cluster.advance(days=366)
    with old.take() as run:
        pass
    assert new.next_due() == run.due.replace(year=run.due.year + 1)


def test_same_rule_keeps_a_missed_due_time(cluster, connect):
    due = connect(every=DAY).next_due()
    cluster.advance(days=1)
    assert connect(every=DAY).take(timeout=0).due == due


def test_run_forever_retries_a_failed_job_and_ends_with_the_proxy(cluster, connect, caplog):
    schedule, seen = connect(every=DAY), []
    due = schedule.next_due()

    def job(run):
        seen.append((run.due, run.attempt))
        assert run.due != due

    cluster.advance(days=2)
    # A client that dies with the run counts as a failure of the job.
    with connect() as dying:
        dying.take()
    worker = threading.Thread(target=schedule.run_forever, args=[job], kwargs={"retry_delay": 0})
    worker.start()
    until(lambda: schedule.next_due() == due + 2 * DAY)
    schedule.close()
    worker.join()
    assert seen == [(due, 2), (due, 3), (due + DAY, 1)]
    assert caplog.text.count("will not be tried again") == 1


def test_tokens_grow_after_the_schedule_was_removed(cluster, connect):
    tokens = []
    for _ in range(2):
        schedule = connect(every=DAY)
        cluster.advance(days=1)
        tokens.append(schedule.take().token)
        schedule._call("__concoordremove__")
    assert tokens[0] < tokens[1]


def test_checks_are_limited_while_the_wall_clock_time_stands_still():
    with WorkerProcess(Schedule._class) as worker:
        worker.apply(("define", ({}, 10_000)), ("take", (1, None)), time_ms=9_999)
        for _ in range(10):
            worker.apply(("now", ()), time_ms=9_999, clock_ms=worker.wake_at)
        assert worker.wake_at >= 100, "ten checks take at least 100 ms of log time"


def test_invalid_calls_change_nothing(cluster, connect):
    schedule = connect(every=DAY)
    cluster.advance(days=1)
    run = schedule.take()
    with concoord.proxy_for(hosted.Schedule)(cluster.address, name=schedule._client.name) as raw:
        before = raw.status()
        for time_ms in before["due_ms"], 10**20, float("nan"), "tomorrow":
            with pytest.raises(ValueError, match="a due time is"):
                raw.complete(run.token, time_ms)
        with pytest.raises(ValueError, match="timeout must be"):
            raw.take(1, float("inf"))
        assert raw.define({}, before["due_ms"]) is False
        assert raw.status() == before


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ({"every": 0}, "every must be"),
        ({"every": 1, "cron": "* * * * *"}, "either every or cron"),
        ({"cron": "61 * * * *"}, "Bad minute"),
        ({"cron": "* * * * *", "timezone": "Berlin"}, "unknown time zone"),
        ({"cron": "* * * * *", "timezone": "Europe"}, "unknown time zone"),
        ({"cron": "* * * * *", "timezone": ""}, "unknown time zone"),
        ({"catch_up": False}, "give every or cron"),
        ({"every": 1, "catch_up": "last"}, "catch_up must be True, False or 'latest'"),
        ({"every": "hourly"}, "every must be a number of seconds, a timedelta, or text"),
        ({"every": 1, "timezone": ZoneInfo("UTC")}, "timezone must be a name"),
        ({"every": 1, "timezone": None}, "timezone must be a name"),
    ],
)
def test_invalid_rule_is_refused_before_connecting(rule, message):
    with pytest.raises((ValueError, TypeError), match=message):
        Schedule("127.0.0.1:1", **rule)


@pytest.mark.parametrize(
    ("after", "due"),
    [
        ("2027-03-28T00:00+01:00", "2027-03-28T03:00+02:00"),  # 02:30 does not exist
        ("2027-10-31T00:00+02:00", "2027-10-31T02:30+02:00"),  # 02:30 exists twice
        ("2027-10-31T02:30+02:00", "2027-11-01T02:30+01:00"),
        ("2027-10-31T02:10+01:00", "2027-11-01T02:30+01:00"),
    ],
)
def test_nightly_job_runs_once_when_summer_time_begins_or_ends(after, due):
    rule = StoredRule(None, "30 2 * * *", "Europe/Berlin", catch_up=True)
    due_ms = rule.after(round(datetime.datetime.fromisoformat(after).timestamp() * 1000))
    assert rule.to_datetime(due_ms).isoformat(timespec="minutes") == due


def test_hourly_job_runs_in_both_repeated_hours():
    rule = StoredRule(None, "30 * * * *", "Europe/Berlin", catch_up=True)
    first_ms = round(datetime.datetime.fromisoformat("2027-10-31T02:30+02:00").timestamp() * 1000)
    assert rule.after(first_ms) == first_ms + 3_600_000


@pytest.mark.long
def test_replicas_need_no_time_zone_data_and_keep_the_schedule_on_disk(monkeypatch, tmp_path):
    zone = ZoneInfo("America/New_York")
    # Hide both sources of the data from the replicas: the system's files and the package.
    monkeypatch.setenv("PYTHONTZPATH", "")
    (tmp_path / "tzdata.py").write_text("raise ImportError")
    monkeypatch.syspath_prepend(tmp_path)
    with (
        Cluster(3, Schedule, durable=True) as cluster,
        Schedule(cluster.address, cron="0 3 * * *", timezone=zone.key) as schedule,
    ):
        cluster.advance(hours=25)
        run = schedule.take()
        cluster.restart()
        assert (run.due.hour, run.due.tzinfo) == (3, zone)
        run.complete()
        assert schedule.next_due() == run.due + DAY


@pytest.mark.long
def test_cluster_stores_the_source_so_that_releases_agree(cluster, tmp_path):
    # A Python whose `concoord.object.schedule` is that of another release.
    (tmp_path / "schedule.py").write_text(inspect.getsource(hosted) + "# new\n")
    (tmp_path / "sitecustomize.py").write_text(
        f"import concoord.object\nconcoord.object.__path__.insert(0, {str(tmp_path)!r})\n"
    )
    command = [*CONCOORD, "upgrade", Schedule._class, "--dry-run", "-b", cluster.address]
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    output = subprocess.check_output(command, env=environment, text=True)
    assert output == "an upgrade would change concoord/object/schedule.py\n"


def test_error_says_how_to_host_the_class():
    with Cluster(1) as cluster, pytest.raises(RefusedError, match="concoord upgrade"):
        Schedule(cluster.address, every=1)


def test_advance_ends_leases_under_a_new_leader_but_no_sessions():
    with Cluster(3) as cluster, Map(cluster.address) as items:
        counter = Counter(session=items.session, name="counter")
        items.put("hour", 1, ttl=3600)
        items.put("day", 1, ttl=86400)
        session = counter.session.number
        cluster.advance(minutes=59)
        leader = cluster.leader
        leader.kill()
        leader.restart()
        assert len(items) == 2
        cluster.leader.kill()
        cluster.advance(minutes=1)
        assert (items.keys(), counter.session.number) == (["day"], session)
        with pytest.raises(ValueError, match="can't go back"):
            cluster.advance(-1)
