"""What a bad method, a burst of timers and overload cost the other clients; 30 minutes.

Three durable replicas have default options. Another client holds a lock and a lease of etcd, and
calls another class at half of the worker's capacity. Methods wait instead of computing, so the
workers do not compete for processors.

The command fails if a call of that client fails, its lock or lease is lost, or a refused call runs.
In the scenes of overload, the leader is killed halfway.
"""

import asyncio
import collections
import contextlib
import importlib
import json
import resource
import shutil
import statistics
import sys
import time
from argparse import Namespace
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NamedTuple

from runner import builds, servers
from runner.builds import PYTHON
from runner.servers import FOLDER
from runner.tables import Rows
from support.cluster import DURABLE, Cluster, request
from support.paths import CLASSES
from support.processes import children_of

CALL_SECONDS = 0.01
CAPACITY = 1 / CALL_SECONDS
"""Calls per second, if the worker lost no time between them."""
MEMORY_CAP = 1 << 30
SCENES = "hang", "crash", "allocate", "timers", "2x", "10x"


def options(add: Callable) -> None:
    add("--python", **PYTHON)
    add("--folder", **FOLDER)
    add("--scenes", nargs="+", choices=SCENES, default=SCENES)
    add("--seconds", type=float, default=300, help="of a bad method; overload lasts a tenth of it")
    add("--timers", type=int, default=10_000)


def run(options: Namespace) -> Rows:
    build = builds.importable_package(options)
    sys.path.append(str(CLASSES))
    words = DURABLE, "-oreports.Report", "--etcd={host}:1237{n}", "--etcd-anonymous"
    for scene in options.scenes:
        with servers.replicas(build, "", *words, count=0, disk=options.folder) as cluster:
            shutil.copy(CLASSES / "reports.py", cluster.folder)
            cluster.start("reports.Till", 3)
            for replica in servers.pids(cluster):
                for pid in replica, *children_of(replica):
                    resource.prlimit(pid, resource.RLIMIT_DATA, (MEMORY_CAP, MEMORY_CAP))
            yield {"scene": scene, **asyncio.run(play(scene, cluster, options))}
            cluster.compare()


class Call(NamedTuple):
    """A finished call."""

    start: float
    end: float
    error: str
    """The class of its exception, if any."""


async def timed(call: Awaitable) -> Call:
    """Await a call."""
    start = time.monotonic()
    try:
        await call
    except Exception as error:
        return Call(start, time.monotonic(), type(error).__name__)
    return Call(start, time.monotonic(), "")


async def call_at_rate(rate: float, call: Callable, until: asyncio.Future) -> list[Call]:
    """Start `call(0)`, `call(1)` and so on, however long they take."""
    start, calls = time.monotonic(), []
    while not until.done():
        calls.append(asyncio.create_task(timed(call(len(calls)))))
        await asyncio.sleep(start + len(calls) / rate - time.monotonic())
    return await asyncio.gather(*calls)


def after(seconds: float) -> asyncio.Future:
    """Return a future that is done then."""
    return asyncio.create_task(asyncio.sleep(seconds))


@contextlib.asynccontextmanager
async def client(cluster: Cluster, name: str, timeout: float = 60) -> AsyncIterator[Callable]:
    """Open a session with its own token and a lock. Yield a function that makes proxies."""
    aio, reports = map(importlib.import_module, ["concoord.aio", "reports"])
    await asyncio.to_thread(cluster.output, "key", "client", name, "--call", "*", "-o", name)
    bootstrap = f"{cluster.bootstrap}?key={cluster.folder / name}"
    classes = {name: aio.proxy_for(getattr(reports, name)) for name in ("Report", "Till")}
    # The end of the block raises an exception if the lock was lost.
    async with (lock := aio.Lock(bootstrap, timeout=timeout, name=name)):
        yield lambda cls, **how: classes[cls](session=lock.session, **how)
    await lock.close()


def keep_lease(cluster: Cluster, until: asyncio.Future) -> None:
    """Renew a lease of five seconds."""

    def ask(path: str, **fields: int) -> Any:
        words = f"{cluster.host}:12372", "POST", f"/v3/lease/{path}", fields
        return json.loads(request(*words, Content_Type="application/json"))

    ask("grant", ID=1, TTL=5)
    while not until.done():
        time.sleep(1.5)
        renewed = ask("keepalive", ID=1)
        check(f"the lease is kept: {renewed}", int(renewed.get("result", {}).get("TTL", 0)) > 0)


