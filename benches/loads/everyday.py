"""Processor time of a lone read, a lone write and a page of rows, as a share of another revision's.

One thread calls the objects of a folder. The time counts the program, the replica and its
worker. Each revision uses its own Python package, so the protocols may differ. The two take turns
after a warm-up, and the median of the rounds is reported.
"""

import contextlib
import os
import subprocess
import tempfile
from argparse import Namespace
from collections.abc import Callable, Iterator
from typing import NamedTuple

from runner import builds
from runner.builds import TARGET, Build, path
from runner.rounds import Figures, alternate, shares
from runner.tables import Rows
from support.paths import ROOT

CALLS = (
    "read-only method",
    "attribute",
    "attribute with dataclasses",
    "write",
    "page of 20 rows",
    "page of 1,000 rows",
)
"""The names in `programs/everyday_calls.py`."""


class Program(NamedTuple):
    """A running program that has filled its folder."""

    name: str
    process: subprocess.Popen[str]

    def ask(self, line: str) -> float:
        """Return the figure with which the program answers a line."""
        print(line, file=self.process.stdin, flush=True)
        return float(self.process.stdout.readline())

    def measure(self, call: str) -> Figures:
        """Run one round."""
        return {"µs": self.ask(call)}


@contextlib.contextmanager
def running(build: Build, seconds: float, module: str, **variables: str) -> Iterator[Program]:
    """Start a module of `programs` with a new folder."""
    TARGET.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=TARGET) as folder:
        code = f"import {module}; {module}.serve({f'{folder}/data'!r}, {seconds})"
        with subprocess.Popen(
            [build.python, "-c", code],
            cwd=ROOT / "benches/programs",
            env={**os.environ, "PYTHONPATH": str(ROOT / "tests"), **variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            yield Program(build.name, process)


def options(add: Callable) -> None:
    add("revision", help="the revision to compare this checkout with")
    add("--base-concoord", type=path, help="the same as --program, for that revision")
    add("--rounds", type=int, default=9)
    add("--seconds", type=float, default=2, help="how long each call is repeated in a round")


def run(options: Namespace) -> Rows:
    now = builds.package(options.program, name="now")
    before = builds.revision("before", options.revision, options.base_concoord)
    with (
        running(before, options.seconds, "everyday_calls") as first,
        running(now, options.seconds, "everyday_calls") as second,
    ):
        results = alternate(
            Program.measure, [first, second], CALLS, options.rounds, warm_ups=1, rotation=1
        )
    for call in CALLS:
        yield {"call": call, **shares(*results[call].values())}
