"""Calls a task inside its `around` hooks, and tells the queue how the run has ended.

A task that runs in a thread makes its calls to the queue from that thread. So a busy event loop in
the worker does not delay these calls.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
import math
from typing import TYPE_CHECKING, Any

from concoord._client import tracing
from concoord._client.blocking import finish
from concoord._jobs.client.fit import MisfitError, check_binding, read_arguments
from concoord._jobs.failure_log import WHERE_DETAILS_ARE, log_failure
from concoord._jobs.run import failures, step_threads
from concoord._jobs.run.job import AsyncJob, BaseJob, Job
from concoord._jobs.run.run import Run, current
from concoord._jobs.run.scheduler import LoopScheduler
from concoord._jobs.values import encoded_result
from concoord._jobs.worker.lease import Phase, log
from concoord._values import dropped_values
from concoord.exception import FatalJobError, JobInterrupted
from concoord.object._jobterms import ERROR_CHARS_MAX, FAILURE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterator

    from concoord._jobs.client.tasks import BaseTask

    WaitFor = Callable[[Coroutine[Any, Any, Any]], Any]

ORPHAN_SECONDS = 8
"""How long steps may go on after their task has ended, as after an error in `gather`."""

Outcome = bytes | BaseException
"""How a task has ended: with an encoded result, or with an exception."""


def in_thread(task: BaseTask, run: Run, wait_for: WaitFor) -> None:
    """Run a task that is a plain function, in the calling thread.

    If the function returns an awaitable, `wait_for` must run that awaitable in an event loop.
    """
    finish(_report(run, _call_in_thread(task, wait_for, run)))


async def in_loop(task: BaseTask, run: Run) -> None:
    """Run an `async def` task."""
    await _report(run, await _call_in_loop(task, run))


def _call_in_thread(task: BaseTask, wait_for: WaitFor, run: Run) -> Outcome:
    job: BaseJob = Job(run)
    result = None
    try:
        with _around(task, run, job) as call:
            with step_threads.stoppable():
                result = call()
            if inspect.isawaitable(result):
                # The task is an `async def` behind a plain decorator. Its body has not started yet,
                # so its `job` can still become an `AsyncJob`.
                job.__class__, scheduler = AsyncJob, run.lease.scheduler
                result, error = wait_for(_await(run, result))
                run.lease.scheduler = scheduler
                if error is not None:
                    raise error
        return encoded_result("the result", result)
    except BaseException as raised:
        return raised


async def _call_in_loop(task: BaseTask, run: Run) -> Outcome:
    run.lease.scheduler, result = LoopScheduler(), None
    try:
        with _around(task, run, AsyncJob(run)) as call:
            result, error = await _await(run, call())
            if error is not None:
                raise error
        return encoded_result("the result", result)
    except KeyboardInterrupt:
        raise
    except BaseException as raised:
        return raised


@contextlib.contextmanager
def _around(task: BaseTask, run: Run, job: BaseJob) -> Iterator[Callable[[], Any]]:
    """Decode the job's arguments, enter the hooks, and yield a function that calls the task."""
    taken = run.lease.taken
    with dropped_values.collecting() as dropped:
        args, kwargs = read_arguments(task, taken["arguments"])
    for text in dropped:
        run.object_to(text)
    facts = {
        "messaging.system": "concoord",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": task.queue,
        "messaging.message.id": job.id,
    }
    raised = None
    with contextlib.ExitStack() as stack:
        stack.callback(current.reset, current.set(run))
        stack.enter_context(run.threads.owning())
        stack.enter_context(
            tracing.span(f"job {task.name}", "CONSUMER", facts, taken.get("trace") or "")
        )
        for hook in task.hooks:
            stack.enter_context(hook(job))
        try:
            yield lambda: task.function(job, *args, **kwargs)
        except BaseException as error:
            raised = error
            if isinstance(error, TypeError):
                check_binding(task, args, kwargs)
            raise
    # A hook may have swallowed the task's exception. The job must fail anyway.
    if raised is not None:
        raise raised


