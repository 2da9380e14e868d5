"""With steps in several threads or asyncio tasks, only a dependent step makes a failure final.

A step that merely begins after the failure must not. A trial replay tells the two apart: it replays
the task while the failed step is *held*, which means that the step neither returns nor raises.
"""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import functools
import threading
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock, patch

import pytest
from support.local_tasks import deploy, done, either, flaky, jobs, local  # noqa: F401
from support.waiting import until

from concoord import Caller
from concoord._client.blocking import finish
from concoord._jobs import run, trial_replay
from concoord._jobs.lease import Phase
from concoord.exception import JobFailedError
from concoord.proxy.jobs import AsyncJob


def attempts_of(jobs, task):
    handle = deploy(jobs, task, strict_steps=True).start()
    with patch.object(trial_replay, "PATIENCE_SECONDS", 30):
        handle.result()
    shown = jobs.show(handle.id)
    assert not shown["warnings"]
    return shown["attempt"]


def check_final(jobs, task):
    with (
        patch.object(trial_replay, "PATIENCE_SECONDS", 0.2),
        pytest.raises(JobFailedError, match=r"'(all/)?ship' is final, since '(all/)?refund'"),
    ):
        deploy(jobs, task, strict_steps=True).start().result()


def fail():
    raise ConnectionError


def outlast_failure(job, name="slow"):
    """Perform a step that ends only after another step of the task has failed."""

    def may_end():
        return job.attempt > 1 or bool(job._run.ledger.failed)

    async def wait():
        while not may_end():  # noqa: ASYNC110 - the ledger has no event
            await asyncio.sleep(0)

    if isinstance(job, AsyncJob):
        return job.step(name, wait)
    return job.step(name, until, may_end)


async def together(job, *functions):
    """Run each function in its own thread or asyncio task, and return the results."""
    if isinstance(job, AsyncJob):
        return await asyncio.gather(*(it() for it in functions))
    with ThreadPoolExecutor(len(functions)) as pool:
        pending = [pool.submit(finish, it()) for it in functions]
    return [it.result() for it in pending]


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("form", ["step", "timeout"])
def test_independent_steps_in_a_pool_are_retried(jobs, size, form):
    first = flaky(OSError())

    def task(job):
        def step(name, function):
            if name == "s0":
                # Fail only after all work is submitted. Work that is submitted after a failure
                # could count as a reaction to that failure.
                is_submitted.wait()
            else:
                outlast_failure(job, f"before {name}")
            if form == "timeout":
                return job.timeout(name, 60, job.step, name, function)
            return job.step(name, function)

        is_submitted = threading.Event()
        with ThreadPoolExecutor(size) as pool:
            pending = [pool.submit(step, f"s{it}", int if it else first) for it in range(5)]
            is_submitted.set()
            return [it.result() for it in pending]

    assert attempts_of(jobs, task) == 2


@pytest.mark.parametrize("where", ["task", "step"])
def test_independent_steps_in_plain_threads_are_retried(jobs, where):
    first = flaky(OSError())

    def task(job):
        def one():
            with semaphore:
                has_entered.set()
                try:
                    job.step("s0", first)
                except OSError as error:
                    errors.append(error)

        def other():
            has_entered.wait()
            with semaphore:
                outlast_failure(job)
                job.step("s1", int)

        errors = []
        has_entered = threading.Event()
        semaphore = threading.BoundedSemaphore(2)
        threads = [threading.Thread(target=it) for it in (one, other)]
        for each in threads:
            each.start()
        for each in threads:
            each.join()
        raise_first(errors)

    if where == "task":
        assert attempts_of(jobs, task) == 2
    else:
        handle = deploy(jobs, lambda job: job.step("all", task, job), strict_steps=True).start()
        handle.result()
        (warning,) = jobs.show(handle.id)["warnings"]
        assert "move both out of the step 'all'" in warning


def test_steps_after_an_unnoticed_background_failure_do_not_make_it_final(jobs, either):
    first = flaky(OSError())

    async def in_loop(job):
        background = asyncio.create_task(job.step("s0", first))
        await outlast_failure(job)
        await job.step("own", int)
        await asyncio.gather(job.step("in a new task", int))
        await background

    def in_thread(job):
        with ThreadPoolExecutor() as pool:
            background = pool.submit(job.step, "s0", first)
            outlast_failure(job)
            job.step("own", int)
            pool.submit(job.step, "in new work", int)
        background.result()

    assert attempts_of(jobs, in_loop if either(in_loop) is in_loop else in_thread) == 2


