"""Calls a task inside its hooks, and tells the queue how it has ended.

A thread makes its own calls, so a busy event loop delays none of them.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from typing import TYPE_CHECKING, Any

from concoord import _traceback
from concoord._client import tracing
from concoord._client.blocking import finish
from concoord._jobs import failures
from concoord._jobs.fit import MisfitError, check_binding, read_arguments
from concoord._jobs.job import AsyncJob, BaseJob, Job
from concoord._jobs.lease import Phase, log
from concoord._jobs.run import Run, current
from concoord._jobs.scheduler import LoopScheduler
from concoord._jobs.values import encoded_result
from concoord._values import dropped_values
from concoord.exception import FatalJobError, JobInterrupted
from concoord.object._jobterms import TRACEBACK_CHARS_MAX

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterator

    from concoord._jobs.tasks import BaseTask

ORPHAN_SECONDS = 8
"""How long the steps of branches may go on after their task, as after a failure in `gather`."""

Outcome = bytes | BaseException
"""How a task has ended: with an encoded result, or with an exception."""


def in_thread(
    task: BaseTask, run: Run, wait_for: Callable[[Coroutine[Any, Any, Any]], Any]
) -> None:
    """Run a plain function. If it returns an awaitable, `wait_for` runs that in an event loop."""
    job: BaseJob = Job(run.lease.client, run.lease.taken, run)
    result = None
    try:
        with _around(task, run, job) as call:
            result = call()
            if inspect.isawaitable(result):
                # A plain decorator has hidden an `async def`, which has not used its job yet.
                job.__class__, scheduler = AsyncJob, run.lease.scheduler
                result, error = wait_for(_await(run, result))
                run.lease.scheduler = scheduler
                if error is not None:
                    raise error
        outcome: Outcome = encoded_result("the result", result)
    except BaseException as raised:
        outcome = raised
    finish(_report(run, outcome))


async def in_loop(task: BaseTask, run: Run) -> None:
    """Run an `async def` task."""
    run.lease.scheduler, result = LoopScheduler(), None
    try:
        with _around(task, run, AsyncJob(run.lease.client, run.lease.taken, run)) as call:
            result, error = await _await(run, call())
            if error is not None:
                raise error
        outcome: Outcome = encoded_result("the result", result)
    except KeyboardInterrupt:
        raise
    except BaseException as raised:
        outcome = raised
    await _report(run, outcome)


@contextlib.contextmanager
def _around(task: BaseTask, run: Run, job: BaseJob) -> Iterator[Callable[[], Any]]:
    taken = run.lease.taken
    with dropped_values.collecting() as dropped:
        args, kwargs = read_arguments(task, taken["arguments"])
    for text in dropped:
        run.object_to(text)
    facts = {"messaging.destination.name": task.queue, "messaging.message.id": job.id}
    raised = None
    with contextlib.ExitStack() as stack:
        stack.callback(current.reset, current.set(run))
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
    # A hook that only reports the exception must not make the job done.
    if raised is not None:
        raise raised


async def _await(run: Run, awaitable: Awaitable[Any]) -> tuple[Any, BaseException | None]:
    """Return the result or the exception of a task, once none of its branches works."""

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
        if run.is_working:
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(run.let_steps_end(), ORPHAN_SECONDS)
    except asyncio.CancelledError:  # the loop ends, which is no failure of the job
        run.lease.enter(Phase.LEFT)
        raise
    finally:
        scheduler.cancel()
    return ending


async def _report(run: Run, outcome: Outcome) -> None:
    lease, is_complete = run.lease, run.end()
    objection = str(outcome) if isinstance(outcome, MisfitError) else run.objection
    # The task has not gone on after these.
    run.ledger.unsent.clear()
    with contextlib.suppress(JobInterrupted):
        await run.flush()
        if objection:
            log.warning("%r is left to other workers: %s", lease, objection)
            await lease.decline(failures.sendable(objection))
        elif is_complete:
            await _store(run, outcome)


async def _store(run: Run, outcome: Outcome) -> None:
    if isinstance(outcome, bytes):
        try:
            return await run.lease.finish(outcome)
        except FatalJobError as error:
            outcome = error
    log.error("%r has failed", run.lease, exc_info=outcome)
    leaves = failures.leaves(outcome)
    fatal = [it for it in leaves if isinstance(it, FatalJobError)]
    traceback = failures.sendable(_traceback.user_text(outcome)[-TRACEBACK_CHARS_MAX:])
    line, retried = (
        failures.line((fatal or leaves)[0]),
        run.ledger.retried_after(outcome, is_strict=run.is_strict),
    )
    return await run.lease.fail(line, traceback, retried, is_fatal=bool(fatal))
