"""A job gets a warning if a step was cancelled, but its thread may still have an effect."""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest
from support.local_tasks import deploy, jobs, local  # noqa: F401
from support.waiting import until

from concoord._jobs import execution


@pytest.fixture(autouse=True, params=["strict queue", "default"])
def _strictness(request, jobs):
    jobs._strict_steps = request.param == "strict queue"


def fail():
    raise ConnectionError


def outlast(name, effects, effect):
    """Wait until the effect `name` has happened, and only then have the effect `effect`."""
    until(lambda: name in effects)
    effects.append(effect)


def warnings_of(jobs, local, task):
    handle = deploy(jobs, task).start()
    for _ in range(3):
        local.advance(minutes=1)
    assert handle.status() == "done"
    return list(jobs.show(handle.id)["warnings"])


def test_concurrent_step_goes_on_after_a_failure_in_gather(jobs, local):
    async def task(job):
        has_refunded = asyncio.Event()
        shipping = asyncio.create_task(job.step("ship", has_refunded.wait))
        try:
            await asyncio.gather(shipping, job.step("mail", fail))
        except ConnectionError:
            await job.step("refund", has_refunded.set)
        await shipping

    assert warnings_of(jobs, local, task) == []


@pytest.mark.parametrize("form", ["group", "wait_for", "cancel"])
def test_next_step_warns_if_the_thread_of_a_cancelled_step_still_runs(jobs, local, form):
    async def task(job):
        def ship():
            has_begun.set()
            outlast("refund", effects, "ship")

        async def mail():
            await asyncio.to_thread(has_begun.wait)
            fail()

        shipping = job.step("ship", asyncio.to_thread, ship)
        with contextlib.suppress(Exception):
            if form == "group":
                async with asyncio.TaskGroup() as group:
                    group.create_task(shipping)
                    group.create_task(job.step("mail", mail))
            pending = asyncio.create_task(shipping)
            await asyncio.to_thread(has_begun.wait)
            if form == "wait_for":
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


@pytest.mark.parametrize("form", ["cancel", "leave"])
def test_end_of_the_task_warns_if_the_thread_of_an_unfinished_step_still_runs(jobs, local, form):
    async def task(job):
        def ship():
            has_begun.set()
            may_end.wait()

        in_pool = asyncio.get_running_loop().run_in_executor
        pending = asyncio.create_task(job.step("ship", in_pool, pool, ship))
        await asyncio.to_thread(has_begun.wait)
        if form == "cancel":
            pending.cancel()

    has_begun = threading.Event()
    may_end = threading.Event()
    with ThreadPoolExecutor(1) as pool, patch.object(execution, "ORPHAN_SECONDS", 0.05):
        try:
            warnings = warnings_of(jobs, local, task)
        finally:
            may_end.set()
    assert warnings == ["the step 'ship' was cancelled, but its thread still runs"]
