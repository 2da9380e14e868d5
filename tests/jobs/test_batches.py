"""A task with its own `strict_steps` runs the same steps for several items: a *batch*.

If the task collects the errors of its items and then raises, the failed steps run again. The steps
of later items must not be mistaken for a refund, which would make the failure final.
"""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest
from support.local_tasks import deploy, done, either, flaky, jobs, local, raise_all  # noqa: F401

from concoord._client.blocking import finish
from concoord._jobs import trial_replay
from concoord.exception import JobFailedError

ITEMS = "abc"
STEPS = [f"{verb} {item}" for item in ITEMS for verb in ("fetch", "store")]


@pytest.fixture(autouse=True)
def _impatient():
    with patch.object(trial_replay, "PATIENCE_SECONDS", 0.2):
        yield


class Work:
    """The two steps of each item. The steps named in `failing` fail at their first call."""

    def __init__(self, failing):
        self.failing = failing
        self.functions = {it: flaky(OSError()) if it in failing else flaky() for it in STEPS}

    async def on(self, job, item):
        await done(job.step(f"fetch {item}", self.functions[f"fetch {item}"]))
        await done(job.step(f"store {item}", self.functions[f"store {item}"]))

    def check_finishes(self, jobs, task):
        handle = deploy(jobs, task, strict_steps=True).start()
        handle.result()
        counts = {name: it.call_count for name, it in self.functions.items()}
        assert counts == {it: 1 + (it in self.failing) for it in STEPS}
        return list(jobs.show(handle.id)["warnings"])


def check_dies(jobs, task):
    with pytest.raises(JobFailedError, match="is final, since 'refund"):
        deploy(jobs, task, strict_steps=True).start().result()


@pytest.mark.parametrize(
    "failing", [[it] for it in STEPS[:4]] + [STEPS[::2], STEPS[1:4:2]], ids=str
)
def test_next_items_of_a_loop_do_not_make_a_failure_final(jobs, either, failing):
    async def task(job):
        errors = []
        for item in ITEMS:
            try:
                await work.on(job, item)
            except OSError as error:
                errors.append(error)
        raise_all(errors)

    work = Work(failing)
    (warning,) = work.check_finishes(jobs, either(task))
    assert "the next item of a batch" in warning


@pytest.mark.parametrize("kind", [asyncio.Lock, asyncio.Semaphore])
@pytest.mark.parametrize("failing", STEPS[:4])
def test_items_that_wait_for_an_asyncio_lock_do_not_make_a_failure_final(jobs, kind, failing):
    async def task(job):
        async def one(item):
            async with lock:
                await work.on(job, item)

        lock = kind()
        outcomes = await asyncio.gather(*map(one, ITEMS), return_exceptions=True)
        raise_all([it for it in outcomes if it])

    work = Work([failing])
    work.check_finishes(jobs, task)


@pytest.mark.parametrize("threads", [1, 3], ids=["pool", "lock"])
@pytest.mark.parametrize("failing", STEPS[:2])
def test_items_that_wait_for_one_thread_or_a_lock_do_not_make_a_failure_final(
    jobs, threads, failing
):
    def task(job):
        def one(item):
            with lock:
                finish(work.on(job, item))

        lock = threading.Lock()
        with ThreadPoolExecutor(threads) as pool:
            pending = [pool.submit(one, it) for it in ITEMS]
        raise_all([it.exception() for it in pending if it.exception()])

    work = Work([failing])
    work.check_finishes(jobs, task)


async def with_time_outs(job, attempt):
    for item in ITEMS:
        await asyncio.wait_for(attempt(item), 60)


async def in_chunks(job, attempt):
    for chunk in ITEMS[:2], ITEMS[2:]:
        await asyncio.gather(*map(attempt, chunk))


async def in_pages(job, attempt):
    for page in ITEMS:
        for item in await job.step(f"page {page}", list, page):
            await attempt(item)


async def with_pauses(job, attempt):
    for item in ITEMS:
        await attempt(item)
        await job.sleep(f"pause {item}", 0)


