"""A replay that shows whether later steps depend on failed ones.

It calls no step's function, and tells the queue nothing. The failed steps are *held*: they don't
end before the rehearsal does, and neither does a step without an outcome. What the task asks for
meanwhile is no reaction to these failures, however its threads or asyncio tasks share their news.
"""

from __future__ import annotations

import asyncio
import functools
import math
import time
from typing import TYPE_CHECKING, Any

from concoord._jobs import permits
from concoord._jobs.attempt_end import Ask, Question
from concoord._jobs.lease import JobLease, Phase
from concoord._jobs.ledger import Role, Strictness, Try
from concoord._jobs.run import CHECK_SECONDS, LEAD_SECONDS_MAX, Run

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping
    from concurrent.futures import Future

    from concoord._jobs.branches import Ending
    from concoord._jobs.patches import Submit, Work

PATIENCE_SECONDS = 2
"""A rehearsal ends if the task asks for nothing in this time, plus the duration of its run."""

PATIENCE_SECONDS_MAX = 60
"""This also limits the wait for the places that other jobs have in a pool or a semaphore."""

IDLE_SECONDS = 0.2
"""If the task asks for nothing in this time, it may be waiting for a held step with a time-out."""

CANCELLATIONS_MAX = 10
"""So many are ignored by a held step. A scope of AnyIO cancels it in each turn of the loop."""


class TrialReplay(Run):
    """Follows a run whose task has raised."""

    def __init__(self, of: Run, question: Question) -> None:
        """Take the outcomes of that run, whether they are stored or not."""
        taken = {**of.lease.taken, "outcomes": of.ledger.outcomes()}
        super().__init__(JobLease(of.lease.client, taken), of.ledger.strictness)
        self.threads = of.threads.new_part(self._hand_over)
        self.reached: set[Ask] = set()
        """What the task has asked for before it got a held failure."""
        self.delayed: set[Ask] = set()
        """The part of it that has followed an idle wait."""
        self._real_lease = of.lease
        self._question = question
        self._missing = set(question.wanted)
        self._lender = permits.Lender(
            is_strict_queue=of.ledger.strictness is Strictness.STRICT_QUEUE
        )
        self._is_closed = False
        self._idle_seconds = 0.0
        self._queued_seconds = 0.0
        least = LEAD_SECONDS_MAX if question.concerns_earlier_run else PATIENCE_SECONDS
        self._patience_seconds = min(least + of.ledger.seconds, PATIENCE_SECONDS_MAX)
        seconds_left = (of.time_limit or math.inf) - of.ledger.seconds
        self._deadline = time.monotonic() + seconds_left / 2

    async def conduct(self, call_task: Callable[[Run], Awaitable[object]]) -> None:
        """Run the task, and fill `reached`."""
        with self._lender.watching():
            try:
                await call_task(self)
                await self.let_steps_end()
                if self.lease.phase is Phase.LEFT:  # the loop ends, so the answer is incomplete
                    self._real_lease.enter(Phase.LEFT)
            finally:
                self._is_closed = True
                self.lease.enter(Phase.LEFT)

    @property
    def is_over(self) -> bool:
        """Whether the held steps are released."""
        has_left = self._real_lease.phase is Phase.LEFT or self.lease.phase is not Phase.WORKING
        return self._is_closed or has_left or self._lender.is_misleading or not self._missing

    @property
    def is_working(self) -> bool:
        """Whether siblings may still reach steps, even if the task itself has ended."""
        return self._lender.holds_steps and not self.is_over

    def end(self) -> bool:
        """Let the siblings go on."""
        return False

    def warn(self, text: str) -> None:
        """Do nothing, since the real run has warned."""

    async def begin(
        self, name: str, kind: str, former_name: str | None, role: Role = Role.PLAIN
    ) -> Try:
        """Note that the task has reached a step."""
        step = await super().begin(name, kind, former_name, role)
        if not self.is_over:
            asks = {Ask(it, step.nth) for it in step.names}
            self.reached.update(asks)
            if self.delayed or self._idle_seconds >= IDLE_SECONDS:
                self.delayed.update(asks)
            self._missing.difference_update(asks)
            self._idle_seconds = 0
            self._queued_seconds = 0
        return step

    async def perform(
        self, step: Try, produce: Callable[[Try], Awaitable[BaseException | None]]
    ) -> Ending:
        """Replay a step, or hold it. A race is entered if the question is about its branches."""
        if step.outcome and step.outcome.key not in self._question.held:
            return await super().perform(step, produce)
        if step.name in self._question.races:
            await produce(step)
        await self._hold()
        if self.is_in_loop:
            self.lease.enter(Phase.INTERRUPTED)
            await self._interrupt()
        if step.outcome is None:
            raise self.lease.interruption()
        # Threads can't be cancelled, and one may be waiting for the news of this failure.
        return await super().perform(step, produce)

    async def admit(self, step: Try) -> None:
        """Let a race begin."""

    async def conclude(
        self, step: Try, ending: bytes | BaseException, given_up: Mapping[str, int]
    ) -> None:
        """Keep the end of a race from the task."""

    async def _hold(self) -> None:
        if not self.is_over:
            self._lender.hold()
        cancellations = 0
        while not self.is_over:
            try:
                # One held step watches for all.
                async with self.lease.scheduler.lock:
                    await self._watch()
            except asyncio.CancelledError:
                # The task might treat a time-out like the failure.
                cancellations += 1
                if cancellations > CANCELLATIONS_MAX:
                    self._is_closed = True
        self._lender.end()

    async def _watch(self) -> None:
        while not self.is_over:
            await self.lease.scheduler.sleep(CHECK_SECONDS)
            self._lender.unblock()
            # Unlike a clock, these stand still while the process does.
            if self._lender.waits_for_others and self._queued_seconds < PATIENCE_SECONDS_MAX:
                self._queued_seconds += CHECK_SECONDS
            else:
                self._idle_seconds += CHECK_SECONDS
            if self._idle_seconds > self._patience_seconds or time.monotonic() > self._deadline:
                self._is_closed = True

    def _hand_over(self, pool: object, submit: Submit, work: Work) -> Future[Any]:
        return super()._hand_over(pool, functools.partial(self._lender.submit, pool, submit), work)
