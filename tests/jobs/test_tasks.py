"""What a task can do with its job, without a cluster."""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import functools
import urllib.error
from unittest.mock import Mock

import pydantic
import pytest
from support.local_tasks import deploy, flaky, jobs, local  # noqa: F401

import concoord
from concoord import Caller, aio
from concoord._jobs.worker.lease import JobLease
from concoord.exception import (
    FatalJobError,
    JobCancelledError,
    JobFailedError,
    NoSuchJobError,
    RefusedError,
)
from concoord.object._jobterms import Step
from concoord.proxy.jobs import Jobs
from concoord.testing import LocalJobs, LocalObjects


def test_caught_failure_stays_although_the_other_way_fails(jobs):
    card, debit = flaky(ConnectionError("card")), flaky(ConnectionError("debit"))

    def pay(job):
        try:
            return job.step_with(attempts=1)("card", card)
        except ConnectionError:
            return job.step("debit", debit)

    handle = deploy(jobs, pay).start()
    assert (handle.result(), card.call_count, debit.call_count) == ("paid", 1, 2)
    shown = [(it["kind"], it["result"]) for it in jobs.show(handle.id)["steps"]]
    assert shown == [
        ("failure", "ConnectionError: card"),
        ("retry", "ConnectionError: debit"),
        ("step", "'paid'"),
    ]


def test_loop_around_one_name_has_all_its_tries_in_each_turn(jobs):
    card = flaky(*(OSError() for _ in range(5)))

    def pay(job):
        with contextlib.suppress(OSError):
            return job.step("card", card)
        return job.step("card", card), job.attempt

    assert deploy(jobs, pay).start().result() == ("paid", 1)


def test_steps_that_fail_together_use_no_attempt_of_the_job(jobs):
    async def task(job):
        failing = [job.step(it, cards[it]) for it in cards]
        await asyncio.gather(job.step("slow", asyncio.sleep, 0.01), *failing)
        return job.attempt

    cards = {name: flaky(OSError()) for name in "abc"}
    assert deploy(jobs, task).start().result() == 1


def test_branch_that_has_lost_a_race_stays_cancelled(jobs, local, monkeypatch):
    async def task(job):
        async def branch():
            await job.step("second", int)
            await job.step("never", never)

        winner, loser = map(asyncio.create_task, (job.step("first", int), branch()))
        await winner
        loser.cancel()
        await asyncio.wait([loser])
        return loser.cancelled()

    # A worker has stored both results, and has died before it stored the cancellation.
    stored = [Step(it, "step", concoord.encode(0), n) for n, it in enumerate(["first", "second"])]
    monkeypatch.setattr(JobLease, "stored", lambda _: stored)
    never = Mock(return_value=None)
    assert (deploy(jobs, task).start().result(), never.call_count) == (True, 0)


def test_hook_cannot_hide_a_failure(jobs):
    jobs.around(lambda job: contextlib.suppress(OSError))
    card = flaky(OSError())
    assert deploy(jobs, lambda job: card()).start().result() == "paid"


def test_job_that_fits_no_worker_dies_in_the_end(jobs, local):
    deploy(jobs, lambda job: None)
    handle = jobs.start("task", ["surplus"])
    for _ in range(32):
        local.run()
        local.objects.advance(300)
    with pytest.raises(JobFailedError, match="don't fit"):
        handle.result()


def test_step_runs_after_a_result_for_which_the_job_has_no_room(jobs):
    def task(job, data):
        try:
            job.step("copy", bytes, data)
        finally:
            job.step("release", release)

    release = flaky()
    with pytest.raises(JobFailedError, match="3 MiB"):
        deploy(jobs, task).start(bytes(2 << 20)).result()
    assert release.call_count == 1


class Response:
    def __init__(self):
        self.status_code, self.socket = 404, object()


class ApiError(OSError):
    def __init__(self, *, response):
        super().__init__("refused")
        self.response = response


