"""Calls a task inside its `around` hooks, and tells the queue how the run has ended.

A task that runs in a thread makes its calls to the queue from that thread. So a busy event loop in
the worker does not delay these calls.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
from typing import TYPE_CHECKING, Any

from concoord._base import tracebacks
from concoord._client import tracing
from concoord._client.blocking import finish
from concoord._jobs import attempt_end, failures, scopes, step_threads
from concoord._jobs.attempt_end import Answer
from concoord._jobs.fit import MisfitError, check_binding, read_arguments
from concoord._jobs.job import AsyncJob, BaseJob, Job
from concoord._jobs.lease import Phase, log
from concoord._jobs.ledger import RUNS_AGAIN
from concoord._jobs.run import Run, current
from concoord._jobs.scheduler import LoopScheduler
from concoord._jobs.trial_replay import TrialReplay
from concoord._jobs.values import encoded_result
from concoord._values import dropped_values
from concoord.exception import FatalJobError, JobInterrupted
from concoord.object._jobterms import ERROR_CHARS_MAX, SLEEP, TRACEBACK_CHARS_MAX, Step, Wait

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterator

    from concoord._jobs.tasks import BaseTask

    WaitFor = Callable[[Coroutine[Any, Any, Any]], Any]
    CallTask = Callable[[Run], Awaitable["Outcome"]]

ORPHAN_SECONDS = 8
"""How long steps may go on after an `async def` task has ended, as after an error in `gather`."""

Outcome = bytes | BaseException
"""How a task has ended: with an encoded result, or with an exception."""


def in_thread(task: BaseTask, run: Run, wait_for: WaitFor) -> None:
    """Run a task that is a plain function, in the calling thread.

    If the function returns an awaitable, `wait_for` must run that awaitable in an event loop.
    """
    finish(_execute(run, functools.partial(_call_in_thread, task, wait_for)))


async def in_loop(task: BaseTask, run: Run) -> None:
    """Run an `async def` task."""
    await _execute(run, functools.partial(_call_in_loop, task))


async def _call_in_thread(task: BaseTask, wait_for: WaitFor, run: Run) -> Outcome:
    job: BaseJob = Job(run.lease.client, run.lease.taken, run)
    result = None
    try:
        with _around(task, run, job) as call:
            with step_threads.stoppable(), scopes.owning(None):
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
        with _around(task, run, AsyncJob(run.lease.client, run.lease.taken, run)) as call:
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
            # The hooks have seen this attempt's exception in the real run, and must not report it a
            # second time.
            if isinstance(run, TrialReplay):
                raise run.lease.interruption() from None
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
            with scopes.owning(None):
                return await awaitable, None
        except BaseException as error:
            return None, error
        finally:
            run.end()

    scheduler = run.lease.scheduler = LoopScheduler()
    try:
        ending = await asyncio.shield(main())
        if run.is_working:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(run.let_steps_end(), ORPHAN_SECONDS)
        if run.is_working:
            run.losers.cancel_all()
    # The worker or its event loop has cancelled the run. That is not a failure of the job.
    except asyncio.CancelledError:
        run.lease.enter(Phase.LEFT)
        raise
    finally:
        scheduler.cancel()
    return ending


async def _execute(run: Run, call_task: CallTask) -> None:
    """Call the task, and then finish, fail or decline the job."""
    outcome = await call_task(run)
    is_complete = run.end()
    await run.let_losers_end()
    run.warn_of_cancelled()
    unsent = run.ledger.unsent
    # No step began after the failures that are not stored yet, so drop them: their steps will run
    # again. Keep only the records of the tries that later runs must ignore, such as the steps of a
    # race's losers. With these, the next attempt starts its races afresh.
    unsent[:] = [it for it in unsent if it.is_given_up and is_complete and not run.objection]
    with contextlib.suppress(JobInterrupted):
        if isinstance(outcome, MisfitError) or run.objection:
            await _object(run, outcome)
        elif not is_complete:
            await _flush(run)
        elif isinstance(outcome, bytes):
            await _finish(run, outcome)
        else:
            await _fail(run, outcome, call_task)


async def _run_trial_replay(run: Run, error: BaseException, call_task: CallTask) -> Answer:
    """Find out which later steps don't depend on the failures, by a trial replay if needed."""
    if (question := attempt_end.question(run.ledger, error)) is None:
        return Answer(set(), set())
    replay = TrialReplay(run, question)
    await replay.conduct(call_task)
    if run.lease.phase is Phase.LEFT:
        raise run.lease.interruption()
    return Answer(replay.reached, replay.delayed)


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
        log.warning("%r is left to other workers: %s", run.lease, text)
        await run.lease.decline(failures.sendable(text))


def _warn_of(run: Run, skipped: list[Step]) -> None:
    if skipped:
        run.warn(f"the task has ended without the stored step {skipped[0].name!r}")


async def _finish(run: Run, result: bytes) -> None:
    _warn_of(run, run.ledger.skipped())
    await _flush(run)
    try:
        await run.lease.finish(result)
    except FatalJobError as error:
        await _fail(run, error)


async def _fail(run: Run, error: BaseException, call_task: CallTask | None = None) -> None:
    """End the attempt with an error. `call_task` is given if the task itself raised the error."""
    partial = attempt_end.partial_copy(run.ledger, error)
    if partial and not run.is_strict:
        await _run_again(run, partial)
    # Log the error first, because the job may leave this worker during the trial replay.
    log.error("%r has failed", run.lease, exc_info=error)
    answer = await _run_trial_replay(run, error, call_task) if call_task else Answer(set(), set())
    end = attempt_end.judge(run.ledger, error, answer)
    advice = failures.missing_part_advice(partial.name) if partial else end.advice
    if end.warning:
        run.warn(end.warning)
    if call_task and run.is_strict:
        _warn_of(run, attempt_end.passed_over(run.ledger, answer.reached))
    await _flush(run)
    leaves = failures.leaves(error)
    line = failures.line(next((it for it in leaves if isinstance(it, FatalJobError)), leaves[0]))
    if advice and advice not in line:
        line = f"{line[: max(100, ERROR_CHARS_MAX - len(advice) - 3)]} ({advice})"
    traceback = failures.sendable(tracebacks.user_text(error)[-TRACEBACK_CHARS_MAX:])
    await run.lease.fail(line, traceback, end.retried, is_fatal=end.is_fatal)


async def _run_again(run: Run, failure: Step) -> None:
    """Make a failed step run again in a new run, because its stored exception is incomplete.

    This marks the failure, and suspends the job with a sleep of zero seconds, which uses no
    attempt. The suspension raises `JobInterrupted`. So this function returns only if the job could
    not be suspended.
    """
    run.warn(
        f"the step {failure.name!r} runs again, since the task uses a part of its exception that "
        "can't be stored: catch it inside the step, and return what the task needs"
    )
    number = next(run.ledger.numbers)
    pause = Wait(f"{failure.name[:40]} (again {number})", SLEEP, 0, is_optional=True)
    with contextlib.suppress(FatalJobError):  # the job has no room
        await run.flush()
        async with run.lease.scheduler.lock:
            await run.lease.store([failure._replace(note=f"{RUNS_AGAIN}{failure.note}")], [])
            await run.lease.poll([pause], number, may_suspend=True)


async def _flush(run: Run) -> None:
    # Even if the job is too large to store anything more, the run must still end.
    with contextlib.suppress(FatalJobError):
        await run.flush()
