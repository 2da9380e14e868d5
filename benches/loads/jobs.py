"""Jobs per second, their processor time and the time of a takeover, beside DBOS.

A job has five steps. The measured programs are in `benches/programs`.

ConCoord has three durable replicas, and DBOS one PostgreSQL that syncs each commit. Both use one
disk and Unix sockets. One process starts the jobs from 16 threads while the workers run, and a
round lasts until all are done. A figure is the median of alternating rounds, after a warm-up.
"Clients" are the workers and the starting process. The workers of DBOS poll each 50 ms, since the
default of a second would limit them. They also poll during ConCoord's rounds.

At the end, the worker of a running job is killed. ConCoord has its default session timeout, and
DBOS runs without its Conductor service. If the job has not moved after `--patience`, the worker is
restarted under the same name.
"""

import contextlib
import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterator

from runner import builds, servers
from runner.builds import PYTHON, Build, output, path
from runner.rounds import Figures, alternate, medians, spread
from runner.servers import FOLDER
from runner.tables import Rows
from support.cluster import DURABLE, Cluster
from support.paths import ROOT
from support.processes import cpu_seconds
from workload import HANGS

CLASS = "concoord.object.jobs.Jobs"
DBOS = "dbos==3.9.0"


def options(add: Callable) -> None:
    system_options(add)
    add("--dbos-python", type=path, default=ROOT / "target/dbos/bin/python", help="gets DBOS")
    add("--patience", type=float, default=60, help="seconds to wait for a takeover")


def run(options: Namespace) -> Rows:
    build = builds.package(options.program, options.python)
    with running_concoord(build, options, 3) as ours, running_dbos(options) as theirs:
        yield from compare([ours, theirs], options)
        for it in ours, theirs:
            yield {"system": it.name, "a killed worker's job runs": it.take_over(options.patience)}


def system_options(add: Callable) -> None:
    """Declare the options of `running_concoord` and `compare`."""
    add("--python", **PYTHON)
    add("--folder", **FOLDER)
    add("--jobs", type=int, default=2000, help="in each round")
    add("--rounds", type=int, default=5)
    add("--workers", type=int, default=2, help="processes that run jobs")
    add("--concurrency", type=int, default=32, help="of each worker")


class System:
    """The processes of one system: its servers, its workers, and one that starts jobs."""

    def __init__(self, name: str, cluster: Cluster, address: str, pids: list[int]) -> None:
        """Start no client yet."""
        self.name, self.servers, self._cluster = name, pids, cluster
        cluster.environment["BENCH_ADDRESS"] = address
        self._clients: dict[int, subprocess.Popen[str]] = {}

    def launch(self, *command: object) -> subprocess.Popen[str]:
        """Start a client."""
        process = self._cluster.spawn("clients", *command)
        self._clients[process.pid] = process
        return process

    def launch_starter(self, *command: object) -> None:
        """Start the process that follows the commands."""
        self._starter = self.launch(*command)

    def command(self, line: str) -> None:
        """Let that process run a command of `workload.py`."""
        print(line, file=self._starter.stdin, flush=True)
        self._cluster.line_of(self._starter)

    def measure(self, jobs: int) -> Figures:
        """Start jobs, and wait until all are done. The times are processor time for each job."""
        groups = self.servers, list(self._clients)
        before, start = [cpu_seconds(group) for group in groups], time.monotonic()
        self.command(f"run {jobs}")
        seconds = time.monotonic() - start
        used = (cpu_seconds(it) - was for it, was in zip(groups, before, strict=True))
        of_servers, of_clients = (each / jobs * 1000 for each in used)
        return {"jobs/s": jobs / seconds, "servers ms": of_servers, "clients ms": of_clients}

    def take_over(self, patience: float) -> str:
        """Kill the worker of a job. Describe when the job runs again."""
        self.command("hang")
        victim = self._clients.pop(self._cluster.until(self._hangs)[0])
        victim.kill()
        if (seconds := seconds_until(lambda: self._hangs()[1:], patience)) is not None:
            return f"{seconds:.1f} s after its death"
        self.launch(*victim.args)
        seconds = seconds_until(lambda: self._hangs()[1:], patience)
        again = "nor" if seconds is None else f"but {seconds:.1f} s"
        return f"not within {patience:.0f} s, {again} after a restart of that worker"

    def _hangs(self) -> list[int]:
        file = self._cluster.folder / HANGS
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
def running_concoord(build: Build, options: Namespace, count: int) -> Iterator[System]:
    """Run so many durable replicas, and their clients."""
    with servers.replicas(build, CLASS, DURABLE, count=count, disk=options.folder) as cluster:
        system = System(build.name, cluster, cluster.bootstrap, servers.pids(cluster))
        for _ in range(options.workers):
            words = "--python", build.python, "--concurrency", options.concurrency
            system.launch(build.program, "worker", "with_concoord:jobs", *words)
        system.launch_starter(build.python, "with_concoord.py")
        yield system


@contextlib.contextmanager
def running_dbos(options: Namespace) -> Iterator[System]:
    """Run PostgreSQL, and the clients of DBOS."""
    python = options.dbos_python
    if not python.exists():
        builds.install(sys.executable, "-m", "venv", python.parent.parent)
    output(python, "-m", "pip", "install", DBOS)
    with servers.postgresql(options.folder) as (cluster, server):
        url = f"postgresql://bench@/postgres?host={cluster.folder}"
        system = System("DBOS", cluster, url, [server])
        for number in range(options.workers):
            words = f"worker {number}", options.concurrency
            cluster.line_of(system.launch(python, "with_dbos.py", *words))
        system.launch_starter(python, "with_dbos.py")
        yield system


def compare(systems: list[System], options: Namespace) -> Rows:
    """Yield the medians of each system, and its rate divided by that of the last one."""
    results = alternate(System.measure, systems, [options.jobs], options.rounds, warm_ups=1)
    rows = [
        {"system": name, **medians(rounds), "rates of rounds": spread(rounds, "jobs/s")}
        for name, rounds in results[options.jobs].items()
    ]
    for row in rows:
        yield {**row, "ratio of rates": row["jobs/s"] / rows[-1]["jobs/s"]}
