"""A failure becomes final only by a step of a thread or task that it may have reached."""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import functools
import threading
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.local_tasks import deploy, flaky, jobs, local  # noqa: F401
from support.waiting import until

from concoord.exception import JobFailedError


def attempts_of(jobs, task):
    handle = deploy(jobs, task, strict_steps=True).start()
    handle.result()
    shown = jobs.show(handle.id)
    assert not shown["warnings"]
    return shown["attempt"]


def check_final(jobs, task):
    with pytest.raises(JobFailedError, match="'ship' is final, since 'refund'"):
        deploy(jobs, task, strict_steps=True).start().result()


def fail():
    raise ConnectionError


@pytest.mark.parametrize("size", [1, 2])
@pytest.mark.parametrize("form", ["step", "timeout"])
def test_independent_steps_in_a_pool_are_retried(jobs, size, form):
    first = flaky(OSError())

    def task(job):
        def step(name, function):
            if form == "timeout":
                return job.timeout(name, 60, job.step, name, function)
            return job.step(name, function)

        with ThreadPoolExecutor(size) as pool:
            pending = [pool.submit(step, "s0", first)]
            until(pending[0].done)
            pending += [pool.submit(step, f"s{it}", int) for it in range(1, 5)]
            return [it.result() for it in pending]

    assert attempts_of(jobs, task) == 2


def test_steps_that_wait_in_a_pool_while_the_task_raises_are_no_reaction(jobs):
    first = flaky(OSError())

    def task(job):
        has_seen = threading.Event()
        with ThreadPoolExecutor(2) as pool:
            pool.submit(lambda: has_seen.wait() and job.step("s1", int))
            try:
                pool.submit(job.step, "s0", first).result()
            finally:
                has_seen.set()

    assert attempts_of(jobs, task) == 2


def test_independent_steps_in_plain_threads_are_retried(jobs):
    first = flaky(OSError())

    def task(job):
        def one():
            try:
                job.step("s0", first)
            except OSError as error:
                errors.append(error)

        errors = []
        threads = [threading.Thread(target=lambda: has_ended.wait() and job.step("s1", int))]
        has_ended = threading.Event()
        threads.append(threading.Thread(target=one))
        for each in threads:
            each.start()
        threads[1].join()
        has_ended.set()
        threads[0].join()
        if errors:
            raise errors[0]

    assert attempts_of(jobs, task) == 2


@pytest.mark.parametrize(
    "place", ["task", "new work", "earlier work", "callback", "thread", "variable", "same work"]
)
def test_compensation_in_any_thread_makes_the_failure_final(jobs, place):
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
                if place == "same work":
                    refund()
                if place != "variable":
                    raise

        refund = functools.partial(job.step, "refund", int)
        may_ship = threading.Event()
        errors = []
        with ThreadPoolExecutor(2) as pool:
            shipping = pool.submit(ship)
            if place == "earlier work":
                pool.submit(undo, shipping)
            if place == "callback":
                shipping.add_done_callback(undo)
            may_ship.set()
            until(shipping.done)
            if place == "task":
                undo(shipping)
            if place == "variable" or (place == "new work" and shipping.exception()):
                pool.submit(refund)
            if place == "thread":
                thread = threading.Thread(target=undo, args=[shipping])
                thread.start()
                thread.join()
        raise errors[0]

    check_final(jobs, task)


def test_work_that_follows_a_wait_for_the_first_exception_makes_it_final(jobs):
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
    "way", ["await", "late await", "peek", "gather", "new tasks", "late new tasks", "wait_for"]
)
def test_compensation_in_any_asyncio_task_makes_the_failure_final(jobs, way, is_nested):
    async def order(job):
        async def has_failed():
            if "late" in way or way == "peek":
                await asyncio.sleep(0.01)
            if way == "peek":
                await asyncio.wait([shipping])
                return bool(shipping.exception())
            with contextlib.suppress(ConnectionError):
                return await shipping
            return True

        async def undo():
            if await has_failed():
                refund = job.step("refund", int)
                await (asyncio.gather(refund) if "new" in way else refund)

        if way == "gather":
            results = await asyncio.gather(job.step("ship", fail), return_exceptions=True)
            await asyncio.gather(job.step("refund", int))
        elif way == "wait_for":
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
