"""Run a mixed load on three durable replicas for an hour, and kill a process each minute.

    python scripts/soak.py --program target/release/concoord

The exit code is 1 unless nothing is lost, calls are answered, and memory and disk are flat in the
second half. `docs/internals/testing.md` describes the checks. As root, it runs in a network
namespace of its own. Otherwise it needs the ports 14000 to 14002 and 14100 to 14102.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import os
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

from processes import (
    ADDRESS,
    JOB_PROGRAMS,
    PORTS,
    DurableReplicas,
    children_of,
    cpu_seconds,
    isolate_network,
    metrics,
    run,
)
from soak_parts.clients import Holders, JobRuns, Transfers, repeated
from soak_parts.etcd import PORT_OFFSET, Leases, Swaps, serves_etcd
from soak_parts.outages import outages
from soak_parts.threads import CheckError, Threads, require, wait_until
from soak_parts.usage import MIB, Usage, measure

from concoord.proxy import Keyspace

if TYPE_CHECKING:
    from subprocess import Popen

SURVIVOR, *MORTALS = PORTS
"""The first replica and its Python process are never killed, so no restart hides their leaks."""

JOB_WORKERS = 2
SAMPLE_SECONDS = 2
ALARMS = "concoord_diverged", "concoord_diverged_removals", "concoord_snapshot_failing"

JUDGED_MINUTES = 30
"""In a shorter run, the bounded stores and the caches still fill during the second half."""


def is_leader(port: int) -> bool:
    """Return whether a replica leads."""
    return bool(metrics(port).get("concoord_leader"))


class Cluster(DurableReplicas):
    """Replicas whose bounded stores fill within minutes, and the kills."""

    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        """Start nothing yet."""
        super().__init__(options, folder)
        self.workers: dict[int, Popen[bytes]] = {}

    def replica_options(self, port: int) -> list[object]:
        """Add the accounts, etcd's API and small limits."""
        return [
            *("-o", "soak_parts.ledger.Ledger", "-o", "soak_parts.ledger.Account"),
            *("--etcd", f"127.0.0.1:{port + PORT_OFFSET}", "--etcd-anonymous"),
            *("--history", "2MiB", "--cache", "1MiB", "--apply-timeout", "5m"),
        ]

    def start_worker(self, number: int) -> None:
        """Start a job worker."""
        self.workers[number] = self._launch("worker", "under_faults:jobs")

    def start(self) -> None:
        """Start all processes."""
        for port in PORTS:
            self.start_replica(port)
        self.await_all()
        run(str(self._options.program), "quota", "-b", ADDRESS, "--events", "1MiB")
        with Keyspace(ADDRESS, name="etcd") as keys:
            repeated(keys.limit_history, 2 * MIB)
        for number in range(JOB_WORKERS):
            self.start_worker(number)

    def await_all(self) -> None:
        """Wait until all replicas vote, and have applied what is committed now."""
        index = max(metrics(port).get("concoord_committed_index", 0) for port in PORTS)

        def has_caught_up(found: dict[str, int]) -> bool:
            is_whole = found.get("concoord_ready") and found["concoord_voters"] == len(PORTS)
            return bool(is_whole) and found["concoord_applied_index"] >= index

        wait_until(lambda: all(map(has_caught_up, map(metrics, PORTS))), "all replicas serve")
        wait_until(lambda: all(map(serves_etcd, PORTS)), "all replicas serve etcd's API")

    def kill_in_turn(self, threads: Threads) -> None:
        """Kill one process after the other."""
        leader = self._kill_leader
        others = self._kill_job_worker, self._kill_python, self._kill_follower
        kills = itertools.cycle([kill for other in others for kill in (leader, other, leader)])
        for turn in threads.paced(1 / self._options.kill_seconds):
            self.await_all()
            for process in *self.replicas.values(), *self.workers.values():
                require(process.poll() is None, f"{process} has ended by itself")
            threads.count(f"killed {next(kills)(turn)}")

    def _kill_leader(self, _turn: int) -> str:
        while (port := next(filter(is_leader, PORTS), None)) not in MORTALS:
            if port is None:
                time.sleep(0.1)
                continue
            # A pause costs the survivor its lead, but not its memory.
            self.replicas[SURVIVOR].send_signal(signal.SIGSTOP)
            wait_until(lambda: any(map(is_leader, MORTALS)), "another replica leads")
            self.replicas[SURVIVOR].send_signal(signal.SIGCONT)
            wait_until(lambda: metrics(SURVIVOR).get("concoord_leader") == 0, "it follows")
            self.await_all()
        self._restart(port)
        return "leaders"

    def _kill_follower(self, _turn: int) -> str:
        self._restart(min(MORTALS, key=is_leader))
        return "followers"

    def _kill_python(self, turn: int) -> str:
        replica = self.replicas[MORTALS[turn % len(MORTALS)]].pid
        wait_until(lambda: children_of(replica), "the replica has a Python process")
        os.kill(children_of(replica)[0], signal.SIGKILL)
        return "Python processes"

    def _kill_job_worker(self, turn: int) -> str:
        self.workers[turn % JOB_WORKERS].kill()
        self.start_worker(turn % JOB_WORKERS)
        return "job workers"

    def _restart(self, port: int) -> None:
        self.replicas[port].kill()
        self.replicas[port].wait()
        # The others go on without it for a while, so it has to catch up.
        time.sleep(self._options.kill_seconds / 10)
        self.start_replica(port)


