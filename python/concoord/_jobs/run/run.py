"""One run of a task: from the task's first line until it returns, raises, or has to wait.

Each run of a job calls the task from the beginning, and replays the steps that have stored
outcomes. Take this task:

    try:
        job.step("ship", ship)
    except ConnectionError:
        job.step("refund", refund)

If `ship` fails and `refund` begins, each later run must see `ship` fail, too. Otherwise the job
could refund and then ship. So this module keeps one rule: **before a step or a wait begins, each
outcome that the task has seen is stored.** A later run then takes the same branch of the task's
code, unless the task branches on a value that is not stored. A run that has skipped a stored step
is noticed when it reaches its first new step.

A step goes through these methods of `Run`:

1. `begin` reserves the step's name, and looks for a stored outcome.
2. `perform` replays that outcome. If there is none, the next three methods make one try.
3. `admit` stores what is still unsent, and checks that the job may go on.
4. `_call` calls the step's function. If that fails, `work` waits for its inner steps.
5. `conclude` stores the result or the final failure. After any other failure, it only counts the
   try, and `perform` makes the next one after a pause.

Tasks in threads and asyncio tasks share these coroutines. The coroutines return the exception of a
step instead of raising it, because a coroutine would turn a `StopIteration` into a `RuntimeError`.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import dataclasses
import hashlib
import inspect
import logging
import math
import threading
import time
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from concoord._client import tracing
from concoord._jobs.failure_log import WHERE_DETAILS_ARE, log_failure
from concoord._jobs.run import branches, failures, old_versions, retries, step_threads
from concoord._jobs.run.branches import Branch, Ending, Race
from concoord._jobs.run.ledger import Ask, Ledger, NameWithoutContextError
from concoord._jobs.run.losers import Losers
from concoord._jobs.run.scheduler import LoopScheduler
from concoord._jobs.values import encoded_result, read_stored, value_of
from concoord._jobs.worker.lease import JobLease, Phase, log
from concoord._values import dropped_values
from concoord.exception import FatalJobError, JobInterrupted
from concoord.object._jobterms import (
    ANY_SIGNAL,
    CANCELLATION,
    CHILDREN,
    COUNT_MAX,
    FAILURE,
    FINISHED,
    PAUSE,
    RACE_OVER,
    SIGNAL,
    STEP,
    WARNINGS_MAX,
    Outcome,
    Step,
    Wait,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping

    from concoord._jobs.run.retries import Retries

    Produce = Callable[[Ask], Awaitable[BaseException | None]]

CHECK_SECONDS = 0.02
"""The pause between two checks in loops that wait for another thread or asyncio task of a run."""

POLL_SECONDS = 1
"""How often a sleep or a wait asks the queue for its outcome while the job stays on its worker."""

BLOCKING_SECONDS = 1
"""An asyncio job gets a warning if a step's function blocks the event loop for longer than this."""

REPLAY_LAG_SECONDS = 2
"""How long a run waits for another thread or asyncio task that is behind in its replay."""

LEAD_SECONDS_MAX = 10
"""The longest time that a new step waits for the task to ask for skipped stored steps."""

STUCK_SECONDS = 10
"""How long `LocalJobs` lets a thread without context wait while a step is running."""

CONTEXT_EXAMPLE = "as in pool.submit(contextvars.copy_context().run, function)"


@dataclasses.dataclass
class _Try:
    """One call of the function of a step."""

    step: Ask
    has_failed: bool = False


current: contextvars.ContextVar[Run | None] = contextvars.ContextVar("run", default=None)
"""The run to which the calling code belongs. Pools and new threads may not inherit it."""
_running: contextvars.ContextVar[_Try | None] = contextvars.ContextVar("try", default=None)


def _running_step() -> Ask | None:
    """Return the step whose function the calling code is in."""
    running = _running.get()
    return running.step if running else None


class Objection(NamedTuple):
    """The reason why this worker's code can't run the job. The worker then declines the job."""

    text: str
    is_in_step: bool = False
    """Whether the problem showed inside the function of a step or a race. The job is then dead.

    Declining the job would not help: each worker that tried the job would call that function again.
    """


