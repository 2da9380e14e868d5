"""One run of a task: from its first line until it returns, raises, or has to wait.

**Before a step or a wait begins, each outcome that the task has seen is stored.** So a later run
takes the same way, unless the queue forgets a failure (see `attempt_end`), or the task branches on
something that is not stored. A run that has left the stored way is noticed at its first new step.

Threads and asyncio share these coroutines. They return the exception of a step instead of raising
it, since a coroutine would turn a `StopIteration` into another error.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import hashlib
import inspect
import math
import time
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from concoord._client import tracing
from concoord._jobs import branches, call_stacks, failures, scopes, step_threads
from concoord._jobs.branches import Ending, Race
from concoord._jobs.lease import JobLease, Phase, log
from concoord._jobs.ledger import Asker, Ledger, Role, Scope, Strictness, Try
from concoord._jobs.losers import Losers
from concoord._jobs.scheduler import LoopScheduler
from concoord._jobs.values import encoded_result, read_stored, value_of
from concoord._values import dropped_values
from concoord.exception import FatalJobError, JobInterrupted
from concoord.object._jobterms import (
    ANY_SIGNAL,
    CANCELLATION,
    CHILDREN,
    COUNT_MAX,
    FAILURE,
    FINISHED,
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
    from concurrent.futures import Future

    from concoord._jobs.patches import Submit, Work

CHECK_SECONDS = 0.02
"""How often a branch looks whether the other ones have come to rest."""

POLL_SECONDS = 1
"""How often a wait asks the queue while other steps keep its job on the worker."""

BLOCKING_SECONDS = 1

REPLAY_LAG_SECONDS = 2
"""How far another thread or asyncio task may be behind in its replay."""

LEAD_SECONDS_MAX = 10
"""How long a new step waits at most for the task to come back to the stored way."""

current: contextvars.ContextVar[Run | None] = contextvars.ContextVar("run", default=None)
_running: contextvars.ContextVar[Try | None] = contextvars.ContextVar("step", default=None)


class Objection(NamedTuple):
    """Why the job needs a worker with other code."""

    text: str
    is_in_step: bool = False
    """Whether it concerns the code in the function of a step, which each offer would call."""


def _is_in_function(step: Try) -> bool:
    return step.within is not None and step.within.kind == STEP and not step.may_be_outside


class Run:
    """Performs the steps and waits of a task."""

    def __init__(
        self,
        lease: JobLease,
        strictness: Strictness = Strictness.WARNING,
        time_limit: float | None = None,
    ) -> None:
        """Begin with the stored outcomes."""
        self.lease = lease
        self.ledger = Ledger(lease.taken["task"], lease.stored(), strictness)
        self.threads = step_threads.StepThreads(self._hand_over)
        self.losers = Losers()
        self.scopes = scopes.Scopes()
        self.time_limit = time_limit
        self.objection: Objection | None = None
        self.races: dict[Try, Race] = {}
        self._stacks: dict[call_stacks.CallStack, call_stacks.CallStack] = {}
        """The steps of a loop share one."""
        self._has_read_ahead = False
        self._has_used_pool = False
        self.blocked_by: list[str] = []
        """The jobs of this queue for which the task waits without giving up its worker."""
        self._working: set[Try] = set()
        self._waiting: dict[Try, Wait] = {}
        self._warnings: list[str] = []
        self._warnings_sent = 0
        self._refused: dict[int, FatalJobError] = {}
        self._ended_in: Phase | None = None

    @property
    def is_strict(self) -> bool:
        """Whether the task has `strict_steps`."""
        return self.ledger.strictness.is_strict

    @property
    def is_in_step(self) -> bool:
        """Whether the caller is the function of a step, or a thread for which that may wait."""
        return self._running_step() is not None

    def _running_step(self) -> Try | None:
        if step := _running.get():
            return step
        enclosing = self.scopes.enclosing_step
        return enclosing if enclosing in self._working else None

    def step_key(self) -> str:
        """Return the idempotency key of the running step. A new name does not change it."""
        step = _running.get()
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

    async def step(self, name: str, former_name: str | None, function: Callable[[], Any]) -> Ending:
        """Call a function, unless the step has an outcome."""
        step = await self.begin(name, STEP, former_name)
        step.function = call_stacks.identity(function)
        return await self.perform(step, lambda it: self.work(it, function))

    async def wait(self, wait: Wait, role: Role = Role.PLAIN) -> Ending:
        """Sleep, or wait for signals."""
        wait.checked()
        step = await self.begin(wait.name, wait.kind, wait.former_name, role)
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

        async def collect(step: Try) -> BaseException | None:
            await self._wait(step, Wait(step.name, CHILDREN), have_ended)
            return await self.work(step, values)

        step = await self.begin(name, CHILDREN, None)
        return await self.perform(step, collect)

    def warn(self, text: str) -> None:
        """Log a warning, and show it at the job."""
        if text not in self._warnings and len(self._warnings) < WARNINGS_MAX:
            log.warning("%r: %s", self.lease, text)
            self._warnings.append(failures.sendable(text))

    @contextlib.contextmanager
    def blocked(self, child: str) -> Iterator[None]:
        """Let the worker take a further job during a block. It may be the one that is awaited."""
        self.warn("handle.result() keeps the job on its worker: use job.result_of")
        self.blocked_by.append(child)
        try:
            yield
        finally:
            self.blocked_by.remove(child)

    def end(self) -> bool:
        """Note that the task has returned or raised. Return whether that counts."""
        self._ended_in = self._ended_in or self.lease.phase
        self.lease.enter(Phase.INTERRUPTED)
        return self._ended_in < Phase.INTERRUPTED and self.lease.phase is not Phase.LEFT

    async def let_steps_end(self) -> None:
        """Wait until the running steps are stored."""
        while self.is_working:
            await self.lease.scheduler.sleep(CHECK_SECONDS)

    async def let_losers_end(self) -> None:
        """Wait for the steps that races have left behind. The time limit ends that, too."""
        while self.losers.are_working and self.lease.phase is not Phase.LEFT:
            self._leave_lost_race()
            await self.lease.scheduler.sleep(CHECK_SECONDS)

    def warn_of_cancelled(self) -> None:
        """Show what has become of the threads of cancelled steps."""
        for text in self.losers.take_warnings():
            self.warn(text)

    @property
    def is_working(self) -> bool:
        """Whether a step is running that can still be stored."""
        return bool(self._working) and self.lease.phase is not Phase.LEFT

    async def flush(self) -> None:
        """Store what is unsent. Steps that end together share a call."""
        async with self.lease.scheduler.lock:
            steps, warnings = self.ledger.unsent[:], self._warnings[self._warnings_sent :]
            if steps or warnings:
                await self._store(steps, warnings)
                self._warnings_sent += len(warnings)

    async def _store(self, steps: list[Step], warnings: list[str]) -> None:
        """If the job has no room for a result, only that step fails. The others may still fit."""
        try:
            await self.lease.store(steps, warnings)
        except FatalJobError as error:
            if len(steps) > 1:
                await self._store(steps[:1], warnings)
                for step in steps[1:]:
                    await self._store([step], [])
                return
            if not steps or steps[0].failed_try is not None:
                raise
            self.ledger.withdraw(steps[0])
            self._refused[steps[0].number] = error
        del self.ledger.unsent[: len(steps)]

    async def begin(
        self, name: str, kind: str, former_name: str | None, role: Role = Role.PLAIN
    ) -> Try:
        """Ask for a step. `perform` must follow at once."""
        await self.check()
        step = self.ledger.begin(name, kind, former_name, role, self.scopes.asker())
        # Each run asks for the steps of one `gather` together. Threads have no such order.
        if self.is_strict and self.is_in_loop:
            step.group = self.ledger.group_of(step)
        step.handles = self.ledger.handled()
        stack = self._stack_of(step.asker)
        step.stack = self._stacks.setdefault(stack, stack)
        return step

    def _stack_of(self, asker: Asker) -> call_stacks.CallStack:
        if not self.is_strict:
            return ()
        return self.scopes.starter_of(asker) + call_stacks.current()

    def _hand_over(self, _pool: object, submit: Submit, work: Work) -> Future[Any]:
        """Submit work for a pool. It stays a part of its step and its branch."""

        def follow() -> Any:
            with scopes.following(scope):
                return work()

        self._has_used_pool = True
        step = self.scopes.enclosing_step
        stack = self._stack_of(self.scopes.asker())
        scope = Scope(step, is_pooled=True, stack=stack)
        branch = branches.current.get()
        context = contextvars.copy_context()
        future = submit(functools.partial(context.run, follow) if branch else follow)
        if step:
            self.losers.add_future(future, step)
        return future

    async def perform(
        self, step: Try, produce: Callable[[Try], Awaitable[BaseException | None]]
    ) -> Ending:
        """Return the stored outcome of a step, or else the one that `produce` gives it."""
        stored = step.outcome
        value = None
        try:
            error = await (self._replay(step, stored) if stored else produce(step))
            if error is None and step.outcome:
                is_in_step = self.is_strict and _is_in_function(step)
                value, error = self._read(step.outcome, is_in_step=is_in_step)
        except BaseException as raised:
            error = raised
            if not stored and isinstance(error, asyncio.CancelledError):
                self._note_cancellation(step, error)
        self.losers.forget(step)
        # A wait that has timed out keeps its name, as a step with a result does.
        has_ended = step.outcome is not None and step.outcome.failed_try is None
        self.ledger.end(step, None if has_ended else error)
        if isinstance(error, JobInterrupted) and self.lease.phase >= Phase.INTERRUPTED:
            await self._interrupt()
        return Ending(value, error)

    def _note_cancellation(self, step: Try, error: asyncio.CancelledError) -> None:
        if branches.has_lost() or self.lease.phase is Phase.LEFT:
            return
        # Also if the task has ended before its cancellation has reached the step.
        self.losers.cancel(step)
        if self.lease.phase < Phase.INTERRUPTED:
            # This takes precedence over a result that the task has not seen.
            self.ledger.add(step, error, next(self.ledger.numbers))

    async def _replay(self, step: Try, stored: Step) -> BaseException | None:
        scheduler = self.lease.scheduler
        if stored.kind == CANCELLATION:
            # Only what has cancelled the step can raise what the task has seen. That has taken no
            # longer than the run until then, unless the code has changed.
            await scheduler.sleep(float(stored.result or 0) + POLL_SECONDS)
            return asyncio.TimeoutError(f"the step {stored.name!r} was cancelled in an earlier run")
        last_end = self.ledger.last_end
        with scheduler.ticket(stored.number) as ticket:
            try:
                await scheduler.turn(ticket)
            except asyncio.CancelledError:
                # Ignore a time-out, since this outcome is stored. Accept a cancellation that
                # follows another outcome: this branch has lost a race.
                if self.lease.phase >= Phase.INTERRUPTED or self.ledger.last_end != last_end:
                    raise
                self._leave_lost_race()
                step.is_late = True
        return None

    def _read(self, outcome: Step, *, is_in_step: bool) -> Ending:
        """Return a copy of a result, so that the first run gets what later ones get."""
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
            # The task would take it for a failure of the step.
            self._decline(Objection(f"{what} can't be read: {failures.line(error)}", is_in_step))
        texts = [f"{what}: {it}" for it in dropped]
        if misfit is not None:
            texts.append(f"{what} no longer fits the class {misfit.__concoord_class__}")
        for text in texts:
            if self.is_strict:
                self._decline(Objection(text, is_in_step))
            self.warn(text)
        return Ending((outcome.note, value) if outcome.kind == ANY_SIGNAL else value)

    async def work(self, step: Try, function: Callable[[], Any]) -> BaseException | None:
        """Produce the outcome of a step by calling its function."""
        # Before the admission, since its race may end right after that.
        self.losers.steps.add(step)
        try:
            await self.admit(step)
            self._working.add(step)
            ending = await self._call(step, function)
            self._leave_lost_race()
            return await self.conclude(step, ending, {})
        finally:
            self._working.discard(step)
            self.losers.steps.discard(step)

    async def admit(self, step: Try) -> None:
        """Wait until a new step may have an effect, or end the task."""
        lease = self.lease
        await self._prepare(step)
        if self.is_strict and not self._has_read_ahead:
            # If the code does not fit the inner steps of an earlier run, no function is called.
            self._has_read_ahead = True
            for each in self.ledger.unfinished_parts():
                self._read(each, is_in_step=False)
        while lease.is_in_doubt() and lease.phase is Phase.WORKING:
            await lease.scheduler.sleep(CHECK_SECONDS)
        if lease.phase is Phase.STOPPING and not self.is_in_step:
            lease.enter(Phase.INTERRUPTED)
        # Before the check, since another thread may end the attempt right after it.
        step.has_begun = lease.phase < Phase.INTERRUPTED and not branches.has_lost()
        await self.check()

    async def conclude(
        self, step: Try, ending: bytes | BaseException, given_up: Mapping[str, int]
    ) -> BaseException | None:
        """Give a step its outcome, together with the tries that it leaves behind."""
        scheduler = self.lease.scheduler
        if not isinstance(ending, bytes) and self.ledger.is_full:
            self.warn(f"the job has no room for the failure of {step.name!r}, which may run again")
        outcome = self.ledger.add(step, ending, next(self.ledger.numbers))
        for name, nth in given_up.items():
            self.ledger.give_up(name, nth)
        with scheduler.ticket(outcome.number) as ticket:
            if isinstance(ending, bytes):
                await self.flush()
                if error := self._refused.pop(outcome.number, None):
                    self.ledger.add(step, ending := error, outcome.number)
            await scheduler.turn(ticket)
        return None if isinstance(ending, bytes) else ending

    def leave_behind(self, race: Race) -> list[Try]:
        """Stop waiting for the open tries of a race that is over, and return them."""
        tries = list(self.ledger.open)
        left = [it for it in tries if it.branch and set(it.branch.lineage) & set(race.branches)]
        for each in left:
            self.ledger.open.discard(each)
            self._working.discard(each)
            self._waiting.pop(each, None)
        return left

    async def _call(self, step: Try, function: Callable[[], Any]) -> bytes | BaseException:
        outer = _running.set(step)
        started = time.monotonic()
        try:
            with tracing.span(f"step {step.name}", "INTERNAL"), self.scopes.calling(step):
                result = function()
                if self.is_in_loop:
                    if time.monotonic() - started > BLOCKING_SECONDS:
                        self.warn(f"{step.name!r} blocks the event loop: use asyncio.to_thread")
                    result = await result if inspect.isawaitable(result) else result
            return encoded_result(f"the result of the step {step.name!r}", result)
        except (JobInterrupted, asyncio.CancelledError, GeneratorExit):
            raise
        except BaseException as error:
            return error
        finally:
            _running.reset(outer)

    async def _wait(
        self, step: Try, wait: Wait, is_over: Callable[[], Awaitable[bool]] | None = None
    ) -> None:
        if outer := self._running_step():
            text = f"{wait.name!r} waits inside the step {outer.name!r}, which then runs again"
            # Release 2.2 has noticed that only in the step's own thread.
            if _running.get() or self.ledger.strictness is Strictness.STRICT_QUEUE:
                self.object_to(text)
            else:
                self.warn(text)
        self._waiting[step] = wait
        try:
            await self._prepare(step)
            pause = min(POLL_SECONDS, (wait.seconds or math.inf) + CHECK_SECONDS)
            while not (is_over and await is_over()) and not await self._poll(step, wait):
                self.warn_of_cancelled()
                for _ in range(round(pause / CHECK_SECONDS)):
                    await self.lease.scheduler.sleep(CHECK_SECONDS)
                    has_left = self.lease.phase >= Phase.INTERRUPTED or branches.has_lost()
                    if has_left or self._may_suspend():
                        break
                pause = POLL_SECONDS
        finally:
            self._waiting.pop(step, None)

    async def _poll(self, step: Try, wait: Wait) -> Step | None:
        scheduler = self.lease.scheduler
        number = next(self.ledger.numbers)
        with scheduler.ticket(number) as ticket:
            await scheduler.turn(ticket)
            await self.flush()
            if not self._must_end():
                return await self._ask_queue(step, wait, number)
        # This waits for the running steps, so it must not hold them back with its ticket.
        return await self._interrupt()

    async def _ask_queue(self, step: Try, wait: Wait, number: int) -> Step | None:
        # No step begins while the job may be leaving.
        async with self.lease.scheduler.lock:
            may_suspend = self._may_suspend()
            self._leave_lost_race()
            step.has_begun = True
            others = [it for each, it in list(self._waiting.items()) if each is not step]
            is_optional = len(self.ledger.open) > 1
            marked = [it._replace(is_optional=is_optional) for it in (wait, *others)]
            step.outcome = await self.lease.poll(marked, number, may_suspend=may_suspend)
        return step.outcome

    def _may_suspend(self) -> bool:
        scheduler = self.lease.scheduler
        races = dict(self.races)
        if self.losers.are_working or self.losers.cancelled:
            return False
        if self.is_in_step or not (races or self.is_in_loop):
            return True
        waiting = set(self._waiting)
        if self.ledger.unsent or self.ledger.open - waiting - set(races):
            return False
        # A branch may also be busy between its steps.
        resting = {branch for it in waiting if it.branch for branch in it.branch.lineage}
        if any(it.is_over or not resting.issuperset(it.branches) for it in races.values()):
            return False
        return not isinstance(scheduler, LoopScheduler) or scheduler.is_awaited()

    async def _prepare(self, step: Try) -> None:
        """Let all branches catch up with the earlier runs, and store what the task has seen."""
        await self.let_losers_end()
        await self._let_others_catch_up(step)
        if self.ledger.unused and self.is_strict:
            await self._give_up_lead(step)
            await self._let_others_catch_up(step)
        # Only now, since a cancellation needs some turns of the loop to reach its step.
        self.warn_of_cancelled()
        self.ledger.begin_work(step)
        if unused := list(self.ledger.unused):
            self.ledger.unused.clear()
            self.object_to(
                f"the step {step.name!r} is new, but the task has skipped the stored step "
                f"{unused[0]!r}. If a time-out or a race chose the way, use job.timeout or "
                f"job.race. If you renamed the step, pass former_name={unused[0]!r}, and wrap a "
                "function that accepts that keyword in a lambda"
            )
        await self.flush()

    async def _let_others_catch_up(self, step: Try) -> None:
        scheduler = self.lease.scheduler
        with scheduler.ticket(self.ledger.last_stored + 0.5) as ticket:
            await scheduler.turn(ticket)
        if step.branch and not self.is_in_loop:
            step.branch.has_caught_up = True
            while step.branch.race.is_catching_up:
                await scheduler.sleep(CHECK_SECONDS / 10)
        self._leave_lost_race()

    async def _give_up_lead(self, step: Try) -> None:
        """Let the time pass that the stored steps have taken, and that siblings need.

        Meanwhile another branch may reach a stored step, or a time-out may come as it did before.
        """
        if self.is_in_loop:
            lead = self.ledger.saved_seconds() * 1.1 + REPLAY_LAG_SECONDS
        elif self._has_used_pool or not step.asker.is_owner:
            lead = REPLAY_LAG_SECONDS
        else:
            return
        most = min(LEAD_SECONDS_MAX, (self.time_limit or math.inf) / 2)
        for _ in range(math.ceil(min(lead, most) / CHECK_SECONDS)):
            if self.ledger.unused and self.lease.phase is Phase.WORKING:
                await self.lease.scheduler.sleep(CHECK_SECONDS)

    def object_to(self, text: str) -> None:
        """React to code that may repeat an effect, or lose a value."""
        if self.is_strict:
            step = self._running_step()
            self._decline(Objection(text, step is not None and step.kind == STEP))
        self.warn(text)

    def _decline(self, objection: Objection) -> NoReturn:
        self.objection = self.objection or objection
        self.lease.enter(Phase.INTERRUPTED)
        raise self.lease.interruption()

    async def check(self) -> None:
        """End a task that must not go on. A running step may still complete its inner steps."""
        self._leave_lost_race()
        if self._must_end():
            await self._interrupt()

    def _must_end(self) -> bool:
        limit = Phase.LEFT if self.is_in_step and not self.objection else Phase.INTERRUPTED
        return self.lease.phase >= limit

    def _leave_lost_race(self) -> None:
        if branches.has_lost():
            raise asyncio.CancelledError if self.is_in_loop else JobInterrupted(RACE_OVER)

    async def _interrupt(self) -> NoReturn:
        scheduler = self.lease.scheduler
        if not self.is_in_step:
            await self.let_steps_end()
        if isinstance(scheduler, LoopScheduler) and scheduler.is_in_child():
            # With `asyncio.wait`, the task would take this branch for one that is done.
            scheduler.cancel()
            raise asyncio.CancelledError
        raise self.lease.interruption()

    @property
    def is_in_loop(self) -> bool:
        """Whether the task is a coroutine."""
        return isinstance(self.lease.scheduler, LoopScheduler)
