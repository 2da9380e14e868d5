"""Which failures of steps a thread of a task may have seen. In doubt, it has.

A *strand* is the task itself, a branch of a race, or one function in a `ThreadPoolExecutor`. It
sees its own failures, those of the strands that it has started, and those behind the futures that
it reads. A new strand inherits only what its starter is known to have seen.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import threading
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from concurrent.futures import Future

    from concoord._jobs.ledger import Try


@dataclasses.dataclass(eq=False)
class Strand:
    """A part of a task that runs in one thread."""

    starter: Strand | None = None
    seen: set[Try] = dataclasses.field(default_factory=set)
    below: set[Try] = dataclasses.field(default_factory=set)
    """The failures of the strands that it has started, at any depth."""
    listeners: list[Strand] = dataclasses.field(default_factory=list)
    """Those that wait for its future."""
    within: Try | None = None
    """The step whose function has started it."""

    def learn_from(self, other: Strand) -> None:
        """See all that another strand may have seen so far."""
        self.seen.update(other.seen, other.below)


class _Waiters(list[Any]):
    """Those of a future. `futures.wait` learns of a failure through them, and reads no future."""

    def __init__(self, on_append: Callable[[], None]) -> None:
        self._on_append = on_append

    def append(self, waiter: Any) -> None:
        self._on_append()
        super().append(waiter)


class ThreadSight:
    """Follows the failures of one run."""

    def __init__(self) -> None:
        """Begin without strands."""
        self._local = threading.local()
        self._loose: dict[Try, set[threading.Thread]] = {}
        """The failures in threads without a strand, and the other threads of that moment."""
        self._all: set[Try] = set()

    def note(self, failure: Try) -> None:
        """Note that the caller gets a failure."""
        self._all.add(failure)
        if (strand := self._strand) is None:
            self._loose[failure] = set(threading.enumerate()) - {threading.current_thread()}
            return
        strand.seen.add(failure)
        while strand := strand.starter:
            strand.below.add(failure)

    def seen(self) -> set[Try]:
        """Return the failures that the caller may react to."""
        loose = dict(self._loose)
        if strand := self._strand:
            return strand.seen | strand.below | set(loose)
        thread = threading.current_thread()
        return self._all - {it for it, others in loose.items() if thread in others}

    def new_strand(self, within: Try | None) -> Strand:
        """Return a strand that the caller starts."""
        starter = self._strand
        return Strand(starter, set(starter.seen if starter else self._all), within=within)

    @contextlib.contextmanager
    def following(self, strand: Strand) -> Iterator[None]:
        """Let this thread be a strand during a block."""
        outer = self._strand
        self._local.strand = strand
        error = None
        try:
            yield
        except BaseException as raised:
            error = raised
            raise
        finally:
            self._local.strand = outer
            for each in strand.listeners:
                each.learn_from(strand)
            # A caught failure may be in any variable.
            caught = {it for it in strand.seen.copy() if it.error is not error}
            if strand.starter:
                strand.starter.seen.update(caught)

    def watch(self, future: Future[Any], strand: Strand) -> None:
        """Pass the failures that a strand has seen to each reader of its future."""

        def read(method: Callable[..., Any], timeout: float | None = None) -> Any:
            try:
                return method(timeout)
            finally:
                if reader := self._strand:
                    reader.learn_from(strand)

        def listen() -> None:
            if reader := self._strand:
                strand.listeners.append(reader)
                reader.learn_from(strand)

        vars(future)["_waiters"] = _Waiters(listen)
        for name in "result", "exception":
            setattr(future, name, functools.partial(read, getattr(future, name)))

    @property
    def enclosing_step(self) -> Try | None:
        """The step that has started the strand of the caller."""
        return self._strand.within if self._strand else None

    @property
    def _strand(self) -> Strand | None:
        return getattr(self._local, "strand", None)
