"""Lets a step that a trial holds back lend its places in semaphores, locks and pools.

Otherwise the steps that only queue behind it would seem to depend on it.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import threading
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from concoord._jobs.step_threads import Submit, Work


class _Place:
    """What a `with` block, or a function in a pool, keeps from others."""

    def __init__(self, of: object, release: Callable[[], object]) -> None:
        self.of = of
        self._releases = [release]

    def release(self) -> None:
        """Only the first call counts, from any thread."""
        try:
            release = self._releases.pop()
        except IndexError:
            return
        release()


_taken: contextvars.ContextVar[tuple[_Place, ...]] = contextvars.ContextVar("places", default=())
_trials: set[object] = set()


def lend() -> None:
    """Release the places of the caller, and of those that have started it."""
    for each in _taken.get():
        each.release()


@contextlib.contextmanager
def watched() -> Iterator[None]:
    """Note the places that are taken during a block."""
    _wrap_semaphores()
    _trials.add(trial := object())
    try:
        yield
    finally:
        _trials.remove(trial)


class Backlog:
    """What a trial has submitted to one pool. If all that has begun is held, it needs a thread."""

    def __init__(self) -> None:
        """Begin without work."""
        self._waiting: dict[Future[Any], Work] = {}
        self._busy: set[Future[Any]] = set()
        self._running: set[Future[Any]] = set()
        """The busy functions, and those that have lent their threads."""

    def submit(self, submit: Submit, work: Work) -> Future[Any]:
        """Return a future that the pool or a spare thread completes."""

        def follow() -> Any:
            place = _Place(self, functools.partial(self._busy.discard, future))
            outer = _taken.set((*inherited, place))
            try:
                return work()
            finally:
                _taken.reset(outer)

        inherited = _taken.get()
        future: Future[Any] = Future()
        self._waiting[future] = follow
        submit(functools.partial(self._run, future)).add_done_callback(
            lambda it: it.cancelled() and future.cancel()
        )
        return future

    def unblock(self) -> None:
        """Start a spare thread, if work waits only for held steps."""
        if self._waiting and self._running and not self._busy:
            threading.Thread(target=self._run_all, name="concoord-spare", daemon=True).start()

    def _run_all(self) -> None:
        while waiting := list(self._waiting):
            self._run(waiting[0])

    def _run(self, future: Future[Any]) -> None:
        work = self._waiting.pop(future, None)
        if work is None or not future.set_running_or_notify_cancel():
            return
        self._busy.add(future)
        self._running.add(future)
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)
        finally:
            self._running.discard(future)
            self._busy.discard(future)


@functools.cache
def _wrap_semaphores() -> None:
    """Only `with` blocks count. A bare `acquire` may be the wait for a signal."""
    for each in asyncio.Semaphore, asyncio.Lock:
        _wrap_for_loop(each)
    _wrap_for_threads(threading.Semaphore)


def _wrap_for_loop(cls: Any) -> None:
    async def enter(self: Any) -> Any:
        entered = await plain_enter(self)
        _take(self)
        return entered

    async def leave(self: Any, *error: object) -> Any:
        return None if _give_back(self) else await plain_exit(self, *error)

    plain_enter = cls.__aenter__
    plain_exit = cls.__aexit__
    cls.__aexit__ = leave
    cls.__aenter__ = enter


def _wrap_for_threads(cls: Any) -> None:
    def enter(self: Any, *args: Any, **kwargs: Any) -> Any:
        entered = plain_enter(self, *args, **kwargs)
        _take(self)
        return entered

    def leave(self: Any, *error: object) -> Any:
        return None if _give_back(self) else plain_exit(self, *error)

    plain_enter = cls.__enter__
    plain_exit = cls.__exit__
    cls.__exit__ = leave
    cls.__enter__ = enter


def _take(semaphore: Any) -> None:
    if _trials:
        _taken.set((*_taken.get(), _Place(semaphore, semaphore.release)))


def _give_back(semaphore: object) -> bool:
    """Release the caller's last place in a semaphore. Return False if none was noted."""
    taken = _taken.get()
    place = next((it for it in reversed(taken) if it.of is semaphore), None)
    if place is None:
        return False
    _taken.set(tuple(it for it in taken if it is not place))
    place.release()
    return True
