"""A step retries while other steps of its job run in other threads or asyncio tasks."""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import contextvars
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
                own = context.copy()
                return own.run(job.timeout, name, "9d", job.step, name, functions[name])
            return job.step(name, functions[name])

        context = contextvars.copy_context()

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


@pytest.fixture
def pool():
    with ThreadPoolExecutor() as pool:
        yield pool


def submit(pool, function, *args):
    return pool.submit(contextvars.copy_context().run, function, *args)


async def fail_beside(job, pool, left, first):
    """Begin `left`, and raise the exception of `first` without waiting for `left`."""
    if isinstance(job, AsyncJob):
        await asyncio.gather(left(), first())
    else:
        submit(pool, finish, left())
        await first()


@pytest.fixture
def has_failed(monkeypatch):
    """Return an event that is set as soon as the function of the step `order` has failed."""

    async def call(self, this_try, function):
        ending = await original(self, this_try, function)
        if this_try.step.name == "order":
            event.set()
        return ending

    event, original = threading.Event(), run.Run._call
    monkeypatch.setattr(run.Run, "_call", call)
    return event


def test_step_fails_only_after_its_inner_steps_have_ended(jobs, either, pool, has_failed):
    calls = []

    async def ship(job):
        calls.append("ship")
        await done(wait_until(job, has_failed.is_set))
        if job.attempt == 1:
            raise OSError

    async def order(job):
        async def pack_and_ship():
            await done(job.step("ship", either(ship), job))
            await done(job.step("mail", calls.append, "mail"))

        async def pay():
            await done(wait_until(job, lambda: bool(calls)))
            await done(job.step_with(attempts=1)("pay", flaky(OSError())))

        await fail_beside(job, pool, pack_and_ship, pay)

    async def task(job):
        with contextlib.suppress(OSError):
            await done(job.step("order", either(order), job))
        await done(job.step("refund", calls.append, "refund"))

    deploy(jobs, either(task)).start().result()
    assert calls == ["ship", "ship", "refund"]


def test_inner_step_makes_no_try_after_its_outer_step_was_cancelled(jobs):
    async def task(job):
        async def ship():
            calls.append("ship")
            limit.reschedule(0)
            await asyncio.to_thread(until, lambda: bool(job._run.ledger.failed))
            raise OSError

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None) as limit:
                await job.step("order", lambda: asyncio.shield(job.step("ship", ship)))
        await job.step("refund", calls.append, "refund")

    calls = []
    deploy(jobs, task).start().result()
    assert calls == ["ship", "refund"]


def test_next_try_of_a_time_out_keeps_the_step_that_was_running(jobs, either, pool):
    calls = []

    async def pay(job):
        calls.append("pay")
        await done(wait_until(job, lambda: check.called))
        await done((asyncio.sleep if isinstance(job, AsyncJob) else threading.Event().wait)(0.1))

    async def body(job):
        async def fail_once():
            await done(wait_until(job, lambda: bool(calls)))
            check()

        async def pay_step():
            await done(job.step("pay", either(pay), job))

        await (pay_step() if check.called else fail_beside(job, pool, pay_step, fail_once))

    async def task(job):
        await done(job.timeout("limit", 600, either(body), job))

    check = flaky(OSError())
    deploy(jobs, either(task)).start().result()
    assert calls == ["pay"]


def in_plain_pool(function, *args):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


@pytest.mark.parametrize("has_context", [False, True])
@pytest.mark.parametrize("backoff", [0, 1])
def test_next_try_never_ships_what_a_pool_has_refunded(jobs, local, pool, backoff, has_context):
    ship, refund, rest = flaky(OSError()), flaky(), flaky(OSError())

    def ship_or_refund(job):
        with contextlib.suppress(OSError):
            return job.step_with(attempts=1)("ship", ship)
        return job.step("refund", refund)

    def order(job):
        if has_context:
            return submit(pool, ship_or_refund, job).result(), rest()
        return in_plain_pool(ship_or_refund, job), rest()

    task = deploy(jobs, lambda job: in_plain_pool(job.step, "order", order, job), backoff=backoff)
    handle = task.start()
    local.advance(1)
    assert (handle.result(), ship.call_count, refund.call_count) == (("paid", "paid"), 1, 1)


@pytest.mark.parametrize("backoff", [0, 60])
@pytest.mark.parametrize("is_left_running", [False, True])
def test_next_try_replays_the_steps_of_a_plain_pool(jobs, local, pool, backoff, is_left_running):
    def slowly():
        if is_left_running and not backoff:
            until(lambda: rest.call_count == 2)
        return "shipped"

    def order(job):
        pending = pool.submit(job.step, "ship", ship)
        until(lambda: ship.called if is_left_running else pending.done())
        return rest(), pending.result()

    ship, rest = Mock(side_effect=slowly), flaky(OSError())
    handle = deploy(jobs, lambda job: job.step("order", order, job), backoff=backoff).start()
    assert (settle(local, handle), ship.call_count) == (("paid", "shipped"), 1)


