"""Events per second for 1,000 readers of one object, beside watches.

Readers are tasks of asyncio in one process, which share a connection. Another process writes the
present time into a map, either at a fixed rate or as fast as it can. A round measures each system
in turn on new replicas. A figure is the median over all rounds.
"""

import asyncio
import functools
import json
import sys
import time
from argparse import Namespace
from collections.abc import Callable
from typing import Any

from runner import builds, servers
from runner.builds import PYTHON, Build, output, path
from runner.rounds import Figures, alternate, medians
from runner.tables import Rows
from support.processes import cpu_seconds

MAP = "concoord.object.map.Map"
END = "end"
"""The key after whose change the readers end."""

SAMPLED = 37
"""The delay of one in so many deliveries is noted."""


def options(add: Callable) -> None:
    add("--python", **PYTHON)
    add("--old-program", type=path, help="an earlier release, whose watches are measured too")
    add("--old-python", type=path, help="for its clients; default: the one beside it")
    add("--readers", type=int, default=1000)
    add("--rates", type=float, nargs="+", default=(10, 100), help="writes/s; 0 is no limit")
    add("--rounds", type=int, default=3)
    add("--seconds", type=float, default=2.5, help="how long each load runs")


def run(options: Namespace) -> Rows:
    build = builds.package(options.program, options.python, "events")
    systems = [build, build._replace(name="watches")]
    if old := options.old_program:
        systems.append(Build("watches, old", old, options.old_python or old.with_name("python")))
    for rate in options.rates:
        results = alternate(functools.partial(measure, options), systems, [rate], options.rounds)
        for name, rounds in results[rate].items():
            yield {"rate": rate or "no limit", "readers of": name, **medians(rounds)}


def measure(options: Namespace, build: Build, rate: float) -> Figures:
    """Start replicas, readers and the writer. The name of the build says what the readers read."""
    with servers.replicas(build, MAP) as cluster:
        address, pids = cluster.bootstrap, servers.pids(cluster)
        reading = build.calling(read, address, build.name, options.readers)
        cluster.line_of(readers := cluster.spawn("readers", *reading))
        entries, used = servers.highest(cluster, "applied"), cpu_seconds(pids)
        written = json.loads(output(*build.calling(write, address, rate, options.seconds)))
        got = json.loads(cluster.line_of(readers))
        used, entries = cpu_seconds(pids) - used, servers.highest(cluster, "applied") - entries
    delays, writes, delivered = got["delays"], written["writes"], got["delivered"]
    if not got["lost"] and delivered != writes * options.readers:
        sys.exit(f"{build.name}: {delivered:,} deliveries of {writes:,} changes")
    return {
        "writes/s": writes / options.seconds,
        "delivered/s": delivered / (got["end"] - written["start"]),
        "delay ms": delays[len(delays) // 2] * 1e3,
        "p99 ms": delays[len(delays) * 99 // 100] * 1e3,
        "entries/write": entries / writes,
        "replica µs/delivery": used / delivered * 1e6,
        "lost readers": got["lost"],
    }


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
