"""Writes line plots as SVG. They are transparent, with colors for light and dark pages."""

from __future__ import annotations

import math
from html import escape
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

INK = "#78808a"
COLORS = ("#2f81f7", "#d1681a", "#2a9d57", "#a371f7")
WIDTH, HEIGHT, TOP, BOTTOM, LEFT, RIGHT = 780, 320, 56, 270, 52, 24


class Panel(NamedTuple):
    """A plot with a logarithmic x axis. All panels of an image have the same lines."""

    title: str
    lines: dict[str, list[tuple[float, float]]]
    log_y: bool = False


def svg(title: str, x_title: str, panels: list[Panel]) -> str:
    """Return an image with the panels side by side."""
    elements = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}"'
        f' viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="13" fill="{INK}">',
        f"<title>{escape(title)}</title>",
    ]
    x = LEFT
    for name, color in zip(panels[0].lines, COLORS, strict=False):
        elements.append(f'<circle cx="{x + 5}" cy="13" r="5" fill="{color}"/>')
        elements.append(_text(x + 16, 18, name, "start"))
        x += 40 + 8 * len(name)
    width = WIDTH / len(panels)
    for number, panel in enumerate(panels):
        elements += _panel(panel, x_title, number * width + LEFT, (number + 1) * width - RIGHT)
    return "\n".join([*elements, "</svg>\n"])


def _panel(panel: Panel, x_title: str, left: float, right: float) -> Iterator[str]:
    xs, ys = zip(*(point for line in panel.lines.values() for point in line), strict=True)
    x_ticks = sorted(set(xs))
    y_ticks = _log_ticks(min(ys), max(ys)) if panel.log_y else _linear_ticks(max(ys))
    to_x = _scale(x_ticks, left, right, math.log)
    to_y = _scale(y_ticks, BOTTOM, TOP, math.log if panel.log_y else float)
    yield _text(left, TOP - 12, panel.title, "start")
    yield _text((left + right) / 2, BOTTOM + 40, x_title)
    grid = "".join(f"M{left:.0f} {to_y(tick)}H{right:.0f}" for tick in y_ticks)
    yield f'<path d="{grid}" stroke="{INK}" stroke-opacity=".35"/>'
    yield from (_text(left - 8, to_y(tick) + 4, _short(tick), "end") for tick in y_ticks)
    yield from (_text(to_x(tick), BOTTOM + 20, _short(tick)) for tick in x_ticks)
    for line, color in zip(panel.lines.values(), COLORS, strict=False):
        points = [(to_x(x), to_y(y)) for x, y in line]
        path = " ".join(f"{x},{y}" for x, y in points)
        yield f'<polyline points="{path}" fill="none" stroke="{color}" stroke-width="2"/>'
        yield from (f'<circle cx="{x}" cy="{y}" r="3.5" fill="{color}"/>' for x, y in points)


def _scale(
    ticks: list[float], start: float, end: float, warp: Callable[[float], float]
) -> Callable[[float], int]:
    low, span = warp(ticks[0]), warp(ticks[-1]) - warp(ticks[0]) or 1
    return lambda value: round(start + (warp(value) - low) / span * (end - start))


def _log_ticks(low: float, high: float) -> list[float]:
    ticks = [digit * 10.0**power for power in range(-4, 10) for digit in (1, 3)]
    first, last = max(it for it in ticks if it <= low), min(it for it in ticks if it >= high)
    return [tick for tick in ticks if first <= tick <= last]


def _linear_ticks(high: float) -> list[float]:
    steps = (digit * 10.0**power for power in range(-4, 10) for digit in (1, 2, 5))
    step = next(step for step in steps if 5 * step >= high)
    return [number * step for number in range(math.ceil(high / step) + 1)]


def _short(number: float) -> str:
    for unit, suffix in ((1e6, "M"), (1e3, "k")):
        if number >= unit:
            return f"{number / unit:g}{suffix}"
    return f"{number:g}"


def _text(x: float, y: float, text: str, anchor: str = "middle") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{escape(text)}</text>'