async def play(scene: str, cluster: Cluster, options: Namespace) -> dict[str, Any]:
    """Run a scene beside the calls of the other client."""
    async with client(cluster, "other") as proxy:
        till = proxy("Till")

        def sell(until: asyncio.Future) -> Awaitable[list[Call]]:
            return call_at_rate(CAPACITY / 2, lambda _: till.sell(CALL_SECONDS), until)

        before = await sell(after(options.seconds / 30))
        if scene == "timers":
            trouble = asyncio.create_task(fire_timers(cluster, options.timers))
        elif scene.endswith("x"):
            trouble = asyncio.create_task(flood(cluster, int(scene[:-1]), options.seconds / 10))
        else:
            trouble = asyncio.create_task(insist(cluster, scene, options.seconds))
        lease = asyncio.to_thread(keep_lease, cluster, trouble)
        bad, during, _ = await asyncio.gather(trouble, sell(trouble), lease)
        check(f"no other call fails: {errors(during)}", not errors(during))
        check("each call runs once", await till.sell() == len(before) + len(during) + 1)
    start, end = (pick(it.start for it in bad or during) for pick in (min, max))
    successes = sum(not it.error and start < it.end < end for it in during + bad)
    late = waits(during[len(during) * 2 // 5 :])
    return {
        "seconds": end - start,
        "median ms before": 1000 * statistics.median(waits(before)),
        "in the last 3/5": 1000 * statistics.median(late),
        "longest s in these": max(late),
        "longest s": max(waits(during)),
        "successes/capacity": successes / (end - start) / CAPACITY,
        "errors of the culprit": errors(bad),
    }


async def insist(cluster: Cluster, how: str, seconds: float) -> list[Call]:
    """Let ten clients call a bad method again and again, each time on another object."""
    over, calls = after(seconds), []

    async def call(name: str) -> None:
        async with client(cluster, name) as proxy:
            while not over.done():
                calls.append(await timed(proxy("Report", name=f"{name} {len(calls)}").render(how)))
                await asyncio.sleep(0.1)

    await asyncio.gather(*(call(f"bad-{number}") for number in range(10)))
    return calls


async def fire_timers(cluster: Cluster, count: int) -> list[Call]:
    """Make timers of 20 ms due together. Three in the first tenth fail."""
    async with client(cluster, "planner") as proxy:
        bad = {count // 30: "hang", count // 20: "crash", count // 10: "raise"}
        reports = [proxy("Report", name=f"{number:06}") for number in range(count)]
        when = time.time() + 1 + count / 1000
        await asyncio.gather(*(it.plan(when, [bad.get(n, 0.02)]) for n, it in enumerate(reports)))
        check("all timers are set in time", time.time() < when)
        await asyncio.sleep(when - time.time())
        for number, report in enumerate(reports):
            while number not in bad and not await report.look():  # noqa: ASYNC110 - it is remote
                await asyncio.sleep(0.5)
        done = await asyncio.gather(*(report.look() for report in reports))
    check("the others fire once", done == [[] if n in bad else [0] for n in range(count)])
    failed = json.loads(await asyncio.to_thread(cluster.ask, "timers", "list", "--json"))
    check("the three stay as failed", {int(it["name"]) for it in failed} == bad.keys())
    return []


async def flood(cluster: Cluster, factor: int, seconds: float) -> list[Call]:
    """Call at a multiple of the capacity, with a timeout of 2 s. The leader dies halfway."""
    async with client(cluster, "flood", 2) as proxy, client(cluster, "light", 2) as light_proxy:
        report, till = proxy("Report"), light_proxy("Till", name="light")
        over = after(seconds)
        asyncio.get_running_loop().call_later(seconds / 2, cluster.kill, 0)
        calls, light = await asyncio.gather(
            call_at_rate(factor * CAPACITY, lambda n: report.render(CALL_SECONDS, n), over),
            call_at_rate(2, lambda _: till.sell(CALL_SECONDS), over),
        )
        await proxy("Report").render()
        runs = collections.Counter(await proxy("Report").look())
    allowed = {"": {1}, "OverloadedError": {0}, "CallTimeoutError": {0, 1}}
    check("no refused call runs", all(runs[n] in allowed[it.error] for n, it in enumerate(calls)))
    check(f"no light call fails: {errors(light)}", not errors(light))
    return calls + light


def waits(calls: list[Call]) -> list[float]:
    """Return their latencies."""
    return [call.end - call.start for call in calls]


def errors(calls: list[Call]) -> str:
    """Count their exceptions."""
    counts = collections.Counter(call.error for call in calls if call.error)
    return ", ".join(f"{count:,} {name}" for name, count in counts.items())


def check(guarantee: str, holds: bool) -> None:
    """End the benchmark unless a guarantee holds."""
    if not holds:
        raise AssertionError(guarantee)
