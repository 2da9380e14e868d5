"""A trial replay: an extra run of a failed task that shows which steps depend on its failures.

Suppose that a task runs `ship` and `mail` concurrently. `ship` fails, `mail` begins afterwards, and
the task raises. `mail` may be unrelated, or it may be an apology that some shared flag has
triggered. The order of the steps does not tell which.

So the worker calls the task once more, and replays the known outcomes. But `ship` is *held*: it
neither returns nor raises until the trial replay is over. If the task still asks for `mail`, then
`mail` does not depend on the failure. This works however the task's threads or asyncio tasks
communicate. Steps without an outcome are held, too, so a trial replay calls no step's function. It
also sends nothing to the queue.

The trial replay is over when the task has reached all steps in question, or has asked for no step
for `PATIENCE_SECONDS`. `attempt_end.py` then treats the steps that were not reached as reactions.

A held step may occupy a permit of a semaphore or a thread of a pool, for which an independent step
waits. `permits.py` solves that problem.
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
"""A trial replay ends if it reaches no step for this long, plus the failed run's duration."""

PATIENCE_SECONDS_MAX = 60
"""The upper limit of that time, and of a wait for a pool or a semaphore that other jobs occupy."""

IDLE_SECONDS = 0.2
"""After this long without a step, later steps count as *delayed*: they may follow a time-out."""

CANCELLATIONS_MAX = 10
"""A held step ignores this many cancellations. One more ends the trial replay.

A held step is a step that the trial replay keeps from returning or raising.

A limit is needed because a cancel scope of AnyIO cancels again in each iteration of the event loop.
"""


class TrialReplay(Run):
    """A run without effects, which the worker starts after the task has raised in a real run."""

    def __init__(self, of: Run, question: Question) -> None:
        """Prepare to replay all outcomes of the real run `of`, including those not yet stored."""
        taken = {**of.lease.taken, "outcomes": of.ledger.outcomes()}
        super().__init__(JobLease(of.lease.client, taken), of.ledger.strictness)
        self.threads = of.threads.new_part(self._hand_over)
        self.reached: set[Ask] = set()
        """The steps that the task asked for while the failures were still held back."""
        self.delayed: set[Ask] = set()
        """The reached steps that came after a pause of at least `IDLE_SECONDS`."""
        self._real_lease = of.lease
        self._question = question
        self._missing = set(question.wanted)
        """The steps that the trial replay is to check, and that the task has not yet reached."""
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
        """Call the task, and fill `reached` and `delayed`."""
        with self._lender.watching():
            try:
                await call_task(self)
                await self.let_steps_end()
                # The event loop is shutting down, so the answer is incomplete. The real run must
                # not report a decision that is based on it.
                if self.lease.phase is Phase.LEFT:
                    self._real_lease.enter(Phase.LEFT)
            finally:
                self._is_closed = True
                self.lease.enter(Phase.LEFT)

    @property
    def is_over(self) -> bool:
        """Whether the trial replay has ended, so that steps are no longer kept from ending."""
        has_left = self._real_lease.phase is Phase.LEFT or self.lease.phase is not Phase.WORKING
        return self._is_closed or has_left or self._lender.is_misleading or not self._missing

    @property
    def is_working(self) -> bool:
        """Whether the task's children may still reach steps, even if the task has ended."""
        return self._lender.holds_steps and not self.is_over

    def end(self) -> bool:
        """Ignore the end of the task: its threads and asyncio tasks may still reach steps."""
        return False

    def warn(self, text: str) -> None:
        """Do nothing, because the real run has already given the warnings."""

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
        """Replay a step's outcome, or hold the step: block it until the trial replay is over.

        A step is held if it has no outcome, or if it is one of the failures that the question is
        about.

        A held race still runs its branches if the question is about steps inside the race.
        """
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
        # The trial replay is over, and the held step now raises its failure. Threads can't be
        # cancelled, and a thread that waits for the failure's handler would otherwise block
        # forever.
        return await super().perform(step, produce)

    async def admit(self, step: Try) -> None:
        """Let a race begin at once.

        No other step gets here, because no step's function is called.
        """

    async def conclude(
        self, step: Try, ending: bytes | BaseException, given_up: Mapping[str, int]
    ) -> None:
        """Drop the outcome of a race, so that nothing is stored and the race stays blocked."""

    async def _hold(self) -> None:
        """Block the calling step until the trial replay is over."""
        if not self.is_over:
            self._lender.hold()
        cancellations = 0
        while not self.is_over:
            try:
                # Only the held step that has the lock runs `_watch`, so idle time counts once.
                async with self.lease.scheduler.lock:
                    await self._watch()
            except asyncio.CancelledError:
                # Stay held. The cancellation may be a time-out, and the task might react to a
                # time-out as it did to the failure.
                cancellations += 1
                if cancellations > CANCELLATIONS_MAX:
                    self._is_closed = True
        self._lender.end()

    async def _watch(self) -> None:
        """Lend the permits of held steps, and end the trial replay when its time is up.

        A held step is blocked until the trial replay ends. To lend its permits lets other steps use
        its places in semaphores and thread pools.
        """
        while not self.is_over:
            await self.lease.scheduler.sleep(CHECK_SECONDS)
            self._lender.unblock()
            # Add up the pauses instead of reading a clock. Then a process that was suspended for a
            # while does not end the trial replay too early.
            if self._lender.waits_for_others and self._queued_seconds < PATIENCE_SECONDS_MAX:
                self._queued_seconds += CHECK_SECONDS
            else:
                self._idle_seconds += CHECK_SECONDS
            if self._idle_seconds > self._patience_seconds or time.monotonic() > self._deadline:
                self._is_closed = True

    def _hand_over(self, pool: object, submit: Submit, work: Work) -> Future[Any]:
        return super()._hand_over(pool, functools.partial(self._lender.submit, pool, submit), work)