async def _await(run: Run, awaitable: Awaitable[Any]) -> tuple[Any, BaseException | None]:
    """Await a task, and return its result and its exception.

    Steps that still run in other asyncio tasks then get `ORPHAN_SECONDS` to end, and are cancelled
    afterwards.
    """

    async def main() -> tuple[Any, BaseException | None]:
        scheduler.main = asyncio.current_task()
        try:
            return await awaitable, None
        except BaseException as error:
            return None, error
        finally:
            run.end()

    scheduler = run.lease.scheduler = LoopScheduler()
    try:
        ending = await asyncio.shield(main())
        await run.let_steps_end(ORPHAN_SECONDS)
    # The worker or its event loop has cancelled the run. That is not a failure of the job.
    except asyncio.CancelledError:
        run.lease.enter(Phase.LEFT)
        raise
    finally:
        scheduler.cancel()
    return ending


async def _report(run: Run, outcome: Outcome) -> None:
    """Finish, fail or decline the job whose task has ended."""
    is_complete = run.end()
    if not run.is_in_loop:
        await run.let_steps_end(ORPHAN_SECONDS if is_complete else math.inf)
    await run.let_losers_end()
    with contextlib.suppress(JobInterrupted):
        if isinstance(outcome, MisfitError) or run.objection:
            await _object(run, outcome)
        elif not is_complete:
            await _flush(run)
        elif isinstance(outcome, bytes):
            await _finish(run, outcome)
        else:
            await _fail(run, outcome)


async def _object(run: Run, outcome: Outcome) -> None:
    """Handle a job that does not fit this worker's code.

    Usually the job is left to other workers.
    """
    text = run.objection.text if run.objection else str(outcome)
    if run.objection and run.objection.is_in_step:
        # Declining would offer the job again and again, and each run would call the step's function
        # before it notices the problem. So the job fails for good.
        await _fail(run, FatalJobError(f"{text}. Change the task, and retry the job"))
    else:
        await _flush(run)
        message = "%r does not fit this code, and is left to other workers. %s"
        log.warning(message, run.lease, WHERE_DETAILS_ARE)
        await run.lease.decline(failures.sendable(text))


async def _finish(run: Run, result: bytes) -> None:
    if skipped := run.ledger.skipped():
        run.warn(f"the task has ended without the stored step {skipped[0].name!r}")
    await _flush(run)
    try:
        await run.lease.finish(result)
    except FatalJobError as error:
        await _fail(run, error)


async def _fail(run: Run, error: BaseException) -> None:
    """End the attempt with an error. If a final failure has caused it, the job is dead.

    Each further attempt would only replay that failure.
    """
    log_failure(log, logging.ERROR, f"{run.lease!r} has failed. {WHERE_DETAILS_ARE}", error)
    ledger = run.ledger
    culprits = ledger.culprits(error)
    # The error may have cancelled other steps, as in a `TaskGroup`. The next attempt runs them.
    cancelled = [it for it in ledger.failed if it.is_cancelled and ledger.is_unanswered(it)]
    retried = [(it.name, it.nth) for it in cancelled if it not in culprits]
    await _flush(run)
    await run.lease.fail(
        _error_line(run, error),
        failures.user_traceback(error),
        retried,
        [(it.outcome.name, it.nth) for it in culprits if it.outcome],
        is_fatal=bool(culprits) or failures.is_fatal(error),
    )


def _error_line(run: Run, error: BaseException) -> str:
    """Describe the error. Add advice if it arose in the handler of an incomplete stored failure."""
    leaves = failures.leaves(error)
    line = failures.line(next((it for it in leaves if isinstance(it, FatalJobError)), leaves[0]))
    for each in run.ledger.failed:
        failure = each.outcome
        is_copy = failure is not None and failure.kind == FAILURE and not each.is_new
        if failure and is_copy and each.error is error.__context__ and failures.is_partial(failure):
            advice = failures.missing_part_advice(failure.name)
            if advice not in line and not run.ledger.culprits(error):
                return f"{line[: max(100, ERROR_CHARS_MAX - len(advice) - 3)]} ({advice})"
    return line


async def _flush(run: Run) -> None:
    # Even if the job is too large to store anything more, the run must still end.
    with contextlib.suppress(FatalJobError):
        await run.flush()