def test_new_step_waits_for_a_thread_that_is_behind_in_its_replay(jobs):
    first = flaky(OSError())

    def task(job):
        def other_part():
            until(lambda: job.attempt == 1 or bool(job._run.ledger.tries))
            job.step("s1", int)

        with ThreadPoolExecutor() as pool:
            pending = pool.submit(other_part)
            if job.attempt == 1:
                pending.result()
            job.step("s0", first)

    with patch.object(run, "REPLAY_LAG_SECONDS", 30):
        assert attempts_of(jobs, task) == 2


def sharing_errors(first, later):
    async def task(job):
        async def one():
            try:
                await done(job.step("s0", first))
            except OSError as error:
                errors.append(error)

        async def other():
            await done(outlast_failure(job))
            await later(job)

        errors = []
        await together(job, one, other)
        raise_first(errors)

    return task


@pytest.mark.parametrize("where", ["task", "race"])
def test_concurrent_steps_may_collect_their_exceptions_in_one_list(jobs, either, where):
    later = Mock(return_value=None)
    task = either(sharing_errors(flaky(OSError()), lambda job: done(job.step("s1", later))))

    async def racing(job):
        await done(job.timeout("all", 60, task, job))

    assert attempts_of(jobs, task if where == "task" else either(racing)) == 2
    assert later.call_count == 1


def test_hooks_see_a_failure_once(jobs, either):
    @jobs.around
    def note(job):
        try:
            yield
        except Exception as error:
            seen.append(type(error))

    seen = []
    task = sharing_errors(flaky(OSError()), lambda job: done(job.step("s1", int)))
    assert (attempts_of(jobs, either(task)), seen) == (2, [OSError])


def test_run_may_raise_before_another_asyncio_task_has_replayed_its_steps(jobs):
    first = flaky(OSError())
    runs = []

    async def chain(job):
        await outlast_failure(job)
        await asyncio.sleep(0.1)
        await job.step("s1", int)
        await job.sleep("nap")

    async def task(job):
        runs.append(job.attempt)
        pending = [asyncio.create_task(it) for it in (job.step("s0", first), chain(job))]
        # Only the first run waits for the chain, as if later runs were on a faster worker.
        await asyncio.wait(pending, timeout=60 if len(runs) == 1 else 0.01)
        await asyncio.gather(*pending)

    assert (attempts_of(jobs, task), runs) == (2, [1, 1, 1, 2])


@pytest.mark.parametrize("limit", [asyncio.BoundedSemaphore, asyncio.Semaphore])
def test_steps_that_wait_for_a_semaphore_do_not_make_a_failure_final(jobs, limit):
    fetch = {it: flaky(OSError()) for it in "abc"}

    async def task(job):
        async def get(name):
            async with semaphore:
                await asyncio.wait_for(job.step(name, fetch.get(name, int)), 60)

        semaphore = limit(2)
        raise_first(await asyncio.gather(*map(get, "abcd"), return_exceptions=True))

    handle = deploy(jobs, task, strict_steps=True, max_attempts=4).start()
    assert (handle.result(), jobs.show(handle.id)["warnings"]) == (None, [])


@pytest.mark.parametrize("where", ["task", "race"])
def test_compensation_that_follows_a_shared_flag_makes_the_failure_final(jobs, either, where):
    async def order(job):
        async def ship():
            try:
                await done(job.step("ship", fail))
            except ConnectionError as error:
                errors.append(error)
                has_failed.set()

        async def undo():
            await done(has_failed.wait())
            await done(job.step("refund", int))

        errors = []
        has_failed = asyncio.Event() if isinstance(job, AsyncJob) else threading.Event()
        await together(job, ship, undo)
        raise_first(errors)

    async def racing(job):
        await done(job.timeout("all", 60, either(order), job))

    check_final(jobs, either(order if where == "task" else racing))


def test_time_out_of_a_held_step_is_not_taken_for_its_failure(jobs):
    async def task(job):
        # The time-out is short only in the trial replay, after `ship` has been called.
        seconds = 0.01 if ship.called else 60
        shipping = asyncio.wait_for(job.step("ship", ship), seconds)
        results = await asyncio.gather(shipping, return_exceptions=True)
        await job.step("refund", int)
        raise_first(results)

    ship = flaky(ConnectionError())
    check_final(jobs, task)


