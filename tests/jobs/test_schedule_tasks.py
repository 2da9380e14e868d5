"""Schedules that start a job for each due time, without a client."""

from __future__ import annotations

import asyncio
import dataclasses
import datetime
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING
from zoneinfo import ZoneInfo

import cronsim  # noqa: F401 - before a test hides it from the replicas
import pytest
from support.dev import CONCOORD
from support.waiting import until

import concoord
from concoord.aio.schedule import Schedule as AwaitedSchedule
from concoord.exception import AccessDeniedError, RefusedError
from concoord.proxy.jobs import Jobs
from concoord.proxy.schedule import Schedule
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

HOUR, DAY = datetime.timedelta(hours=1), datetime.timedelta(days=1)


@dataclasses.dataclass
class Customer:
    """Replicas don't have this class."""

    name: str


def report(job, customer, *, language="en"):
    return job.id, customer, language


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, [Schedule, Jobs]) as cluster:
        yield cluster


@pytest.fixture
def jobs(cluster, request) -> Iterator[Jobs]:
    with Jobs(cluster.address, name=request.node.name) as jobs:
        jobs.task(report)
        yield jobs


@pytest.fixture
def schedule(cluster, jobs) -> Iterator[Schedule]:
    """Yield a schedule without a rule. It is half past a full hour."""
    with Schedule(session=jobs.session, name="report") as schedule:
        cluster.advance(seconds=(1800 - schedule._call("now") / 1000) % 3600)
        yield schedule
        schedule.delete()


def id_of(due: datetime.datetime, name: str = "report") -> str:
    return f"{name}@{due.astimezone(datetime.UTC):%Y-%m-%dT%H:%M:%SZ}"


def started(jobs: Jobs, schedule: Schedule, next_due: datetime.datetime) -> list[str]:
    """Wait until a schedule has come to a due time, and return the ids of all jobs."""
    until(lambda: schedule.next_due() == next_due)
    return sorted(job["id"] for job in jobs.find(limit=1000)["jobs"])


def test_job_gets_the_arguments_of_the_rule_although_no_proxy_is_open(cluster, jobs, schedule):
    job = {"args": [Customer("ada")], "kwargs": {"language": "de"}, "priority": 3, "key": "ada"}
    with Schedule(cluster.address, name="report") as brief:
        brief.set_rule(every=HOUR, task=jobs.tasks["report"], **job)
    rule = schedule.rule()
    assert (rule.queue, rule.task) == (jobs._client.name, "report")
    assert (rule.args, rule.kwargs) == ((Customer("ada"),), job["kwargs"])
    cluster.advance(hours=1)
    (job_id,) = started(jobs, schedule, rule.next_due + HOUR)
    assert (job_id, jobs.show(job_id)["priority"]) == (id_of(rule.next_due), 3)
    with jobs.worker():
        assert jobs.handle(job_id).result(20) == (job_id, Customer("ada"), "de")
    with pytest.raises(RuntimeError, match="starts jobs"):
        schedule.take()


@pytest.mark.parametrize(("catch_up", "hours"), [(True, [0, 1, 2]), ("latest", [2]), (False, [0])])
def test_due_times_that_the_cluster_has_missed(cluster, jobs, schedule, catch_up, hours):
    schedule.set_rule(cron="@hourly", catch_up=catch_up, task=jobs.tasks["report"], args=["ada"])
    due = schedule.next_due()
    cluster.advance(hours=3)
    assert started(jobs, schedule, due + 3 * HOUR) == [id_of(due + it * HOUR) for it in hours]


def test_pause_new_arguments_and_removal_neither_repeat_nor_invent_a_job(cluster, jobs, schedule):
    def set_rule(customer: str) -> None:
        schedule.set_rule(every=HOUR, task=jobs.tasks["report"], args=[customer])

    schedule.set_rule(every=HOUR)
    due = schedule.next_due()
    cluster.advance(hours=1)
    # No client has taken this due time, so it gets a job.
    set_rule("ada")
    set_rule("ada")
    set_rule("bob")
    schedule.pause()
    cluster.advance(hours=2)
    schedule.resume()
    cluster.advance(hours=1)
    ids = started(jobs, schedule, due + 4 * HOUR)
    assert ids == [id_of(due), id_of(due + 3 * HOUR)]
    assert [jobs.show(each)["arguments"] for each in ids] == ["'ada'", "'bob'"]
    schedule.delete()
    cluster.advance(hours=2)
    assert jobs.counts()["totals"]["started"] == 2