@pytest.mark.parametrize(
    ("error", "read"),
    [
        (ApiError(response=Response()), lambda it: it.response.status_code),
        (urllib.error.URLError(ConnectionRefusedError(111, "no")), lambda it: it.reason.errno),
        (FileNotFoundError(2, "missing", "a.txt"), str),
        (type("Local", (KeyError,), {})("key"), str),
        (ValueError("x" * (5 << 20)), lambda it: str(it)[:100]),
        (StopIteration(3), lambda it: it.value),
        (SystemExit(3), lambda it: it.code),
    ],
    ids=range(7),
)
def test_later_run_gets_the_same_exception(jobs, error, read):
    seen = []

    def task(job):
        try:
            job.step("call", Mock(side_effect=error))
        except type(error) as caught:
            seen.append((caught is error, read(caught)))
        job.sleep("nap")

    deploy(jobs, task).start().result()
    assert seen == [(True, read(error)), (False, read(error))]


def charging(keys, name, **options):
    def task(job):
        job.step(name, lambda: keys.append(job.step_key), **options)
        job.wait_for("go")

    return task


def test_renamed_step_stops_the_job(jobs, local):
    keys = []
    handle = deploy(jobs, charging(keys, "charge")).start()
    local.run()
    handle.signal("go")
    deploy(jobs, charging(keys, "card"), max_attempts=1)
    local.run()
    reason = jobs.show(handle.id)["waits_for"]
    assert ("stored step 'charge'" in reason, "former_name='charge'" in reason) == (True, False)
    deploy(jobs, charging(keys, "card", former_name="charge"))
    local.advance(1)
    assert (handle.status(), len(keys)) == ("done", 1)


def test_renamed_step_keeps_its_key_and_survives_a_rollback(jobs, local):
    keys = []
    failing = deploy(
        jobs, lambda job: job.step("charge", lambda: keys.append(job.step_key) or 1 / 0)
    )
    handle = failing.start()
    local.run()
    deploy(jobs, charging(keys, "card", former_name="charge"))
    handle.retry()
    local.run()
    deploy(jobs, charging(keys, "charge"))
    handle.signal("go")
    assert (handle.result(), len(keys), len(set(keys))) == (None, 4, 1)


def test_former_name_is_no_argument_of_a_function_that_takes_any_keyword(jobs):
    task = deploy(jobs, lambda job: job.step("a", lambda **given: given, former_name="Ada"))
    assert task.start().result() == {}


def decorated(function):
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


@pytest.mark.parametrize("wrap", [lambda it: it, decorated])
def test_worker_leaves_a_job_whose_arguments_it_lacks(jobs, local, wrap):
    deploy(jobs, wrap(lambda job, to: None), max_attempts=1)
    handle = jobs.start("task", ["bob"], {"language": "de"})
    for _ in range(3):
        local.advance(60)
    shown = jobs.show(handle.id)
    assert "'language'" in shown["waits_for"]
    assert shown["error"].startswith("declined: ")
    assert [it["outcome"] for it in shown["attempts"]] == ["declined"]
    deploy(jobs, lambda job, to, language="en": (language, job.attempt))
    local.advance(60)
    assert handle.result() == ("de", 1)


@pytest.mark.parametrize("max_attempts", [2, 3, 5])
def test_job_that_kills_its_workers_dies_alone(jobs, local, max_attempts):
    task = deploy(jobs, lambda job: None, max_attempts=max_attempts)
    handles = [task.start(id=str(it)) for it in range(10)]
    for session in range(2, 20):
        local.objects.caller = Caller(session=session)
        taken = jobs._call("take", str(session), {"task": task.offer()}, 10, 0)
        for job in () if "3" in [it["id"] for it in taken] else taken:
            jobs._call("finish", job["id"], job["token"], b"")
        local.objects.end_session()
    assert [it.status() for it in handles] == ["done"] * 3 + ["dead"] + ["done"] * 6
    assert jobs.workers() == []


