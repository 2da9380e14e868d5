"""Reads `exclusions.txt`, and applies it to the files and the tests of a release."""

from __future__ import annotations

import enum
import fnmatch
from dataclasses import dataclass, field
from pathlib import Path

from long.released.old_suites.tree import RELEASES

FILE = Path(__file__).parents[1] / "exclusions.txt"


class Kind(enum.Enum):
    """The only reasons for which an old test need not pass as it is."""

    PRIVATE = "private"
    WORDING = "wording"
    CORRECTED = "corrected"


@dataclass
class Exclusions:
    """Those of one release. Each must match something."""

    files: list[str] = field(default_factory=list)
    tests: list[str] = field(default_factory=list)
    edits: list[tuple[str, str, str]] = field(default_factory=list)

    @classmethod
    def parse(cls, text: str, release: str) -> Exclusions:
        found, releases = cls(), []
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
            elif release in releases and " -> " in line:
                files, edit = line.strip().split(": ", 1)
                old, new = edit.split(" -> ")
                found.edits.append((files, old, new))
            elif release in releases:
                for pattern in line.split():
                    (found.tests if "::" in pattern else found.files).append(pattern)
        return found

    def change_files(self, tree: Path) -> None:
        """Empty the excluded files, and make the edits."""
        for pattern in self.files:
            files = list(tree.glob(f"crates/*/tests/**/{pattern}"))
            assert files, f"the exclusion {pattern} matches nothing"
            for file in files:
                file.write_text("")
        for pattern, old, new in self.edits:
            files = [
                it for it in tree.glob(f"crates/*/tests/**/{pattern}") if old in it.read_text()
            ]
            assert files, f"the exclusion {pattern}: {old} matches nothing"
            for file in files:
                file.write_text(file.read_text().replace(old, new))

    def remaining(self, tests: list[str], suffix: str) -> list[str]:
        """Return the tests that are not excluded, given all of the files with that suffix."""
        for pattern in self.tests:
            if f"{suffix}::" in pattern:
                assert matching(tests, [pattern]), f"the exclusion {pattern} matches nothing"
        excluded = set(matching(tests, self.tests))
        return [each for each in tests if each not in excluded]


def matching(tests: list[str], patterns: list[str]) -> list[str]:
    """Return the tests, each as `FOLDER/FILE::NAME`, that match a pattern without the folder."""
    return [it for it in tests if any(fnmatch.fnmatch(it, f"*/{each}") for each in patterns)]
