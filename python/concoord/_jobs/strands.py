"""Which part of a task asks for a step.

A *strand* is a call of the task, of a step's function, of a branch of a race, or of a function in a
`ThreadPoolExecutor`. The asyncio tasks that it creates belong to it, too.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import threading
from typing import TYPE_CHECKING

from concoord._jobs import sites
from concoord._jobs.ledger import Asker, Strand

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._jobs.ledger import Try

_current: contextvars.ContextVar[Strand | None] = contextvars.ContextVar("strand", default=None)


class Strands:
    """Those of one run."""

    def __init__(self) -> None:
        """Begin outside of any step."""
        self._outside = Strand(None)
        self._inside = self._outside
        self._older: set[threading.Thread] = set()
        self._starters: dict[Asker, sites.Site] = {}

    def asker(self) -> Asker:
        """Return the caller."""
        # A plain thread inherits no context.
        is_older = threading.current_thread() in self._older
        return Asker(_current.get() or (self._outside if is_older else self._inside), runner())

    def starter_of(self, caller: Asker) -> sites.Site:
        """Return the site of the code that has started the caller, as far as that is known."""
        owner = caller.strand.owner
        if not isinstance(owner, asyncio.Task) or caller.is_owner:
            return caller.strand.site
        if caller not in self._starters:
            self._starters[caller] = sites.of_waiting(owner)
        return self._starters[caller]

    @property
    def enclosing_step(self) -> Try | None:
        """The step in whose function the caller is."""
        return self.asker().strand.within

    @contextlib.contextmanager
    def calling(self, step: Try) -> Iterator[None]:
        """Let a block be the function of a step.

        While the thread of the task is in there, new plain threads count as a part of the step.
        """
        is_alone = step.asker.is_owner and isinstance(step.asker.runner, threading.Thread)
        adopts_threads = is_alone and step.is_outermost
        if adopts_threads:
            self._older = set(threading.enumerate())
            self._inside = Strand(step, is_guessed=True)
        try:
            with owning(step):
                yield
        finally:
            if adopts_threads:
                self._inside = self._outside


def owning(within: Try | None) -> contextlib.AbstractContextManager[None]:
    """Let a block be a new strand, of which the caller is the owner."""
    return following(Strand(within, runner()))


@contextlib.contextmanager
def following(strand: Strand) -> Iterator[None]:
    """Let a block belong to a strand."""
    outer = _current.set(strand)
    try:
        yield
    finally:
        _current.reset(outer)


def runner() -> object:
    """Return the asyncio task of the caller, or else its thread."""
    with contextlib.suppress(RuntimeError):  # this thread has no event loop
        return asyncio.current_task()
    return threading.current_thread()
