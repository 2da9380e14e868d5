"""Runs the tests of faults that release 2.0 has against that release, where each must fail.

Run it with the Python of 2.0, and give it a folder that has pytest. See `scripts/test-from-2.0`.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

TESTS = Path(__file__).parents[1]


class Judge:
    """A plugin for pytest. A fault is shown if a case of its test fails with the listed text."""

    def __init__(self, table: str) -> None:
        self.unshown = dict(re.findall(r"^(\w\S*) +(.+)", table, re.MULTILINE))
        self.skipped: list[str] = []

    def pytest_runtest_logreport(self, report) -> None:
        test = re.sub(r".*/tests/|\[.*|@.*", "", report.nodeid)
        if report.skipped and self.unshown.pop(test, None):
            self.skipped.append(test)
        # An error in a fixture shows nothing.
        if report.when == "call" and report.failed and test in self.unshown:
            error = "\n".join(re.findall(r"^E .*", report.longreprtext, re.MULTILINE))
            if self.unshown[test] in error:
                del self.unshown[test]


def main(tools: str, *options: str) -> int:
    # After the folders of this Python, which has the package of 2.0.
    sys.path.append(tools)
    import pytest

    judge = Judge((TESTS / "released/faults_of_2_0.txt").read_text())
    tests = [f"{TESTS}/{test}" for test in judge.unshown]
    # A test that fails may leave files open.
    quiet = ["-q", "--no-summary", "-p", "no:unraisableexception"]
    pytest.main(["-m", "", *quiet, *options, *tests], [judge])
    for test, text in judge.unshown.items():
        print(f"{test} has not failed with: {text}")
    shown = len(tests) - len(judge.unshown) - len(judge.skipped)
    print(f"{shown} of {len(tests)} tests fail as they should. Skipped: {judge.skipped}")
    return bool(judge.unshown)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
