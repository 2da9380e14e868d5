"""Some refunds can't be told from unrelated steps. A strict queue then makes the failure final.

If only the task has `strict_steps`, and not its queue, the failed step runs again with a warning.
"""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest
from support.local_tasks import deploy, done, either, flaky, local, raise_all  # noqa: F401

from concoord import Caller
from concoord._jobs import trial_replay
from concoord._jobs.lease import Phase
from concoord.exception import JobFailedError
from concoord.proxy.jobs import Jobs


@pytest.fixture
def jobs():
    return Jobs("127.0.0.1:1", name="q", strict_steps=True)


def check_final(jobs, task, ship):
    with (
        patch.object(trial_replay, "PATIENCE_SECONDS", 0.5),
        pytest.raises(JobFailedError, match=r"ship' is final, since '(all/)?refund'") as raised,
    ):
        deploy(jobs, task).start().result()
    assert ship.call_count == 1
    assert "next item of a loop" in str(raised.value)
    assert "job.step_with" in str(raised.value)


def check_retried(jobs, task):
    handle = deploy(jobs, task).start()
    with patch.object(trial_replay, "PATIENCE_SECONDS", 30):
        handle.result()
    assert not jobs.show(handle.id)["warnings"]


async def plan_that_grows(job, ship):
    errors = []
    plan = [("ship", ship)]
    for name, function in plan:
        try:
            await job.step(name, function)
        except OSError as error:
            errors.append(error)
            plan.append(("refund", int))
    raise_all(errors)


async def after_a_time_out(job, ship):
    shipping = asyncio.ensure_future(job.step("ship", ship))
    if isinstance(job._run, trial_replay.TrialReplay):
        while job._run._idle_seconds < trial_replay.IDLE_SECONDS:
            await asyncio.wait([shipping], timeout=0.01)
    else:
        await asyncio.wait([shipping])
    await job.step("refund", int)
    await shipping


async def behind_a_flag(job, ship):
    async def send():
        try:
            await job.step("ship", ship)
        except OSError as error:
            errors.append(error)
        has_ended.set()

    async def undo():
        await has_ended.wait()
        if errors:
            await job.step("refund", int)

    errors = []
    has_ended = asyncio.Event()
    await asyncio.gather(send(), undo())
    raise_all(errors)


async def inside_a_step(job, ship):
    await job.step("all", behind_a_flag, job, ship)


async def inside_a_step_with_retries(job, ship):
    await job.step_with(attempts=2, backoff=0)("all", behind_a_flag, job, ship)


DOUBTS = plan_that_grows, after_a_time_out, inside_a_step, inside_a_step_with_retries


def calling(shape, ship):
    async def task(job):
        await shape(job, ship)

    return task


@pytest.mark.parametrize("shape", DOUBTS)
def test_refund_that_looks_like_other_work_makes_the_failure_final(jobs, shape):
    ship = flaky(OSError())
    check_final(jobs, calling(shape, ship), ship)


@pytest.mark.parametrize("shape", DOUBTS)
def test_strict_task_of_a_plain_queue_gets_a_warning_that_suggests_a_strict_queue(jobs, shape):
    jobs._strict_steps = False
    ship = flaky(OSError())
    handle = deploy(jobs, calling(shape, ship), strict_steps=True).start()
    handle.result()
    warning = jobs.show(handle.id)["warnings"][0]
    assert "'ship' will run again" in warning
    assert "'refund'" in warning
    assert "Jobs(strict_steps=True)" in warning
    assert ship.call_count == 2


def test_task_may_opt_out_of_a_strict_queue(jobs):
    ship = flaky(OSError())
    deploy(jobs, calling(plan_that_grows, ship), strict_steps=False).start().result()
    assert ship.call_count == 2


def test_loop_that_collects_errors_finishes_with_retries_of_its_steps(jobs, either):
    async def task(job):
        errors = []
        for name, function in functions.items():
            try:
                await done(job.step_with(backoff=0)(name, function))
            except OSError as error:
                errors.append(error)
        raise_all(errors)

    functions = {it: flaky(OSError()) for it in "abc"}
    check_retried(jobs, either(task))


