"""Run jobs of five steps while their workers are killed, paused and cut off, and leaders killed.

    tests/long/optimized jobs_under_faults --jobs 10000

It needs root, `ip` and `nft`, and runs in a network namespace of its own. Up to three workers at a
time have a fault, for half to twice the session timeout. Each step returns the fencing token of its
attempt, and notes in a file that it has run. The exit code is 1 unless all of this holds:

- All jobs end. Each one is done, and the queue has counted it once.
- No stored step runs again. It ran once with the token that it has stored, and with no later one.
- No result is stored twice. All attempts got the same result for a step. One attempt has finished
  the job, and the result is its own.
- A killed worker's job moves on. Its next attempt begins within the session timeout and two
  seconds, from the kill or from the last change of leader, whichever is later. That includes the
  wait for a free worker, so the test needs an idle machine.
"""

from __future__ import annotations

import collections
import contextlib
import itertools
import os
import random
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

from long.command import REPLICAS, durable_cluster, parser_of
from long.loads.jobs import JOBS, check_results, patiently, start_worker
from support.processes import isolate_network

from concoord.proxy.jobs import Jobs

if TYPE_CHECKING:
    import argparse
    from collections.abc import Callable, Iterator

    from support.cluster import Cluster, Process

QUEUE = "faults"

FIRST_GROUP = 61_000
"""Each worker has its own group id, by which the packet filter cuts it off."""

MARGIN_SECONDS = 2
"""A killed worker's job must run again within the session timeout and this time."""

STALL_SECONDS = 120
"""The run fails if no job ends for this time."""


class Processes:
    """The job workers of a cluster, and the faults of both."""

    def __init__(self, cluster: Cluster, options: argparse.Namespace) -> None:
        """Start the workers."""
        self.cluster, self._options = cluster, options
        self.workers = [self._start_worker(number) for number in range(options.workers)]
        self.deaths: dict[int, float] = {}
        """When each worker was killed, by its process id."""
        self.leader_deaths: list[float] = []
        self.elections: dict[int, float] = {}
        """When the leader of each term was first seen."""

    def _start_worker(self, number: int) -> Process:
        words = "--python", self._options.python, "--concurrency", self._options.concurrency
        return start_worker(self.cluster, QUEUE, *words, group=FIRST_GROUP + number)

    def is_leader(self, n: int) -> bool:
        """Return whether a replica leads, and note its term."""
        found = self.cluster.metrics(n, timeout=1)
        if found.get("concoord_leader"):
            self.elections.setdefault(found["concoord_term"], time.time())
        return bool(found.get("concoord_leader"))

    @contextlib.contextmanager
    def killed(self, number: int) -> Iterator[None]:
        """Kill a worker, and replace it afterwards."""
        self.workers[number].kill()
        self.deaths[self.workers[number].pid] = time.time()
        yield
        self.workers[number] = self._start_worker(number)

    @contextlib.contextmanager
    def paused(self, number: int) -> Iterator[None]:
        """Suspend a worker."""
        self.workers[number].send_signal(signal.SIGSTOP)
        yield
        self.workers[number].send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def cut_off(self, number: int) -> Iterator[None]:
        """Drop the packets of a worker, which continues to run."""
        table = f"ip worker{number}"
        nft(f"""add table {table}
            add chain {table} cut {{ type filter hook output priority 0; }}
            add rule {table} cut meta skgid {FIRST_GROUP + number} drop""")
        yield
        nft(f"delete table {table}")


def nft(commands: str) -> None:
    """Change the packet filter."""
    subprocess.run(["nft", "-f", "-"], input=commands, text=True, check=True)


def run_with_faults(processes: Processes, jobs: Jobs, options: argparse.Namespace) -> None:
    """Start the jobs, and inject faults until all have ended."""
    has_ended, faults = threading.Event(), collections.Counter[str]()

    def disturb_workers(first: int, step: int) -> None:
        draw = random.Random(f"{options.seed} {first}")
        kinds = [processes.killed, processes.paused, processes.cut_off]
        for fault in itertools.islice(itertools.cycle(kinds), first, None):
            if has_ended.wait(draw.uniform(0.5, 1.5)):
                return
            faults[fault.__name__] += 1
            # Some of the pauses and partitions end before the session does.
            with fault(draw.randrange(first, options.workers, step)):
                time.sleep(draw.uniform(0.5, 2) * options.session_timeout)

    def kill_leaders() -> None:
        while not has_ended.wait(options.leader_seconds):
            if (n := next(filter(processes.is_leader, REPLICAS), None)) is not None:
                faults["leader killed"] += 1
                processes.cluster.replicas[n].kill()
                processes.leader_deaths.append(time.time())
                processes.cluster.replicas[n].wait()
                processes.cluster.serve([n])

    # Each replica has its own thread, so one that is starting does not hide the new leader.
    def watch_replica(n: int) -> None:
        while not has_ended.wait(0.1):
            processes.is_leader(n)

    @jobs.task
    def steps(_: Any, seconds: float) -> None:
        """Stand for the task of the workers."""

    def start(number: int) -> None:
        patiently(steps.start, options.step_seconds, id=str(number))

    lanes = min(3, options.workers - 1)
    with (
        ThreadPoolExecutor(lanes + 1 + len(REPLICAS)) as threads,
        ThreadPoolExecutor(16) as starters,
    ):
        try:
            running = [threads.submit(disturb_workers, lane, lanes) for lane in range(lanes)]
            running += [threads.submit(watch_replica, n) for n in REPLICAS]
            running.append(threads.submit(kill_leaders))
            list(starters.map(start, range(options.jobs)))
            await_end(jobs, options.jobs, lambda: any(each.done() for each in running))
        finally:
            has_ended.set()
    for each in running:
        each.result()
    print("faults:", ", ".join(f"{count} {kind}" for kind, count in sorted(faults.items())))
    if len(faults) < 4:
        sys.exit("the run was too short for each kind of fault: raise --jobs or --step-seconds")


