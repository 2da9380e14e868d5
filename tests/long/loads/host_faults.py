"""Faults in which a host keeps running, but is slow, has a wrong clock, or stores other objects."""

from __future__ import annotations

import itertools
import time
from pathlib import Path
from typing import TYPE_CHECKING

from long.loads.clients import repeated
from long.loads.threads import Threads, require, wait_until
from support.cluster import SKIP_IN_SILENCE
from support.processes import slowed_children
from wayward import Wayward

import concoord

if TYPE_CHECKING:
    from support.cluster import Cluster

SLOW_POLL_SECONDS = 1
"""The interval for polling `concoord status`. It is long, since each poll starts a process."""

TOLERANCE_SECONDS = 5
"""How far the time that a method sees may lie before the start or after the end of its call."""


class WrongClock:
    """Sets the clock of one replica a day ahead or behind. Methods must see the right time."""

    COUNTED = ("wrong clocks",)

    def __init__(self, cluster: Cluster, replica: int) -> None:
        """Choose the replica whose clock will jump, and start it with the correct time."""
        self._cluster, self._replica, self._file = cluster, replica, cluster.folder / "clock"
        self._set("+0")

    def program_of(self, n: int) -> list[object]:
        """Return the command that runs `concoord` for replica `n`, with a fake clock if chosen."""
        if n != self._replica:
            return [*self._cluster.program]
        library = next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None)
        require(library, "libfaketime is missing (Debian: faketime)")
        variables = f"LD_PRELOAD={library}", f"FAKETIME_TIMESTAMP_FILE={self._file}"
        options = "FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1"
        return ["env", *variables, *options, *self._cluster.program]

    def start(self, threads: Threads, seconds: float) -> None:
        """Start the threads that change the clock at intervals of `seconds`, and check the time."""
        threads.start(self._jump, threads, seconds)
        threads.start(self._read_time, threads)

    def _jump(self, threads: Threads, seconds: float) -> None:
        offsets = itertools.cycle(["+1d", "-1d", "+0"])
        for _ in threads.paced(1 / seconds):
            self._set(offset := next(offsets))
            if offset != "+0":
                wait_until(self._is_named, "status names the wrong clock", SLOW_POLL_SECONDS)
                threads.count("wrong clocks")
        self._set("+0")

    def _set(self, offset: str) -> None:
        (new := self._file.with_suffix(".new")).write_text(offset)
        new.replace(self._file)

    def _is_named(self) -> bool:
        faults = self._cluster.status().get("health", {}).get("faults", [])
        named = {it["address"] for it in faults if it["cause"] == "wrong_clock"}
        return named == {self._cluster.addresses[self._replica]}

    def _read_time(self, threads: Threads) -> None:
        with repeated(concoord.open, self._cluster.bootstrap) as db:
            for _ in threads.paced(1):
                start, seen, end = time.time(), repeated(db.get(Wayward).now), time.time()
                is_right = start - TOLERANCE_SECONDS < seen < end + TOLERANCE_SECONDS
                require(is_right, f"a method saw {seen} between {start} and {end}")


class SlowWorkers:
    """Slows the workers of the replicas to a tenth of their speed, one replica at a time."""

    COUNTED = ("slow workers",)

    def __init__(self, threads: Threads, cluster: Cluster, seconds: float) -> None:
        """At intervals of `seconds`, slow the next worker down for a quarter of the interval."""
        threads.start(self._run, threads, cluster, seconds)

    def _run(self, threads: Threads, cluster: Cluster, seconds: float) -> None:
        for turn in threads.paced(1 / seconds):
            with slowed_children(cluster.replicas[turn % len(cluster.replicas)].pid):
                threads.stopping.wait(seconds / 4)
            threads.count("slow workers")


class Differences:
    """Calls a non-deterministic method. `status` must report its object, and no other object."""

    COUNTED = ("differences",)

    def __init__(self, threads: Threads, cluster: Cluster, seconds: float, calm: float) -> None:
        """Call the method at intervals of `seconds`, until the monotonic time `calm`."""
        self._threads, self._cluster = threads, cluster
        threads.start(self._run, seconds, calm)

    def named(self) -> set[str]:
        """Return the names of the objects that differed. Fail if one is not a `Wayward`."""
        listed = self._cluster.status().get("differences", [])
        found = [it for it in listed if it["kind"] != SKIP_IN_SILENCE]
        others = [it for it in found if it["class"] != "wayward.Wayward"]
        require(not others, f"deterministic objects differ: {others}")
        return {it["name"] for it in found}

    def _run(self, seconds: float, calm: float) -> None:
        with repeated(concoord.open, self._cluster.bootstrap) as db:
            for turn in self._threads.paced(1 / seconds):
                if time.monotonic() < calm:
                    self._provoke(db, str(turn))

    def _provoke(self, db: concoord.Session, name: str) -> None:
        repeated(db.get(Wayward, name).note_process)
        wait_until(
            lambda: name in self.named(), f"status names the object {name}", SLOW_POLL_SECONDS
        )
        self._threads.count("differences")
