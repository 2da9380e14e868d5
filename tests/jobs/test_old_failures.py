"""Jobs continue after the failures and failed tries that releases 2.2 to 2.4 have stored."""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.local_tasks import deploy, flaky, jobs, local  # noqa: F401

from concoord import encode
from concoord._jobs.run import failures
from concoord.exception import FatalJobError, JobFailedError, RefusedError
from concoord.object._jobterms import Wait

FAILED, FATAL, PAUSE, SHIPPED, REFUNDED = "failed", "fatal", "pause", "shipped", "refunded"


def old_job(jobs, local, task, history):
    """Start a job, and store these outcomes with the nine fields that they had."""
    handle = task.start()
    nth = 0
    for number, kind in enumerate(history):
        (taken,) = jobs._call("take", "old", {"task": task.offer()}, 1, 0)
        held = handle.id, taken["token"]
        if kind == PAUSE:
            pause = Wait(f"ship (pause {number - 1})", "sleep", 1)
            jobs._call("poll", *held, [tuple(pause)], number, True)
            local.objects.advance(2)
            continue
        if kind in (FAILED, FATAL):
            error = failures.dump(OSError() if kind == FAILED else FatalJobError())
            step = "ship", "failure", error, number, 0, False, None, nth, "an error"
            nth += 1
        else:
            name = "ship" if kind == SHIPPED else "refund"
            step = name, "step", encode(kind), number, 0, False, None, None, "outermost"
        jobs._call("store", *held, [step], [])
        jobs._call("hand_back", "old")
    return handle


@pytest.mark.parametrize(
    ("attempts", "history", "result", "calls"),
    [
        (None, [FAILED], "paid", (0, 1)),
        (None, [FAILED, REFUNDED], REFUNDED, (0, 0)),
        (None, [FAILED, PAUSE, SHIPPED], SHIPPED, (0, 0)),
        (3, [FAILED], "paid", (1, 0)),
        (3, [FAILED, PAUSE], "paid", (1, 0)),
        (3, [FAILED, PAUSE, FAILED, PAUSE, SHIPPED], SHIPPED, (0, 0)),
        (3, [FAILED, FAILED, SHIPPED], SHIPPED, (0, 0)),
        (2, [FAILED, PAUSE, FAILED], "paid", (0, 1)),
        (5, [FAILED, PAUSE, FAILED, REFUNDED], REFUNDED, (0, 0)),
        (3, [FATAL], "paid", (0, 1)),
    ],
)
def test_job_takes_the_branch_that_it_has_taken(jobs, local, attempts, history, result, calls):
    ship, refund = flaky(), flaky()

    def task(job):
        step = job.step if attempts is None else job.step_with(attempts=attempts, backoff=0)
        try:
            outcome = step("ship", ship)
        except (OSError, FatalJobError):
            outcome = job.step("refund", refund)
        job.sleep("nap")
        return outcome

    handle = old_job(jobs, local, deploy(jobs, task), history)
    assert (handle.result(), (ship.call_count, refund.call_count)) == (result, calls)
    assert not jobs.show(handle.id)["warnings"]


@pytest.mark.parametrize(
    ("history", "result", "calls"),
    [
        ([FAILED, FAILED, SHIPPED], SHIPPED, 0),
        ([FAILED, FAILED, FAILED, REFUNDED], REFUNDED, 0),
        ([FAILED], "paid", 1),
    ],
)
def test_loop_in_a_plain_pool_goes_on_after_old_failures(jobs, local, history, result, calls):
    def loop(job):
        for _ in range(3):
            with contextlib.suppress(OSError):
                return job.step("ship", ship)
        return job.step("refund", int)

    def task(job):
        with ThreadPoolExecutor() as pool:
            return pool.submit(loop, job).result()

    ship = flaky()
    handle = old_job(jobs, local, deploy(jobs, task), history)
    assert (handle.result(), ship.call_count) == (result, calls)


def test_step_has_only_the_tries_that_are_left(jobs, local):
    ship = flaky(OSError(), OSError())
    task = deploy(jobs, lambda job: job.step_with(attempts=3, backoff=0)("ship", ship))
    with pytest.raises(JobFailedError):
        old_job(jobs, local, task, [FAILED, PAUSE]).result()
    assert ship.call_count == 2


def test_retry_takes_an_old_failure_for_one_that_a_step_has_followed(jobs, local):
    handle = old_job(jobs, local, deploy(jobs, lambda job: job.step("ship", int)), [FAILED])
    with pytest.raises(JobFailedError, match="is final"):
        handle.result()
    with pytest.raises(RefusedError, match="failed_steps=True"):
        handle.retry()
    assert (handle.retry(failed_steps=True), handle.result()) == (True, 0)


def test_steps_that_pause_together_both_try_again(jobs, local):
    async def both(job):
        step = job.step_with(attempts=3, backoff=0)
        return await asyncio.gather(step("a", int), step("b", int))

    task = deploy(jobs, both)
    handle = task.start()
    (taken,) = jobs._call("take", "old", {"task": task.offer()}, 1, 0)
    held, error = (handle.id, taken["token"]), failures.dump(OSError())
    steps = [(it, "failure", error, at, 0, True, None, 0, "an error") for at, it in enumerate("ab")]
    jobs._call("store", *held, steps, [])
    pauses = Wait("a (pause 0)", "sleep", 1), Wait("b (pause 1)", "sleep", 9)
    jobs._call("poll", *held, list(map(tuple, pauses)), 2, True)
    local.advance(2)
    assert handle.result() == [0, 0]
