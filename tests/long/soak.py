"""Run a mixed load on three durable replicas for an hour, and kill a process each minute.

    make soak OPTIONS='--minutes 3 --kill-seconds 10'

The exit code is 1 unless nothing is lost, calls are answered, and memory and disk are flat in the
second half, as `usage.py` defines it. The load is paced, so the test can share its machine.

Two of three kills hit the leader. The others hit a job worker, the Python process of a replica, or
a follower. The run fails if a call takes more than a minute, if the Python clients get more errors
than there were kills, or if a replica discards its data and copies that of another.

The loads, and what they check:

- Numbered transfers, as atomic methods and as transactions. Each acknowledged one ran once,
  overdrafts left nothing, and each balance is what the client has computed. Two readers get each
  event once and in order.
- Jobs of five steps. Each is done once, and no stored step runs again.
- Three clients of a lock. Fencing tokens grow, nobody writes between a holder's read and its write,
  and a late write is refused.
- etcd's API. No read is stale, and a watcher gets each acknowledged swap once, in order and with
  its revision. A key lasts as long as its lease, and at most a minute longer.
- Searches in two indexes, and the items of a `SortedDict`. Each page, count and refused duplicate
  agrees with the client's model.
- Sets and models. The replicas have different caches, and none may report a difference.
- A method that is not deterministic. `status` names each of its objects, and all replicas remain.
- A worker at a tenth of its speed, and a clock that is a day ahead or behind. `status` names that
  clock, and methods see the right time.
- Methods that raise, crash Python or hang. The last two leave no change, and other calls go on.
- Upgrades and rollbacks, which may collide with kills and bad methods. The right code runs
  afterwards, and each migration changes each object and item once.
- The archive. At the end it passes `archive verify`, and its last point has the final state.

A restart would hide a leak, so one replica is never killed. But crashes, hangs, repairs and
upgrades replace the Python process of every replica. To find leaks there, use `--calm`: they then
end after a third of the run, while exceptions and rehearsed migrations continue.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
import math
import os
import shutil
import signal
import sys
import time
from typing import TYPE_CHECKING

from labels import Box
from long.command import REPLICAS, durable_cluster, parser_of
from long.loads.clients import repeated
from long.loads.disruptions import BadMethods, Upgrades
from long.loads.etcd import serves_etcd
from long.loads.host_faults import Differences, SlowWorkers, WrongClock
from long.loads.jobs import JOBS, start_worker
from long.loads.mixed import MixedLoad
from long.loads.outages import outages
from long.loads.searches import Items, Searches
from long.loads.threads import CheckError, Threads, require, wait_until
from long.usage import Usage, measure
from support.paths import CLASSES
from support.processes import MIB, children_of, cpu_seconds

import concoord
from concoord.proxy import Keyspace

if TYPE_CHECKING:
    import argparse

    from support.cluster import Cluster

SURVIVOR, *MORTALS = REPLICAS
"""The first replica and its Python process are never killed, so no restart hides their leaks."""

LIMITS = "--history=2MiB", "--apply-timeout=15s", "--compare-every=2s"
"""The bounded stores fill within ten minutes, and a hang ends before other calls time out."""

CACHES = "--cache=1MiB", "--cache=0objects", "--cache=100objects"
"""One for each replica."""

ARCHIVE = "archive"
ARCHIVING = f"--archive={ARCHIVE}", "--archive-interval=3s", "--archive-keep=120s"
HOSTED = (
    "-oassortment.Product",
    "-oassortment.Diary",
    "-ofaulty.Faulty",
    "-olabels.Box",
    "-owayward",
)

NAME = "soak"
JOB_WORKERS = 2
SAMPLE_SECONDS = 2

JUDGED_MINUTES = 30
"""In a shorter run, the bounded stores and the caches still fill during the second half."""


class Killer:
    """Kills replicas, their Python processes and job workers, and replaces them."""

    def __init__(self, cluster: Cluster, options: argparse.Namespace, clock: WrongClock) -> None:
        """Start the job workers."""
        self._cluster, self._options, self._clock = cluster, options, clock
        self._metrics = functools.partial(cluster.metrics, timeout=1)
        self._new_worker = lambda: start_worker(cluster, NAME, "--python", options.python)
        self._workers = [self._new_worker() for _ in range(JOB_WORKERS)]

    def await_all(self) -> None:
        """Wait until all replicas vote, and have applied what is committed now."""
        index = max(self._metrics(n).get("concoord_committed_index", 0) for n in REPLICAS)

        def has_caught_up(found: dict[str, int]) -> bool:
            is_whole = found.get("concoord_ready") and found["concoord_voters"] == len(REPLICAS)
            return bool(is_whole) and found["concoord_applied_index"] >= index

        wait_until(lambda: all(map(has_caught_up, map(self._metrics, REPLICAS))), "all serve")
        host = self._cluster.host
        wait_until(lambda: all(serves_etcd(host, n) for n in REPLICAS), "all serve etcd's API")

    def kill_in_turn(self, threads: Threads) -> None:
        """Kill one process after the other."""
        leader = self._kill_leader
        others = self._kill_job_worker, self._kill_python, self._kill_follower
        kills = itertools.cycle([kill for other in others for kill in (leader, other, leader)])
        for turn in threads.paced(1 / self._options.kill_seconds):
            self.await_all()
            for process in *self._cluster.replicas, *self._workers:
                require(process.poll() is None, f"{process} has ended by itself")
            threads.count(f"killed {next(kills)(turn)}")

    def _kill_leader(self, _turn: int) -> str:
        while (n := next(filter(self._is_leader, REPLICAS), None)) not in MORTALS:
            if n is None:
                time.sleep(0.1)
                continue
            # A pause costs the survivor its lead, but not its memory.
            self._cluster.replicas[SURVIVOR].send_signal(signal.SIGSTOP)
            wait_until(lambda: any(map(self._is_leader, MORTALS)), "another replica leads")
            self._cluster.replicas[SURVIVOR].send_signal(signal.SIGCONT)
            wait_until(lambda: self._metrics(SURVIVOR).get("concoord_leader") == 0, "it follows")
            self.await_all()
        self._restart(n)
        return "leaders"

    def _kill_follower(self, _turn: int) -> str:
        self._restart(min(MORTALS, key=self._is_leader))
        return "followers"

    def _kill_python(self, turn: int) -> str:
        replica = self._cluster.replicas[MORTALS[turn % len(MORTALS)]].pid

        def kill() -> bool:
            # A bad method or an upgrade may have just ended it.
            with contextlib.suppress(IndexError, ProcessLookupError):
                os.kill(children_of(replica)[0], signal.SIGKILL)
                return True
            return False

        wait_until(kill, "the replica has a Python process")
        return "Python processes"

    def _kill_job_worker(self, turn: int) -> str:
        self._workers[turn % JOB_WORKERS].kill()
        self._workers[turn % JOB_WORKERS] = self._new_worker()
        return "job workers"

    def _restart(self, n: int) -> None:
        self._cluster.kill(n)
        # The others go on without it for a while, so it has to catch up.
        time.sleep(self._options.kill_seconds / 10)
        self._cluster.serve([n], CACHES[n], program=self._clock.program_of(n))

    def _is_leader(self, n: int) -> bool:
        return bool(self._metrics(n).get("concoord_leader"))


def kills_of(threads: Threads) -> int:
    """Return how many processes have been killed."""
    return sum(count for what, count in threads.counts.copy().items() if what.startswith("killed"))


def fill_boxes(threads: Threads, address: str, rate: float) -> None:
    """Change the sets and models of some objects."""
    with repeated(concoord.proxy_for(Box), address) as first:
        for turn in threads.paced(rate):
            box = concoord.proxy_for(Box)(session=first.session, name=str(turn % 150))
            repeated(box.put, turn)
            threads.count("labels")


def observe(cluster: Cluster, threads: Threads, minutes: float) -> Usage:
    """Sample the replicas until the time is over, and print a line each minute."""
    usage, start, printed = Usage(), time.monotonic(), 0
    used = cpu_seconds([os.getpid()])
    while (elapsed := (time.monotonic() - start) / 60) < minutes:
        quarter = int(4 * elapsed / minutes)
        if quarter >= 2:
            usage.add_pythons(children_of(cluster.replicas[SURVIVOR].pid))
        with contextlib.suppress(FileNotFoundError):
            usage.add_archive(quarter, cluster.folder / ARCHIVE)
        for n in REPLICAS:
            found = cluster.metrics(n, timeout=1)
            require(not found.get("concoord_snapshot_failing"), f"replica {n} can't save its state")
            # A process or a file may go meanwhile.
            with contextlib.suppress(OSError):
                pid = cluster.replicas[n].pid
                # During an upgrade, a replica has two Python processes.
                if found.get("concoord_ready") and len(children_of(pid)) == 1:
                    figures = measure(pid, cluster.folder / str(n), found)
                    usage.add(n, quarter, figures)
        threads.check()
        time.sleep(SAMPLE_SECONDS)
        if (minute := int((time.monotonic() - start) / 60)) > printed:
            printed, counts = minute, threads.counts.copy()
            faults = f"{kills_of(threads)} kills, {outages.errors.total()} errors"
            shown = "transfers", "jobs", "locks", "swaps", "searches", "items"
            done = (f"{counts[it]:,} {it}" for it in shown)
            print(f"{minute:3} min: {faults}, {', '.join(done)}; {usage.describe()}")
    cores = (cpu_seconds([os.getpid()]) - used) / (time.monotonic() - start)
    print(f"All processes together took {cores:.2f} cores.")
    return usage


def check_archive(cluster: Cluster) -> None:
    """Wait until the last point has the final state, stop the replicas, and verify all files."""

    def state_in(export: str) -> list[str]:
        # The queue goes on deleting finished jobs. The first and the last line have no class.
        return sorted(it for it in export.splitlines() if json.loads(it).get("class", JOBS) != JOBS)

    def is_archived() -> bool:
        final = state_in(cluster.ask("export"))
        require(final, "the export is empty")
        return state_in(cluster.output("export", "--backup", ARCHIVE)) == final

    wait_until(is_archived, "the archive has the final state")
    for n in REPLICAS:
        cluster.kill(n)
    print(cluster.output("archive", "verify", ARCHIVE).strip())


def soak(cluster: Cluster, options: argparse.Namespace) -> None:
    """Run the load and the kills, and check what has happened."""
    for file in "assortment.py", "bookkeeping.py", "faulty.py", "labels.py", "wayward.py":
        shutil.copy(CLASSES / file, cluster.folder)
    clock = WrongClock(cluster, MORTALS[0])
    for n in REPLICAS:
        cluster.serve([n], CACHES[n], program=clock.program_of(n))
    threads, killer = Threads(), Killer(cluster, options, clock)
    killer.await_all()
    cluster.ask("quota", "--events", "1MiB")
    with Keyspace(cluster.bootstrap, name="etcd") as keys:
        repeated(keys.limit_history, 2 * MIB)
    load = MixedLoad(threads, cluster.bootstrap, NAME, options.rate, cluster.folder)
    searches = Searches(threads, cluster.bootstrap, options.rate / 5)
    items = Items(threads, cluster.bootstrap, NAME, options.rate / 3)
    threads.start(fill_boxes, threads, cluster.bootstrap, options.rate / 3)
    calm = time.monotonic() + (60 * options.minutes / 3 if options.calm else math.inf)
    # Every third upgrade begins shortly before a kill, or with it.
    Upgrades(threads, cluster, options.kill_seconds * 0.666, calm)
    BadMethods(threads, cluster.bootstrap, options.kill_seconds * 1.1, calm)
    clock.start(threads, options.kill_seconds * 1.9)
    SlowWorkers(threads, cluster, options.kill_seconds * 1.3)
    differences = Differences(threads, cluster, options.kill_seconds * 1.7, calm)
    killing = threads.start(killer.kill_in_turn, threads)
    try:
        usage = observe(cluster, threads, options.minutes)
    finally:
        threads.stopping.set()
        # It must not start a process after all have been ended.
        killing.join(options.kill_seconds)
    threads.stop()
    print(", ".join(f"{count:,} {what}" for what, count in sorted(threads.counts.items())))
    growth = list(usage.judge(SURVIVOR))
    problems = list(outages.judge(kills_of(threads)))
    killer.await_all()
    threads.start(searches.finish)
    threads.start(items.finish)
    load.finish()
    differences.named()
    check_archive(cluster)
    expected = "killed leaders", "refused duplicates", *BadMethods.COUNTED, *Upgrades.CYCLE
    expected += *WrongClock.COUNTED, *SlowWorkers.COUNTED, *Differences.COUNTED
    problems += [f"the run was too short for {it}" for it in expected if not threads.counts[it]]
    # Clients don't notice if a replica repairs itself with the state of another.
    log = "".join(map(cluster.log, REPLICAS))
    require("restarts as a new member" not in log, "a replica has discarded its data")
    print("Nothing was lost.")
    if options.calm and not usage.lasting_pythons:
        growth.append(f"the Python process of replica {SURVIVOR} has ended in the second half")
    if options.minutes < JUDGED_MINUTES:
        print(f"Memory and disk are judged only in runs of at least {JUDGED_MINUTES} minutes.")
    elif growth:
        problems += growth
    else:
        print("Memory and disk are flat in the second half.")
    require(not problems, "\n".join(problems))


def main() -> None:
    parser = parser_of(__doc__, session_timeout=10)
    add = parser.add_argument
    add("--minutes", type=float, default=60)
    add("--rate", type=float, default=30, help="transfers per second; the other loads follow it")
    add("--kill-seconds", type=float, default=60, help="between two kills")
    add(
        "--calm", action="store_true", help="end crashes, hangs, repairs and upgrades after a third"
    )
    options = parser.parse_args()
    try:
        with durable_cluster(options, *MixedLoad.OPTIONS, *HOSTED, *LIMITS, *ARCHIVING) as cluster:
            soak(cluster, options)
    except CheckError as error:
        sys.exit(f"FAILED: {error}")


if __name__ == "__main__":
    main()