def kills_of(threads: Threads) -> int:
    """Return how many processes have been killed."""
    return sum(count for what, count in threads.counts.copy().items() if what.startswith("killed"))


def observe(cluster: Cluster, threads: Threads, folder: Path, minutes: float) -> Usage:
    """Sample the replicas until the time is over, and print a line each minute."""
    usage, start, printed = Usage(), time.monotonic(), 0
    used = cpu_seconds([os.getpid()])
    while (elapsed := (time.monotonic() - start) / 60) < minutes:
        for port in PORTS:
            found = metrics(port)
            for alarm in ALARMS:
                require(not found.get(alarm), f"{port} reports {alarm}")
            # A process or a file may go meanwhile.
            with contextlib.suppress(OSError):
                if found.get("concoord_ready"):
                    figures = measure(cluster.replicas[port].pid, folder / str(port), found)
                    usage.add(port, int(4 * elapsed / minutes), figures)
        threads.check()
        time.sleep(SAMPLE_SECONDS)
        if (minute := int((time.monotonic() - start) / 60)) > printed:
            printed, counts = minute, threads.counts.copy()
            faults = f"{kills_of(threads)} kills, {outages.errors.total()} errors"
            done = (f"{counts[it]:,} {it}" for it in ("transfers", "jobs", "locks", "swaps"))
            print(f"{minute:3} min: {faults}, {', '.join(done)}; {usage.describe()}")
    cores = (cpu_seconds([os.getpid()]) - used) / (time.monotonic() - start)
    print(f"All processes together took {cores:.2f} cores.")
    return usage


def soak(cluster: Cluster, folder: Path, options: argparse.Namespace) -> None:
    """Run the load and the kills, and check what has happened."""
    cluster.start()
    threads, rate = Threads(), options.rate
    lasting = children_of(cluster.replicas[SURVIVOR].pid)
    loads = (
        Transfers(threads, rate),
        JobRuns(threads, rate / 10, folder / "notes"),
        Holders(threads, rate / 4),
        Swaps(threads, rate / 2),
        Leases(threads, rate / 10),
    )
    killer = threads.start(cluster.kill_in_turn, threads)
    try:
        usage = observe(cluster, threads, folder, options.minutes)
    finally:
        threads.stopping.set()
        # It must not start a process after all have been ended.
        killer.join(options.kill_seconds)
    wait_until(threads.check, "all clients end")
    print(", ".join(f"{count:,} {what}" for what, count in sorted(threads.counts.items())))
    growth = list(usage.judge(SURVIVOR))
    problems = list(outages.judge(kills_of(threads)))
    cluster.await_all()
    for load in loads:
        threads.start(load.finish)
    wait_until(threads.check, "the last checks end")
    require(threads.counts["killed leaders"], "the run was too short for a kill")
    # Clients don't notice if a replica repairs itself with the state of another.
    log = (folder / "replica.log").read_text()
    require("restarts as a new member" not in log, "a replica has discarded its data")
    print("Nothing was lost.")
    python = children_of(cluster.replicas[SURVIVOR].pid)
    require(python == lasting, f"the Python process of {SURVIVOR} has ended by itself")
    if options.minutes < JUDGED_MINUTES:
        print(f"Memory and disk are judged only in runs of at least {JUDGED_MINUTES} minutes.")
    elif growth:
        problems += growth
    else:
        print("Memory and disk are flat in the second half.")
    require(not problems, "\n".join(problems))


def main() -> None:
    """Run the test in a temporary folder, which stays after a failure."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    python = Path(sys.executable)
    add = parser.add_argument
    add("--program", type=Path, default=python.with_name("concoord"), help="what to test")
    add("--python", type=Path, default=python, help="with the same build of concoord")
    add("--folder", type=Path, default=Path("/var/tmp"), help="on the disk for all data")  # noqa: S108 - for temporary folders
    add("--minutes", type=float, default=60)
    add("--rate", type=float, default=30, help="transfers per second; the other loads follow it")
    add("--kill-seconds", type=float, default=60, help="between two kills")
    add("--session-timeout", type=float, default=10)
    options = parser.parse_args()
    # As after Ctrl-C, end the processes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)
    isolate_network()
    os.environ.update(BENCH_ADDRESS=ADDRESS, PYTHONPATH=f"{JOB_PROGRAMS}:{JOB_PROGRAMS.parent}")
    folder = Path(tempfile.mkdtemp(prefix="concoord-", dir=options.folder.resolve()))
    print(f"Data and logs are in {folder}, which is deleted if the run succeeds.")
    try:
        with Cluster(options, folder) as cluster:
            soak(cluster, folder, options)
    except CheckError as error:
        sys.exit(f"FAILED: {error}")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
