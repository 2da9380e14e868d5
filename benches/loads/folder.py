"""The size of a closed folder, the wake-ups of an idle one, and the processor time of its writes.

Each round creates a folder with one object. The wake-ups are the voluntary context switches of all
threads of its replica and worker, while a program has it open. The processor time is that of the
same processes, while 64 clients call two objects. Each figure is the median of alternating rounds.
`--base` names the Python of another release, and adds the ratio to that release.
"""

import contextlib
import json
import subprocess
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from pathlib import Path

from runner import builds
from runner.builds import TARGET, Build
from runner.rounds import Figures, alternate, medians
from runner.tables import Rows
from support.processes import cpu_seconds, wake_ups

CLASSES = "class Counter:\n    value = 0\n    def increment(self): self.value += 1\n"

PROGRAM = """
import sys, concoord, shop
db = concoord.open("./data", shop)
db.get(shop.Counter, "0").increment()
print(flush=True)
sys.stdin.read()
db.close()
"""

SETTLING_SECONDS = 4
"""The time from the program's write until the folder is idle. It includes a checkpoint."""


def options(add: Callable) -> None:
    add("--python", **builds.PYTHON)
    add("--base", type=builds.path, help="a Python with the package of another release")
    add("--rounds", type=int, default=5)
    add("--seconds", type=float, default=12, help="how long the clients write")
    add("--idle", type=float, default=10, help="for how many seconds wake-ups are counted")


def run(options: Namespace) -> Rows:
    systems = [builds.package(options.program, options.python, "now")]
    if options.base:
        systems.append(Build("base", options.base.with_name("concoord"), options.base))

    def measure(build: Build, _load: object) -> Figures:
        with tempfile.TemporaryDirectory(dir=TARGET) as project:
            return _measure(build, Path(project), options)

    TARGET.mkdir(exist_ok=True)
    (rounds,) = alternate(measure, systems, [None], options.rounds, rotation=1).values()
    own, *base = map(medians, rounds.values())
    for name, figure in own.items():
        row = {"figure": name, "now": figure}
        if base:
            row |= {"base": base[0][name], "ratio": figure / base[0][name]}
        yield row


def _measure(build: Build, project: Path, options: Namespace) -> Figures:
    (project / "shop.py").write_text(CLASSES)
    with _opened(build, project) as replica:
        time.sleep(SETTLING_SECONDS)
        wake_ups_before = wake_ups(replica)
        time.sleep(options.idle)
        idle_wake_ups = wake_ups(replica) - wake_ups_before
    closed_bytes = sum(512 * path.lstat().st_blocks for path in (project / "data").rglob("*"))
    with _opened(build, project) as replica:
        bench = "bench", "--json", "-b", "./data", "-o", "shop.Counter", "--names", 2
        load = "--clients", 64, "--seconds", options.seconds
        seconds_before = cpu_seconds([replica])
        result = json.loads(builds.output(build.program, *bench, *load, cwd=project))
        used_seconds = cpu_seconds([replica]) - seconds_before
    return {
        "size of a closed folder, MiB": closed_bytes / (1 << 20),
        "wake-ups of an idle folder per second": idle_wake_ups / options.idle,
        "processor time of a write, µs": used_seconds / result["calls"] * 1e6,
        "writes per second": float(result["calls_per_second"]),
    }


@contextlib.contextmanager
def _opened(build: Build, project: Path) -> Iterator[int]:
    """Keep the folder open in a program that has made one call. Yield the pid of the replica."""
    command = [build.python, "-c", PROGRAM]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, cwd=project, **pipes) as program:
        if not program.stdout.readline():
            raise SystemExit(f"{build.python} can't open a folder")
        yield int((project / "data/lock").read_text())