async def from_a_queue(job, attempt):
    queue = list(ITEMS)
    while queue:
        await attempt(queue.pop(0))


async def after_another_failure(job, attempt):
    with contextlib.suppress(ValueError):
        await job.step("cache", int, "missing")
    await from_a_queue(job, attempt)


SHAPES = [with_time_outs, in_chunks, in_pages, with_pauses, from_a_queue]


@pytest.mark.parametrize("shape", [*SHAPES, after_another_failure])
@pytest.mark.parametrize("failing", STEPS[:3])
def test_failed_item_runs_again_in_other_kinds_of_loops(jobs, shape, failing):
    async def task(job):
        async def attempt(item):
            try:
                await work.on(job, item)
            except OSError as error:
                errors.append(error)

        errors = []
        await shape(job, attempt)
        raise_all(errors)

    work = Work([failing])
    work.check_finishes(jobs, task)


def test_threads_that_run_one_after_another_count_as_a_batch(jobs):
    def task(job):
        def one(item):
            try:
                finish(work.on(job, item))
            except OSError as error:
                errors.append(error)

        errors = []
        for item in ITEMS:
            (thread := threading.Thread(target=one, args=(item,))).start()
            thread.join()
        raise_all(errors)

    work = Work(STEPS[:1])
    work.check_finishes(jobs, task)


def test_wait_that_looks_like_the_next_item_gives_a_warning(jobs, local):
    def task(job):
        errors = []
        for item in "ab":
            try:
                job.step(f"ship {item}", ship if item == "b" else int)
            except OSError as error:
                errors.append(error)
            with contextlib.suppress(TimeoutError):
                job.wait_for(f"{'refunded' if errors else 'delivered'} {item}", 0)
        raise_all(errors)

    ship = flaky(OSError())
    handle = deploy(jobs, task, strict_steps=True).start()
    local.run()
    assert "'refunded b' looks like" in jobs.show(handle.id)["warnings"][0]


@pytest.mark.parametrize("where", ["handler", "same turn", "next turn", "after the loop"])
def test_refund_in_or_after_a_loop_makes_the_failure_final(jobs, either, where):
    async def task(job):
        async def call(name, function=int):
            await done(job.step(name, function))

        errors = []
        for item in ITEMS:
            if errors and where == "next turn":
                await call(f"refund {item}")
            try:
                await call(f"ship {item}", ship if item == "a" else int)
            except OSError as error:
                errors.append(error)
                if where == "handler":
                    await call(f"refund {item}")
            if errors and where == "same turn":
                await call(f"refund {item}")
        if errors:
            await call("refund")
        raise_all(errors)

    ship = flaky(OSError())
    check_dies(jobs, either(task))


def test_refund_in_a_state_machine_makes_the_failure_final(jobs):
    def task(job):
        state = "ship"
        errors = []
        while state:
            try:
                job.step(state, functions[state])
                state = None
            except OSError as error:
                errors.append(error)
                state = "refund"
        raise_all(errors)

    functions = {"ship": flaky(OSError()), "refund": int}
    check_dies(jobs, task)


def test_refund_in_a_later_gather_with_the_same_helper_makes_the_failure_final(jobs):
    async def task(job):
        async def call(name, function):
            await job.step(name, function)

        (error,) = await asyncio.gather(call("ship", ship), return_exceptions=True)
        await asyncio.gather(call("refund", int))
        raise error

    ship = flaky(OSError())
    check_dies(jobs, task)


def test_item_that_waits_for_a_failed_item_and_refunds_makes_the_failure_final(jobs):
    async def task(job):
        async def one(item):
            await asyncio.sleep(0.02 * ITEMS.index(item))
            try:
                await job.step(f"ship {item}", ship if item == "a" else int)
            except OSError as error:
                errors.append(error)
                return
            finally:
                ended[item].set()
            await ended["a"].wait()
            if errors:
                await job.step(f"refund {item}", int)

        errors = []
        ended = {it: asyncio.Event() for it in ITEMS}
        await asyncio.gather(*map(one, ITEMS))
        raise_all(errors)

    ship = flaky(OSError())
    check_dies(jobs, task)