@pytest.mark.parametrize(
    ("catch_up", "hours"), [(True, [0, 1, 2, 3, 4]), ("latest", [2, 4]), (False, [0, 3])]
)
def test_missed_due_times_of_rules_without_a_task_get_jobs(
    cluster, jobs, schedule, catch_up, hours
):
    schedule.set_rule(cron="@hourly", timezone="Europe/Berlin")
    due = schedule.next_due()
    cluster.advance(hours=3)
    schedule.set_rule(every=HOUR)
    cluster.advance(hours=2)
    # This client has not seen the earlier rules.
    jobs._call("permit_rule")
    assert not define(schedule, jobs._client.name)
    schedule.set_rule(cron="@hourly", catch_up=catch_up, task=jobs.tasks["report"], args=["ada"])
    assert started(jobs, schedule, due + 5 * HOUR) == [id_of(due + it * HOUR) for it in hours]


def test_rule_is_not_written_before_its_due_time(cluster, jobs, schedule):
    schedule.set_rule(every=HOUR, task=jobs.tasks["report"], args=["ada"])
    command = [*CONCOORD, "objects", "show", "Schedule", "report", "--json", "-b", cluster.address]
    (timer,) = json.loads(subprocess.check_output(command))["timers"]
    assert timer["due"] == schedule.next_due().timestamp()


def test_jobs_of_a_rule_stop_piling_up_until_a_worker_takes_them(cluster, jobs, schedule):
    schedule.set_rule(every=HOUR, task=jobs.tasks["report"], args=["ada"])
    due = schedule.next_due()
    cluster.advance(hours=102)
    assert len(started(jobs, schedule, due + 100 * HOUR)) == 100
    until(lambda: "pile up" in str(schedule.rule().error))
    with jobs.worker():
        jobs.handle(id_of(due + 5 * HOUR)).result(20)
    cluster.advance(seconds=10)
    assert len(started(jobs, schedule, due + 102 * HOUR)) == 102


@pytest.mark.parametrize("hour", ["1h", "0.5h30m", HOUR, "3600"])
def test_all_durations_of_jobs_and_schedules_take_units(cluster, jobs, schedule, hour):
    def seconds_ahead(handle, state: str) -> int:
        until(lambda: handle.status() == state)
        shown = jobs.show(handle.id)
        return round(shown["due"] - shown["changed"])

    @jobs.task(backoff=hour, max_backoff=hour, time_limit=hour)
    def rest(job, method):
        return getattr(job, method)("rest", hour) if method else 7

    assert (rest.policy.backoff, rest.policy.max_backoff, rest.policy.time_limit) == (3600,) * 3
    jobs.keep_finished(hour)
    with jobs.worker():
        assert (done := rest.start(None)).result(hour) == 7
        assert seconds_ahead(done, "done") == 3600
        assert seconds_ahead(rest.start(None, delay=hour), "sleeping") == 3600
        assert seconds_ahead(rest.start("sleep"), "sleeping") == 3600
        assert seconds_ahead(rest.start("wait_for"), "waiting") == 3600
    schedule.set_rule(every=hour)
    assert (schedule.rule().every, schedule.take("1ms")) == (HOUR, None)
    cluster.advance(hours=1)
    schedule.take(hour, time_limit=hour).release(hour)
    assert schedule.take(0) is None
    cluster.advance(hours=1)
    with Schedule(session=jobs.session, name="report") as other:
        other.run_forever(lambda _: other.close(), retry_delay=hour, time_limit=hour)


def test_old_jobs_stop_neither_a_rule_whose_new_jobs_end_nor_another_task(cluster, jobs, schedule):
    def has_job(hours: int) -> bool:
        return id_of(due + hours * HOUR) in [it["id"] for it in jobs.find(limit=1000)["jobs"]]

    schedule.set_rule(every=HOUR, task=jobs.tasks["report"], args=["ada"])
    due = schedule.next_due()
    cluster.advance(hours=102)
    until(lambda: "pile up" in str(schedule.rule().error))
    jobs._call("cancel", id_of(due + 99 * HOUR))
    cluster.advance(seconds=10)
    until(lambda: has_job(100))
    assert not has_job(101)
    schedule.set_rule(every=HOUR, task=jobs.tasks["report"], args=["bob"])
    until(lambda: has_job(101))


