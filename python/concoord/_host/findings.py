"""Runs `concoord check` while a test cluster starts, and shows its findings.

Findings are no warnings of Python, because many test suites turn those into errors. Under pytest,
they go into the summary of the run: pytest hides what a passing test prints.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

CHECK_TITLE = "concoord check found problems"
LOCAL_TITLE = "warnings of concoord's LocalObjects"

_EXIT_FINDINGS = 14
_WAIT_SECONDS = 10
"""How long a cluster that has started waits for the check."""


class Collector:
    """Takes the findings of a run of pytest, which checks the same classes only once."""

    def __init__(self) -> None:
        """Start without findings."""
        self.findings: list[str] = []
        self.titles: dict[str, str] = {}
        """The title of each finding."""
        self.checked: set[tuple[str, ...]] = set()

    def take(self) -> dict[str, str]:
        """Remove the findings, and return each with its title."""
        findings, self.findings = self.findings, []
        return {it: self.titles[it] for it in findings}


collectors: list[Collector] = []
"""The collectors of nested pytest runs. The last collector belongs to the current run."""


@contextlib.contextmanager
def checking(
    program: Sequence[str], classes: Sequence[str], environment: Mapping[str, str]
) -> Iterator[None]:
    """Check the user's classes while the block runs. Show the findings unless the block raises.

    The check imports the classes and runs their constructors, so it has a process of its own.
    """
    classes = [name for name in classes if not name.startswith("concoord.")]
    collector = collectors[-1] if collectors else Collector()
    # In another folder, the same name may stand for another class.
    key = (*classes, str(Path.cwd()), *sys.path)
    if not classes or key in collector.checked:
        yield
        return
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        process = subprocess.Popen(  # noqa: S603 - the command of this package
            [*program, "check", *classes],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.DEVNULL,
            env={**environment, "PYTHONDONTWRITEBYTECODE": "1"},
            start_new_session=True,
        )
        try:
            yield
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(_WAIT_SECONDS)
        finally:
            if process.poll() is None:
                # The command has a child, which does the work.
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        output.seek(0)
        findings = _parse(process.returncode, output.read(), classes)
    collector.checked.add(key)
    report(CHECK_TITLE, findings)


def report(title: str, findings: list[str]) -> None:
    """Show findings at the end of the run of pytest, or else at once."""
    if collectors:
        collectors[-1].findings += findings
        collectors[-1].titles |= dict.fromkeys(findings, title)
    elif findings:
        print(f"{title}:", *findings, sep="\n", file=sys.stderr)  # noqa: T201


def _parse(exit_code: int, output: str, classes: Sequence[str]) -> list[str]:
    if exit_code == _EXIT_FINDINGS:
        # The remedy of a finding is indented.
        return re.split(r"\n(?! )", output.strip())
    return (
        [f"The check has no result: run `concoord check {' '.join(classes)}`."] if exit_code else []
    )
