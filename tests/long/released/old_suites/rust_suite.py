"""The integration tests that a release has for its command and for `concoord-server`."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from long.released.old_suites.rust_build import compile_program
from long.released.old_suites.rust_definitions import TESTED_CRATES
from long.released.old_suites.verdict import Outcome
from support.needs import SKIPPED_VARIABLE

if TYPE_CHECKING:
    from pathlib import Path

    from long.released.old_suites.tree import Tree


class RustSuite:
    """A test has the name `CRATE/MODULE.rs::NAME`."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._programs = [
            compile_program(tree, f"crates/{crate}/tests/it/main.rs", crate, "--test")
            for crate in TESTED_CRATES
            if (tree.folder / "crates" / crate).exists()
        ]

    def tests(self) -> list[str]:
        """List the tests that are not ignored."""
        return sorted(self._listed() - self._listed("--ignored"))

    def run(self, tests: list[str], processes: int) -> tuple[dict[str, Outcome], str]:
        outcomes, output = {}, ""
        # Child processes write into the output, so the outcomes need files of their own.
        report, skipped = self._tree.folder / "report", self._tree.folder / "skipped"
        for program in self._programs:
            own = [each for each in tests if each.startswith(f"{program.name}/")]
            if not own:
                continue
            names = [each.partition("/")[2].replace(".rs::", "::") for each in own]
            options = [f"--test-threads={processes}", f"--logfile={report}", "--exact", *names]
            report.write_text("")
            skipped.write_text("")
            command = [*self._tree.isolated, program, *options]
            output += self._tree.run(*command, **{SKIPPED_VARIABLE: skipped}).stdout
            for name in re.findall(r"^ok (\S+)$", report.read_text(), re.MULTILINE):
                is_skipped = f"\t{name}\n" in skipped.read_text()
                outcomes[_test(program, name)] = Outcome.SKIPPED if is_skipped else Outcome.PASSED
        # Release 2.0 does not say which test it has skipped.
        for number, reason in enumerate(re.findall("skipped: (no .*)", output)):
            outcomes[f"{number}: {reason}"] = Outcome.SKIPPED
        return outcomes, output

    def _listed(self, *options: str) -> set[str]:
        return {
            _test(program, name)
            for program in self._programs
            for name in re.findall(r"(\S+): test\n", self._tree.output(program, "--list", *options))
        }


def _test(program: Path, name: str) -> str:
    return f"{program.name}/{name.replace('::', '.rs::', 1)}"
