"""Measures what the replicas of `soak.py` take, and judges whether that is flat.

A sample of a replica has its memory, that of its Python process, its log, the WAL of its store,
its other files, its records and its open files. A sample of the archive has its size and its files.
A figure is flat if its median grows by at most a margin from the third quarter to the last.
"""

from __future__ import annotations

import collections
import math
from statistics import median
from typing import TYPE_CHECKING

from support.processes import MIB, children_of, status_mib

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

GROWTH_MAX = 0.03
"""From the third quarter of the run to the last, a median may grow by this part and its `NOISE`."""

NOISE = {
    "replica MiB": 1,
    "Python MiB": 1,
    "data MiB": 0.5,
    "log MiB": 16,  # one segment
    "WAL MiB": 16,  # the store empties it at this size
    "records": 50,
    "open files": 20,  # clients move between replicas
}

CEILINGS = {
    # The log between two checkpoints, a partly used segment at each end, and the prepared one.
    "log MiB": 64 + 3 * 16,
    "WAL MiB": 16,
}
"""For the files whose noise is so large that it could hide their growth."""

RESTARTED_NOISE = {**NOISE, "replica MiB": 8, "Python MiB": 2}
"""The memory of a process that gets killed depends on its age, and on the log that it has read."""

ARCHIVE_GROWTH_MAX = 0.15
"""The archive holds about eight full backups with their increments, and prunes one at a time."""


def memory_mib(pid: int) -> float:
    """Return the memory of a process without mapped files, whose share depends on other work."""
    return status_mib(pid, "RssAnon", "RssShmem", "VmSwap")


def measure(pid: int, folder: Path, metrics: dict[str, int]) -> dict[str, float]:
    """Return the figures of `NOISE` for one replica."""
    sizes = {it: it.stat().st_size / MIB for it in folder.rglob("*")}
    log = sum(size for file, size in sizes.items() if file.name.startswith("log-"))
    wal = sum(size for file, size in sizes.items() if file.name.endswith("-wal"))
    return {
        "replica MiB": memory_mib(pid),
        "Python MiB": sum(map(memory_mib, children_of(pid))),
        "data MiB": sum(sizes.values()) - log - wal,
        "log MiB": log,
        "WAL MiB": wal,
        "records": metrics["concoord_store_records"],
        "open files": metrics["process_open_fds"],
    }


class Usage:
    """The samples of all replicas."""

    def __init__(self) -> None:
        """Begin without samples."""
        self.latest: dict[int, dict[str, float]] = {}
        self.lasting_pythons: set[int] | None = None
        """The Python processes that were present in every sample."""
        self._archive_mib = 0.0
        self._samples: dict[tuple[str, int], list[float]] = collections.defaultdict(list)

    def add(self, n: int, quarter: int, figures: dict[str, float]) -> None:
        """Note a sample from a quarter of the run, from 0 to 3."""
        self.latest[n] = figures
        for name, value in figures.items():
            self._samples[f"{n}: {name}", quarter].append(value)

    def add_archive(self, quarter: int, folder: Path) -> None:
        """Note a sample of the archive."""
        sizes = [it.stat().st_size / MIB for it in folder.rglob("*")]
        self._archive_mib = sum(sizes)
        self._samples["archive MiB", quarter].append(self._archive_mib)
        self._samples["archive files", quarter].append(len(sizes))

    def add_pythons(self, pids: list[int]) -> None:
        """Note the Python processes of the replica that is never killed."""
        earlier = pids if self.lasting_pythons is None else self.lasting_pythons
        self.lasting_pythons = set(pids).intersection(earlier)

    def describe(self) -> str:
        """Return the latest memory and disk space of each replica."""
        replicas = [figures for _, figures in sorted(self.latest.items())]
        memory = " ".join(f"{it['replica MiB']:.1f}+{it['Python MiB']:.1f}" for it in replicas)
        disk = " ".join(
            f"{it['data MiB']:.1f}+{it['log MiB'] + it['WAL MiB']:.0f}" for it in replicas
        )
        archive = f"{self._archive_mib:.1f}"
        return f"MiB of replica+Python {memory}, of data+logs {disk}, of the archive {archive}"

    def judge(self, survivor: int) -> Iterator[str]:
        """Print the medians of each quarter, and yield what is not flat in the second half."""
        print(f"{'median in quarter':20}{1:10}{2:10}{3:10}{4:10}{'limit':>10}")
        for n in sorted(self.latest):
            for name in NOISE:
                has_lasted = n == survivor and (name != "Python MiB" or self.lasting_pythons)
                noise = (NOISE if has_lasted else RESTARTED_NOISE)[name]
                ceiling = CEILINGS.get(name, math.inf)
                yield from self._judge(f"{n}: {name}", GROWTH_MAX, noise, ceiling)
        for name in "archive MiB", "archive files":
            yield from self._judge(name, ARCHIVE_GROWTH_MAX, 0, math.inf)

    def _judge(self, name: str, growth: float, noise: float, ceiling: float) -> Iterator[str]:
        medians = [median(self._samples[name, it] or [math.nan]) for it in range(4)]
        limit = min(medians[2] * (1 + growth) + noise, ceiling)
        print(f"{name:20}", *(f"{it:10,.1f}" for it in (*medians, limit)), sep="")
        # A quarter without samples fails, too.
        if not medians[3] <= limit:
            yield f"{name} is {medians[3]:,.1f}, above {limit:,.1f}"
