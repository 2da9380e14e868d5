"""`Schedule` and `RateLimiter` with many processes, while workers and leaders fail.

These tests belong to `make test-long`. With `-s`, they print what has happened.
"""

from __future__ import annotations

import bisect
import collections
import contextlib
import itertools
import multiprocessing
import os
import random
import signal
import time
from typing import TYPE_CHECKING

import pytest
from support.needs import require
from support.waiting import until

from concoord.exception import ConcoordError, LockLost, RateLimitedError
from concoord.proxy.ratelimiter import RateLimiter
from concoord.proxy.schedule import Schedule
from concoord.testing import Cluster, _nft

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

SESSION_SECONDS = 1
FIRST_GROUP = 61_000
"""Each worker has its own group id, by which the packet filter can cut it off."""


def start(target, *args) -> multiprocessing.Process:
    process = multiprocessing.get_context("fork").Process(target=target, args=args, daemon=True)
    process.start()
    return process


def append(file: Path, *words) -> None:
    with file.open("a") as lines:
        lines.write(" ".join(map(str, words)) + "\n")


def read(file: Path) -> list[list[str]]:
    return [line.split() for line in file.read_text().splitlines()]


def schedule_worker(address: str, number: int, history: Path) -> None:
    """Run the schedule. At every 20th due time, stop and let the test inject a fault."""
    os.setgid(FIRST_GROUP + number)
    schedule = Schedule(address, name="job", every=1)
    while True:
        with contextlib.suppress(ConcoordError), schedule.take() as run:
            due = round(run.due.timestamp())
            append(history, "taken", due, run.token, number)
            if due % 20 == 0 and run.attempt == 1:
                append(history, "stopped", due, run.token, number)
                os.kill(os.getpid(), signal.SIGSTOP)
            try:
                run.complete()
            except LockLost:
                append(history, "refused", due, run.token, number)
            else:
                append(history, "completed", due, run.token, number)


@contextlib.contextmanager
def cut_off(number: int):
    table = f"ip concoord_worker_{os.getpid()}"
    _nft(f"""
        add table {table}
        add chain {table} cut {{ type filter hook output priority 0; }}
        add rule {table} cut meta skgid {FIRST_GROUP + number} drop""")
    try:
        yield
    finally:
        _nft(f"delete table {table}")


def is_stopped(process: multiprocessing.Process) -> bool:
    return os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WNOHANG | os.WNOWAIT) is not None


def test_each_due_time_is_completed_once_while_workers_fail(tmp_path, monkeypatch):
    require("root", "nft")
    monkeypatch.setenv("CONCOORD_FORCE_TLS", "1")
    history = tmp_path / "history"
    history.touch()
    options = ["--session-timeout", str(SESSION_SECONDS)]
    faults, draw = collections.Counter(), random.Random(1)
    kinds = itertools.cycle(["kill", "pause", "cut off"])
    with Cluster(3, Schedule, options=options) as cluster, contextlib.ExitStack() as stack:
        schedule = stack.enter_context(Schedule(cluster.address, name="job", every=1))
        first = round(schedule.next_due().timestamp())
        workers = [start(schedule_worker, cluster.address, it, history) for it in range(12)]
        stack.callback(lambda: [worker.kill() for worker in workers])

        def replace(number: int) -> None:
            workers[number].kill()
            workers[number] = start(schedule_worker, cluster.address, number, history)

        def next_due() -> int:
            # On an overloaded machine, the session of the test may expire, too.
            with contextlib.suppress(ConcoordError):
                return round(schedule.next_due().timestamp())
            return 0

        handled = 0
        while next_due() <= first + 600:
            stops = [line for line in read(history) if line[0] == "stopped"]
            if len(stops) == handled:
                cluster.advance(seconds=3)
                continue
            due, number = int(stops[handled][1]), int(stops[handled][3])
            handled += 1
            until(lambda: is_stopped(workers[number]))  # noqa: B023
            faults[kind := next(kinds)] += 1
            with cut_off(number) if kind == "cut off" else contextlib.nullcontext():
                if kind == "kill":
                    replace(number)
                    # Also a worker that waits, or that is anywhere else.
                    replace(draw.randrange(12))
                elif kind == "cut off":
                    os.kill(workers[number].pid, signal.SIGCONT)
                if handled % 7 == 0:
                    faults["leader"] += 1
                    cluster.leader.restart()
                until(lambda: next_due() > due)  # noqa: B023
            if kind == "pause":
                os.kill(workers[number].pid, signal.SIGCONT)

    tokens = {event: collections.defaultdict(list) for event in ("taken", "completed", "refused")}
    for event, due, token, _ in read(history):
        if event in tokens and int(due) <= first + 600:
            tokens[event][int(due)].append(int(token))
    taken, completed, refused = tokens.values()
    print(dict(faults), {event: sum(map(len, each.values())) for event, each in tokens.items()})
    assert sorted(taken) == list(range(first, first + 601))
    # Only the last attempt at a due time is completed, and only once.
    assert all(each == [max(taken[due])] for due, each in completed.items())
    # A worker misses the reply to its completion only if it is killed or loses its session.
    assert len(completed) >= 601 - faults["kill"] - sum(map(len, refused.values()))
    assert len(refused) >= faults["pause"] >= 9
    in_order = [token for due in sorted(taken) for token in sorted(taken[due])]
    assert in_order == sorted(set(in_order))


RATE, BURST = 40, 2


def limiter_client(address: str, number: int, history: Path) -> None:
    """Acquire as often as possible. Every fourth client gives up early, and tries again."""
    limiter = RateLimiter(address, name="api", rate=RATE, burst=BURST)
    while True:
        try:
            granted = limiter.acquire(timeout=None if number % 4 else 2)
        except RateLimitedError:
            time.sleep(0.2)
        else:
            append(history, granted, time.time(), number)


def most_in_a_window(times: list[float], seconds: float) -> int:
    return max(bisect.bisect_left(times, at + seconds) - index for index, at in enumerate(times))


def test_100_processes_stay_below_the_rate_through_three_failovers(tmp_path):
    history = tmp_path / "history"
    history.touch()
    with Cluster(3, RateLimiter) as cluster, contextlib.ExitStack() as stack:
        clients = [start(limiter_client, cluster.address, it, history) for it in range(100)]
        stack.callback(lambda: [client.kill() for client in clients])

        def await_grants() -> None:
            before = len(read(history))
            until(lambda: time.sleep(0.2) or len(read(history)) > before + 3 * RATE)

        await_grants()
        for fault in "kill", "pause", "kill":
            leader = cluster.leader
            getattr(leader, fault)()
            await_grants()
            leader.restart() if fault == "kill" else leader.resume()
            await_grants()
        assert all(client.is_alive() for client in clients)

    granted, received = (sorted(float(line[it]) for line in read(history)) for it in (0, 1))
    print(f"{len(granted)} grants in {granted[-1] - granted[0]:.1f} s")
    print(f"most in a second: {most_in_a_window(granted, 1)} granted,", end=" ")
    print(f"{most_in_a_window(received, 1)} received; the limit is {RATE + BURST - 1}")
    # In every window between two grants, their number is at most the burst and what the rate adds.
    # The time of day and log time have whole milliseconds each, hence the 2 ms.
    lowest = float("inf")
    for index, at in enumerate(granted):
        excess = index - RATE * (at - granted[0])
        lowest = min(lowest, excess)
        assert 1 + excess - lowest <= BURST + RATE * 0.002
    assert len({line[2] for line in read(history)}) >= 75, "each client that waits is served"
