"""Measures systems in alternating rounds, so that a change of the machine's speed affects all."""

import itertools
import sys
from collections.abc import Callable, Collection, Sequence
from statistics import median
from typing import Any

from runner.tables import cell

Figures = dict[str, float]

Rounds = dict[Any, dict[str, list[Figures]]]
"""For each load and the name of each system, the figures of each round."""


def alternate(
    measure: Callable[[Any, Any], Figures],
    systems: Sequence[Any],
    loads: Collection[Any],
    rounds: int,
    *,
    warm_ups: int = 0,
    rotation: int = 0,
) -> Rounds:
    """In each round, call `measure(system, load)` for each load with one system after the other.

    `warm_ups` further rounds come first, and don't count. Each round begins `rotation` systems
    later than the one before.
    """
    results: Rounds = {load: {system.name: [] for system in systems} for load in loads}
    for number in range(-warm_ups, rounds):
        if sys.stderr.isatty():
            print(f"round {number + 1} of {rounds}\033[K", end="\r", file=sys.stderr)
        first = number * rotation % len(systems)
        for load, system in itertools.product(loads, [*systems[first:], *systems[:first]]):
            figures = measure(system, load)
            if number >= 0:
                results[load][system.name].append(figures)
    return results


def medians(rounds: list[Figures]) -> Figures:
    """Return the median of each figure of the first round."""
    return {name: median(it[name] for it in rounds if name in it) for name in rounds[0]}


def shares(before: list[Figures], now: list[Figures]) -> dict[str, float | str]:
    """Return the columns that compare the microseconds of two revisions."""
    # The speed of a shared machine drifts, so compare the two revisions within each round.
    each = [ours["µs"] / theirs["µs"] for ours, theirs in zip(now, before, strict=True)]
    return {
        "µs before": medians(before)["µs"],
        "µs now": medians(now)["µs"],
        "share": median(each),
        "shares of rounds": f"{cell(min(each))} to {cell(max(each))}",
    }


def spread(rounds: list[Figures], name: str) -> str:
    """Return the range of a figure."""
    values = [it[name] for it in rounds if name in it]
    return f"{cell(min(values))} to {cell(max(values))}"
