"""`job.step_with`: a step that is retried without using up an attempt of the job.

Each failed try is stored, and each pause between two tries is a `job.sleep`. So the job can leave
its worker during a pause, and a later run continues with the next try.

If the step's function has inner steps, each try treats them as a new attempt would: their results
are replayed, and the inner steps whose failures ended the previous try run again.
"""

from __future__ import annotations

import dataclasses
import random
from typing import TYPE_CHECKING, Any

from concoord._jobs import attempt_end, call_stacks
from concoord._jobs.ledger import Role
from concoord.exception import FatalJobError
from concoord.object._jobterms import FAILURE, SLEEP, STEP, STEPS_MAX, Wait, check_number

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._jobs.branches import Ending
    from concoord._jobs.run import Run
    from concoord.object._jobterms import Step


@dataclasses.dataclass(frozen=True)
class Retries:
    """The options of `job.step_with`."""

    attempts: int
    backoff: float
    max_backoff: float

    def __post_init__(self) -> None:
        """Raise an error if an option is out of range."""
        check_number("attempts", self.attempts, 1, STEPS_MAX)
        check_number("backoff", self.backoff)
        check_number("max_backoff", self.max_backoff)

    async def step(
        self, run: Run, name: str, former_name: str | None, function: Callable[[], Any]
    ) -> Ending:
        """Try the step until it succeeds or has no tries left.

        Return its result or last exception.
        """
        role = Role.DURABLE
        used = 0
        while True:
            step = await run.begin(name, STEP, former_name, role)
            step.function = call_stacks.identity(function)
            ending = await run.perform(step, lambda it: run.work(it, function))
            used += 1
            failure = step.outcome
            if used == self.attempts or not failure or failure.kind != FAILURE:
                return ending
            if isinstance(ending.error, FatalJobError) or not isinstance(ending.error, Exception):
                return ending
            inner = attempt_end.judge_try(run.ledger, step, ending.error)
            if inner.warning:
                run.warn(inner.warning)
            run.ledger.hide(step, inner.repeated)
            role = Role.IMPLIED
            if (paused := await self._pause(run, failure, used)) and paused.error:
                return paused

    async def _pause(self, run: Run, failure: Step, used: int) -> Ending | None:
        """Wait before the next try. Inside another step's function, the job stays on its worker."""
        longest = min(self.backoff * 2 ** min(used - 1, 64), self.max_backoff)
        seconds = longest * random.uniform(0.5, 1)  # noqa: S311 - no secret
        if not seconds:
            return None
        if run.is_in_step:
            await run.lease.scheduler.sleep(seconds)
            return None
        # A finished sleep stays stored even when the queue forgets the failures. The failure's
        # number makes the name unique, so the tries of a later attempt pause again.
        name = f"{failure.name.rpartition('/')[2][:40]} (pause {failure.number})"
        return await run.wait(Wait(name, SLEEP, seconds), Role.IMPLIED)
