"""Reads the failed tries that `job.step_with` of releases 2.3 and 2.4 has stored.

These releases store each failed try as a failure of its own, whose `tries` is 0, and the pause
after it as a sleep. Only the last of these failures has reached the task.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from concoord._jobs.run import failures
from concoord.exception import FatalJobError
from concoord.object._jobterms import FAILURE, SLEEP

if TYPE_CHECKING:
    from collections.abc import Mapping

    from concoord.object._jobterms import Step

PAUSE_NAME = re.compile(r" \((pause|again) \d+\)$")
"""The end of the name of a sleep that the worker has added by itself."""

ATTEMPTS = 3
"""The default of `job.step_with` in these releases."""


class _Ask(Protocol):
    outcome: Step | None
    nth: int
    tries: int


A_contra = TypeVar("A_contra", bound=_Ask, contravariant=True)


class _Ledger(Protocol[A_contra]):
    stored: list[Step]

    def look_up(self, ask: A_contra) -> None: ...


def is_pause(step: Step) -> bool:
    """Return whether a stored outcome is a sleep for which no task asks."""
    return step.kind == SLEEP and PAUSE_NAME.search(step.name) is not None


def is_failure(outcome: Step | None) -> bool:
    """Return whether these releases have stored this failure. Any thread may reuse its name."""
    return outcome is not None and outcome.nth is not None and not outcome.tries


def skip_failed_tries(
    step: A_contra, options: Mapping[str, Any] | None, waits: list[str], ledger: _Ledger[A_contra]
) -> None:
    """Advance a step past the failures that its task has never seen, and count them as tries.

    `options` are those of `job.step_with`, or None for `job.step`. `waits` has the names of the
    job's waits that have begun, and have no outcome.
    """
    attempts = 1 if options is None else options.get("attempts", ATTEMPTS)
    used = 0
    while (failure := step.outcome) and failure.kind == FAILURE and not failure.tries:
        later = [it.name for it in ledger.stored if it.number > failure.number]
        if not any(it.endswith(f" (pause {failure.number})") for it in (*later, *waits)):
            # There is no sleep with `backoff=0`, or inside another step.
            has_gone_on = bool(later) and failure.name not in later
            if has_gone_on or used + 1 >= attempts or _ends_tries(failure):
                break
        used += 1
        step.nth += 1
        ledger.look_up(step)
    step.tries = max(step.tries, used)


def _ends_tries(failure: Step) -> bool:
    try:
        error = failures.load(failure)
    except Exception:
        return True  # the replay reports that
    return isinstance(error, FatalJobError) or not isinstance(error, Exception)
