"""Records where in its source code a task asks for a step, and finds the loops around that call.

`batches.py` uses this to recognize the next item of a loop:

    for order in orders:
        job.step(f"ship {order}", ship, order)

All these steps have equal call stacks. `loop_around` parses the source file of each call in such a
stack, and finds the `for` statement by its line numbers. If the source is not available, no loop is
found.
"""

from __future__ import annotations

import ast
import functools
import inspect
import linecache
import sys
from types import BuiltinFunctionType, FunctionType
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Iterable
    from types import FrameType

STARTERS = {"concoord._jobs.execution", "asyncio.events", "concurrent.futures.thread", "threading"}
"""A call stack ends at these modules. They call the task, or start a thread or an asyncio task."""

LIBRARIES = "concoord.", "asyncio."
"""The frames of modules with these prefixes are left out of a call stack."""

WRAPPERS_MAX = 20
"""`identity` unwraps at most this many layers, since `__wrapped__` may form a cycle."""


class Position(NamedTuple):
    """The position of one call in the source code."""

    file: str
    function_line: int
    """The first line of the function that contains the call."""
    line: int
    offset: int
    """The offset in the function's bytecode, which tells apart two calls on one line."""


CallStack = tuple[Position, ...]
"""The calls that lead to a step, without the frames of `LIBRARIES`. The outermost comes first."""


class Loop(NamedTuple):
    """A `for` or `while` statement, or a comprehension."""

    callers: CallStack
    """The calls that lead to the function with the loop."""
    file: str
    lines: range
    has_items: bool
    """Whether the loop iterates over items. This is False for a `while` loop."""

    def has(self, stack: CallStack) -> bool:
        """Return whether a call stack passes through the lines of this loop."""
        depth = len(self.callers)
        if len(stack) <= depth or stack[:depth] != self.callers:
            return False
        return stack[depth].file == self.file and stack[depth].line in self.lines


def current() -> CallStack:
    """Return the caller's call stack, back to the start of its thread or asyncio task."""
    frames = []
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - `inspect.stack` would read files
    while frame and frame.f_globals.get("__name__") not in STARTERS:
        frames.append(frame)
        frame = frame.f_back
    return _stack_of(reversed(frames))


def of_waiting(task: asyncio.Task[Any]) -> CallStack:
    """Return the call stack at which another asyncio task is suspended."""
    frames = []
    awaited: Any = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None):
        frames.append(frame)
        awaited = awaited.cr_await
    return _stack_of(frames)


def _stack_of(frames: Iterable[FrameType]) -> CallStack:
    return tuple(
        Position(it.f_code.co_filename, it.f_code.co_firstlineno, it.f_lineno, it.f_lasti)
        for it in frames
        if not str(it.f_globals.get("__name__")).startswith(LIBRARIES)
    )


def is_up_to(stack: CallStack, last: CallStack) -> bool:
    """Return whether `stack` equals `last`, or comes earlier than `last` in the same function."""
    for call, other in zip(stack, last, strict=False):
        if call != other:
            is_same_function = call.file == other.file and call.function_line == other.function_line
            return is_same_function and call < other
    return stack == last


def identity(function: Any) -> object:
    """Return a value that is equal for functions with the same code.

    For example, a loop creates a new lambda or `functools.partial` for each item, but all of them
    have one identity.
    """
    for _ in range(WRAPPERS_MAX):
        if type(function) is functools.partial:
            function = function.func
        elif inspect.ismethod(function):
            function = function.__func__
        elif (wrapped := inspect.getattr_static(function, "__wrapped__", None)) is not None:
            function = wrapped
        else:
            break
    if isinstance(function, FunctionType):
        return function.__code__
    has_name = isinstance(function, type | BuiltinFunctionType)
    return (function if has_name else type(function)).__qualname__


@functools.lru_cache(maxsize=1024)
def loop_around(stack: CallStack, other: CallStack) -> Loop | None:
    """Return the innermost loop that contains both call stacks, if there is one."""
    for depth, call in reversed(list(enumerate(stack))):
        for each in _loops_in(call.file):
            loop = each._replace(callers=stack[:depth])
            if loop.lines.start >= call.function_line and loop.has(stack) and loop.has(other):
                return loop
    return None


@functools.lru_cache(maxsize=64)
def _loops_in(file: str) -> list[Loop]:
    """Return the loops in a source file, the shortest first. Their `callers` are empty."""
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except (SyntaxError, ValueError):  # the file has changed
        return []
    loops = []
    for node in ast.walk(tree):
        if isinstance(node, ast.For | ast.AsyncFor | ast.While):
            last_line = node.body[-1].end_lineno
        elif isinstance(node, ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp):
            last_line = node.end_lineno
        else:
            continue
        lines = range(node.lineno, (last_line or 0) + 1)
        loops.append(Loop((), file, lines, has_items=not isinstance(node, ast.While)))
    return sorted(loops, key=lambda it: len(it.lines))
