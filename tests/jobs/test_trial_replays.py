"""How a trial replay treats locks, semaphores, thread pools and time-outs.

A trial replay calls a failed task again while the failed step is *held*: the step neither returns
nor raises. If the task still reaches a later step, that step does not depend on the failure. A held
step *lends* its permit in a semaphore or its thread in a pool, unless the limit is 1.
"""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import contextvars
import threading
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import anyio
import pytest
from support.local_tasks import deploy, done, either, flaky, jobs, local, raise_all  # noqa: F401
from support.waiting import until

from concoord._jobs import ledger, run, trial_replay
from concoord._jobs.lease import Phase
from concoord._jobs.scheduler import ThreadScheduler
from concoord.exception import JobFailedError


def check_final(jobs, task, patience=0.2, **options):
    with (
        patch.object(trial_replay, "PATIENCE_SECONDS", patience),
        pytest.raises(JobFailedError, match="'ship' is final, since 'refund'"),
    ):
        deploy(jobs, task, strict_steps=True, **options).start().result()


def check_retried(jobs, task, patience=30):
    with patch.object(trial_replay, "PATIENCE_SECONDS", patience):
        deploy(jobs, task, strict_steps=True).start().result()


def is_trial_replay(job):
    return isinstance(job._run, trial_replay.TrialReplay)


def in_threads(*functions):
    threads = [threading.Thread(target=it) for it in functions]
    for each in threads:
        each.start()
    for each in threads:
        each.join()


def refunding(ship, scope=contextlib.nullcontext):
    async def task(job):
        async def send():
            with scope(job):
                await job.step("ship", ship)

        (error,) = await asyncio.gather(send(), return_exceptions=True)
        if error:
            await job.step("refund", int)
            raise error

    return task


async def refund_behind(lock, job, ship):
    async def send():
        async with lock:
            shipped.append(await job.step("ship", ship))

    async def undo():
        async with lock:
            if not shipped:
                await job.step("refund", int)

    shipped = []
    error, _ = await asyncio.gather(send(), undo(), return_exceptions=True)
    if error:
        raise error


@pytest.mark.parametrize("kind", [asyncio.Lock, asyncio.Semaphore])
def test_step_that_waits_for_an_asyncio_lock_depends_on_the_holder_of_the_lock(jobs, kind):
    async def task(job):
        await refund_behind(kind(), job, ship)

    ship = flaky(OSError())
    check_final(jobs, task)
    assert asyncio.Lock.__aenter__.__module__ == "asyncio.locks"


@pytest.mark.parametrize("size", [1, 2], ids=["pool", "semaphore"])
def test_step_that_waits_for_a_limit_of_one_thread_depends_on_the_holder(jobs, size):
    def task(job):
        def send():
            with lock:
                has_entered.set()
                shipped.append(job.step("ship", ship))

        def undo():
            has_entered.wait()
            with lock:
                if not shipped:
                    job.step("refund", int)

        lock = threading.Semaphore()
        has_entered = threading.Event()
        shipped = []
        with ThreadPoolExecutor(size) as pool:
            sending = pool.submit(send)
            pool.submit(undo)
        sending.result()

    ship = flaky(OSError())
    check_final(jobs, task)


@pytest.mark.parametrize("kind", [asyncio.Lock, asyncio.Semaphore])
@pytest.mark.parametrize("context", [contextvars.Context, contextvars.copy_context])
def test_task_that_outlives_a_trial_replay_still_releases_its_lock(jobs, local, kind, context):
    async def child():
        await is_over.wait()
        async with lock:
            pass

    async def parent():
        async with lock:
            children.append(asyncio.create_task(child()))

    async def task(job):
        if is_trial_replay(job):
            await context().run(asyncio.create_task, parent())
        await refunding(ship)(job)

    async def main():
        await local.run_async()
        is_over.set()
        await children[0]

    ship = flaky(OSError())
    lock = kind()
    is_over = asyncio.Event()
    children = []
    deploy(jobs, task, strict_steps=True).start()
    with patch.object(trial_replay, "PATIENCE_SECONDS", 0.05):
        asyncio.run(main())
    assert not lock.locked()


def test_plain_threads_lend_their_permits_and_release_each_permit_once(jobs):
    def task(job):
        def risk(name):
            with semaphore:
                have_entered.wait()
                try:
                    job.step(name, functions[name])
                except OSError as error:
                    errors.append(error)

        def other():
            have_entered.wait()
            with semaphore:
                job.step("c", int)

        errors = []
        have_entered = threading.Barrier(3)
        in_threads(lambda: risk("a"), lambda: risk("b"), other)
        raise_all(errors)

    functions = {it: flaky(OSError()) for it in "ab"}
    semaphore = threading.BoundedSemaphore(2)
    check_retried(jobs, task)
    assert [semaphore.acquire(blocking=False) for _ in "abc"] == [True, True, False]