@pytest.mark.parametrize("backoff", [0, 60])
@pytest.mark.parametrize("is_in_pool", [False, True])
def test_step_of_a_plain_pool_makes_no_try_after_the_refund(jobs, local, pool, backoff, is_in_pool):
    calls = []

    def ship(job):
        calls.append("ship")
        # Without a pause, the step goes on until the task has had the time to refund.
        if not backoff:
            has_refunded.wait(0.2)
        raise OSError

    def order(job):
        pool.submit(job.step_with(backoff=backoff), "ship", ship, job)
        until(lambda: bool(job._run._waiting if backoff else calls))
        raise OSError

    def task(job):
        call = job.step_with(attempts=1), "order", order, job
        with contextlib.suppress(OSError):
            in_plain_pool(*call) if is_in_pool else call[0](*call[1:])
        job.step("refund", lambda: (calls.append("refund"), has_refunded.set()))
        pool.shutdown()

    has_refunded = threading.Event()
    handle = deploy(jobs, task).start()
    local.run()
    assert handle.status() == ("sleeping" if backoff else "done")
    settle(local, handle)
    assert calls == ["ship"] * (1 if backoff else 3) + ["refund"]


def test_steps_of_one_plain_pool_fail_together(jobs):
    def fail():
        barrier.wait(60)
        raise OSError

    def task(job):
        with ThreadPoolExecutor(3) as pool:
            pending = [pool.submit(job.step, it, fail) for it in "abc"]
        return [type(it.exception()).__name__ for it in pending]

    barrier = threading.Barrier(3)
    assert deploy(jobs, task, max_attempts=1).start().result() == ["OSError"] * 3


def test_shielded_step_keeps_its_result_when_its_outer_step_is_cancelled(jobs):
    async def task(job):
        async def pay():
            calls.append("pay")
            await asyncio.to_thread(until, lambda: job._run.ledger.failed or len(calls) > 1)
            return "paid"

        async def fail_once():
            await asyncio.to_thread(until, lambda: bool(calls))
            check()

        async with asyncio.TaskGroup() as group:
            order = group.create_task(
                job.step("order", lambda: asyncio.shield(job.step("pay", pay)))
            )
            group.create_task(fail_once())
        return order.result()

    calls, check = [], flaky(OSError())
    assert (deploy(jobs, task).start().result(), calls) == ("paid", ["pay"])


def test_time_outs_in_a_plain_pool_have_no_effect_until_they_get_the_context(jobs):
    def task(job):
        with ThreadPoolExecutor() as pool:
            calls = [(job.timeout, f"t-{it}", 600, pay, it) for it in "ab"]
            pending = [pool.submit(context().run, *it) for it in calls]
        return [it.result() for it in pending]

    pay, context = Mock(side_effect=str.upper), contextvars.Context
    handle = deploy(jobs, task).start()
    with pytest.raises(JobFailedError, match=r"job.timeout for 't-.*copy_context"):
        handle.result()
    assert not pay.called
    context = contextvars.copy_context
    assert (handle.retry(), handle.result(), pay.call_count) == (True, ["A", "B"], 2)


def test_thread_without_context_can_not_repeat_a_failed_step(jobs):
    ship = flaky(OSError())

    def twice(job):
        for _ in range(2):
            with contextlib.suppress(Exception):
                job.step("ship", ship)

    handle = deploy(jobs, lambda job: in_plain_pool(twice, job), max_attempts=1).start()
    with pytest.raises(JobFailedError, match=r"repeats a failed step.*copy_context"):
        handle.result()
    assert ship.call_count == 1


def test_step_does_not_repeat_the_final_failure_of_a_step_in_its_pool(jobs):
    order = Mock(side_effect=lambda job: in_plain_pool(job.step, "ship", Mock(side_effect=OSError)))
    with pytest.raises(JobFailedError, match=r"OSError$"):
        deploy(jobs, lambda job: job.step("order", order, job)).start().result()
    assert order.call_count == 1


def test_step_is_refused_if_it_may_belong_to_a_time_out(jobs):
    ship = flaky()

    def task(job):
        job.timeout("limit", 60, in_plain_pool, job.step, "ship", ship)

    with pytest.raises(JobFailedError, match=r"asks for 'ship' .*copy_context"):
        deploy(jobs, task).start().result()
    assert not ship.called


def test_unit_test_skips_a_pause_that_blocks_the_only_thread_of_a_pool(jobs):
    card = flaky(OSError())

    def task(job):
        def other():
            until(lambda: card.called)
            submit(pool, job.wait_for, "never").result()

        with ThreadPoolExecutor(1) as pool:
            pay = lambda: submit(pool, job.step, "card", card).result()  # noqa: E731
            return job.race("r", pay=pay, other=other)

    assert deploy(jobs, task, backoff=0.01).start().result() == ("pay", "paid")


def test_unit_test_refuses_a_sleep_in_the_pool_of_a_step(jobs, monkeypatch):
    monkeypatch.setattr(run, "STUCK_SECONDS", 0)
    task = deploy(jobs, lambda job: job.step("mail", in_plain_pool, job.sleep, "nap", 0.01))
    with pytest.raises(JobFailedError, match="Move the wait out of the step"):
        task.start().result()
