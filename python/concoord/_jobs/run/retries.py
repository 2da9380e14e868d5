"""Decides whether a step whose function has raised an exception tries again, and when.

The next try calls the function anew, and replays the outcomes of its inner steps. So the final
failure of an inner step would only come again, and is final for the outer step, too.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._jobs.run import failures

if TYPE_CHECKING:
    from collections.abc import Mapping

    from concoord._jobs.run.ledger import Ask, Ledger

ATTEMPTS_MIN = 3
"""Unless it is given `attempts`, `job.step_with` has at least so many, whatever its task has."""


class Retries(NamedTuple):
    """How often a step calls its function, and the seconds between these tries."""

    attempts: int
    backoff: float
    max_backoff: float

    def with_options(self, options: Mapping[str, Any]) -> Retries:
        """Return the retries of a step of this task, given the options of `job.step_with`."""
        return self._replace(attempts=max(self.attempts, ATTEMPTS_MIN))._replace(**options)

    def pause_after(self, tries: int) -> float:
        """Return the seconds to wait after so many failed tries."""
        longest: float = min(self.backoff * 2 ** min(tries - 1, 64), self.max_backoff)
        return longest * random.uniform(0.5, 1)  # noqa: S311 - no secret


def prepare_next(ledger: Ledger, step: Ask, error: BaseException) -> bool:
    """Return whether another try follows the one that has raised `error`.

    If so, that try also repeats the inner steps that were only cut short, by a cancellation or
    by a `job.timeout` inside the step, unless another step has begun since.
    """
    if step.tries + 1 >= step.attempts or step.has_timed_out:
        return False
    if isinstance(error, KeyboardInterrupt) or failures.is_fatal(error):
        return False
    cut_short = [
        it
        for it in ledger.parts_of(step)
        if (it.is_cancelled or (it.has_timed_out and not step.is_race)) and ledger.is_unanswered(it)
    ]
    # The function may also have raised the failure of a step that it has handed to a pool.
    if any(it.asked > step.began and it not in cut_short for it in ledger.culprits(error)):
        return False
    for each in cut_short:
        ledger.give_up(each.name, each.nth)
    return True
