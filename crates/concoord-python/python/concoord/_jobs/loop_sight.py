"""Which failures of steps an asyncio task may have seen. In doubt, it has.

Nothing tells when a task reads another one's outcome. So a failure counts for the job's own task,
for the one that gets it, for those that wait for that one, and for any that holds the exception or
such a task in a variable. It also counts for new tasks, unless it still rests in a `gather`.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import contextvars
import functools
import inspect
import itertools
import math
import sys
import types
import weakref
from typing import TYPE_CHECKING, Any

from concoord._jobs import branches, failures

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from concoord._jobs.ledger import Try

DEPTH_MAX = 4
OBJECTS_MAX = 5000
"""How far a search follows variables."""

_seen: contextvars.ContextVar[frozenset[Try]] = contextvars.ContextVar("seen", default=frozenset())


class _Spread:
    """Where one failure may go."""

    def __init__(self, source: asyncio.Task[Any], tasks: set[asyncio.Task[Any]]) -> None:
        self.source = source
        self.receivers = [source]
        self.awaited: list[Any] = []
        """The futures through which the receivers get it."""
        for receiver in self.receivers:
            callbacks = [it for it, _ in getattr(receiver, "_callbacks", None) or ()]
            futures = {id(receiver), *_ids_within(callbacks)}
            for task in tasks.difference(self.receivers):
                if (future := getattr(task, "_fut_waiter", None)) and id(future) in futures:
                    self.receivers.append(task)
                    self.awaited.append(future)

    @property
    def is_contained(self) -> bool:
        """Whether no other task can have read the outcome of the source."""
        if not self.source.done():
            return True
        # `gather` marks the tasks that it creates, which nobody else has.
        is_private = not getattr(self.source, "_log_destroy_pending", True)
        return is_private and bool(self.awaited) and not any(it.done() for it in self.awaited)

    def reaches(self, task: asyncio.Task[Any] | None, held: set[int]) -> bool:
        """Return whether a task that holds the objects with these ids can read the outcome."""
        carriers = (it for it in (*self.receivers, *self.awaited) if it.done())
        return task in self.receivers or any(id(it) in held for it in carriers)


class LoopSight:
    """Follows the failures of one run."""

    def __init__(self) -> None:
        """Begin without failures."""
        self._spreads: dict[Try, _Spread | None] = {}
        self._since: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()
        """For each task, the end of the first failure at which it has existed."""

    def note(self, failure: Try, main: asyncio.Task[Any] | None) -> None:
        """Note that the caller gets a failure."""
        _seen.set(_seen.get() | {failure})
        task = asyncio.current_task()
        if task is None or task is main:
            self._spreads[failure] = None
            return
        tasks = asyncio.all_tasks()
        for each in tasks:
            self._since.setdefault(each, failure.ended)
        self._spreads[failure] = _Spread(task, tasks)

    def seen(self, main: asyncio.Task[Any] | None) -> set[Try]:
        """Return the failures that the caller may react to."""
        task = asyncio.current_task()
        found = set(self._spreads) if task is main else set(_seen.get())
        unseen = {it: spread for it, spread in self._spreads.items() if it not in found}
        held = _ids_within(_variables()) if unseen else set()
        # A branch has inherited what the caller of its race has seen.
        since = -math.inf if branches.current.get() else self._since.get(task, math.inf)
        for failure, spread in unseen.items():
            is_told = spread and since > failure.ended and not spread.is_contained
            if is_told or id(failure.error) in held or (spread and spread.reaches(task, held)):
                found.add(failure)
        _seen.set(frozenset(found))
        return found


def _variables() -> Iterator[Any]:
    """Yield what the program's frames of the running task refer to."""
    yield sys.exc_info()[1]
    frame = inspect.currentframe()
    while frame and frame.f_globals.get("__name__") != "asyncio.events":
        if not _is_ours(frame.f_globals.get("__name__")):
            yield from list(frame.f_locals.values())
            yield from map(frame.f_globals.get, frame.f_code.co_names)
        frame = frame.f_back


def _ids_within(roots: Iterable[Any]) -> set[int]:
    found: dict[int, Any] = {}
    for _ in range(DEPTH_MAX):
        level = {id(it): it for it in itertools.islice(roots, OBJECTS_MAX) if id(it) not in found}
        found.update(level)
        roots = itertools.chain.from_iterable(map(_parts, level.values()))
    return set(found)


def _parts(value: Any) -> list[Any]:
    """Return what an object refers to, without running code of the program."""
    cls = type(value)
    parts: Iterable[Any] = ()
    if cls in (list, tuple, set, frozenset, collections.deque):
        parts = value
    elif issubclass(cls, dict):
        parts = itertools.chain.from_iterable(dict.items(value))
    elif issubclass(cls, BaseException):
        parts = failures.chain(value)
    elif cls is functools.partial:
        parts = value.args
    elif cls is types.FunctionType:
        parts = value.__closure__ or ()
    elif cls is types.CellType:
        with contextlib.suppress(ValueError):  # it is empty
            parts = [value.cell_contents]
    elif not issubclass(cls, type | types.ModuleType) and not _is_ours(cls.__module__):
        with contextlib.suppress(AttributeError):
            parts = object.__getattribute__(value, "__dict__").values()
    with contextlib.suppress(RuntimeError):  # another thread changes it
        return list(itertools.islice(parts, OBJECTS_MAX // 2))
    return []


def _is_ours(module: object) -> bool:
    return isinstance(module, str) and module.startswith("concoord.")
