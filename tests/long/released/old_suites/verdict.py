"""Decides whether the tests of a release have passed."""

from __future__ import annotations

import enum
from typing import Protocol

from long.released.old_suites.tree import PROCESSES

SKIPPED_SHARE_MAX = 0.02
REPEATED_MAX = 20
"""More failures than these are not due to a busy machine."""


class Outcome(enum.Enum):
    PASSED = "passed"
    SKIPPED = "skipped"
    FAILED = "failed"


class Suite(Protocol):
    def run(self, tests: list[str], processes: int) -> tuple[dict[str, Outcome], str]:
        """Return the outcomes of the tests that have ended, and the output."""


def check(suite: Suite, tests: list[str], processes: int = PROCESSES) -> None:
    """Run tests. Some have tight time limits, so one that fails beside others runs again alone."""
    assert tests, "no test is selected"
    outcomes = dict.fromkeys(tests, Outcome.FAILED)

    def having(outcome: Outcome) -> list[str]:
        return [test for test, it in outcomes.items() if it is outcome]

    ended, output = suite.run(tests, processes)
    outcomes |= ended
    if processes > 1 and 0 < len(failed := having(Outcome.FAILED)) <= REPEATED_MAX:
        print("\nThese run again, alone:", *failed, sep="\n  ")
        ended, output = suite.run(failed, 1)
        outcomes |= ended
    failed, skipped = having(Outcome.FAILED), having(Outcome.SKIPPED)
    print(f"\n{len(having(Outcome.PASSED))} passed, {len(skipped)} skipped", *skipped, sep="\n  ")
    assert not failed, "\n".join([output, "These old tests fail:", *failed])
    assert len(skipped) <= SKIPPED_SHARE_MAX * len(tests), (
        "too many old tests are skipped: run them as root, after `scripts/setup test long`"
    )
