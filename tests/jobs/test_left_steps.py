"""A compensation overtakes no parallel or cancelled step in silence."""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import sys
import threading
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest
from support.local_tasks import deploy, flaky, jobs, local  # noqa: F401
from support.waiting import until

from concoord._jobs import execution


@pytest.fixture(autouse=True, params=["strict queue", "default", "2.1"])
def _strictness(request, jobs, monkeypatch):
    jobs._strict_steps = request.param == "strict queue"
    if request.param == "2.1":
        monkeypatch.setenv("CONCOORD_COMPAT", "2.1")


def fail():
    raise ConnectionError


def outlast(name, effects, effect):
    """Have an effect only after another step."""
    until(lambda: name in effects)
    effects.append(effect)


def warnings_of(jobs, local, task):
    handle = deploy(jobs, task).start()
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


@pytest.mark.parametrize("way", ["cancel", "leave"])
def test_end_of_the_task_warns_of_a_thread_that_it_has_just_left(jobs, local, way):
    async def task(job):
        def ship():
            has_begun.set()
            may_end.wait()

        in_pool = asyncio.get_running_loop().run_in_executor
        pending = asyncio.create_task(job.step("ship", in_pool, pool, ship))
        await asyncio.to_thread(has_begun.wait)
        if way == "cancel":
            pending.cancel()

    has_begun = threading.Event()
    may_end = threading.Event()
    with ThreadPoolExecutor(1) as pool, patch.object(execution, "ORPHAN_SECONDS", 0.05):
        try:
            warnings = warnings_of(jobs, local, task)
        finally:
            may_end.set()
    assert warnings == ["the step 'ship' was cancelled, but its thread still runs"]


@pytest.mark.parametrize("is_child", [False, True])
@pytest.mark.parametrize("place", ["parent", "new task"])
@pytest.mark.parametrize("failing", ["step", "chain", "own step", "time-out"])
def test_compensation_outside_of_a_handler_gives_a_warning(jobs, local, failing, place, is_child):
    async def order(job):
        async def chain():
            try:
                await job.step("mail", fail)
            finally:
                await job.step("clean up", int)

        has_refunded = asyncio.Event()
        shipping = asyncio.create_task(job.step("ship", has_refunded.wait))
        if failing == "own step":
            with contextlib.suppress(ConnectionError):
                await job.step("mail", fail)
        elif failing == "time-out":
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(job.step("mail", asyncio.sleep, 60), 0.01)
        else:
            mail = asyncio.create_task(chain() if failing == "chain" else job.step("mail", fail))
            await asyncio.wait([shipping, mail], return_when=asyncio.FIRST_EXCEPTION)
            assert mail.exception()
        refund = job.step("refund", has_refunded.set)
        await (refund if place == "parent" else asyncio.create_task(refund))
        await shipping

    async def nested(job):
        await asyncio.gather(order(job))

    check_named(warnings_of(jobs, local, nested if is_child else order))


@pytest.mark.parametrize("is_child", [False, True])
@pytest.mark.parametrize("place", ["parent", "pool"])
def test_compensation_after_a_wait_for_futures_gives_a_warning(jobs, local, place, is_child):
    def order(job):
        with ThreadPoolExecutor(3) as pool:
            shipping = pool.submit(job.step, "ship", outlast, "refund", effects, "ship")
            until(lambda: any(it.has_begun for it in job._run.ledger.tries))
            mail = pool.submit(job.step, "mail", fail)
            futures.wait([shipping, mail], return_when=futures.FIRST_EXCEPTION)
            refund = job.step, "refund", effects.append, "refund"
            pool.submit(*refund) if place == "pool" else refund[0](*refund[1:])

    def nested(job):
        with ThreadPoolExecutor(1) as pool:
            pool.submit(order, job).result()

    effects = []
    check_named(warnings_of(jobs, local, nested if is_child else order))


def test_compensation_in_a_plain_thread_gives_a_warning(jobs, local):
    def task(job):
        def start(*args):
            (thread := threading.Thread(target=job.step, args=args)).start()
            return thread

        shipping = start("ship", outlast, "refund", effects, "ship")
        until(lambda: any(it.has_begun for it in job._run.ledger.tries))
        with contextlib.suppress(ConnectionError):
            job.step("mail", fail)
        start("refund", effects.append, "refund").join()
        shipping.join()

    effects = []
    check_named(warnings_of(jobs, local, task))


@pytest.mark.parametrize("handling", ["handler", "later", "none"])
@pytest.mark.parametrize("shape", ["gather", "wait_for", "window", "chunks"])
def test_items_that_handle_their_own_errors_give_no_warning(jobs, local, shape, handling):
    async def task(job):
        async def fetch(item):
            await asyncio.sleep(0.005 * (item % 3))
            if item % 3 == 0:
                fail()

        async def one(item):
            try:
                step = job.step(f"fetch {item}", fetch, item)
                await (asyncio.wait_for(step, 60) if shape == "wait_for" else step)
            except ConnectionError:
                if handling == "handler":
                    await job.step(f"note {item}", int)
            else:
                return await job.step(f"store {item}", asyncio.sleep, 0.005)
            return await job.step(f"note {item}", int) if handling == "later" else None

        if shape == "window":
            pending = set()
            for item in range(6):
                pending.add(asyncio.create_task(one(item)))
                if len(pending) == 3:
                    _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.gather(*pending)
        else:
            for chunk in [range(3), range(3, 6)] if shape == "chunks" else [range(6)]:
                await asyncio.gather(*map(one, chunk))
        await asyncio.gather(job.step("report", asyncio.sleep, 0.005), job.step("mail", int))

    assert warnings_of(jobs, local, task) == []


def test_items_of_a_pool_that_handle_their_own_errors_give_no_warning(jobs, local):
    def task(job):
        def one(item):
            try:
                job.step(f"fetch {item}", lambda: item % 3 or fail())
            except ConnectionError:
                job.step(f"note {item}", int)
            else:
                job.step(f"store {item}", int)

        with ThreadPoolExecutor(3) as pool:
            list(pool.map(one, range(30)))
        job.step("report", int)

    assert warnings_of(jobs, local, task) == []