class Run:
    """Performs the steps and waits that a task asks for in one run."""

    def __init__(self, lease: JobLease, of_task: Retries, time_limit: float | None) -> None:
        """Prepare a run with the outcomes that earlier runs of the job have stored."""
        self.lease = lease
        self.ledger = Ledger(lease.taken["task"], lease.stored(), lease.taken["cut_off"])
        self.retries = of_task
        """The retries of the task, which its steps have by default."""
        self.threads = step_threads.StepThreads()
        self.losers = Losers()
        self.earlier: list[Losers] = []
        """The work of the job's earlier runs on this worker, which a time limit can't stop."""
        self.time_limit = time_limit
        self.objection: Objection | None = None
        self.races: dict[Ask, Race] = {}
        """The races that are under way, by the step that stands for each race."""
        self.live_branches: set[Branch] = set()
        """The branches whose functions have not ended, and might hand steps to other threads."""
        self._asking = threading.Lock()
        """Held while a step takes its name, and while a try is marked as failed."""
        self._waited = 0.0
        """About how long the waits of this run have stayed on the worker."""
        self._has_read_ahead = False
        self.blocked_by: list[str] = []
        """The ids of the jobs for which the task is blocking in `handle.result()`."""
        self._working: set[Ask] = set()
        """The steps that `admit` has allowed to begin, and that have not ended."""
        self._waiting: dict[Ask, Wait] = {}
        self._warnings: list[str] = []
        self._warnings_sent = 0
        self._refused: dict[int, FatalJobError] = {}
        """The errors for results that did not fit into the job, by the number of each outcome."""
        self._ended_in: Phase | None = None
        """The phase of the lease at the moment when the task returned or raised."""

    @property
    def is_in_step(self) -> bool:
        """Whether the caller is known to be in the function of a step."""
        return _running.get() is not None

    @property
    def _lacks_context(self) -> bool:
        return current.get() is not self

    @property
    def _may_be_in_step(self) -> bool:
        """Whether the caller is in a step's function, or may be in a pool of that function.

        This only decides how long a stopping worker goes on, and never which outcome a step has.
        """
        if self.is_in_step:
            return True
        return self._lacks_context and not all(it.lacks_context for it in list(self._working))

    def attempt(self) -> int:
        """Return the number of the running try. Outside of steps, return that of the attempt."""
        step = _running_step()
        return step.tries + 1 if step else int(self.lease.taken["attempt"])

    def step_key(self) -> str:
        """Return the idempotency key of the running step. A renamed step keeps its key."""
        step = _running_step()
        branch = branches.current.get()
        if step and step.branch is branch:
            name = step.former_name or step.name
        elif branch:
            name = branch.prefix
        else:
            message = "job.step_key exists only inside a step: read it in the function of the step"
            raise RuntimeError(message)
        text = f"{self.lease.taken['identity']}\n{name}"
        return hashlib.sha256(text.encode()).hexdigest()[:32]

    async def step(
        self,
        name: str,
        former_name: str | None,
        function: Callable[[], Any],
        options: Mapping[str, Any] | None,
    ) -> Ending:
        """Perform `job.step`: return the step's stored outcome, or else call the function.

        `options` has the fields of `Retries` that the task has passed to `job.step_with`.
        """
        step = await self.begin(name, STEP, former_name)
        if step.outcome:
            names = self.lease.taken["waits"]
            old_versions.skip_failed_tries(step, options, names, self.ledger)
        rule = self.retries if options is None else self.retries.with_options(options)
        return await self.perform(step, lambda it: self.work(it, function), rule)

    async def wait(self, wait: Wait, *, is_deadline: bool = False) -> Ending:
        """Sleep, or wait for signals."""
        wait.checked()
        step = await self.begin(wait.name, wait.kind, wait.former_name)
        step.is_deadline = is_deadline
        named = wait._replace(name=step.name, former_name=step.former_name)
        return await self.perform(step, lambda it: self._wait(it, named))

    async def results(self, name: str, ids: list[str], *, return_exceptions: bool) -> Ending:
        """Wait for other jobs. Their results are then stored like that of a step."""
        outcomes: list[Outcome] = []

        async def have_ended() -> bool:
            outcomes.clear()
            while left := ids[len(outcomes) : len(outcomes) + COUNT_MAX]:
                outcomes.extend(await self.lease.follow(step.name, left))
            return all(it[0] in (None, *FINISHED) for it in outcomes)

        def values() -> list[Any]:
            pairs = zip(ids, outcomes, strict=True)
            with dropped_values.collecting() as dropped:
                found = [value_of(*it, returns_error=return_exceptions) for it in pairs]
            for text in dropped:
                self.object_to(f"a result for {name!r}: {text}")
            return found

        async def collect(step: Ask) -> BaseException | None:
            await self._wait(step, Wait(step.name, CHILDREN), have_ended)
            return await self.work(step, values)

        step = await self.begin(name, CHILDREN, None)
        return await self.perform(step, collect)

    def warn(self, text: str) -> None:
        """Log a warning, and store it with the job at the next `flush`. Repetitions are dropped."""
        if text not in self._warnings and len(self._warnings) < WARNINGS_MAX:
            log.warning("%r: %s", self.lease, text)
            self._warnings.append(failures.sendable(text))

    @contextlib.contextmanager
    def blocked(self, child: str) -> Iterator[None]:
        """Let the worker take one more job while the task waits for `child` in `handle.result()`.

        Otherwise waiting jobs could occupy the whole worker, and the child would never run.
        """
        self.warn("handle.result() keeps the job on its worker: use job.result_of")
        self.blocked_by.append(child)
        try:
            yield
        finally:
            self.blocked_by.remove(child)

    def end(self) -> bool:
        """Note that the task has returned or raised. Return whether to report that to the queue.

        The result is False if the run was interrupted before the task ended, or if the job has left
        this worker.
        """
        self._ended_in = self._ended_in or self.lease.phase
        self.lease.enter(Phase.INTERRUPTED)
        return self._ended_in < Phase.INTERRUPTED and self.lease.phase is not Phase.LEFT

    async def let_steps_end(self, seconds: float = math.inf) -> None:
        """Wait until the running steps have ended, or the job has left this worker."""
        while self.is_working and seconds > 0:
            await self.lease.scheduler.sleep(CHECK_SECONDS)
            seconds -= CHECK_SECONDS

    async def let_losers_end(self) -> None:
        """Wait until no step runs that the task has given up, or the job has left this worker.

        The job leaves the worker at its time limit, so that limit also ends this wait.
        """
        await self._wait_while(lambda: self.losers.are_working)

    async def _wait_while(self, is_busy: Callable[[], bool]) -> None:
        """Wait for other steps of this run, unless the job leaves this worker meanwhile."""
        while is_busy() and self.lease.phase is not Phase.LEFT:
            self._leave_if_abandoned()
            await self.lease.scheduler.sleep(CHECK_SECONDS)

    @property
    def is_working(self) -> bool:
        """Whether a step is running, and the job is still with this worker."""
        return bool(self._working) and self.lease.phase is not Phase.LEFT

    async def flush(self) -> None:
        """Send the unsent outcomes and warnings to the queue.

        Steps that end together share a call.
        """
        async with self.lease.scheduler.lock:
            steps, warnings = self.ledger.unsent[:], self._warnings[self._warnings_sent :]
            if steps or warnings:
                await self._store(steps, warnings)
                self._warnings_sent += len(warnings)

    async def _store(self, steps: list[Step], warnings: list[str]) -> None:
        """Store outcomes.

        If one result is too large for the job, only the step of that result fails.
        """
        try:
            await self.lease.store(steps, warnings)
        except FatalJobError as error:
            if len(steps) > 1:
                await self._store(steps[:1], warnings)
                for step in steps[1:]:
                    await self._store([step], [])
                return
            if not steps or steps[0].kind not in (STEP, CHILDREN):
                raise
            self.ledger.withdraw(steps[0])
            self._refused[steps[0].number] = error
        del self.ledger.unsent[: len(steps)]

    async def begin(self, name: str, kind: str, former_name: str | None) -> Ask:
        """Note that the task asks for a step. The caller must call `perform` next."""
        await self.check()
        lacks_context = self._lacks_context
        if lacks_context:
            await self._rule_out_races(name)
            await self._wait_while(lambda: self.ledger.is_left_running(name))
        running = _running.get()
        within = running.step if running else None
        try:
            with self._asking:
                # A race that the failed try has begun still runs to its end, like a step.
                if running and running.has_failed and running.step.branch is branches.current.get():
                    self._leave(f"the function of the step {running.step.name!r} has failed")
                step = self.ledger.begin(
                    name, kind, former_name, within, lacks_context=lacks_context
                )
        except NameWithoutContextError as error:
            text = (
                f"the task has two steps with the name {error.args[0]!r}, and one is in a thread "
                "without the task's context. Give each step its own name. If this repeats a "
                f"failed step, give the thread the context, {CONTEXT_EXAMPLE}"
            )
            self._decline(Objection(text, is_in_step=True))
        # Only asyncio has groups of steps that are asked for together: each run asks for all steps
        # of one `gather` before any of these steps begins. Threads give no such guarantee.
        if self.is_in_loop:
            step.group = self.ledger.group_of(step)
        return step

    async def _rule_out_races(self, name: str) -> None:
        """Refuse a step of a thread without context if that thread might work for a branch.

        Nothing would stop such a thread when its branch loses. Losers get some time to end first.
        """
        for _ in range(math.ceil(REPLAY_LAG_SECONDS / CHECK_SECONDS)):
            if not (running := list(self.live_branches)):
                return
            if not all(it.has_lost for it in running):
                break
            await self.let_losers_end()
            await self.lease.scheduler.sleep(CHECK_SECONDS)
        text = (
            f"a thread asks for {name!r} while a function of job.race or job.timeout runs, and may "
            "belong to that function. Give the thread the context of the code that starts it, "
            f"{CONTEXT_EXAMPLE}"
        )
        self._decline(Objection(text, is_in_step=True))

    def require_context(self, race: Ask) -> None:
        """Refuse a new race in a thread without context.

        The next step of its pool would be refused anyway, and would cut the race's functions off.
        """
        if race.lacks_context:
            text = (
                f"a thread without the task's context calls job.race or job.timeout for "
                f"{race.name!r}. Give the thread the context, {CONTEXT_EXAMPLE}"
            )
            self._decline(Objection(text, is_in_step=True))

    async def perform(self, step: Ask, produce: Produce, rule: Retries | None = None) -> Ending:
        """Return the stored outcome of a step, or else call `produce` for each of its tries."""
        stored = step.outcome
        step.attempts = rule.attempts if rule else 1
        value = error = None
        try:
            if stored:
                error = await self._replay(step, stored)
            # The pause of an inner step is not stored, and has ended with the earlier run. If it
            # began anew, it could use up the time limit of each attempt.
            may_pause = step.within is None
            while step.outcome is None:
                if step.is_retrying and rule and may_pause:
                    await self._pause(step, rule.pause_after(step.tries))
                error, may_pause = await produce(step), True
            if error is not None and not stored and step.kind == STEP:
                await self._let_possible_parts_end(step)
            if error is None:
                value, error = self._read(step.outcome, is_in_step=step.within is not None)
        except BaseException as raised:
            error = raised
            if not stored and isinstance(error, asyncio.CancelledError):
                self._note_cancellation(step, error)
        self.ledger.end(step, error)
        if isinstance(error, JobInterrupted) and self.lease.phase >= Phase.INTERRUPTED:
            await self._interrupt()
        return Ending(value, error)

    async def _let_possible_parts_end(self, step: Ask) -> None:
        """Hide a stored failure from the task while steps run that the failed step may have begun.

        These are the steps of threads without context. A step waits only for later ones, so no two
        steps wait for each other. The job may leave its worker while those steps pause: the next
        run replays the failure, and so never asks for the real inner steps again.
        """
        later = [it for it in list(self.ledger.open) if it.asked > step.asked]
        if parts := {it for it in later if it.lacks_context and it.kind == STEP}:
            self.ledger.open.discard(step)
            await self._wait_while(lambda: not self.ledger.open.isdisjoint(parts))
            await self.check()

    async def _pause(self, step: Ask, seconds: float) -> None:
        """Wait for the next try of a step. The job may leave its worker, unless a step encloses it.

        Leaving would make the function of the outer step run again.
        """
        scheduler = self.lease.scheduler
        self.ledger.free_names(step)
        if step.within is None and seconds:
            await self._wait(step, Wait(step.name, PAUSE, seconds))
            return
        while seconds > 0 and self.lease.has_real_time:
            await self.check()
            await scheduler.sleep(min(seconds, CHECK_SECONDS))
            seconds -= CHECK_SECONDS

    def _note_cancellation(self, step: Ask, error: asyncio.CancelledError) -> None:
        # If the step has just got an outcome that the task has not seen, later runs replay this
        # cancellation instead.
        if not branches.has_lost() and self.lease.phase < Phase.INTERRUPTED:
            self.ledger.add(step, error, next(self.ledger.numbers))

    async def _replay(self, step: Ask, stored: Step) -> BaseException | None:
        scheduler = self.lease.scheduler
        if stored.kind == CANCELLATION:
            # An earlier run cancelled this step, for example by `asyncio.timeout`. The task sees
            # the same exception again only if the same code cancels the step again, so wait for
            # that. The stored result is how long the earlier run had taken until the cancellation.
            # If no cancellation comes within that time, the code has probably changed.
            await scheduler.sleep(float(stored.result or 0) + POLL_SECONDS)
            return TimeoutError(f"the step {stored.name!r} was cancelled in an earlier run")
        last_end = self.ledger.last_end
        with scheduler.ticket(stored.number) as ticket:
            try:
                await scheduler.turn(ticket)
            except asyncio.CancelledError:
                # Accept the cancellation if the run is interrupted, or if another step has ended in
                # the meantime: the task may be cancelling this step because the other step came
                # first. Any other cancellation is a time-out. Ignore it, because this outcome is
                # already stored.
                if self.lease.phase >= Phase.INTERRUPTED or self.ledger.last_end != last_end:
                    raise
                self._leave_if_abandoned()
                step.is_late = True
        return None

    def _read(self, outcome: Step, *, is_in_step: bool) -> Ending:
        """Decode an outcome into the value or the exception that the task gets.

        A new result is decoded from its bytes, too, so the first run gets the same value as later
        runs.
        """
        if outcome.result is None:
            # `StoredJob.retry` recognizes this text.
            missed = TimeoutError(f"the signal {outcome.name!r} has not come in time")
            return Ending(error=missed if outcome.kind in (SIGNAL, ANY_SIGNAL) else None)
        what = f"the result of {outcome.name!r}"
        try:
            if outcome.kind == FAILURE:
                return Ending(error=failures.load(outcome))
            with dropped_values.collecting() as dropped:
                value, misfit = read_stored(outcome.result)
        except Exception as error:
            # Don't raise the error in the task, which would mistake it for a failure of the step.
            self._decline(Objection(f"{what} can't be read: {failures.line(error)}", is_in_step))
        texts = [f"{what}: {it}" for it in dropped]
        if misfit is not None:
            texts.append(f"{what} no longer fits the class {misfit.__concoord_class__}")
        for text in texts:
            self._decline(Objection(text, is_in_step))
        return Ending((outcome.note, value) if outcome.kind == ANY_SIGNAL else value)

    async def work(self, step: Ask, function: Callable[[], Any]) -> BaseException | None:
        """Make one try of a step by calling its function."""
        # Register the step before `admit`. The step's race may end right after `admit`, and the job
        # must then wait for this step.
        self.losers.steps.add(step)
        try:
            await self.admit(step)
            self._working.add(step)
            this_try = _Try(step)
            ending = await self._call(this_try, function)
            if not isinstance(ending, bytes):
                # After an error in `gather`, the other inner steps go on. They must end before the
                # task can react to the failure, and before the next try asks for them again.
                with self._asking:
                    this_try.has_failed = True
                await self._wait_while(
                    lambda: any(it.is_inside(step) for it in {*self.ledger.open})
                )
            # A result is kept even if the outer step was cancelled, since that step may run again.
            if not isinstance(ending, bytes) or branches.has_lost():
                self._leave_if_abandoned()
            return await self.conclude(step, ending, {})
        finally:
            self._working.discard(step)
            self.losers.steps.discard(step)

    async def admit(self, step: Ask) -> None:
        """Wait until a new step may begin. Interrupt the task instead if the run must not go on."""
        lease = self.lease
        await self._prepare(step)
        if not self._has_read_ahead:
            # Before the first new step, decode the stored results of inner steps. If one no longer
            # fits the code, the job is declined before the function of its outer step runs again.
            self._has_read_ahead = True
            for each in self.ledger.unfinished_parts():
                self._read(each, is_in_step=False)
        while lease.is_in_doubt() and lease.phase is Phase.WORKING:
            await lease.scheduler.sleep(CHECK_SECONDS)
        if lease.phase is Phase.STOPPING and not self._may_be_in_step:
            lease.enter(Phase.INTERRUPTED)
        await self.check()
        step.has_begun = True

    async def conclude(
        self, step: Ask, ending: bytes | BaseException, given_up: Mapping[str, int]
    ) -> BaseException | None:
        """Store how a try has ended, and return its exception, if any.

        The step gets no outcome if another try follows. For a race, `given_up` has the name and the
        `Ask.nth` of each step that the losers left unfinished.
        """
        scheduler = self.lease.scheduler
        outcome = None
        if not isinstance(ending, bytes) and self.objection:
            raise self.lease.interruption()  # the function has only reacted to the objection
        if isinstance(ending, bytes) or not self._note_failed_try(step, ending):
            outcome = self.ledger.add(step, ending, next(self.ledger.numbers))
        for name, nth in given_up.items():
            self.ledger.give_up(name, nth)
        if outcome is None:
            await self.flush()
            return None
        with scheduler.ticket(outcome.number) as ticket:
            await self.flush()
            if error := self._refused.pop(outcome.number, None):
                self.ledger.add(step, ending := error, outcome.number)
            await scheduler.turn(ticket)
        return None if isinstance(ending, bytes) else ending

    def _note_failed_try(self, step: Ask, error: BaseException) -> bool:
        """Count a failed try and return True, unless its failure is final."""
        if not retries.prepare_next(self.ledger, step, error):
            return False
        text = f"{self.lease!r}: try {step.tries + 1} of the step {step.name!r} has failed"
        log_failure(log, logging.WARNING, f"{text}. {WHERE_DETAILS_ARE}", error)
        self.ledger.add_failed_try(step, error)
        return True

    def leave_behind(self, race: Race) -> list[Ask]:
        """Stop waiting for the unfinished steps in a race that is over, and return these steps."""
        tries = list(self.ledger.open)
        left = [it for it in tries if it.branch and set(it.branch.lineage) & set(race.branches)]
        for each in left:
            self.ledger.open.discard(each)
            self._working.discard(each)
            self._waiting.pop(each, None)
        return left

    async def _call(self, this_try: _Try, function: Callable[[], Any]) -> bytes | BaseException:
        step = this_try.step
        outer, outer_run = _running.set(this_try), current.set(self)
        started = time.monotonic()
        try:
            with tracing.span(f"step {step.name}", "INTERNAL"):
                result = self.threads.call(function) if step.lacks_context else function()
                if self.is_in_loop:
                    if time.monotonic() - started > BLOCKING_SECONDS:
                        self.warn(f"{step.name!r} blocks the event loop: use asyncio.to_thread")
                    if inspect.isawaitable(result):
                        result = await self.losers.watch(step.name, result)
            return encoded_result(f"the result of the step {step.name!r}", result)
        except asyncio.CancelledError as error:
            return self.failure_unless_cancelled(step, error)
        except (JobInterrupted, GeneratorExit):
            raise
        except BaseException as error:
            return error
        finally:
            _running.reset(outer)
            current.reset(outer_run)

    def failure_unless_cancelled(self, step: Ask, error: asyncio.CancelledError) -> Exception:
        """Raise `error` if the step was cancelled. Otherwise return an ordinary exception for it.

        A function also raises `CancelledError` if it awaits something that was cancelled.
        """
        task = asyncio.current_task() if self.is_in_loop else None
        is_stopped = step.is_abandoned or self.lease.phase >= Phase.INTERRUPTED
        if is_stopped or (task and task.cancelling()):
            raise error
        failure = RuntimeError(f"the step {step.name!r} has awaited something that was cancelled")
        failure.__cause__ = error
        return failure

    async def _wait(
        self, step: Ask, wait: Wait, is_over: Callable[[], Awaitable[bool]] | None = None
    ) -> None:
        """Poll the queue until a sleep or a wait is over, or until the queue suspends the job."""
        if outer := _running_step():
            self.object_to(
                f"{wait.name!r} waits inside the step {outer.name!r}, which then runs again"
            )
        self._waiting[step] = wait
        stuck = 0.0
        try:
            await self._prepare(step)
            pause = min(POLL_SECONDS, (wait.seconds or math.inf) + CHECK_SECONDS)
            while not (is_over and await is_over()) and not await self._poll(step, wait):
                for _ in range(round(pause / CHECK_SECONDS)):
                    await self.lease.scheduler.sleep(CHECK_SECONDS)
                    self._waited += CHECK_SECONDS
                    has_left = self.lease.phase >= Phase.INTERRUPTED or branches.has_lost()
                    if has_left or self._may_suspend():
                        break
                else:
                    # The job can't leave, perhaps because its other code waits for this thread. In
                    # a unit test, no time passes until the job leaves, so the test would hang.
                    if not self.lease.has_real_time:
                        if wait.kind == PAUSE:
                            return
                        stuck = stuck + pause if step.lacks_context and self._working else 0
                        if stuck > STUCK_SECONDS:
                            self._refuse_stuck(wait)
                pause = POLL_SECONDS
        finally:
            self._waiting.pop(step, None)

    def _refuse_stuck(self, wait: Wait) -> NoReturn:
        text = (
            f"a thread waits for {wait.name!r} while a step runs, and LocalJobs lets no time pass "
            "until that step ends. Move the wait out of the step's function. If it is not in "
            f"there, give the thread the task's context, {CONTEXT_EXAMPLE}"
        )
        self._decline(Objection(text, is_in_step=True))

    async def _poll(self, step: Ask, wait: Wait) -> Step | None:
        scheduler = self.lease.scheduler
        number = next(self.ledger.numbers)
        with scheduler.ticket(number) as ticket:
            await scheduler.turn(ticket)
            await self.flush()
            if not self._must_end():
                return await self._ask_queue(step, wait, number)
        # `_interrupt` waits for the running steps, and these steps may wait for the ticket above.
        # So the ticket must be returned first.
        return await self._interrupt()

    async def _ask_queue(self, step: Ask, wait: Wait, number: int) -> Step | None:
        # This call may suspend the job. A new step needs the same lock in `flush`, so no step
        # begins during the call.
        async with self.lease.scheduler.lock:
            may_suspend = self._may_suspend()
            self._leave_if_abandoned()
            step.has_begun = True
            others = [it for each, it in list(self._waiting.items()) if each is not step]
            is_optional = len(self.ledger.open) > 1
            marked = [it._replace(is_optional=is_optional) for it in (wait, *others)]
            outcome = await self.lease.poll(marked, number, may_suspend=may_suspend)
            if wait.kind != PAUSE:
                step.outcome = outcome
        return outcome

    def _may_suspend(self) -> bool:
        """Return whether the job may leave this worker, because all its parts only wait."""
        scheduler = self.lease.scheduler
        races = dict(self.races)
        if self.losers.are_working:
            return False
        # Another thread or asyncio task may be on its way to a step whose pause is already over.
        if self.ledger.unresumed and self._waited < REPLAY_LAG_SECONDS:
            return False
        waiting = set(self._waiting)
        if self.ledger.unsent or set(self.ledger.open) - waiting - set(races):
            return False
        # A branch of a race may be running code between two steps. So each branch must be in a
        # wait.
        resting = {branch for it in waiting if it.branch for branch in it.branch.lineage}
        if any(it.is_over or not resting.issuperset(it.branches) for it in races.values()):
            return False
        return not isinstance(scheduler, LoopScheduler) or scheduler.is_awaited()

    async def _prepare(self, step: Ask) -> None:
        """Before a new step: finish the replay, report skipped steps, and store outcomes."""
        await self._let_others_catch_up(step)
        if self.ledger.unused:
            await self._give_up_lead()
            await self._let_others_catch_up(step)
        # This comes after the waits above, because a cancellation needs a few iterations of the
        # event loop to reach its step.
        await self.let_losers_end()
        if self.earlier:
            await self._wait_while(self._is_failed_step_running)
        self.ledger.begin_work(step)
        if unused := list(self.ledger.unused):
            self.ledger.unused.clear()
            self.object_to(
                f"the step {step.name!r} is new, but the task has skipped the stored step "
                f"{unused[0]!r}. Deploy code that takes the job's earlier branch. If a time-out or "
                "a race caused this, use job.timeout or job.race. Only if both names mean the same "
                "work, pass the old one as former_name"
            )
        await self.flush()

    def _is_failed_step_running(self) -> bool:
        """Return whether a step has failed, although an earlier run is still in one of its tries.

        That try may yet ship, so no refund must begin.
        """
        running = {name for it in self.earlier for name in it.running_names()}
        return any(running.intersection(it.names) for it in self.ledger.failed[:])

    async def _let_others_catch_up(self, step: Ask) -> None:
        """Let other asyncio tasks and race branches replay their stored steps before a new step."""
        scheduler = self.lease.scheduler
        with scheduler.ticket(self.ledger.last_stored + 0.5) as ticket:
            await scheduler.turn(ticket)
        if step.branch and not self.is_in_loop:
            step.branch.has_caught_up = True
            while step.branch.race.is_catching_up:
                await scheduler.sleep(CHECK_SECONDS / 10)
        self._leave_if_abandoned()

    async def _give_up_lead(self) -> None:
        """Delay a new step while the task has not yet asked for all required stored steps.

        A replay is faster than the original run, because stored steps take no time. So one thread
        or asyncio task can reach a new step too early. During the delay, another thread or asyncio
        task can reach the missing steps, or an `asyncio.timeout` can expire as it did in the
        earlier run.
        """
        lead = REPLAY_LAG_SECONDS + (self.ledger.saved_seconds() * 1.1 if self.is_in_loop else 0)
        most = min(LEAD_SECONDS_MAX, (self.time_limit or math.inf) / 2)
        for _ in range(math.ceil(min(lead, most) / CHECK_SECONDS)):
            if self.ledger.unused and self.lease.phase is Phase.WORKING:
                await self.lease.scheduler.sleep(CHECK_SECONDS)

    def object_to(self, text: str) -> NoReturn:
        """Interrupt the task, because its code may repeat an effect or lose a value."""
        self._decline(Objection(text, self.is_in_step))

    def _decline(self, objection: Objection) -> NoReturn:
        self.objection = self.objection or objection
        self.lease.enter(Phase.INTERRUPTED)
        raise self.lease.interruption()

    async def check(self) -> None:
        """Interrupt the task if the run must not go on, or if the caller's race is over.

        While a worker stops, the function of a running step may still perform its inner steps.
        """
        self._leave_if_abandoned()
        if self._must_end():
            await self._interrupt()

    def _must_end(self) -> bool:
        limit = Phase.LEFT if self._may_be_in_step and not self.objection else Phase.INTERRUPTED
        return self.lease.phase >= limit

    def _leave_if_abandoned(self) -> None:
        """Interrupt the caller if its race is over, or if its step was cancelled."""
        step = _running_step()
        if branches.has_lost():
            self._leave(RACE_OVER)
        if step and (step.is_cancelled or step.is_abandoned):
            self._leave(f"the task no longer waits for the step {step.name!r}")

    def _leave(self, reason: str) -> NoReturn:
        raise asyncio.CancelledError if self.is_in_loop else JobInterrupted(reason)

    async def _interrupt(self) -> NoReturn:
        scheduler = self.lease.scheduler
        # A running step may be waiting for a thread without context.
        if not self.is_in_step and not self._lacks_context:
            await self.let_steps_end()
        if isinstance(scheduler, LoopScheduler) and scheduler.is_in_child():
            # If only this child task raised, `asyncio.wait` would report the child as done, and the
            # main task would go on. So cancel the main task and all its children.
            scheduler.cancel()
            raise asyncio.CancelledError
        raise self.lease.interruption()

    @property
    def is_in_loop(self) -> bool:
        """Whether the task is a coroutine, which runs in an event loop."""
        return isinstance(self.lease.scheduler, LoopScheduler)
