"""The processor time of short-lived Python processes: programs, the command, and workers.

Each figure is the median of alternating rounds, and includes the start of Python itself. A worker
is measured from its start until it has loaded its classes and ended. `--base` names the Python of
another release, and adds the ratio to that release.
"""

import os
import resource
import statistics
import subprocess
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path

from runner import builds
from runner.tables import Rows

COUNTER = "tencounter.TenCounter"

READY_MADE = (
    "concoord.object.jobs.Jobs",
    "concoord.object.ratelimiter.RateLimiter",
    "concoord.object.schedule.Schedule",
)


def options(add: Callable) -> None:
    add("--python", **builds.PYTHON)
    add("--base", type=builds.path, help="a Python with the package of another release")
    add("--rounds", type=int, default=21)


def run(options: Namespace) -> Rows:
    python = builds.importable_package(options).python
    pythons = [python, options.base] if options.base else [python]
    # An installation has compiled the package, but a checkout may lack the bytecode.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    starts = {
        "Python alone": _program("pass"),
        "import concoord": _program("import concoord"),
        "the same, and concoord.open": _program("import concoord; concoord.open"),
        "a worker with one class": _worker(COUNTER),
        "the same, and the ready-made classes": _worker(COUNTER, *READY_MADE),
    }
    for name, start in starts.items():
        rounds = [[_milliseconds(start, it) for it in pythons] for _ in range(options.rounds)]
        own, *base = map(statistics.median, zip(*rounds, strict=True))
        row = {"start": name, "processor time, ms": own}
        if base:
            row |= {"of the base, ms": base[0], "ratio": own / base[0]}
        yield row


def _program(source: str) -> Callable[[Path], object]:
    return lambda python: subprocess.run([python, "-c", source], check=True)


def _worker(*classes: str) -> Callable[[Path], object]:
    # This module imports `concoord`, which is not built yet when `benches/run` lists the loads.
    from support import frames

    def start_and_end(python: Path) -> None:
        def start(command: list[str], **options: object) -> subprocess.Popen:
            return frames.start_as_a_replica_does([python, *command[1:]], **options)

        with frames.WorkerProcess(*classes, start=start):
            pass

    return start_and_end


def _milliseconds(start: Callable[[Path], object], python: Path) -> float:
    before = _seconds_of_children()
    start(python)
    return 1000 * (_seconds_of_children() - before)


def _seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
