"""A step with retries of its own. Each failure is stored, and each pause is a sleep of the job.

For its inner steps, each try is like an attempt: results are replayed, and what has failed it runs
again.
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
        """Check them."""
        check_number("attempts", self.attempts, 1, STEPS_MAX)
        check_number("backoff", self.backoff)
        check_number("max_backoff", self.max_backoff)

    async def step(
        self, run: Run, name: str, former_name: str | None, function: Callable[[], Any]
    ) -> Ending:
        """Return the first result, or the last exception."""
        role = Role.DURABLE
        used = 0
        while True:
            run.lease.require_new_class("job.step_with")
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
        longest = min(self.backoff * 2 ** min(used - 1, 64), self.max_backoff)
        seconds = longest * random.uniform(0.5, 1)  # noqa: S311 - no secret
        if not seconds:
            return None
        if run.is_in_step:
            await run.lease.scheduler.sleep(seconds)
            return None
        # A sleep is never forgotten, so the tries of a later attempt need other names.
        name = f"{failure.name.rpartition('/')[2][:40]} (pause {failure.number})"
        return await run.wait(Wait(name, SLEEP, seconds), Role.IMPLIED)
