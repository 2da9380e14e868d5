"""A step retries while other steps of its job run in other threads or asyncio tasks."""

# ruff: noqa: F811 - fixtures

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock, patch

import pytest
from support.local_tasks import deploy, done, either, flaky, jobs, local  # noqa: F401
from support.waiting import until

from concoord._client.blocking import finish
from concoord._jobs.run import run
from concoord.exception import JobFailedError
from concoord.proxy.jobs import AsyncJob


async def together(job, *functions):
    """Run each function in its own thread or asyncio task. Raise an error once all have ended."""
    if isinstance(job, AsyncJob):
        results = await asyncio.gather(*(it() for it in functions), return_exceptions=True)
        for error in (it for it in results if isinstance(it, Exception)):
            raise error
        return results
    with ThreadPoolExecutor(len(functions)) as pool:
        pending = [pool.submit(finish, it()) for it in functions]
    return [it.result() for it in pending]


def wait_until(job, condition):
    return asyncio.to_thread(until, condition) if isinstance(job, AsyncJob) else until(condition)


def settle(local, handle):
    for _ in range(20):
        local.advance(hours=1)
    return handle.result()


def test_job_leaves_for_a_pause_only_after_its_other_steps_are_stored(jobs, local, either):
    async def task(job):
        async def pay():
            await done(wait_until(job, lambda: slow.called))
            return await done(job.step("pay", card))

        return await together(job, pay, lambda: done(job.step("slow", slow, job)))

    card = flaky(OSError())
    slow = Mock(side_effect=lambda job: wait_until(job, lambda: bool(job._run._waiting)))
    handle = deploy(jobs, either(task), backoff=60).start()
    local.run()
    assert handle.status() == "sleeping"
    assert (settle(local, handle), slow.call_count) == (["paid", True], 1)


@pytest.mark.parametrize("backoff", [0, 60])
@pytest.mark.parametrize("size", [1, 2, 5])
@pytest.mark.parametrize("form", ["step", "timeout"])
def test_steps_in_a_pool_retry_without_an_attempt_of_the_job(jobs, local, backoff, size, form):
    functions = {it: flaky(*[OSError()] * (at % 3)) for at, it in enumerate("abcde")}

    def task(job):
        def step(name):
            if form == "timeout":
                return job.timeout(name, "9d", job.step, name, functions[name])
            return job.step(name, functions[name])

        with ThreadPoolExecutor(size) as pool:
            return list(pool.map(step, functions)), job.attempt

    handle = deploy(jobs, task, backoff=backoff).start()
    assert settle(local, handle) == (["paid"] * 5, 1)
    assert not jobs.show(handle.id)["warnings"]


@pytest.mark.parametrize("backoff", [0, 60])
@pytest.mark.parametrize("size", [1, 2, 5])
def test_steps_behind_a_semaphore_retry_without_an_attempt_of_the_job(jobs, local, backoff, size):
    functions = {it: flaky(*[OSError()] * (at % 3)) for at, it in enumerate("abcde")}

    async def task(job):
        async def step(name):
            async with semaphore:
                return await job.step(name, functions[name])

        semaphore = asyncio.Semaphore(size)
        return await asyncio.gather(*map(step, functions)), job.attempt

    handle = deploy(jobs, task, backoff=backoff).start()
    assert settle(local, handle) == (["paid"] * 5, 1)
    assert not jobs.show(handle.id)["warnings"]


def test_tries_of_a_step_beside_a_failure_do_not_keep_retry_from_it(jobs, local, either):
    async def task(job):
        async def ship():
            await done(wait_until(job, lambda: mail.called))
            return await done(job.step_with(attempts=1)("ship", carrier))

        return await together(job, ship, lambda: done(job.step("mail", mail)))

    carrier, mail = flaky(OSError()), flaky(OSError(), OSError())
    handle = deploy(jobs, either(task), backoff=60).start()
    with pytest.raises(JobFailedError):
        settle(local, handle)
    assert jobs.show(handle.id)["error"].startswith("OSError")
    assert handle.retry()
    assert handle.result() == ["paid", "paid"]


def test_refund_that_follows_a_shared_flag_is_never_followed_by_the_shipment(jobs, local, either):
    async def task(job):
        async def ship():
            try:
                await done(job.step("ship", carrier))
            except OSError as error:
                errors.append(error)
            finally:
                has_ended.set()

        async def undo():
            await done(has_ended.wait())
            if errors:
                await done(job.step("refund", refund))

        errors = []
        has_ended = asyncio.Event() if isinstance(job, AsyncJob) else threading.Event()
        await together(job, ship, undo)
        raise errors[0]

    carrier, refund = flaky(*(OSError() for _ in range(3))), flaky()
    with pytest.raises(JobFailedError, match="'ship' is final, since 'refund'"):
        settle(local, deploy(jobs, either(task), backoff=60).start())
    assert (carrier.call_count, refund.call_count) == (3, 1)


def test_wait_for_a_signal_does_not_hide_a_step_whose_pause_is_over(jobs, local):
    def task(job):
        def pay():
            if card.called:
                until(lambda: job._run._waited)
            return job.step("pay", card)

        with ThreadPoolExecutor() as pool:
            paying = pool.submit(pay)
            until(lambda: card.called)
            return job.wait_for("go"), paying.result()

    card = flaky(OSError())
    handle = deploy(jobs, task, backoff=60).start()
    with patch.object(run, "REPLAY_LAG_SECONDS", 30):
        local.advance(60)
    assert (handle.status(), card.call_count) == ("waiting", 2)


def test_new_step_waits_for_a_thread_that_is_behind_in_its_replay(jobs):
    first = flaky(OSError())

    def task(job):
        def other_part():
            until(lambda: job.attempt == 1 or bool(job._run.ledger.open))
            job.step("s1", int)

        with ThreadPoolExecutor() as pool:
            pending = pool.submit(other_part)
            if job.attempt == 1:
                pending.result()
                first()
            return job.step("s0", int)

    with patch.object(run, "REPLAY_LAG_SECONDS", 30):
        assert deploy(jobs, task).start().result() == 0


def test_next_try_waits_for_the_inner_steps_that_the_failed_try_has_left(jobs):
    async def both(job):
        async def fail_once():
            await asyncio.to_thread(until, lambda: slow.called)
            other()

        return await asyncio.gather(job.step("slow", slow), fail_once())

    async def task(job):
        return await job.step("both", both, job)

    other, slow = flaky(OSError()), Mock(side_effect=lambda: asyncio.sleep(0.1, "slow"))
    assert (deploy(jobs, task).start().result(), slow.call_count) == (["slow", None], 1)
