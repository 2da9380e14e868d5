"""Processor time, memory and pauses as a `SortedDict` and an indexed class grow.

Each size has a durable cluster with so many items, and so many objects. Calls have random keys.
Their processor time is that of a replica with its worker, and the median of alternating rounds.
What a round has inserted is deleted afterwards. Memory and pauses are measured as in `state`.
Freeing ends with the next checkpoint, so its time includes a wait of up to a minute.
"""

import asyncio
import contextlib
import random
import time
from argparse import Namespace
from collections.abc import Callable, Sequence
from typing import Any

from loads import state
from runner import builds, servers
from runner.builds import PYTHON, Build
from runner.rounds import Figures, alternate, medians
from runner.servers import FOLDER
from runner.tables import Row, Rows
from support.cluster import DURABLE
from support.processes import cpu_seconds

CLASSES, METHODS = ("Items", "Objects"), ("insert", "look_up", "page")
BATCH = 1000
GAP = 1000
"""The first keys are its multiples, and inserted keys are odd."""


def options(add: Callable) -> None:
    add("--python", **PYTHON)
    add("--folder", **FOLDER)
    add("--sizes", type=int, nargs=2, default=(10_000, 1_000_000))
    add("--cache", default="32MiB")
    add("--replicas", type=int, default=1)
    add("--clients", type=int, default=64)
    add("--rounds", type=int, default=5)
    add("--calls", type=int, default=5000, help="inserts in a round; reads are four times as many")


def run(options: Namespace) -> Rows:
    build = builds.importable_package(options)
    with contextlib.ExitStack() as stack:
        both = [Grown(stack, build, size, options) for size in options.sizes]

        def row(figure: str, small: float, large: float) -> Row:
            ratio = large / small if small else "-"
            return {"figure": figure, both[0].name: small, both[1].name: large, "ratio": ratio}

        loads = [(cls, method, options.clients) for cls in CLASSES for method in METHODS]
        for load in [*loads, ("Items", "look_up", 1)]:
            rounds = alternate(Grown.cost, both, [load], options.rounds, warm_ups=1)[load]
            yield row(
                "{}.{}, {} at once, µs".format(*load),
                *(medians(it)["µs"] for it in rounds.values()),
            )
        for it in both:
            it.build_index()
            it.free_items()
            del it.figures["calls, s"]
        for figure in both[0].figures:
            yield row(figure, *(it.figures[figure] for it in both))


class Grown(state.Run):
    """The replicas of one size."""

    def __init__(
        self, stack: contextlib.ExitStack, build: Build, size: int, options: Namespace
    ) -> None:
        """Start the replicas, and fill them."""
        import concoord

        words = DURABLE, f"--cache={options.cache}"
        cluster = stack.enter_context(
            servers.replicas(build, state.CLASS, *words, count=0, disk=options.folder)
        )
        cluster.start(state.CLASS, options.replicas, *(f"-ogrowing.{it}" for it in CLASSES))
        super().__init__(build, cluster, state.State(size))
        self.name, self._options, self._keys = f"{size:,}", options, range(0, size * GAP, GAP)
        self._session = concoord.Session(cluster.bootstrap)
        stack.callback(self._session.close)
        for cls in CLASSES:
            with self.measured(f"filling {cls}", with_calls=False):
                self._call(cls, "insert", self._keys, batch=BATCH)

    def cost(self, load: tuple[str, str, int]) -> Figures:
        """Return the processor time of a call."""
        (cls, method, clients), calls, pids = load, self._options.calls, servers.pids(self.cluster)
        if method == "insert":
            keys = random.sample(range(1, self._keys.stop, 2), calls)
        else:
            keys = random.choices(self._keys, k=4 * calls)  # noqa: S311 - no secrets
        with self.measured("calls", with_calls=False):
            before = cpu_when_idle(pids)
            self._call(cls, method, keys, clients=clients)
            used = cpu_when_idle(pids) - before
            if method == "insert":
                self._call(cls, "delete", keys, batch=BATCH)
                cpu_when_idle(pids)
        return {"µs": used / len(pids) / len(keys) * 1e6}

    def build_index(self) -> None:
        """Upgrade to a version with a second index."""
        source = self.cluster.folder / "growing.py"
        source.write_text(source.read_text().replace("# The upgrade adds: ", ""))
        with self.measured("building an index"):
            self.cluster.ask("upgrade", "growing.Objects")
            # Include the deletion of the former tables.
            cpu_when_idle(servers.pids(self.cluster))
        assert self._session.count("growing.Note.by_rank") == len(self._keys)

    def free_items(self) -> None:
        """Remove the object with the items, and wait until the store has dropped them."""

        def records() -> int:
            return self.cluster.metrics(0)["concoord_store_records"]

        # Other records may be added meanwhile.
        goal = records() - len(self._keys) + 100
        with self.measured("freeing the items"):
            self.cluster.ask("objects", "remove", "growing.Items", "all")
            while (left := records()) > goal:
                self.cluster.until(lambda: records() < left)

    def _call(
        self, cls: str, method: str, keys: Sequence[int], *, batch: int = 1, clients: int = 1
    ) -> None:
        import growing

        import concoord.aio

        proxy: Any = concoord.aio.proxy_for(getattr(growing, cls))(
            name="all", session=self._session
        )
        starts = iter(range(0, len(keys), batch))

        async def client() -> None:
            for start in starts:
                await getattr(proxy, method)(*keys[start : start + batch])

        async def all_clients() -> None:
            await asyncio.gather(*(client() for _ in range(clients)))

        asyncio.run(all_clients())


def cpu_when_idle(pids: list[int]) -> float:
    """Return the processor time once the stores have done their writes, or after 3 seconds."""
    used = cpu_seconds(pids)
    for _ in range(15):
        time.sleep(0.2)
        before, used = used, cpu_seconds(pids)
        if used - before < 0.015 * len(pids):
            break
    return used
