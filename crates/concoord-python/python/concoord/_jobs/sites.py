"""Where in its code a task asks for a step."""

from __future__ import annotations

import ast
import functools
import linecache
import sys
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from types import FrameType

STARTERS = {"concoord._jobs.execution", "asyncio.events", "concurrent.futures.thread", "threading"}
"""The modules that call a task, or a part of it that runs beside others."""


class Position(NamedTuple):
    """A call in a function."""

    file: str
    function_line: int
    line: int
    offset: int


Site = tuple[Position, ...]
"""A stack without the frames of this package. The outermost call comes first."""


class Loop(NamedTuple):
    """A `for` statement or a comprehension."""

    callers: Site
    file: str
    lines: range

    def has(self, site: Site) -> bool:
        """Return whether a site is inside of the loop."""
        depth = len(self.callers)
        if len(site) <= depth or site[:depth] != self.callers:
            return False
        return site[depth].file == self.file and site[depth].line in self.lines


def current() -> Site:
    """Return the site of the caller."""
    positions = []
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - `inspect.stack` would read files
    while frame and (module := str(frame.f_globals.get("__name__"))) not in STARTERS:
        if not module.startswith("concoord."):
            code = frame.f_code
            line = frame.f_lineno
            positions.append(Position(code.co_filename, code.co_firstlineno, line, frame.f_lasti))
        frame = frame.f_back
    return tuple(reversed(positions))


def loop_around(site: Site) -> Loop | None:
    """Return the innermost loop."""
    for depth, call in reversed(list(enumerate(site))):
        own = (it for it in _loops_in(call.file) if it.start >= call.function_line)
        if around := [it for it in own if call.line in it]:
            return Loop(site[:depth], call.file, min(around, key=len))
    return None


@functools.lru_cache(maxsize=64)
def _loops_in(file: str) -> list[range]:
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except (SyntaxError, ValueError):  # the file has changed
        return []
    loops = []
    for node in ast.walk(tree):
        if isinstance(node, ast.For | ast.AsyncFor):
            loops.append(range(node.lineno, (node.body[-1].end_lineno or 0) + 1))
        elif isinstance(node, ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp):
            loops.append(range(node.lineno, (node.end_lineno or 0) + 1))
    return loops
