"""Warns of the siblings that a task may have left behind when it reacts to a failure.

`gather` and pools let them run on. They can't be stopped like the losers of a race, since the task
may still await them.

Each step has a *path*: the threads and asyncio tasks that have started one another up to it. The
last one that the paths of a failure and of a later step share is their *parent*. The step *reacts*
if the parent has turned to it after the failure, unless it is work that the task had asked for
before, such as the next item. The parent's older children are then the siblings.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import dataclasses
import functools
import itertools
import math
import threading
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._jobs import branches, sites
from concoord._jobs.ledger import Role
from concoord.object._jobterms import STEP

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from concoord._jobs.ledger import Asker, Ledger, Try
    from concoord._jobs.strands import Strands

    Path = Mapping[object, "Fork"]
    """The outermost thread or asyncio task comes first."""

_path: contextvars.ContextVar[Path | None] = contextvars.ContextVar("path", default=None)
_current: contextvars.ContextVar[Siblings | None] = contextvars.ContextVar("of", default=None)


@dataclasses.dataclass(eq=False)
class Fork:
    """The point at which a thread or an asyncio task starts a child, or asks for a step."""

    time: int
    handles: set[Try]
    known_since: float = math.inf
    """When the task has first asked for a step like the first one that has followed this."""


class Reaction(NamedTuple):
    """A step that may be the compensation of a failure."""

    step: Try
    failure: Try
    failed_at: int
    parent: object
    fork: Fork
    started_before: int
    """Later children of the parent may be parts of the compensation."""

    def leaves_behind(self, other: Try, path: Path) -> bool:
        """Return whether a step belongs to a sibling."""
        if other.within is not self.step.within or not self.step.races <= other.races:
            return False
        fork = path.get(self.parent)
        if fork is None or fork is self.fork or self.parent == next(reversed(list(path))):
            return False
        is_item = fork.known_since < self.failed_at and fork.time < self.fork.time
        return self.failure not in fork.handles and (is_item or fork.time < self.started_before)

    def warning(self, sibling: Try) -> str:
        """Return what the job shows if a sibling goes on."""
        return (
            f"the step {sibling.name!r} has gone on although the task had turned to "
            f"{self.step.name!r} after the failure of {self.failure.name!r}. If that is a "
            "compensation, let parallel steps end before it: use gather with "
            "return_exceptions=True, or leave the block of the pool"
        )


class Siblings:
    """The paths and reactions of one run."""

    def __init__(self, ledger: Ledger, strands: Strands, warn: Callable[[str], None]) -> None:
        """Begin with none. `warn` shows a text at the job."""
        self._ledger = ledger
        self._strands = strands
        self._warn = warn
        self._clock = itertools.count()
        self._paths: dict[Try, Path] = {}
        self._first_asks: dict[tuple[sites.Site, object], int] = {}
        self._failures: dict[Try, int] = {}
        self._threads: dict[object, Fork] = {}
        self._reactions: dict[object, Reaction] = {}
        self._reported: set[Try] = set()

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Note the asyncio tasks that a block starts, after `watch_tasks`."""
        outer = _current.set(self)
        try:
            yield
        finally:
            _current.reset(outer)

    def new_path(self) -> Path:
        """Return that of a child which the caller is about to start."""
        return self._path_from(self._strands.asker(), self._ledger.handled())

    def note_ask(self, step: Try) -> list[Reaction]:
        """Note a new or stored step. Return the reactions of which it is the first step."""
        if step.kind != STEP:
            return []
        if self._failures:
            self._note_threads()
        path = self._paths[step] = self._path_from(step.asker, step.handles)
        known_since = self._first_asks.setdefault((step.call, step.function), next(self._clock))
        for fork in path.values():
            if fork.known_since == math.inf:
                fork.known_since = known_since
        if step.role is Role.IMPLIED:
            return []
        # This spares the items of a large batch a closer look at each failure.
        newest = max(min(it.time, it.known_since) for it in path.values())
        handled = set().union(*(it.handles for it in path.values()))
        failures = self._failures.copy().items()
        found = (self._react(step, it, at) for it, at in failures if at < newest or it in handled)
        return [it for it in found if it]

    def note_failure(self, step: Try) -> None:
        """Note that the task now gets the exception of a step."""
        if step in self._paths:
            self._note_threads()
            self._failures[step] = next(self._clock)

    def warn_of_begun(self, reaction: Reaction) -> None:
        """Warn if a reaction overtakes a step."""
        ledger = self._ledger
        begun = [it for it in list(ledger.open) if it.has_begun and not it.outcome]
        if reaction.step.outcome:  # another thread may be ahead in its replay
            begun += [it for it in ledger.tries[:] if it.is_new and it is not reaction.failure]
        for each in sorted(begun, key=lambda it: it.asked):
            self._warn_if_left(reaction, each)

    def warn_of(self, step: Try) -> bool:
        """Warn if a new step begins beside a reaction. Return whether it has warned."""
        return any(self._warn_if_left(it, step) for it in self._reactions.copy().values())

    def _warn_if_left(self, reaction: Reaction, step: Try) -> bool:
        """Name only the first sibling for each failure, so that other warnings still have room."""
        if reaction.failure in self._reported or step not in self._paths:
            return False
        if not reaction.leaves_behind(step, self._paths[step]):
            return False
        self._reported.add(reaction.failure)
        self._warn(reaction.warning(step))
        return True

    def _react(self, step: Try, failure: Try, failed_at: int) -> Reaction | None:
        if failure.within is not step.within or failure.branch is not step.branch:
            return None
        if failure.is_hidden or failure.name == step.name or self._ledger.has_result(failure.name):
            return None
        if _was_stored_before(step, failure):  # threads replay in any order
            return None
        path = self._paths[step]
        nodes = list(path)
        of_failure = self._paths[failure]
        parent = next((it for it in reversed(nodes) if it in of_failure), None)
        if parent is None:
            return None
        fork = path[parent]
        is_in_handler = failure in step.handles or failure in fork.handles
        if not is_in_handler and min(fork.time, fork.known_since) < failed_at:
            return None
        is_own = parent == nodes[-1]
        kind = failure, parent, is_in_handler, is_own
        if kind in self._reactions:
            return None
        # The parent may have started further children before it got the failure of another.
        is_late = (is_in_handler or is_own) and parent != list(of_failure)[-1]
        started_before = max(fork.time, failed_at) if is_late else failed_at
        self._reactions[kind] = Reaction(step, failure, failed_at, parent, fork, started_before)
        return self._reactions[kind]

    def _path_from(self, asker: Asker, handles: set[Try]) -> Path:
        owner = asker.strand.within, branches.current.get()
        path = _path.get() or {}
        if not asker.is_owner and owner not in path:
            # Python does not record the parent of a plain thread.
            fork = self._threads.setdefault(asker.runner, Fork(next(self._clock), set()))
            path = {**path, owner: fork}
        return {**path, owner if asker.is_owner else asker: Fork(next(self._clock), handles)}

    def _note_threads(self) -> None:
        for each in threading.enumerate():
            if each not in self._threads:
                self._threads.setdefault(each, Fork(next(self._clock), set()))


def _was_stored_before(step: Try, failure: Try) -> bool:
    if failure.is_new or not (step.outcome and failure.outcome):
        return False
    return step.outcome.number < failure.outcome.number


@contextlib.contextmanager
def following(path: Path) -> Iterator[None]:
    """Let a block, and the asyncio tasks that it creates, have this path."""
    outer = _path.set(path)
    try:
        yield
    finally:
        _path.reset(outer)


def watch_tasks() -> None:
    """From now on, give the tasks of jobs in this loop their paths. Others are not affected."""
    cls: type = type(asyncio.get_running_loop())
    _wrap_create_task(cls)


@functools.cache
def _wrap_create_task(cls: Any) -> None:
    plain = cls.create_task

    @functools.wraps(plain)
    def create_task(self: asyncio.AbstractEventLoop, *args: Any, **kwargs: Any) -> Any:
        if (siblings := _current.get()) is None:
            return plain(self, *args, **kwargs)
        with following(siblings.new_path()):
            return plain(self, *args, **kwargs)

    with contextlib.suppress(TypeError):  # a class in C: its tasks count like plain threads
        cls.create_task = create_task
