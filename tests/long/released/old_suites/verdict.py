"""Decides whether the tests of a release have passed."""

from __future__ import annotations

import enum
import os
from typing import Protocol

from long.released.old_suites.tree import PROCESSES
from support.needs import SKIPPED_VARIABLE

SKIPPED_SHARE_MAX = 0.02


class Outcome(enum.Enum):
    PASSED = "passed"
    SKIPPED = "skipped"
    FAILED = "failed"


class Suite(Protocol):
    def run(self, tests: list[str], processes: int) -> tuple[dict[str, Outcome], str]:
        """Return the outcomes of the tests that have ended, and the output."""


def check(suite: Suite, tests: list[str], processes: int = PROCESSES) -> None:
    """Run tests once. One that reports no outcome has failed."""
    assert tests, "no test is selected"
    ended, output = suite.run(tests, processes)
    outcomes = dict.fromkeys(tests, Outcome.FAILED) | ended

    def having(outcome: Outcome) -> list[str]:
        return [test for test, it in outcomes.items() if it is outcome]

    failed, skipped = having(Outcome.FAILED), having(Outcome.SKIPPED)
    print(f"\n{len(having(Outcome.PASSED))} passed, {len(skipped)} skipped", *skipped, sep="\n  ")
    assert not failed, "\n".join([output, "These old tests fail:", *failed])
    assert len(skipped) <= SKIPPED_SHARE_MAX * len(tests), (
        "too many old tests are skipped: run them as root, after `scripts/setup test long`"
    )
    if path := os.environ.get(SKIPPED_VARIABLE):
        with open(path, "a") as listed:
            listed.writelines(f"skipped in an old release\t{each}\n" for each in skipped)