def test_waiting_take_ends_when_the_rule_gets_a_task(jobs, schedule):
    schedule.set_rule(every=HOUR)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(schedule.take, 30)
        until(lambda: schedule.text().endswith("1 waiting"))
        schedule.set_rule(every=HOUR, task=jobs.tasks["report"], args=["ada"])
        # The second is a call that has crossed the change.
        for take in waiting.result, lambda: schedule._call("take", 1, 30):
            with pytest.raises(RuntimeError, match="starts jobs"):
                take()
    assert schedule.text().endswith("0 waiting")
    assert "cancel" not in [record.method for record in concoord.history(schedule, limit=10)]


def test_rule_is_set_although_the_session_of_its_permit_has_ended(jobs, schedule, monkeypatch):
    async def lose_first_permit(client, method, *args, **kwargs):
        if method == "permit_rule" and not lost:
            return lost.append(method)
        return await call(client, method, *args, **kwargs)

    call, lost = schedule._calls.call, []
    monkeypatch.setattr(schedule._calls, "call", lose_first_permit)
    schedule.set_rule(every=HOUR, task=jobs.tasks["report"], args=["ada"])
    assert (lost, schedule.rule().task) == (["permit_rule"], "report")


def test_job_of_asyncio_runs_in_the_task_of_run_forever(cluster, schedule):
    async def main():
        async def job(_):
            tasks.append(asyncio.current_task())
            await awaited.close()

        awaited, tasks = AwaitedSchedule(cluster.address, name="report", every="10ms"), []
        await awaited.run_forever(job)
        assert tasks == [asyncio.current_task()]

    asyncio.run(main())


def test_job_that_cant_be_started_is_reported_and_tried_again(cluster, jobs, schedule):
    schedule.set_rule(every=HOUR, task=jobs.tasks["report"], args=["ada"])
    due = schedule.next_due()
    in_the_way = jobs.start("another task", id=id_of(due))
    cluster.advance(hours=1)
    until(lambda: schedule.rule().error)
    assert "exists already" in schedule.text()
    in_the_way.cancel()
    in_the_way.delete()
    cluster.advance(seconds=10)
    assert (started(jobs, schedule, due + HOUR), schedule.rule().error) == ([id_of(due)], None)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"args": []}, "missing a required argument: 'customer'"),
        ({"args": "ada"}, "args must be a list"),
        ({"args": [object()]}, "cannot encode object"),
        ({"args": [bytes(1 << 20)]}, "may take 1 MiB"),
        ({"args": [[bytes(1 << 20)] * 300]}, "may take 1 MiB"),
        ({"priority": 1.5}, "priority must be an int"),
        ({"task": "report"}, "task must be a function with the decorator"),
        ({"queue": "other"}, "given by its name"),
        ({"task": "", "queue": "other"}, "the name of a task"),
        ({"task": None}, "give task, too"),
        ({"every": None}, "give either every or cron"),
    ],
)
def test_mistake_is_reported_when_the_rule_is_set(jobs, schedule, arguments, message):
    rule = {"every": HOUR, "task": jobs.tasks["report"], "args": ["ada"], **arguments}
    with pytest.raises((TypeError, ValueError), match=message):
        schedule.set_rule(**rule)
    assert schedule.rule() is None


def test_task_can_be_given_by_its_name(jobs, schedule):
    schedule.set_rule(every=HOUR, task=jobs.tasks["report"], args=["ada"])
    stored = schedule._call("status")["task"]
    schedule.set_rule(every=HOUR, task="report", queue=jobs._client.name, args=["ada"], per_key=2)
    assert schedule._call("status")["task"] == {**stored, "per_key": 2}


def test_rule_with_a_task_needs_the_right_to_call_its_queue(cluster, jobs, schedule, tmp_path):
    def connect(client: str, *rights: str) -> Schedule:
        words = [
            "key",
            "client",
            client,
            "-b",
            cluster.address,
            "--call",
            "Schedule/report",
            *rights,
        ]
        subprocess.run([*CONCOORD, *words, "-o", tmp_path / client], check=True)
        return Schedule(f"{cluster.address}?key={tmp_path / client}", name="report")

    queue, rule = jobs._client.name, {"every": HOUR, "task": jobs.tasks["report"], "args": [1]}
    with connect("reader", "--read", "Jobs/*") as reader:
        with pytest.raises(AccessDeniedError):
            reader.set_rule(**rule)
        assert not concoord.exists(jobs)
        # Neither the call of another session helps, nor one for another queue.
        jobs._call("permit_rule")
        for client, name in (reader, queue), (schedule, "other"):
            with pytest.raises(AccessDeniedError, match="has not called permit_rule"):
                define(client, name)
    assert not concoord.exists(schedule)
    with connect("planner", "--call", f"Jobs/{queue}.permit_rule") as planner:
        planner.set_rule(**rule)
    assert schedule.rule().queue == queue


