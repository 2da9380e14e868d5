"""The Python tests of a release. They also run its examples, and those of its pages."""

from __future__ import annotations

import shlex
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from long.released.old_suites.exclusions import FILE, Exclusions
from long.released.old_suites.python_definitions import tests_folder
from long.released.old_suites.verdict import Outcome
from support.paths import ROOT

if TYPE_CHECKING:
    from long.released.old_suites.tree import Tree

PACKAGE = ROOT / "python/concoord"


class PythonSuite:
    """A test is a function, with all its cases that are not excluded."""

    def __init__(self, tree: Tree, package: Path = PACKAGE) -> None:
        self._tree = tree
        self._alone: set[str] = set()
        self._report = tree.folder / "report"
        self._variables = {"OLD_SUITE_PACKAGE": package, "OLD_SUITE_REPORT": self._report}
        cases = Exclusions.parse(FILE.read_text(), tree.release).cases
        self._variables["OLD_SUITE_EXCLUDED_CASES"] = " ".join(cases)
        if package != PACKAGE:
            self._variables["PYTHONPATH"] = package.parent
        shutil.copy(Path(__file__).with_name("old_conftest.py"), tree.folder / "conftest.py")

    def tests(self, *files: str) -> list[str]:
        """List the tests that `make test` of the release has run, or those of some files."""
        folder = tests_folder(self._tree.folder)
        paths = [str(next(folder.rglob(each))) for each in files]
        report, output = self._pytest([], "--collect-only", "--quiet", "--quiet", *paths)
        assert all(word != "skipped" for word, _ in report), f"a file is skipped:\n{output}"
        self._alone = {test for word, test in report if word == "alone"}
        return list(dict.fromkeys(test for _, test in report))

    def run(self, tests: list[str], processes: int) -> tuple[dict[str, Outcome], str]:
        if any("typescript" in each for each in tests):
            self._fill_cache_of_npm()
        outcomes, output = self._run([it for it in tests if it not in self._alone], processes)
        others, more = self._run([it for it in tests if it in self._alone], 1)
        return outcomes | others, output + more

    def _run(self, tests: list[str], processes: int) -> tuple[dict[str, Outcome], str]:
        if not tests:
            return {}, ""
        options = ["--timeout", "180", "--tb", "short"]
        if processes > 1 and self._tree.isolated:
            python = shlex.join([*self._tree.isolated, sys.executable])
            options += ["--dist", "loadfile", "--tx", f"{processes}*popen//python={python}"]
            # Some files unload modules that earlier files need.
            options.append("--no-loadscope-reorder")
        report, output = self._pytest(self._tree.isolated, *options, *tests)
        # The worst outcome of a test comes last, and so counts.
        return {test: it for it in Outcome for word, test in report if word == it.value}, output

    def _pytest(self, prefix: list[str], *words: str) -> tuple[list[list[str]], str]:
        self._report.write_text("")
        command = [*prefix, Path(sys.executable).with_name("pytest"), *words]
        done = self._tree.run(*command, npm_config_offline="true", **self._variables)
        assert done.returncode in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED), done.stdout
        return [line.split(" ", 1) for line in self._report.read_text().splitlines()], done.stdout

    def _fill_cache_of_npm(self) -> None:
        """Download the packages of the example, since the tests have no network."""
        if shutil.which("npm", path=self._tree.environment["PATH"]):
            example = self._tree.folder / "examples/typescript"
            options = "--no-audit", "--no-fund", "--no-package-lock"
            self._tree.output("npm", "install", *options, "--prefix", example)
            shutil.rmtree(example / "node_modules")
