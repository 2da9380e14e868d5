"""Measure how fast many readers get the changes of one object: as events, and by watches.

    python scripts/bench_events.py --program target/release/concoord --old-program OLD/bin/concoord

Readers are tasks of asyncio in one process, which share a connection. Another process writes the
present time into a map, either at a fixed rate or as fast as it can. A round measures each system
in turn on new replicas. A figure is the median over all rounds.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from processes import cpu_seconds, running_replicas

MAP = "concoord.object.map.Map"
END = "end"
"""The key after whose change the readers end."""

SAMPLED = 37
"""The delay of one in so many deliveries is noted."""


class System(NamedTuple):
    """A release, and how its readers get the changes."""

    name: str
    program: Path
    python: Path
    reads: str


class Figures(NamedTuple):
    """The results of one load on one system."""

    writes_per_second: float
    delivered_per_second: float
    median_delay_ms: float
    p99_delay_ms: float
    entries_per_write: float
    replica_us_per_delivery: float
    lost_readers: float


async def read(address: str, reads: str, readers: int) -> None:
    """Run the readers until the writer has ended, and print what they got."""
    import concoord
    from concoord import aio

    async def start(items: Any) -> Any:
        return await (concoord.events(items) if reads == "events" else items.watch())

    delays: list[float] = []
    delivered = 0

    async def follow(changes: Any) -> bool:
        nonlocal delivered
        try:
            async for change in changes:
                _, key, written_at = change.value if reads == "events" else change
                if key == END:
                    break
                delivered += 1
                if delivered % SAMPLED == 0:
                    delays.append(time.monotonic() - written_at)
        except LookupError:  # `EventsLostError` or `WatchLostError`
            return False
        return True

    async with aio.Map(address) as items:
        started = await asyncio.gather(*(start(items) for _ in range(readers)))
        print("ready", flush=True)
        kept_up = await asyncio.gather(*map(follow, started))
        result = {"delivered": delivered, "lost": kept_up.count(False), "end": time.monotonic()}
        print(json.dumps({**result, "delays": sorted(delays)}), flush=True)
        # Ending the watches would add entries to the log.
        sys.stdin.read()


def write(address: str, rate: float, seconds: float) -> None:
    """Put the time into the map, one call after the other. Print the number of calls."""
    from concoord.proxy.map import Map

    with Map(address) as items:
        start, count = time.monotonic(), 0
        while time.monotonic() < start + seconds:
            items.put("time", time.monotonic())
            count += 1
            if rate:
                time.sleep(max(0, start + count / rate - time.monotonic()))
        items.put(END, 0)
    print(json.dumps({"writes": count, "start": start}))


def committed(system: System, address: str) -> int:
    """Return the number of entries in the log."""
    status = subprocess.check_output([system.program, "status", "--json", "-b", address])
    return max(int(member["applied"]) for member in json.loads(status)["members"])


def measure(system: System, rate: float, options: argparse.Namespace) -> Figures:
    """Start replicas, readers and the writer."""
    this = [str(system.python), __file__]
    with (
        tempfile.TemporaryDirectory(prefix="concoord-") as folder,
        running_replicas(system.program, system.python, MAP, folder, durable=False) as cluster,
    ):
        address, replicas = cluster
        command = [*this, "--read", address, system.reads, str(options.readers)]
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, **pipes) as readers:
            assert readers.stdout is not None
            try:
                if not readers.stdout.readline():
                    sys.exit(f"the readers of {system.name} did not start")
                pids = [replica.pid for replica in replicas]
                entries, used = committed(system, address), cpu_seconds(pids)
                command = [*this, "--write", address, str(rate), str(options.seconds)]
                written = json.loads(subprocess.check_output(command))
                got = json.loads(readers.stdout.readline())
                used, entries = cpu_seconds(pids) - used, committed(system, address) - entries
            finally:
                readers.kill()
    delays, writes, delivered = got["delays"], written["writes"], got["delivered"]
    if not got["lost"] and delivered != writes * options.readers:
        sys.exit(f"{system.name}: {delivered:,} deliveries of {writes:,} changes")
    return Figures(
        writes / options.seconds,
        delivered / (got["end"] - written["start"]),
        delays[len(delays) // 2] * 1e3,
        delays[len(delays) * 99 // 100] * 1e3,
        entries / writes,
        used / delivered * 1e6,
        got["lost"],
    )


def compare(systems: list[System], rate: float, options: argparse.Namespace) -> None:
    """Measure one load, and print a row for each system."""
    print(f"{options.readers:,} readers, " + (f"{rate:g} writes/s" if rate else "no pauses"))
    rounds = [[measure(it, rate, options) for it in systems] for _ in range(options.rounds)]
    for system, figures in zip(systems, zip(*rounds, strict=True), strict=True):
        row = Figures(*map(median, zip(*figures, strict=True)))
        print(
            f"  {system.name:18}{row.writes_per_second:10,.0f}{row.delivered_per_second:13,.0f}"
            f"{row.median_delay_ms:11,.1f}{row.p99_delay_ms:9,.1f}{row.entries_per_write:15.2f}"
            f"{row.replica_us_per_delivery:21.2f}{row.lost_readers:14.0f}",
            flush=True,
        )


def main() -> None:
    """Measure all loads, and print a table."""
    match sys.argv[1:]:
        case ["--read", address, reads, readers]:
            return asyncio.run(read(address, reads, int(readers)))
        case ["--write", address, rate, seconds]:
            return write(address, float(rate), float(seconds))
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    python = Path(sys.executable)
    add = parser.add_argument
    add("--program", type=Path, default=python.with_name("concoord"), help="what to measure")
    add("--python", type=Path, default=python, help="for clients, with the same build of concoord")
    add("--old-program", type=Path, help="an earlier release, whose watches are measured too")
    add("--old-python", type=Path, help="for its clients [default: the one beside the program]")
    add("--readers", type=int, default=1000)
    add("--rates", type=float, nargs="+", default=(10, 100), help="writes/s; 0 is no limit")
    add("--rounds", type=int, default=3)
    add("--seconds", type=float, default=2.5, help="how long each load runs")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    ours = options.program.absolute(), options.python.absolute()
    systems = [System("events", *ours, "events"), System("watches", *ours, "watches")]
    if old := options.old_program:
        old_python = options.old_python or old.with_name("python")
        systems.append(System("watches, old", old.absolute(), old_python.absolute(), "watches"))
    print(
        f"{'':20}{'writes/s':>10}{'delivered/s':>13}{'delay ms':>11}{'p99':>9}"
        f"{'entries/write':>15}{'replica µs/delivery':>21}{'lost readers':>14}"
    )
    for writes_per_second in options.rates:
        compare(systems, writes_per_second, options)
    return None


if __name__ == "__main__":
    main()
