"""A job waits for the thread of a cancelled step, which may still have an effect."""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import threading

import pytest
from support.local_tasks import deploy, flaky, jobs, local  # noqa: F401
from support.waiting import until

from concoord._jobs.run.losers import Losers


def fail():
    raise ConnectionError


def test_concurrent_step_goes_on_after_a_failure_in_gather(jobs):
    async def task(job):
        has_refunded = asyncio.Event()
        shipping = asyncio.create_task(job.step("ship", has_refunded.wait))
        try:
            await asyncio.gather(shipping, job.step("mail", fail))
        except ConnectionError:
            await job.step("refund", has_refunded.set)
        await shipping

    assert deploy(jobs, task).start().result() is None


@pytest.mark.parametrize("form", ["group", "wait_for", "cancel"])
def test_next_step_waits_for_the_thread_of_a_cancelled_step(jobs, monkeypatch, form):
    def are_working(losers):
        if answer := ask(losers):
            is_awaited.set()
        return answer

    async def task(job):
        def ship():
            has_begun.set()
            until(lambda: is_awaited.is_set() or effects)
            effects.append("ship")

        async def ship_in_thread():
            await asyncio.to_thread(ship)

        async def mail():
            await asyncio.to_thread(has_begun.wait)
            fail()

        shipping = job.step("ship", ship_in_thread)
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

    has_begun, is_awaited = threading.Event(), threading.Event()
    ask = Losers.are_working.fget
    monkeypatch.setattr(Losers, "are_working", property(are_working))
    effects = []
    deploy(jobs, task).start().result()
    assert effects == ["ship", "refund"]


def test_function_of_a_step_may_stop_waiting_for_its_own_thread(jobs):
    async def ask():
        try:
            async with asyncio.timeout(0.01):
                await asyncio.to_thread(may_end.wait)
        except TimeoutError:
            return "late"

    async def task(job):
        answer = await job.step("ask", ask)
        await job.step("next", may_end.set)
        return answer

    may_end = threading.Event()
    assert deploy(jobs, task).start().result() == "late"


@pytest.mark.parametrize("is_inner", [False, True])
def test_step_that_an_error_beside_it_has_cancelled_runs_again(jobs, is_inner):
    async def fail_once():
        await has_begun.wait()
        other()

    async def work():
        if not has_begun.is_set():
            has_begun.set()
            await asyncio.Event().wait()
        return "shipped"

    async def both(job):
        async with asyncio.TaskGroup() as group:
            shipping = group.create_task(job.step("ship", work))
            group.create_task(fail_once())
        return shipping.result()

    async def task(job):
        return await (job.step("both", both, job) if is_inner else both(job))

    has_begun, other = asyncio.Event(), flaky(OSError())
    assert deploy(jobs, task).start().result() == "shipped"
