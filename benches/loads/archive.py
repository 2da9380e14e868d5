"""The size of the points of an archive, the time to read one, and what the archive costs in calls.

Two durable clusters have the same objects, and one has an archive in a folder. A rate is the median
of alternating rounds. Each round has at least one upload, unless the interval is longer.
"""

import contextlib
import json
import time
from argparse import Namespace
from collections.abc import Callable
from typing import Any

from loads.objects import ADD, Shop
from runner import builds
from runner.rounds import Figures, alternate, medians
from runner.servers import FOLDER
from runner.tables import Rows
from support.cluster import Cluster


def options(add: Callable) -> None:
    add("--folder", **FOLDER)
    add("--objects", type=int, default=1_000_000)
    add("--replicas", type=int, default=1)
    add("--rounds", type=int, default=5)
    add("--seconds", type=float, default=60, help="how long each load runs")
    add("--interval", type=float, default=60, help="the value of --archive-interval")


def run(options: Namespace) -> Rows:
    plain = builds.revision("without", None, options.program)
    builds.install(plain.python, "-m", "pip", "install", "--quiet", "pydantic")
    archive = "--archive=archive", f"--archive-interval={options.interval}"
    both = plain, plain._replace(name="with", options=archive)
    with contextlib.ExitStack() as stack:
        shops = [Shop(stack, it, "shop.Account", options.objects, options) for it in both]
        (cluster := shops[1].cluster).restart()
        before = _points(cluster)
        yield {"figure": "a full point, kB", "value": before[-1]["bytes"] / 1000}
        cluster.ask("bench", "-o", "shop.Account", "--seconds=1", "--names=100", *ADD)
        size = max(it["bytes"] for it in _points(cluster)[len(before) :])
        yield {"figure": "an increment of 100 objects, kB", "value": size / 1000}
        start = time.monotonic()
        cluster.output("snapshot", "show", "archive")
        yield {"figure": "reading a point, s", "value": time.monotonic() - start}

        def rate(shop: Shop, _: str) -> Figures:
            load = "--clients=64", f"--names={options.objects}", f"--seconds={options.seconds}"
            result = shop.cluster.ask("bench", "--json", "-o", "shop.Account", *load, *ADD)
            # The last upload must not slow the other cluster down.
            _points(cluster)
            return {"calls": json.loads(result)["calls"] / options.seconds}

        for name, rounds in alternate(rate, shops, ["calls"], options.rounds)["calls"].items():
            yield {"figure": f"calls/s {name} the archive", "value": medians(rounds)["calls"]}


def _points(cluster: Cluster) -> list[dict[str, Any]]:
    cluster.until(lambda: "has all changes" in cluster.ask("status"))
    return json.loads(cluster.output("archive", "list", "archive", "--json"))