def await_end(jobs: Jobs, count: int, has_failed: Callable[[], bool]) -> None:
    """Wait until all jobs are done."""
    done, progress = 0, time.monotonic()
    while (states := patiently(jobs.counts)["states"])["done"] < count and not has_failed():
        if states["done"] > done:
            done, progress = states["done"], time.monotonic()
        if states["dead"] or time.monotonic() - progress > STALL_SECONDS:
            sys.exit(f"not all jobs end: {states}")
        time.sleep(0.5)


def check_takeovers(
    processes: Processes, shown: list[dict[str, Any]], limit: float
) -> Iterator[str]:
    """Yield each job of a killed worker that has moved on too late."""
    delays, waits = [], []
    for job in shown:
        for lost, following in itertools.pairwise(job["attempts"]):
            _host, process, _ = lost["worker"].rsplit(":", 2)
            death = processes.deaths.get(int(process))
            # The worker may also have lost the job earlier, in a pause.
            if death is not None and lost["outcome"] == "lost" and lost["ended"] > death:
                begun = following["started"]
                # The successor of a killed leader may move the job before a poll has seen it.
                killed = max((it for it in processes.leader_deaths if it < begun), default=0)
                seen = sorted(processes.elections.values())
                successor = next((it for it in seen if it > killed), begun)
                since = max(death, min(successor, begun), *(it for it in seen if it < begun))
                delays.append(begun - since)
                waits.append(begun - lost["ended"])
                if delays[-1] > limit:
                    yield (
                        f"job {job['id']} moved on after {delays[-1]:.2f} s, counted from "
                        f"{since - death:.2f} s after the kill. It waited {waits[-1]:.2f} s for a "
                        f"free worker: {lost}, {following}"
                    )
    if not delays:
        yield "no killed worker had a job"
    longest = max(delays, default=0)
    print(
        f"{len(delays)} jobs of killed workers moved on within {longest:.2f} s (limit: {limit} s)"
    )
    print(f"Of that time, they waited up to {max(waits, default=0):.2f} s for a free worker.")


def main() -> None:
    """Run the jobs, and check what has happened."""
    parser = parser_of(__doc__, session_timeout=3)
    add = parser.add_argument
    add("--jobs", type=int, default=10_000)
    add("--workers", type=int, default=12)
    add("--concurrency", type=int, default=4, help="of each worker")
    add("--step-seconds", type=float, default=0.1, help="how long each step takes")
    add("--leader-seconds", type=float, default=10, help="between two kills of the leader")
    add("--seed", type=int, default=1)
    options = parser.parse_args()
    if not isolate_network():
        sys.exit("this needs root and the command ip, for a network namespace")
    # The packet filter would not affect Unix sockets.
    os.environ["CONCOORD_FORCE_TLS"] = "1"
    with durable_cluster(options) as cluster:
        cluster.start(JOBS, len(REPLICAS))
        jobs = cluster.enter_context(contextlib.closing(Jobs(cluster.bootstrap, name=QUEUE)))
        processes = Processes(cluster, options)
        start = time.monotonic()
        run_with_faults(processes, jobs, options)
        print(f"{options.jobs:,} jobs have ended after {time.monotonic() - start:.0f} s")
        shown = [patiently(jobs.show, str(number)) for number in range(options.jobs)]
        results = {job["id"]: patiently(jobs.handle(job["id"]).result) for job in shown}
        problems = list(check_results(jobs, shown, results, cluster.folder / f"{QUEUE}.notes"))
        problems += check_takeovers(processes, shown, options.session_timeout + MARGIN_SECONDS)
        if problems:
            sys.exit("\n".join([*problems[:20], f"{len(problems)} checks have failed."]))
    print("No stored step ran again, and no result was stored twice.")


if __name__ == "__main__":
    main()
