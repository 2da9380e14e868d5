"""Reads the failed tries that `job.step_with` of releases 2.3 and 2.4 has stored.

These releases store each failed try as a failure of its own, whose `tries` is 0, and the pause
after it as a sleep. Only the last of these failures has reached the task.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Protocol, TypeVar

from concoord._jobs.run import failures
from concoord.exception import FatalJobError
from concoord.object._jobterms import FAILURE, SLEEP

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord.object._jobterms import Step

PAUSE_NAME = re.compile(r" \((pause|again) \d+\)$")
"""The end of the name of a sleep that the worker has added by itself."""


class _Ask(Protocol):
    outcome: Step | None
    nth: int
    tries: int


A = TypeVar("A", bound=_Ask)


def is_pause(step: Step) -> bool:
    """Return whether a stored outcome is a sleep for which no task asks."""
    return step.kind == SLEEP and PAUSE_NAME.search(step.name) is not None


def skip_failed_tries(
    step: A, attempts: int, stored: list[Step], look_up: Callable[[A], None]
) -> None:
    """Advance a step past the failures that its task has never seen, and count them as tries.

    `attempts` is the option of `job.step_with`, or 1 for `job.step`.
    """
    used = 0
    while (failure := step.outcome) and failure.kind == FAILURE and not failure.tries:
        later = [it.name for it in stored if it.number > failure.number]
        if not any(it.endswith(f" (pause {failure.number})") for it in later):
            # There is no sleep with `backoff=0`, or inside another step.
            has_gone_on = bool(later) and failure.name not in later
            if has_gone_on or used + 1 >= attempts or _ends_tries(failure):
                break
        used += 1
        step.nth += 1
        look_up(step)
    step.tries = max(step.tries, used)


def _ends_tries(failure: Step) -> bool:
    try:
        error = failures.load(failure)
    except Exception:
        return True  # the replay reports that
    return isinstance(error, FatalJobError) or not isinstance(error, Exception)
