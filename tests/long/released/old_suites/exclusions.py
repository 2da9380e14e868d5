"""Reads `exclusions.txt`, and applies it to the tests of a release."""

from __future__ import annotations

import enum
import fnmatch
from dataclasses import dataclass
from pathlib import Path

from long.released.old_suites.tree import RELEASES

FILE = Path(__file__).parents[1] / "exclusions.txt"


class Kind(enum.Enum):
    """The only reasons for which an old test need not pass."""

    PRIVATE = "private"
    WORDING = "wording"
    CORRECTED = "corrected"
    ALLOWED = "allowed"


@dataclass
class Exclusions:
    """Those of one release. Each must match something."""

    patterns: list[str]
    cases: list[str]
    """The patterns that end in `[CASE]`. `old_conftest.py` applies them."""

    @classmethod
    def parse(cls, text: str, release: str) -> Exclusions:
        patterns, releases = [], []
        for line in text.splitlines():
            if not line or line.startswith("#"):
                continue
            if not line.startswith(" "):
                head, _, reason = line.partition(": ")
                *releases, kind = head.split()
                Kind(kind)
                assert releases, f"no release: {line}"
                assert set(releases) <= set(RELEASES), f"unknown release: {line}"
                assert reason, f"no reason: {line}"
                continue
            assert all(".py::" in it or ".rs::" in it for it in line.split()), f"no test: {line}"
            if release in releases:
                patterns += line.split()
        cases = [it for it in patterns if it.endswith("]")]
        return cls([it for it in patterns if it not in cases], cases)

    def remaining(self, tests: list[str], suffix: str) -> list[str]:
        """Return the tests that are not excluded, given all of the files with that suffix."""
        patterns = self.patterns + [it.partition("[")[0] for it in self.cases]
        idle = [it for it in patterns if f"{suffix}::" in it and not matching(tests, [it])]
        assert not idle, f"each of these exclusions matches nothing: {idle}"
        excluded = set(matching(tests, self.patterns))
        return [each for each in tests if each not in excluded]


def matching(tests: list[str], patterns: list[str]) -> list[str]:
    """Return the tests, each as `FOLDER/FILE::NAME`, that match a pattern without the folder."""
    return [it for it in tests if any(fnmatch.fnmatch(it, f"*/{each}") for each in patterns)]