def test_failure_stays_stored_if_the_worker_loses_the_job_in_a_trial_replay(jobs, local, either):
    async def later(job):
        if isinstance(job._run, trial_replay.TrialReplay) and not lost:
            lost.append(job._run._real_lease.enter(Phase.LEFT))
        await done(job.step("s1", int))

    lost = []
    first = flaky(OSError())
    handle = deploy(jobs, either(sharing_errors(first, later)), strict_steps=True).start()
    local.run()
    assert (handle.status(), first.call_count) == ("running", 1)
    local.objects.end_session()
    local.objects.caller = Caller(session=2)
    assert (handle.result(), jobs.show(handle.id)["attempt"]) == (None, 3)


@pytest.mark.parametrize(
    "where", ["task", "new work", "earlier work", "callback", "thread", "variable", "same work"]
)
def test_compensation_in_any_thread_makes_the_failure_final(jobs, where):
    def task(job):
        def undo(future):
            with contextlib.suppress(ConnectionError):
                return future.result()
            return refund()

        def ship():
            may_ship.wait()
            try:
                job.step("ship", fail)
            except ConnectionError as error:
                errors.append(error)
                if where == "same work":
                    refund()
                if where != "variable":
                    raise

        refund = functools.partial(job.step, "refund", int)
        may_ship = threading.Event()
        errors = []
        with ThreadPoolExecutor(2) as pool:
            shipping = pool.submit(ship)
            if where == "earlier work":
                pool.submit(undo, shipping)
            if where == "callback":
                shipping.add_done_callback(undo)
            may_ship.set()
            until(shipping.done)
            if where == "task":
                undo(shipping)
            if where == "variable" or (where == "new work" and shipping.exception()):
                pool.submit(refund)
            if where == "thread":
                thread = threading.Thread(target=undo, args=[shipping])
                thread.start()
                thread.join()
        raise errors[0]

    check_final(jobs, task)


def test_step_after_a_wait_for_the_first_exception_makes_the_failure_final(jobs):
    def task(job):
        with ThreadPoolExecutor(2) as pool:
            shipping = pool.submit(job.step, "ship", fail)
            futures.wait([shipping], return_when=futures.FIRST_EXCEPTION)
            pool.submit(job.step, "refund", int)
        shipping.result()

    check_final(jobs, task)


def raise_first(results):
    for each in results:
        if isinstance(each, Exception):
            raise each


@pytest.mark.parametrize("form", ["coroutines", "tasks", "wait", "in turn", "nested", "timeout"])
def test_independent_chains_of_asyncio_are_retried(jobs, form):
    first = flaky(OSError())

    async def chain(job, number):
        async def step(name, function):
            if form == "timeout":
                return await job.timeout(name, 60, job.step, name, function)
            return await job.step(name, function)

        await step(f"get {number}", int if number else first)
        while not first.called:  # noqa: ASYNC110 - the mock has no event
            await asyncio.sleep(0)
        await asyncio.sleep(0.01)
        if form == "nested":
            await asyncio.gather(step(f"a {number}", int), step(f"b {number}", int))
        await step(f"put {number}", int)

    async def task(job):
        chains = [chain(job, it) for it in range(3)]
        if form in ("tasks", "wait", "in turn"):
            chains = list(map(asyncio.create_task, chains))
        if form == "wait":
            await asyncio.wait(chains)
        if form == "in turn":
            for each in reversed(chains):
                await each
        raise_first(await asyncio.gather(*chains, return_exceptions=True))

    assert attempts_of(jobs, task) == 2


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    "form", ["await", "late await", "peek", "gather", "new tasks", "late new tasks", "wait_for"]
)
def test_compensation_in_any_asyncio_task_makes_the_failure_final(jobs, form, is_nested):
    async def order(job):
        async def has_failed():
            if "late" in form or form == "peek":
                await asyncio.sleep(0.01)
            if form == "peek":
                await asyncio.wait([shipping])
                return bool(shipping.exception())
            with contextlib.suppress(ConnectionError):
                return await shipping
            return True

        async def undo():
            if await has_failed():
                refund = job.step("refund", int)
                await (asyncio.gather(refund) if "new" in form else refund)

        if form == "gather":
            results = await asyncio.gather(job.step("ship", fail), return_exceptions=True)
            await asyncio.gather(job.step("refund", int))
        elif form == "wait_for":
            try:
                await asyncio.wait_for(job.step("ship", fail), 60)
            finally:
                await job.step("refund", int)
        else:
            shipping = asyncio.create_task(job.step("ship", fail))
            results = await asyncio.gather(shipping, undo(), return_exceptions=True)
        raise_first(results)

    async def nested(job):
        await asyncio.gather(order(job))

    check_final(jobs, nested if is_nested else order)
