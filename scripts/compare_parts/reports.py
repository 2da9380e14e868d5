"""Turns the figures of each part into Markdown tables and plots."""

from __future__ import annotations

import math
from statistics import fmean, median
from typing import TYPE_CHECKING, Any, NamedTuple

from compare_parts.plots import Panel, svg

if TYPE_CHECKING:
    from collections.abc import Callable

    from compare_parts.measurements import Rounds
    from compare_parts.servers import Figures

    Average = Callable[[list[Figures], str], float]

RATE, P50, P99, CPU = "calls_per_second", "p50_us", "p99_us", "cpu_us"
PLAIN = "etcd without TLS"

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


def ratios(figures: Rounds, redis_name: str) -> Report:
    """Return a row for each comparison, with the range of the ratios of single rounds."""
    ours = [name for name in figures["memory, 64"] if name != "Redis"]
    names = {"Redis": redis_name, "etcd": "etcd with TLS", PLAIN: PLAIN}
    rows = []
    for title, load, figure, other in RATIOS:
        theirs = [each[figure] for each in figures[load][other]]
        row = [title, names[other], median(theirs)]
        for name in ours:
            own = [each[figure] for each in figures[load][name]]
            each = sorted(map(_ratio, own, theirs))
            ratio = _ratio(median(own), median(theirs))
            row += [median(own), f"{ratio:.2f} ({each[0]:.2f} to {each[-1]:.2f})"]
        rows.append(row)
    head = ["load", "against", "its figure", *(it for name in ours for it in (name, "ratio"))]
    return Report(_table(head, rows))


def latency(figures: Rounds) -> Report:
    """Return latency and rate against the number of clients."""
    systems = next(iter(figures.values()))

    def panel(title: str, figure: str, unit: int) -> Panel:
        lines = {
            name: [(int(load), _median(it[name], figure) / unit) for load, it in figures.items()]
            for name in systems
        }
        return Panel(title, lines, log_y=True)

    panels = [panel("p50, ms", P50, 1000), panel("p99, ms", P99, 1000), panel("calls/s", RATE, 1)]
    table = _table(["clients", "system", *RATE_AND_LATENCY], _rows(figures))
    return Report(table, svg("Latency against load: durable, with TLS", "clients", panels))


def distance(results: list[dict[str, Any]]) -> Report:
    """Return latency and rate against the round trip."""
    rows = [
        [f"{result['set_ms']:g} ({result['measured_ms']:.1f})", *row]
        for result in results
        for row in _rows(result["loads"])
    ]
    head = ["round trip, ms (measured)", "clients", "system", *RATE_AND_LATENCY]
    return Report(_table(head, rows))


def objects(results: dict[str, Rounds]) -> Report:
    """Return the costs against the number of objects."""
    (name,) = next(iter(results.values()))["memory"]

    def line(load: str, figure: str, average: Average) -> list[tuple[int, float]]:
        return [(int(count), average(it[load][name], figure)) for count, it in results.items()]

    # A few rounds are much more costly than the others. A median would hide them.
    columns = {
        "memory of a replica, MiB": line("memory", "mib", _median),
        "one client, p50 µs": line("1", P50, _median),
        "64 clients, processor µs/call": line("64", CPU, _mean_per_call),
        "64 clients, calls/s": line("64", RATE, _mean),
    }
    rows = [
        [f"{points[0][0]:,}", *(figure for _, figure in points)]
        for points in zip(*columns.values(), strict=True)
    ]
    panels = [Panel(title, {name: points}) for title, points in list(columns.items())[:3]]
    plot = svg("Cost against the number of hosted objects", "objects", panels)
    return Report(_table(["objects", *columns], rows), plot)


def _rows(figures: Rounds) -> list[list[Any]]:
    units = {RATE: 1, P50: 1000, P99: 1000, CPU: 1}
    return [
        [load, name, *(_median(rounds, figure) / unit for figure, unit in units.items())]
        for load, systems in figures.items()
        for name, rounds in systems.items()
    ]


def _median(rounds: list[Figures], figure: str) -> float:
    return median(each[figure] for each in rounds)


def _mean(rounds: list[Figures], figure: str) -> float:
    return fmean(each[figure] for each in rounds)


def _mean_per_call(rounds: list[Figures], figure: str) -> float:
    return fmean(each[figure] * each["calls"] for each in rounds) / _mean(rounds, "calls")


def _ratio(own: float, theirs: float) -> float:
    # A very short round can take less than one tick of processor time.
    return own / theirs if theirs else math.nan


def _table(head: list[str], rows: list[list[Any]]) -> str:
    lines = [head, ["---"] * len(head), *rows]
    return "\n".join(f"| {' | '.join(map(_cell, line))} |" for line in lines)


def _cell(value: str | float) -> str:
    if isinstance(value, str):
        return value
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"
