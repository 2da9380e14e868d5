"""A compensation overtakes no parallel or cancelled step of a strict job in silence."""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.local_tasks import deploy, flaky, jobs, local  # noqa: F401
from support.waiting import until

from concoord._jobs import rehearsal


def fail():
    raise ConnectionError


def outlast(name, effects, effect):
    """Have an effect only after another step."""
    until(lambda: name in effects)
    effects.append(effect)


def warnings_of(jobs, local, task):
    handle = deploy(jobs, task, strict_steps=True).start()
    for _ in range(3):
        local.advance(minutes=1)
    assert handle.status() == "done"
    return list(jobs.show(handle.id)["warnings"])


def check_named(warnings, sibling="ship"):
    (warning,) = warnings
    assert f"'{sibling}' has gone on although the task had turned to 'refund'" in warning


def test_try_after_the_compensation_gives_a_warning_in_a_later_run(jobs, local):
    async def task(job):
        shipping = job.step_with(attempts=3, backoff=10)("ship", ship)
        try:
            await asyncio.gather(shipping, job.step("mail", fail))
        except ConnectionError:
            await job.step("refund", int)
            await job.sleep("nap", 100)

    ship = flaky(OSError())
    check_named(warnings_of(jobs, local, task))


@pytest.mark.parametrize("place", ["handler", "later", "branch", "new tasks"])
def test_compensation_warns_of_a_chain_that_gather_has_left(jobs, local, place):
    async def order(job):
        async def chain():
            await job.step("label", asyncio.to_thread, outlast, "refund", effects, "label")
            await job.step("ship", effects.append, "ship")

        async def restock():
            await job.step("find", int)
            await job.step("restock", int)

        await job.step("charge", int)
        sibling = asyncio.create_task(chain())
        try:
            await asyncio.gather(sibling, job.step("mail", fail))
        except ConnectionError:
            if place == "new tasks":
                await asyncio.gather(job.step("refund", effects.append, "refund"), restock())
            elif place != "later":
                await job.step("refund", effects.append, "refund")
        if place == "later":
            await job.step("refund", effects.append, "refund")
        await sibling

    async def nested(job):
        await asyncio.gather(order(job))

    effects = []
    check_named(warnings_of(jobs, local, nested if place == "branch" else order), "label")
    assert effects == ["refund", "label", "ship"]


@pytest.mark.parametrize("place", ["handler", "pool"])
def test_compensation_warns_of_a_step_that_runs_in_a_pool(jobs, local, place):
    def task(job):
        def label():
            has_begun.set()
            outlast("refund", effects, "label")

        def chain():
            job.step("label", label)
            job.step("ship", effects.append, "ship")

        with ThreadPoolExecutor(2) as pool:
            pool.submit(chain)
            has_begun.wait()
            try:
                pool.submit(job.step, "mail", fail).result()
            except ConnectionError:
                if place == "pool":
                    pool.submit(job.step, "refund", effects.append, "refund")
                else:
                    job.step("refund", effects.append, "refund")

    has_begun = threading.Event()
    effects = []
    check_named(warnings_of(jobs, local, task), "label")
    assert effects == ["refund", "label", "ship"]


def test_sibling_that_waits_for_the_handler_still_finishes(jobs, local):
    async def task(job):
        has_refunded = asyncio.Event()
        shipping = asyncio.create_task(job.step("ship", has_refunded.wait))
        try:
            await asyncio.gather(shipping, job.step("mail", fail))
        except ConnectionError:
            await job.step("refund", has_refunded.set)
        await shipping

    check_named(warnings_of(jobs, local, task))


@pytest.mark.parametrize("has_child", [False, True])
def test_branch_that_handles_its_failure_leaves_other_branches_alone(jobs, local, has_child):
    async def task(job):
        async def one():
            await job.step("charge", int)
            try:
                mail = job.step("mail", fail)
                await (asyncio.gather(mail) if has_child else mail)
            except ConnectionError:
                await job.step("refund", has_refunded.set)

        async def other():
            await job.step("label", has_refunded.wait)
            await job.step("ship", int)

        has_refunded = asyncio.Event()
        await asyncio.gather(one(), other())
        await job.step("report", int)

    assert warnings_of(jobs, local, task) == []


def test_work_that_the_handler_starts_is_no_sibling(jobs, local):
    def task(job):
        with ThreadPoolExecutor(2) as pool:
            with contextlib.suppress(ConnectionError):
                pool.submit(job.step, "mail", fail).result()
            job.step("refund", int)
            pool.submit(job.step, "in a pool", int)
        thread = threading.Thread(target=job.step, args=["in a thread", int])
        thread.start()
        thread.join()

    assert warnings_of(jobs, local, task) == []


@pytest.mark.parametrize("way", ["group", "wait_for", "cancel"])
def test_next_step_warns_of_the_thread_of_a_cancelled_one(jobs, local, way):
    if way == "group" and sys.version_info < (3, 11):
        pytest.skip("Python has no TaskGroup")

    async def task(job):
        def ship():
            has_begun.set()
            outlast("refund", effects, "ship")

        async def mail():
            await asyncio.to_thread(has_begun.wait)
            fail()

        shipping = job.step("ship", asyncio.to_thread, ship)
        with contextlib.suppress(Exception):
            if way == "group":
                async with asyncio.TaskGroup() as group:
                    group.create_task(shipping)
                    group.create_task(job.step("mail", mail))
            pending = asyncio.create_task(shipping)
            await asyncio.to_thread(has_begun.wait)
            if way == "wait_for":
                await asyncio.wait_for(pending, 0)
            pending.cancel()
        await job.step("refund", effects.append, "refund")

    has_begun = threading.Event()
    effects = []
    expected = ["the step 'ship' was cancelled, but its thread still runs"]
    assert warnings_of(jobs, local, task) == expected
    until(lambda: effects == ["refund", "ship"])


@pytest.mark.parametrize("succeeds", [True, False])
def test_end_of_the_task_warns_if_the_thread_of_a_cancelled_step_has_succeeded(
    jobs, local, succeeds
):
    async def task(job):
        def ship():
            has_begun.set()
            may_end.wait()
            if not succeeds:
                raise OSError

        with ThreadPoolExecutor(1) as pool:
            in_pool = asyncio.get_running_loop().run_in_executor
            pending = asyncio.create_task(job.step("ship", in_pool, pool, ship))
            await asyncio.to_thread(has_begun.wait)
            pending.cancel()
            await asyncio.wait([pending])
            may_end.set()

    has_begun = threading.Event()
    may_end = threading.Event()
    expected = ["the step 'ship' was cancelled, but its thread has succeeded"] * succeeds
    assert warnings_of(jobs, local, task) == expected


def test_step_that_a_rehearsal_reaches_after_an_idle_wait_gives_a_warning(jobs, local):
    async def task(job):
        shipping = asyncio.ensure_future(job.step("ship", ship))
        if isinstance(job._run, rehearsal.Rehearsal):
            while job._run._idle_seconds < rehearsal.IDLE_SECONDS:
                await asyncio.wait([shipping], timeout=0.01)
        else:
            await asyncio.wait([shipping])
        await job.step("refund", int)
        await shipping

    ship = flaky(OSError())
    (warning,) = warnings_of(jobs, local, task)
    assert "'ship' will run again, although 'refund' has begun" in warning
    assert ship.call_count == 2