def define(schedule: Schedule, queue: str) -> bool:
    rule = {"every_ms": 3_600_000, "cron": None, "timezone": "UTC", "catch_up": True}
    task, due_ms = {"queue": queue, "task": "report"}, schedule._call("now") + 3_600_000
    return schedule._call("define", rule, due_ms, task, {"every_ms": 3_600_000})


def test_error_names_the_upgrade_that_adds_jobs():
    with Cluster(1, Schedule) as cluster, Jobs(cluster.address) as jobs:
        schedule = Schedule(session=jobs.session)
        with pytest.raises(RefusedError, match=r"concoord upgrade \S*Jobs"):
            schedule.set_rule(every=1, task=jobs.task(report), args=["ada"])


def test_replicas_without_time_zone_data_follow_summer_time(monkeypatch, tmp_path):
    zone = ZoneInfo("America/New_York")
    monkeypatch.setenv("PYTHONTZPATH", "")
    for module in "tzdata", "cronsim":
        (tmp_path / f"{module}.py").write_text("raise ImportError")
    monkeypatch.syspath_prepend(tmp_path)
    with Cluster(1, [Schedule, Jobs]) as cluster, Jobs(cluster.address) as jobs:
        schedule = Schedule(session=jobs.session, name="report")
        schedule.set_rule(cron="0 3 1 1,7 *", timezone=zone.key, task=jobs.task(report), args=[1])
        due = schedule.next_due()
        cluster.advance(days=20 * 365 + 5)
        ids = started(jobs, schedule, due.replace(year=due.year + 20))
        assert (len(ids), {each[-15:] for each in ids}) == (
            40,
            {"01-01T08:00:00Z", "07-01T07:00:00Z"},
        )


@pytest.mark.timeout(900)
@pytest.mark.parametrize("count", [100, 10_000])
@pytest.mark.long
def test_each_of_many_rules_starts_one_job_for_each_due_time_through_crashes(count):
    async def set_rules(jobs: Jobs) -> None:
        task, numbers = jobs.task(report), iter(range(count))

        async def set_some() -> None:
            for number in numbers:
                schedule = AwaitedSchedule(session=session, name=f"report/{number}")
                await schedule.set_rule(cron=f"{number % 60} 3 * * *", task=task, args=[number])

        async with AwaitedSchedule(cluster.address) as owner:
            session = owner.session
            now = await owner._call("now")
            cluster.advance(seconds=(5 * 3600 - now / 1000) % DAY.total_seconds())
            await asyncio.gather(*(set_some() for _ in range(50)))

    with (
        Cluster(3, [Schedule, Jobs], durable=True) as cluster,
        # The first call after a restart waits until all due rules have fired.
        Jobs(cluster.address, timeout=900) as jobs,
    ):
        asyncio.run(set_rules(jobs))
        first = {rule.name: rule.next_due for rule in Schedule.rules(jobs.session)}
        for crash in lambda: cluster.leader.restart(), cluster.restart:
            cluster.advance(days=1)
            crash()
        while (before := jobs.counts()["totals"]["started"]) < 2 * count:
            until(lambda: jobs.counts()["totals"]["started"] > before)
        after = {rule.name: rule.next_due - 2 * DAY for rule in Schedule.rules(jobs.session)}
        assert (len(first), after) == (count, first)
        command = [*CONCOORD, "jobs", "list", "--limit", str(3 * count), "-b", cluster.address]
        rows = subprocess.check_output(command, text=True).splitlines()[1:]
        expected = [id_of(due + it * DAY, name) for name, due in first.items() for it in (0, 1)]
        assert sorted(row.split()[0] for row in rows) == sorted(expected)


def test_rule_by_name_leaves_the_limit_of_its_key_to_the_task(schedule):
    schedule.set_rule(every=HOUR, task="report", queue="reports", key="k")
    assert "per_key" not in schedule._call("status")["task"]
