"""Measure jobs of five steps: beside DBOS, or beside many sleeping jobs.

    python scripts/bench_jobs.py dbos --program target/release/concoord
    python scripts/bench_jobs.py sleeping --sleepers 100000 1000000

`docs/performance.md` describes the method. The measured programs are in `job_programs`.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, NamedTuple

from bench_state import MIB
from bench_transfers import postgresql_programs, run, running_postgresql
from job_programs.workload import HANGS
from processes import JOB_PROGRAMS, ROOT, cpu_seconds, memory_of, running_replicas

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

CLASS = "concoord.object.jobs.Jobs"
DBOS = "dbos==3.9.0"

GROWTH_MAX = 2
"""The most sleeping jobs may take this many times the memory of the fewest."""


class Figures(NamedTuple):
    """The results of one round. The times are processor time for each job."""

    per_second: float
    servers_ms: float
    clients_ms: float


class System(contextlib.ExitStack):
    """The processes of one system: its servers, its workers, and one that starts jobs."""

    def __init__(self, name: str, folder: str, address: str, servers: list[int]) -> None:
        """Start no process yet."""
        super().__init__()
        self.name, self.servers, self._folder = name, servers, Path(folder)
        self._environment = {
            **os.environ,
            "BENCH_ADDRESS": address,
            "PYTHONPATH": str(JOB_PROGRAMS),
        }
        self._clients: dict[int, subprocess.Popen[str]] = {}

    def launch(self, *command: object) -> subprocess.Popen[str]:
        """Start a client. It ends with the system."""
        with (self._folder / "clients.log").open("a") as log:
            process = subprocess.Popen(
                [str(word) for word in command],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                cwd=self._folder,
                env=self._environment,
            )
        self.enter_context(process)
        self.callback(process.kill)
        self._clients[process.pid] = process
        return process

    def await_line(self, process: subprocess.Popen[str]) -> None:
        """Wait until a client prints a line."""
        assert process.stdout is not None
        if not process.stdout.readline():
            sys.exit(f"{self.name} failed:\n{(self._folder / 'clients.log').read_text()[-4000:]}")

    def launch_starter(self, python: Path, program: str) -> None:
        """Start the process that follows the commands."""
        self._starter = self.launch(python, JOB_PROGRAMS / program)

    def command(self, line: str) -> None:
        """Let that process run a command of `workload.py`."""
        print(line, file=self._starter.stdin, flush=True)
        self.await_line(self._starter)

    def measure(self, jobs: int) -> Figures:
        """Start jobs, and wait until all are done."""
        groups = self.servers, list(self._clients)
        before, start = [cpu_seconds(group) for group in groups], time.monotonic()
        self.command(f"run {jobs}")
        seconds = time.monotonic() - start
        used = (cpu_seconds(it) - was for it, was in zip(groups, before, strict=True))
        return Figures(jobs / seconds, *(each / jobs * 1000 for each in used))

    def take_over(self, patience: float) -> str:
        """Kill the worker of a job. Describe when the job runs again."""
        self.command("hang")
        if seconds_until(lambda: self._hangs(), 60) is None:
            sys.exit(f"{self.name} did not begin the job")
        victim = self._clients.pop(self._hangs()[0])
        victim.kill()
        if (seconds := seconds_until(lambda: self._hangs()[1:], patience)) is not None:
            return f"{seconds:.1f} s after its death"
        assert isinstance(victim.args, list)
        self.launch(*victim.args)
        seconds = seconds_until(lambda: self._hangs()[1:], patience)
        again = "nor" if seconds is None else f"but {seconds:.1f} s"
        return f"not within {patience:.0f} s, {again} after a restart of that worker"

    def _hangs(self) -> list[int]:
        file = self._folder / HANGS
        return [int(line) for line in file.read_text().split()] if file.exists() else []


def seconds_until(condition: Callable[[], object], patience: float) -> float | None:
    """Return how long it takes until a condition is true; None if that exceeds `patience`."""
    start = time.monotonic()
    while not condition():
        if time.monotonic() - start > patience:
            return None
        time.sleep(0.01)
    return time.monotonic() - start


@contextlib.contextmanager
def running_concoord(options: argparse.Namespace, count: int) -> Iterator[System]:
    """Run so many durable replicas, and their clients."""
    program, python = options.program.absolute(), options.python.absolute()
    with (
        tempfile.TemporaryDirectory(prefix="concoord-", dir=options.folder.resolve()) as folder,
        running_replicas(program, python, CLASS, folder, durable=True, count=count) as (boot, ours),
        System("ConCoord", folder, boot, [it.pid for it in ours]) as system,
    ):
        for _ in range(options.workers):
            words = "--python", python, "--concurrency", options.concurrency
            system.launch(program, "worker", "with_concoord:jobs", *words)
        system.launch_starter(python, "with_concoord.py")
        yield system


@contextlib.contextmanager
def running_dbos(options: argparse.Namespace) -> Iterator[System]:
    """Run PostgreSQL, and the clients of DBOS."""
    python = options.dbos_python.absolute()
    if not python.exists():
        run(sys.executable, "-m", "venv", python.parent.parent)
    run(python, "-m", "pip", "install", "--quiet", DBOS)
    with (
        tempfile.TemporaryDirectory(prefix="postgresql-", dir=options.folder.resolve()) as folder,
        running_postgresql(postgresql_programs(), folder, settings=()) as server,
        System("DBOS", folder, f"postgresql://bench@/postgres?host={folder}", [server]) as system,
    ):
        for number in range(options.workers):
            words = f"worker {number}", options.concurrency
            system.await_line(system.launch(python, JOB_PROGRAMS / "with_dbos.py", *words))
        system.launch_starter(python, "with_dbos.py")
        yield system


def alternate(systems: dict[str, System], options: argparse.Namespace) -> None:
    """Measure the systems in alternating rounds, and print the medians."""
    _warm_up, *rounds = (
        [system.measure(options.jobs) for system in systems.values()]
        for _ in range(1 + options.rounds)
    )
    print(f"{'':24}{'jobs/s':>8}{'rounds':>16}{'servers ms':>12}{'clients ms':>12}")
    for label, figures in zip(systems, zip(*rounds, strict=True), strict=True):
        rates, servers, clients = zip(*figures, strict=True)
        spread = f"{min(rates):,.0f} to {max(rates):,.0f}"
        print(
            f"{label:24}{median(rates):8,.0f}{spread:>16}{median(servers):12.2f}"
            f"{median(clients):12.2f}",
            flush=True,
        )


def compare_with_dbos(options: argparse.Namespace) -> None:
    """Print jobs per second, processor time per job, and the time to take over."""
    with running_concoord(options, 3) as ours, running_dbos(options) as theirs:
        alternate({ours.name: ours, theirs.name: theirs}, options)
        for system in ours, theirs:
            print(f"{system.name}: a killed worker's job runs", system.take_over(options.patience))


def compare_sleeping(options: argparse.Namespace) -> None:
    """Print the memory of a replica as sleeping jobs are added, and the speed of other jobs."""
    peaks, count = [], 0
    with running_concoord(options, 1) as system, ThreadPoolExecutor(1) as thread:

        def add_and_run(more: int) -> None:
            system.command(f"sleepers {more}")
            system.measure(options.jobs)

        for total in sorted(options.sleepers):
            work, peak = thread.submit(add_and_run, total - count), 0
            while wait([work], timeout=0.5).not_done or not peak:
                peak = max(peak, *map(memory_of, system.servers))
            work.result()
            print(f"{total:,} sleeping jobs: {peak / MIB:,.0f} MiB at the peak", flush=True)
            peaks.append(peak)
            count = total
        with running_concoord(options, 1) as empty:
            alternate({"no sleeping jobs": empty, f"{count:,}": system}, options)
    print(f"The most sleeping jobs take {peaks[-1] / peaks[0]:.2f} times the memory of the fewest.")
    if peaks[-1] > GROWTH_MAX * peaks[0]:
        sys.exit(f"That is more than {GROWTH_MAX} times.")


def main() -> None:
    """Run one comparison."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    python, comparisons = (
        Path(sys.executable),
        {"dbos": compare_with_dbos, "sleeping": compare_sleeping},
    )
    add = parser.add_argument
    add("comparison", choices=comparisons)
    add("--program", type=Path, default=python.with_name("concoord"), help="what to measure")
    add("--python", type=Path, default=python, help="with the same build of concoord")
    add("--dbos-python", type=Path, default=ROOT / "target/dbos/bin/python", help="gets DBOS")
    add("--folder", type=Path, default=Path("/var/tmp"), help="on the disk for all data")  # noqa: S108 - for temporary folders
    add("--jobs", type=int, default=2000, help="in each round")
    add("--rounds", type=int, default=5)
    add("--workers", type=int, default=2, help="processes that run jobs")
    add("--concurrency", type=int, default=32, help="of each worker")
    add("--patience", type=float, default=60, help="seconds to wait for a takeover")
    add("--sleepers", type=int, nargs="+", default=[100_000, 1_000_000])
    options = parser.parse_args()
    # As after Ctrl-C, end the servers and delete their data.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    comparisons[options.comparison](options)


if __name__ == "__main__":
    main()