def test_spare_thread_runs_the_initializer_of_its_pool(jobs):
    def task(job):
        def work(name):
            names.append(threading.current_thread().name)
            job.step(name + own.suffix, functions.get(name, int))

        with ThreadPoolExecutor(2, initializer=setattr, initargs=(own, "suffix", "!")) as pool:
            pending = [pool.submit(work, it) for it in "abc"]
        raise_all([it.exception() for it in pending if it.exception()])

    own = threading.local()
    names = []
    functions = {it: flaky(OSError()) for it in "ab"}
    check_retried(jobs, task)
    assert "concoord-spare" in names


@pytest.mark.parametrize("kind", ["pool", "semaphore"])
def test_trial_replay_waits_for_a_permit_that_other_code_holds(jobs, kind):
    def task(job):
        def occupy():
            with semaphore:
                is_occupied.set()
                until(lambda: checks.call_count > 30 or job._run.is_over)

        def other():
            with semaphore:
                job.step("other", int)

        if is_trial_replay(job):
            contextvars.Context().run(shared.submit, occupy)
            is_occupied.wait()
        with ThreadPoolExecutor(2) as pool:
            shipping = pool.submit(job.step, "ship", ship)
            if not is_trial_replay(job):
                shipping.exception()
            (shared if kind == "pool" else pool).submit(other).result()
        shipping.result()

    ship = flaky(OSError())
    semaphore = threading.Semaphore()
    is_occupied = threading.Event()
    with (
        ThreadPoolExecutor(1) as shared,
        patch.object(trial_replay, "CHECK_SECONDS", 0.05),
        patch.object(ThreadScheduler, "sleep", wraps=ThreadScheduler().sleep) as checks,
    ):
        check_retried(jobs, task, patience=1)


@pytest.mark.parametrize("in_thread", ["ship", "refund", "both"])
def test_thread_that_begins_during_another_step_is_not_taken_for_a_part_of_it(jobs, in_thread):
    def task(job):
        def send():
            try:
                job.step("ship", ship)
            except OSError as error:
                errors.append(error)

        def other_part():
            until(lambda: is_slow.is_set() or is_trial_replay(job) or job.attempt > 1)
            for name, function in ("ship", send), ("refund", undo):
                in_threads(function) if in_thread in (name, "both") else function()

        def undo():
            if errors:
                job.step("refund", int)

        def slow():
            is_slow.set()
            pending.result()

        errors = []
        with ThreadPoolExecutor(2) as pool:
            pending = pool.submit(other_part)
            job.step("slow", slow)
        if errors:
            raise errors[0]

    ship = flaky(OSError())
    is_slow = threading.Event()
    check_final(jobs, task)


def test_trial_replay_ends_if_a_held_step_is_cancelled_again_and_again(jobs):
    task = refunding(
        flaky(OSError()), lambda job: anyio.fail_after(0.01 if is_trial_replay(job) else 60)
    )
    check_final(jobs, task)


@pytest.mark.parametrize("method", ["result", "exception"])
def test_time_out_of_a_future_is_not_taken_for_the_failure_of_its_step(jobs, method):
    def task(job):
        with ThreadPoolExecutor(2) as pool:
            shipping = pool.submit(job.step, "ship", ship)
            try:
                error = getattr(shipping, method)(timeout=0.01 if is_trial_replay(job) else 60)
            except Exception as raised:
                error = raised
            if isinstance(error, Exception):
                job.step("refund", int)
                raise error

    ship = flaky(OSError())
    check_final(jobs, task)


def test_trial_replay_takes_at_most_half_of_the_time_that_is_left(jobs):
    with (
        patch.object(ledger.Ledger, "seconds", 3599.9),
        patch.object(trial_replay, "PATIENCE_SECONDS_MAX", 3600),
    ):
        check_final(jobs, refunding(flaky(OSError())), time_limit=3600)


def test_failure_is_logged_although_the_job_leaves_in_its_trial_replay(jobs, local, caplog):
    def leave(job):
        if is_trial_replay(job):
            job._run._real_lease.enter(Phase.LEFT)
        return contextlib.nullcontext()

    deploy(jobs, refunding(flaky(OSError("down")), leave), strict_steps=True).start()
    local.run()
    assert "OSError: down" in caplog.text


