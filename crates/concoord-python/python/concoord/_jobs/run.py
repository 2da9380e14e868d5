"""One run of a task: from its first line until it returns, raises, or has to wait.

A job never takes two ways, because of one rule: **before a step or a wait begins, each outcome that
the task has seen is stored.**

Threads and asyncio share these coroutines. They return the exception of a step instead of raising
it, since a coroutine would turn a `StopIteration` into another error.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import hashlib
import inspect
import time
from typing import TYPE_CHECKING, Any, NoReturn

from concoord._client import tracing
from concoord._jobs import failures
from concoord._jobs.lease import JobLease, Phase, log
from concoord._jobs.ledger import Ledger, Try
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
    SIGNAL,
    STEP,
    WARNINGS_MAX,
    Outcome,
    Step,
    Wait,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

Ending = tuple[Any, BaseException | None]
"""What a step returns, or what it raises."""

GLANCE_SECONDS = 0.02
"""How often a branch looks whether the other ones have come to rest."""

POLL_SECONDS = 1
"""How often a wait asks the queue while other steps keep its job on the worker."""

BLOCKING_SECONDS = 1

current: contextvars.ContextVar[Run | None] = contextvars.ContextVar("run", default=None)
_running: contextvars.ContextVar[Try | None] = contextvars.ContextVar("step", default=None)


class Run:
    """Performs the steps and waits of a task."""

    def __init__(self, lease: JobLease, *, is_strict: bool = False) -> None:
        """Begin with the stored outcomes."""
        self.lease, self.ledger = lease, Ledger(lease.taken["task"], lease.stored())
        self.is_strict = is_strict
        self.objection: str | None = None
        """Why the job needs a worker with other code."""
        self.blocked_by: list[str] = []
        """The jobs of this queue for which the task waits without giving up its worker."""
        self._working: set[Try] = set()
        self._waiting: dict[Try, Wait] = {}
        self._warnings: list[str] = []
        self._warnings_sent = 0
        self._refused: dict[int, FatalJobError] = {}
        self._ended_in: Phase | None = None

    def step_key(self) -> str:
        """Return the idempotency key of the running step. A new name does not change it."""
        if (step := _running.get()) is None:
            message = "job.step_key exists only inside a step: read it in the function of the step"
            raise RuntimeError(message)
        text = f"{self.lease.taken['identity']}\n{step.former_name or step.name}"
        return hashlib.sha256(text.encode()).hexdigest()[:32]

    async def step(self, name: str, former_name: str | None, function: Callable[[], Any]) -> Ending:
        """Call a function, unless the step has an outcome."""
        return await self._perform(name, STEP, former_name, lambda it: self._work(it, function))

    async def wait(self, wait: Wait) -> Ending:
        """Sleep, or wait for signals."""
        wait.checked()
        return await self._perform(
            wait.name, wait.kind, wait.former_name, lambda it: self._wait(it, wait)
        )

    async def results(self, name: str, ids: list[str], *, return_exceptions: bool) -> Ending:
        """Wait for other jobs. Their results are then stored like that of a step."""
        outcomes: list[Outcome] = []

        async def have_ended() -> bool:
            outcomes.clear()
            while left := ids[len(outcomes) : len(outcomes) + COUNT_MAX]:
                outcomes.extend(await self.lease.follow(name, left))
            return all(it[0] in (None, *FINISHED) for it in outcomes)

        def values() -> list[Any]:
            pairs = zip(ids, outcomes, strict=True)
            with dropped_values.collecting() as dropped:
                found = [value_of(*it, returns_error=return_exceptions) for it in pairs]
            for text in dropped:
                self.object_to(f"a result for {name!r}: {text}")
            return found

        async def collect(step: Try) -> BaseException | None:
            await self._wait(step, Wait(name, CHILDREN), have_ended)
            return await self._work(step, values)

        return await self._perform(name, CHILDREN, None, collect)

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
            await self.lease.scheduler.sleep(GLANCE_SECONDS)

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

    async def _perform(
        self,
        name: str,
        kind: str,
        former_name: str | None,
        produce: Callable[[Try], Awaitable[BaseException | None]],
    ) -> Ending:
        await self._check()
        step = self.ledger.begin(name, kind, former_name)
        stored, value = step.outcome, None
        try:
            error = await (self._replay(step, stored) if stored else produce(step))
            if error is None and step.outcome:
                value, error = self._read(step.outcome)
        except BaseException as raised:
            error = raised
            # This takes precedence over a result that the task has not seen.
            is_new = not stored and self.lease.phase < Phase.INTERRUPTED
            if is_new and isinstance(error, asyncio.CancelledError):
                self.ledger.add(step, error, next(self.ledger.numbers))
        # A wait that has timed out keeps its name, as a step with a result does.
        has_ended = step.outcome is not None and step.outcome.failed_try is None
        self.ledger.end(step, None if has_ended else error)
        if isinstance(error, JobInterrupted) and self.lease.phase >= Phase.INTERRUPTED:
            await self._interrupt()
        return value, error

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
                step.is_late = True
        return None

    def _read(self, outcome: Step) -> Ending:
        """Return a copy of a result, so that the first run gets what later ones get."""
        if outcome.result is None:
            # `StoredJob.retry` recognizes this text.
            missed = TimeoutError(f"the signal {outcome.name!r} has not come in time")
            return None, missed if outcome.kind in (SIGNAL, ANY_SIGNAL) else None
        what = f"the result of {outcome.name!r}"
        try:
            if outcome.kind == FAILURE:
                return None, failures.load(outcome.result)
            with dropped_values.collecting() as dropped:
                value, misfit = read_stored(outcome.result)
        except Exception as error:
            # The task would take it for a failure of the step.
            self._decline(f"{what} can't be read: {failures.line(error)}")
        for text in dropped:
            self.object_to(f"{what}: {text}")
        if misfit:
            self.object_to(f"{what} no longer fits the class {misfit}")
        return (outcome.note, value) if outcome.kind == ANY_SIGNAL else value, None

    async def _work(self, step: Try, function: Callable[[], Any]) -> BaseException | None:
        lease, scheduler = self.lease, self.lease.scheduler
        await self._prepare(step)
        while lease.is_in_doubt() and lease.phase is Phase.WORKING:
            await scheduler.sleep(GLANCE_SECONDS)
        if lease.phase is Phase.STOPPING and _running.get() is None:
            lease.enter(Phase.INTERRUPTED)
        await self._check()
        self._working.add(step)
        try:
            ending = await self._call(step, function)
            outcome = self.ledger.add(step, ending, next(self.ledger.numbers))
            with scheduler.ticket(outcome.number) as ticket:
                if isinstance(ending, bytes):
                    await self.flush()
                    if error := self._refused.pop(outcome.number, None):
                        self.ledger.add(step, ending := error, outcome.number)
                await scheduler.turn(ticket)
        finally:
            self._working.discard(step)
        return None if isinstance(ending, bytes) else ending

    async def _call(self, step: Try, function: Callable[[], Any]) -> bytes | BaseException:
        outer, started = _running.set(step), time.monotonic()
        try:
            with tracing.span(f"step {step.name}", "INTERNAL"):
                result = function()
                if isinstance(self.lease.scheduler, LoopScheduler):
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
        if outer := _running.get():
            self.object_to(
                f"{wait.name!r} waits inside the step {outer.name!r}, which then runs again"
            )
        self._waiting[step] = wait
        try:
            await self._prepare(step)
            while not (is_over and await is_over()) and not await self._poll(step):
                for _ in range(round(POLL_SECONDS / GLANCE_SECONDS)):
                    await self.lease.scheduler.sleep(GLANCE_SECONDS)
                    if self._may_suspend() or self.lease.phase >= Phase.INTERRUPTED:
                        break
        finally:
            del self._waiting[step]

    async def _poll(self, step: Try) -> Step | None:
        scheduler, number = self.lease.scheduler, next(self.ledger.numbers)
        with scheduler.ticket(number) as ticket:
            await scheduler.turn(ticket)
            await self.flush()
            await self._check()
            # No step begins while the job may be leaving.
            async with scheduler.lock:
                others = dict(self._waiting)
                waits = others.pop(step), *others.values()
                marked = [it._replace(is_optional=len(self.ledger.open) > 1) for it in waits]
                step.outcome = await self.lease.poll(
                    marked, number, may_suspend=self._may_suspend()
                )
        return step.outcome

    def _may_suspend(self) -> bool:
        scheduler = self.lease.scheduler
        if not isinstance(scheduler, LoopScheduler) or _running.get():
            return True
        is_idle = len(self.ledger.open) == len(self._waiting) and not self.ledger.unsent
        return is_idle and scheduler.is_awaited()

    async def _prepare(self, step: Try) -> None:
        """Let all branches catch up with the earlier runs, and store what the task has seen."""
        with self.lease.scheduler.ticket(self.ledger.last_stored + 0.5) as ticket:
            await self.lease.scheduler.turn(ticket)
            self.ledger.begin_work(step)
        if unused := list(self.ledger.unused):
            self.ledger.unused.clear()
            self.object_to(
                f"the step {step.name!r} is new, but the task has skipped the stored step "
                f"{unused[0]!r}. If you renamed it, pass former_name={unused[0]!r}. If the step's "
                "function accepts that keyword, wrap the function in a lambda"
            )
        await self.flush()

    def object_to(self, text: str) -> None:
        """React to code that may repeat an effect, or lose a value."""
        if self.is_strict:
            self._decline(text)
        self.warn(text)

    def _decline(self, objection: str) -> NoReturn:
        self.objection = objection
        self.lease.enter(Phase.INTERRUPTED)
        raise self.lease.interruption()

    async def _check(self) -> None:
        """End a task that must not go on. A running step may still complete its inner steps."""
        limit = Phase.LEFT if _running.get() and not self.objection else Phase.INTERRUPTED
        if self.lease.phase >= limit:
            await self._interrupt()

    async def _interrupt(self) -> NoReturn:
        scheduler = self.lease.scheduler
        if _running.get() is None:
            await self.let_steps_end()
        if isinstance(scheduler, LoopScheduler) and scheduler.is_in_branch():
            # With `asyncio.wait`, the task would take this branch for one that is done.
            scheduler.cancel()
            raise asyncio.CancelledError
        raise self.lease.interruption()