@pytest.mark.parametrize("failing", ["a", "ab", "abcd"])
@pytest.mark.parametrize("limit", ["semaphore", "pool"])
def test_items_under_a_concurrency_limit_above_one_are_retried(jobs, limit, failing):
    async def in_loop(job):
        async def one(name):
            async with semaphore:
                await job.step(name, functions[name])

        semaphore = asyncio.Semaphore(2)
        errors = await asyncio.gather(*map(one, functions), return_exceptions=True)
        raise_all([it for it in errors if it])

    def in_pool(job):
        with ThreadPoolExecutor(2) as pool:
            pending = [pool.submit(job.step, *it) for it in functions.items()]
        raise_all([it.exception() for it in pending if it.exception()])

    functions = {it: flaky(OSError()) if it in failing else flaky() for it in "abcde"}
    check_retried(jobs, in_loop if limit == "semaphore" else in_pool)


@pytest.mark.parametrize("form", ["bare", "nested", "other permit kept"])
def test_semaphore_that_is_used_as_a_lock_lends_no_permit(jobs, form):
    async def task(job):
        async def send(name, function):
            async with semaphore:
                shipped.append(await job.step(name, function))

        async def keep():
            async with semaphore:
                await is_settled.wait()

        async def undo():
            async with contextlib.AsyncExitStack() as stack:
                for _ in range(1 if form == "other permit kept" else 2):
                    await (
                        semaphore.acquire()
                        if form == "bare"
                        else stack.enter_async_context(semaphore)
                    )
                if not shipped:
                    await job.step("refund", int)
            is_settled.set()

        shipped = []
        semaphore = asyncio.Semaphore(2)
        is_settled = asyncio.Event()
        other = keep() if form == "other permit kept" else send("also ship", also)
        errors = await asyncio.gather(send("ship", ship), other, undo(), return_exceptions=True)
        raise_all([it for it in errors if it])

    ship = flaky(OSError())
    also = flaky(OSError())
    check_final(jobs, task, ship)


def test_thread_that_takes_all_permits_depends_on_their_holders(jobs):
    def task(job):
        def send(name, function):
            with semaphore:
                have_entered.wait()
                shipped.append(job.step(name, function))

        shipped = []
        semaphore = threading.Semaphore(2)
        have_entered = threading.Barrier(3)
        with ThreadPoolExecutor(2) as pool:
            pending = [pool.submit(send, "ship", ship), pool.submit(send, "also ship", also)]
            have_entered.wait()
            for _ in range(2):
                semaphore.acquire()
            if not shipped:
                job.step("refund", int)
        raise_all([it.exception() for it in pending if it.exception()])

    ship = flaky(OSError())
    also = flaky(OSError())
    check_final(jobs, task, ship)


@pytest.mark.parametrize("where", ["step", "race", "refund fails"])
def test_refund_of_an_earlier_run_counts_if_the_task_raises_before_it(jobs, local, where):
    async def order(job):
        async def undo():
            await asyncio.wait([shipping])
            if shipping.exception():
                # Later runs reach the refund late, as if they were on a slower worker.
                await asyncio.sleep(0 if is_first else 0.1)
                with contextlib.suppress(ValueError):
                    await job.step("refund", int, "no" if where == "refund fails" else "1")
            if is_first:
                await job._run.flush()
                job._run.lease.enter(Phase.LEFT)

        is_first = not ship.called
        shipping = asyncio.create_task(job.step("ship", ship))
        beside = asyncio.create_task(job.step("beside", asyncio.sleep, 60 * is_first))
        undoing = asyncio.create_task(undo())
        if is_first:
            await undoing
        await asyncio.gather(shipping, beside, undoing)

    async def task(job):
        if where == "step":
            await job.step("all", order, job)
        elif where == "race":
            await job.timeout("all", 60, order, job)
        else:
            await order(job)

    ship = flaky(OSError())
    handle = deploy(jobs, task).start()
    local.run()
    local.objects.end_session()
    local.objects.caller = Caller(session=2)
    with (
        patch.object(trial_replay, "LEAD_SECONDS_MAX", 0.3),
        pytest.raises(JobFailedError, match=r"ship' is final, since '(all/)?refund'"),
    ):
        handle.result()
    assert ship.call_count == 1