def test_future_without_a_held_step_still_has_its_time_out(jobs):
    def task(job):
        with ThreadPoolExecutor(2) as pool:
            may_end = threading.Event()
            with contextlib.suppress(futures.TimeoutError):
                pool.submit(may_end.wait).result(timeout=0)
            may_end.set()
            shipping = pool.submit(job.step, "ship", ship)
            if shipping.exception():
                job.step("refund", int)
        shipping.result()

    ship = flaky(OSError())
    with patch.object(run, "REPLAY_LAG_SECONDS", 0.05):
        check_final(jobs, task)


def test_handler_runs_again_after_a_trial_replay_only_in_threads(jobs, either):
    async def send(job):
        try:
            await done(job.step("ship", ship))
        except OSError:
            blocks.append("except")
            raise
        finally:
            blocks.append("finally")

    async def in_loop(job):
        (error,) = await asyncio.gather(send(job), return_exceptions=True)
        await job.step("refund", int)
        raise error

    def in_thread(job):
        with ThreadPoolExecutor(2) as pool:
            error = pool.submit(either(send), job).exception()
        job.step("refund", int)
        raise error

    blocks = []
    ship = flaky(OSError())
    is_async = either(send) is send
    check_final(jobs, in_loop if is_async else in_thread)
    assert blocks[2:] == (["finally"] if is_async else ["except", "finally"])


async def with_block(semaphore):
    async with semaphore:
        yield


async def with_stack(semaphore):
    async with contextlib.AsyncExitStack() as stack:
        await stack.enter_async_context(semaphore)
        yield


@pytest.mark.parametrize("generate", [with_block, with_stack])
def test_generator_that_ends_in_another_task_releases_its_permit_once(jobs, generate):
    async def task(job):
        async def consume(name):
            generator = generate(semaphore)
            await anext(generator)
            try:
                await job.step(name, functions.get(name, int))
            finally:
                await asyncio.create_task(close(generator))

        semaphore = asyncio.Semaphore(2)
        semaphores.append(semaphore)
        errors = await asyncio.gather(*map(consume, "abc"), return_exceptions=True)
        raise_all([it for it in errors if it])

    async def close(generator):
        await generator.aclose()

    semaphores = []
    functions = {it: flaky(OSError()) for it in "ab"}
    check_retried(jobs, task)
    assert [it._value for it in semaphores] == [2, 2, 2]


@pytest.mark.parametrize("generate", [with_block, with_stack])
def test_abandoned_generator_does_not_count_as_a_second_holder_of_a_lock(jobs, generate):
    async def task(job):
        lock = asyncio.Semaphore()
        async for _ in generate(lock):
            break
        await refund_behind(lock, job, ship)

    ship = flaky(OSError())
    check_final(jobs, task)


def refunding_after_any_error(send, seconds, **options):
    def task(job):
        with ThreadPoolExecutor(2, initargs=(job,), **options) as pool:
            errors = []
            try:
                pool.submit(send, job).result(timeout=seconds if is_trial_replay(job) else 60)
            except Exception as error:
                errors.append(error)
            # A refund in the `except` block would be final without any trial replay.
            if errors:
                job.step("refund", int)
            raise_all(errors)

    return task


def test_time_out_of_a_future_waits_for_a_step_that_comes_late(jobs):
    def send(job):
        if is_trial_replay(job):
            until(lambda: checks.call_count > 1 or job._run.is_over)
        job.step("ship", ship)

    ship = flaky(OSError())
    with (
        patch.object(run, "REPLAY_LAG_SECONDS", 0),
        patch.object(futures, "wait", wraps=futures.wait) as checks,
    ):
        check_final(jobs, refunding_after_any_error(send, 5))


def test_pool_that_breaks_in_a_trial_replay_makes_the_failure_final(jobs):
    def connect(job):
        if is_trial_replay(job):
            raise ConnectionError

    ship = flaky(OSError())
    task = refunding_after_any_error(lambda job: job.step("ship", ship), None, initializer=connect)
    check_final(jobs, task)


@pytest.mark.parametrize("state", ["done", "dead"])
def test_job_whose_refund_depends_on_timing_gets_a_warning(jobs, local, state):
    async def task(job):
        shipping = asyncio.ensure_future(job.step("ship", ship))
        await asyncio.wait([shipping], timeout=0.01 if is_trial_replay(job) else 60)
        if not shipping.done() or shipping.exception():
            await job.step("refund", int)
        await shipping
        if state == "dead":
            raise ValueError

    ship = flaky(OSError())
    handle = deploy(jobs, task, strict_steps=True).start()
    local.run()
    assert (handle.status(), ship.call_count) == (state, 2)
    warnings = jobs.show(handle.id)["warnings"]
    assert list(warnings) == ["the task has ended without the stored step 'refund'"]