@pytest.mark.parametrize("count", [3, pytest.param(3000, marks=pytest.mark.long)])
@pytest.mark.timeout(600)
def test_parent_runs_twice_for_any_number_of_children(jobs, local, count):
    child = jobs.task(name="child")(lambda job, number: number)

    def parent(job):
        ids = job.step("start", lambda: [child.start(it).id for it in range(count)])
        return job.results_of("children", ids)

    handle = deploy(jobs, parent).start()
    assert handle.result() == list(range(count))
    assert len(jobs.show(handle.id)["attempts"]) == 2


def test_parent_learns_of_each_end_of_a_child_and_keeps_it_until_then(jobs, local):
    jobs.task(name="child", max_attempts=1)(lambda job, divisor: 1 // divisor)
    for name, delay in ("done", 1), ("dead", 1), ("cancelled", 9e9), ("removed", 9e9):
        jobs.start("child", [name == "done"], id=name, delay=delay)
    ids = ["done", "dead", "cancelled", "removed", "unknown"]
    handle = deploy(jobs, lambda job: job.results_of("all", ids, return_exceptions=True)).start()
    local.advance(2)
    jobs.handle("cancelled").cancel()
    local.advance(days=7, hours=2)
    local.objects.remove(concoord.object.storedjob.StoredJob, "q/removed")
    errors = [JobFailedError, JobCancelledError, NoSuchJobError, NoSuchJobError]
    assert list(map(type, handle.result())) == [int, *errors]
    local.advance(hours=1)
    assert jobs.show("done") is None


def test_parent_that_has_died_of_its_child_can_be_retried_with_it(jobs):
    card = flaky(FatalJobError("declined"))
    child = jobs.task(name="child")(lambda job: card()).start()
    parent = deploy(jobs, lambda job: job.result_of("child", child)).start()
    with pytest.raises(JobFailedError, match="declined"):
        parent.result()
    assert (parent.retry(), child.retry(), parent.result()) == (True, True, "paid")


async def race(job):
    waits = [asyncio.create_task(job.wait_for(it, days=2), name=it) for it in ("yes", "no")]
    (first,), _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    await asyncio.sleep(0.05)
    return first.get_name(), first.result()


@pytest.mark.parametrize("signals", [["no"], ["no", "yes"]], ids=len)
@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize("task", [race, lambda job: job.wait_for_any("answer", ["yes", "no"])])
def test_first_of_several_signals_wakes_the_job(jobs, local, task, is_early, signals):
    handle = deploy(jobs, task).start()
    if not is_early:
        local.run()
    assert all(handle.signal(it, 7) for it in signals)
    assert handle.result() == ("no", 7)


def test_sleeps_of_branches_overlap_and_repeat_no_step(jobs, local):
    slow = Mock(side_effect=lambda: asyncio.sleep(0.05))

    async def task(job):
        await asyncio.gather(job.sleep("a", 10), job.sleep("b", 20), job.step("slow", slow))

    handle = deploy(jobs, task).start()
    local.advance(11)
    assert handle.status() == "sleeping"
    local.advance(10)
    assert (handle.status(), slow.call_count) == ("done", 1)


def test_step_beside_a_failed_one_is_stored(jobs):
    card, slow = flaky(OSError()), Mock(side_effect=lambda: asyncio.sleep(0.05))

    async def task(job):
        return await asyncio.gather(job.step("card", card), job.step("slow", slow))

    assert (deploy(jobs, task).start().result(), slow.call_count) == (["paid", None], 1)


def test_fatal_error_in_a_group_ends_the_job_and_a_retry_runs_the_whole_group(jobs):
    card = flaky(FatalJobError("card stolen"))

    async def task(job):
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(job.step("card", card))
                other = group.create_task(
                    job.step("other", asyncio.sleep, 9 * (2 - job.attempt), 7)
                )
        finally:
            await job.step("clean up", int)
        return other.result(), job.attempt

    handle = deploy(jobs, task).start()
    with pytest.raises(JobFailedError, match="FatalJobError: card stolen"):
        handle.result()
    assert (handle.retry(failed_steps=True), handle.result()) == (True, (7, 2))


def test_time_out_of_asyncio_that_the_task_does_not_catch_is_final(jobs):
    async def task(job):
        seconds, limit = (60, 0.05) if job.attempt == 1 else (0, 60)
        return await asyncio.wait_for(job.step("a", asyncio.sleep, seconds, job.attempt), limit)

    handle = deploy(jobs, task).start()
    with pytest.raises(JobFailedError, match="TimeoutError"):
        handle.result()
    assert (handle.retry(), handle.result()) == (True, 2)


async def napping(job):
    await job.sleep("nap")
    return await job.step("a", int)


@pytest.mark.parametrize("task", [napping, decorated(napping), lambda job: job.sleep("nap") or 0])
def test_hooks_enclose_each_run(jobs, task):
    seen = []

    @jobs.around
    def note(job):
        seen.append(job.task)
        try:
            yield
        finally:
            seen.append("end")

    jobs.around(lambda job: contextlib.nullcontext(seen.append("inner")))
    assert (deploy(jobs, task).start().result(), seen) == (0, ["task", "inner", "end"] * 2)


class Shop:
    @concoord.atomic
    def order(self):
        return concoord.start_job("shop", "napping")


def test_unit_test_with_asyncio_runs_the_job_of_a_hosted_method():
    jobs, objects = aio.Jobs("127.0.0.1:1", name="shop"), LocalObjects(Shop, Jobs)
    task = jobs.task(napping)
    with LocalJobs(jobs, objects):
        assert asyncio.run(task.handle(objects.get(Shop).order()).result()) == 0


def test_longest_names_fit_into_the_keys():
    name = "/" * 255
    with LocalJobs(jobs := Jobs("127.0.0.1:1", name=name)):
        task = jobs.task(name=name)(lambda job: job.step(name, int))
        assert task.start(id=name, key=name).result() == 0


def test_step_that_is_cancelled_just_before_the_next_one_stays_so(jobs):
    charges = []

    async def charge():
        charges.append("card")
        await asyncio.sleep(60)

    async def pay(job):
        card = asyncio.ensure_future(job.step("card", charge))
        await asyncio.wait([card], timeout=0.2)
        card.cancel()
        await job.step("debit", charges.append, "debit")
        return 1 / (job.attempt - 1)

    assert deploy(jobs, pay).start().result() == 1
    assert charges == ["card", "debit"]


def test_job_waits_for_a_worker_that_keeps_its_values(jobs, local, monkeypatch):
    def define(**fields):
        model = pydantic.create_model("Price", __module__=__name__, **fields)
        monkeypatch.setitem(globals(), "Price", model)
        return model

    task = deploy(jobs, lambda job, price: price.cents)
    handle = task.start(define(amount=(int, 100))(amount=777))
    define(cents=(int, 100))
    local.run()
    assert "lacks the field 'amount'" in str(jobs.show(handle.id))
    names = pydantic.AliasChoices("cents", "amount")
    define(cents=(int, pydantic.Field(100, validation_alias=names)))
    local.objects.advance(60)
    assert handle.result() == 777


def test_retry_keeps_a_failure_that_was_compensated(jobs):
    ship = flaky(OSError())

    def order(job):
        try:
            job.step("ship", ship)
        except OSError as error:
            job.step("refund", int)
            raise FatalJobError("refunded") from error

    handle = deploy(jobs, order, max_attempts=1).start()
    with pytest.raises(JobFailedError, match="refunded"):
        handle.result()
    with pytest.raises(RefusedError, match="'ship' is final"):
        handle.retry()
    assert ship.call_count == 1
