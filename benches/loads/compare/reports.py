"""Turns the figures of each part into Markdown tables and plots."""

from __future__ import annotations

import math
from statistics import median
from typing import TYPE_CHECKING, Any, NamedTuple

from loads.compare.plots import Panel, svg
from runner.tables import table

if TYPE_CHECKING:
    from runner.rounds import Figures, Rounds

RATE, P50, P99, CPU = "calls_per_second", "p50_us", "p99_us", "cpu_us"
PLAIN = "etcd without TLS"

P99_CALLS_MIN = 100
"""In a round with fewer calls, the p99 is just the slowest call."""

# The title, the load, the figure, and the system to compare with.
RATIOS = (
    ("one Python thread, its own class, calls/s", "hosted, thread", RATE, "Redis"),
    ("one Python thread, a built-in object, calls/s", "built-in, thread", RATE, "Redis"),
    ("100 asyncio tasks, their own class, calls/s", "hosted, tasks", RATE, "Redis"),
    ("64 clients, in memory, calls/s", "memory, 64", RATE, "Redis"),
    ("64 clients, in memory, processor µs per call", "memory, 64", CPU, "Redis"),
    ("64 clients, durable, TLS, calls/s", "durable, 64", RATE, PLAIN),
    ("one client, durable, TLS, p50 µs", "durable, 1", P50, PLAIN),
    ("64 clients, durable, TLS, calls/s", "durable, 64", RATE, "etcd"),
    ("one client, durable, TLS, p50 µs", "durable, 1", P50, "etcd"),
)
RATE_AND_LATENCY = ("calls/s", "p50 ms", "p99 ms", "processor µs per call")


class Report(NamedTuple):
    """The result of a part."""

    table: str
    plot: str = ""


def ratios(figures: Rounds, redis_name: str, base: str | None) -> Report:
    """Return a row for each comparison. With a base, also compare the processor time with it."""
    ours = [name for name in figures["memory, 64"] if name != "Redis"]
    names = {"Redis": redis_name, "etcd": "etcd with TLS", PLAIN: PLAIN}
    rows = [
        [title, names[other], *_beside(figures[load], figure, other, ours)]
        for title, load, figure, other in RATIOS
    ]
    head = ["load", "against", "its figure", *(it for name in ours for it in (name, "ratio"))]
    text = table(head, rows)
    if base is not None:
        ours.remove(base)
        rows = [[load, *_beside(systems, CPU, base, ours)] for load, systems in figures.items()]
        head = ["processor µs per call", base, *(it for name in ours for it in (name, "ratio"))]
        text += f"\n\n{table(head, rows)}"
    return Report(text)


def _beside(
    systems: dict[str, list[Figures]], figure: str, other: str, ours: list[str]
) -> list[str | float]:
    """Return the other's figure, and each of ours with its ratio and the range of single rounds."""
    theirs = _overall(systems[other], figure)
    cells: list[str | float] = [theirs]
    for name in ours:
        own, pairs = (
            _overall(systems[name], figure),
            zip(systems[name], systems[other], strict=True),
        )
        each = sorted(_ratio(one[figure], another[figure]) for one, another in pairs)
        cells += [own, f"{_ratio(own, theirs):.2f} ({each[0]:.2f} to {each[-1]:.2f})"]
    return cells


def latency(figures: Rounds) -> Report:
    """Return latency and rate against the number of clients."""
    systems = next(iter(figures.values()))

    def panel(title: str, figure: str, unit: int) -> Panel:
        lines = {
            name: [(int(load), _overall(it[name], figure) / unit) for load, it in figures.items()]
            for name in systems
        }
        return Panel(title, lines, log_y=True)

    panels = [panel("p50, ms", P50, 1000), panel("p99, ms", P99, 1000), panel("calls/s", RATE, 1)]
    text = table(["clients", "system", *RATE_AND_LATENCY], _rows(figures))
    return Report(text, svg("Latency against load: durable, with TLS", "clients", panels))


def distance(results: list[dict[str, Any]]) -> Report:
    """Return latency and rate against the round trip."""
    rows = [
        [f"{result['set_ms']:g} ({result['measured_ms']:.1f})", *row]
        for result in results
        for row in _rows(result["loads"])
    ]
    head = ["round trip, ms (measured)", "clients", "system", *RATE_AND_LATENCY]
    return Report(table(head, rows))


def objects(results: dict[str, Rounds]) -> Report:
    """Return the costs against the number of objects."""
    (name,) = next(iter(results.values()))["memory"]

    def line(load: str, figure: str) -> list[tuple[int, float]]:
        return [(int(count), _overall(it[load][name], figure)) for count, it in results.items()]

    columns = {
        "memory of a replica, MiB": line("memory", "mib"),
        "one client, p50 µs": line("1", P50),
        "64 clients, processor µs/call": line("64", CPU),
        "64 clients, calls/s": line("64", RATE),
    }
    rows = [
        [f"{points[0][0]:,}", *(figure for _, figure in points)]
        for points in zip(*columns.values(), strict=True)
    ]
    panels = [Panel(title, {name: points}) for title, points in list(columns.items())[:3]]
    plot = svg("Cost against the number of hosted objects", "objects", panels)
    return Report(table(["objects", *columns], rows), plot)


def _rows(figures: Rounds) -> list[list[Any]]:
    def cells(rounds: list[Figures]) -> list[str | float]:
        has_p99 = _overall(rounds, "calls") >= P99_CALLS_MIN
        p99 = _overall(rounds, P99) / 1000 if has_p99 else "-"
        return [_overall(rounds, RATE), _overall(rounds, P50) / 1000, p99, _overall(rounds, CPU)]

    return [
        [load, name, *cells(rounds)]
        for load, systems in figures.items()
        for name, rounds in systems.items()
    ]


def _overall(rounds: list[Figures], figure: str) -> float:
    """Return one figure for all rounds. A median of costs would hide those with checkpoints."""
    if figure == RATE:
        return sum(it["calls"] for it in rounds) / sum(it["calls"] / it[RATE] for it in rounds)
    if figure == CPU:
        return sum(it[CPU] * it["calls"] for it in rounds) / sum(it["calls"] for it in rounds)
    return median(it[figure] for it in rounds)


def _ratio(own: float, theirs: float) -> float:
    # A very short round can take less than one tick of processor time.
    return own / theirs if theirs else math.nan
