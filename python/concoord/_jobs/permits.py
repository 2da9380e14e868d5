"""Lets the steps that a rehearsal holds lend their places in pools and semaphores.

Otherwise the steps that only queue behind them would seem to depend on them. A limit of 1 is a
lock, which orders its users. So its place is never lent.

A semaphore with more places can order its users, too: if one takes all places, or if others keep
all but one. A *wary* lender rules that out.
"""

# ruff: noqa: SLF001 - a pool has no public way to tell its size or its initializer

from __future__ import annotations

import asyncio
import collections
import contextlib
import contextvars
import functools
import os
import threading
import time
from concurrent import futures
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any

from concoord._jobs import patches, run, scopes

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import FrameType

    from concoord._jobs.patches import Submit, Work


class _Permit:
    """What a `with` block, or a function in a pool, keeps from others."""

    def __init__(self, of: object, release: Callable[[], object], block: int | None = None) -> None:
        self.of = of
        self.block = block
        self.thread_or_task = id(scopes.current_thread_or_task())
        """`block` and `runner` are ids, since a reference could keep a generator alive."""
        self.is_held = False
        """Whether a held step keeps it from being given back."""
        self._release = release
        self._claims = [None]

    @property
    def is_taken(self) -> bool:
        return bool(self._claims)

    def claim(self) -> bool:
        """Return whether the caller must release it. Only one does, of all threads."""
        try:
            self._claims.pop()
        except IndexError:
            return False
        return True

    def lend(self) -> None:
        if self.claim():
            self._release()


_taken: contextvars.ContextVar[tuple[_Permit, ...]] = contextvars.ContextVar("permits", default=())
_lender: contextvars.ContextVar[Lender | None] = contextvars.ContextVar("lender", default=None)
_open: dict[_Permit, bool] = {}
"""The places in semaphores whose blocks have not ended. They may outlast their rehearsal."""
_watching: set[Lender] = set()


class Lender:
    """The places of one rehearsal."""

    def __init__(self, *, is_strict_queue: bool) -> None:
        """Begin with none."""
        self._is_strict_queue = is_strict_queue
        self.queued: set[_Permit] = set()
        self.entered: set[_Permit] = set()
        """These two are the places in semaphores."""
        self.older_threads = set(threading.enumerate())
        self._shared: dict[int, object] = {}
        """The semaphores that were seen with two holders. They don't tell their limit."""
        self._backlogs: dict[object, _Backlog] = {}
        self.holds_steps = False
        self.has_broken_pool = False
        self._lent: dict[int, object] = {}
        self._exclusive: dict[int, object] = {}
        """The semaphores of which one user may want all places."""

    @property
    def is_misleading(self) -> bool:
        """Whether the task gets an error or a place that it might treat like a held failure."""
        return self.has_broken_pool or any(it in self._lent for it in self._exclusive.copy())

    def note_exclusive_use(self, semaphore: object) -> None:
        """Note a bare `acquire`, or a `with` block inside of another one."""
        if self._is_strict_queue:
            self._exclusive[id(semaphore)] = semaphore

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Note the places that a block takes, also in its threads and asyncio tasks."""
        outer = _lender.set(self)
        try:
            _patches.begin_replay(self)
            _watching.add(self)
            yield
        finally:
            self.end()
            _patches.end_replay(self)
            _lender.reset(outer)

    def end(self) -> None:
        """Note that the held steps are released."""
        _watching.discard(self)

    def submit(self, pool: Any, submit: Submit, work: Work) -> Future[Any]:
        """Return a future that the pool or a spare thread completes."""
        backlog = self._backlogs.setdefault(pool, _Backlog(pool, self))
        future = _PatientFuture(self)
        backlog.submit(future, submit, work)
        return future

    def hold(self) -> None:
        """Offer the places of the caller, and of those that have started it."""
        self.holds_steps = True
        for each in _taken.get():
            each.is_held = True
            if isinstance(each.of, _Backlog):
                each.lend()
        self._lend_semaphores()

    def unblock(self) -> None:
        """Let the work go on that waits only for the places of held steps."""
        self._lend_semaphores()
        for each in list(self._backlogs.values()):
            each.unblock()

    @property
    def waits_for_others(self) -> bool:
        """Whether work waits for a pool or a semaphore in which no held step has a place."""
        own = {id(it.of) for it in self.entered.copy() if it.is_held and it.is_taken}
        is_queued = any(id(it.of) not in own for it in self.queued.copy())
        return is_queued or any(it.waits_for_others for it in list(self._backlogs.values()))

    def _lend_semaphores(self) -> None:
        permits = self.entered.copy()
        holders = collections.defaultdict(set)
        for each in (it for it in permits if it.is_held or not self._is_strict_queue):
            holders[id(each.of)].add(each.thread_or_task)
            if len(holders[id(each.of)]) > 1:
                self._shared[id(each.of)] = each.of
        for each in permits:
            if each.is_held and id(each.of) in self._shared and id(each.of) not in self._exclusive:
                self._lent[id(each.of)] = each.of
                each.lend()


class _PatientFuture(Future[Any]):
    """Has no time-out while steps are held, since the task might treat that like their failure."""

    def __init__(self, lender: Lender) -> None:
        super().__init__()
        self._lender = lender

    def result(self, timeout: float | None = None) -> Any:
        return super().result(self._outlast_trial_replay(timeout))

    def exception(self, timeout: float | None = None) -> BaseException | None:
        return super().exception(self._outlast_trial_replay(timeout))

    def _outlast_trial_replay(self, timeout: float | None) -> float | None:
        """Return what is left of the time-out."""
        if timeout is None:
            return None
        started = time.monotonic()
        # Only a held step ends a rehearsal that stalls, and the first may still be on its way.
        until = started + max(run.REPLAY_LAG_SECONDS, timeout)
        while not self.done() and self._lender in _watching:
            if not self._lender.holds_steps and time.monotonic() > until:
                break
            futures.wait([self], run.CHECK_SECONDS)
        return max(0, started + timeout - time.monotonic())


class _Backlog:
    """What a rehearsal has given to one pool. If all that has begun is held, it needs a thread."""

    def __init__(self, pool: Any, lender: Lender) -> None:
        self._pool = pool
        self._lender = lender
        self._waiting: dict[Future[Any], Work] = {}
        self._busy: set[object] = set()
        self._running: set[Future[Any]] = set()
        """The busy functions, and those that are held."""

    @property
    def waits_for_others(self) -> bool:
        return not self._running and any(not it.done() for it in list(self._waiting))

    def submit(self, future: Future[Any], submit: Submit, work: Work) -> None:
        def follow() -> Any:
            permit = _Permit(self, functools.partial(self._busy.discard, future))
            outer_permits = _taken.set((*inherited, permit))
            outer_lender = _lender.set(self._lender)
            try:
                return work()
            finally:
                _lender.reset(outer_lender)
                _taken.reset(outer_permits)

        inherited = _taken.get()
        self._waiting[future] = follow
        try:
            inner = submit(functools.partial(self._run, future))
        except futures.BrokenExecutor:
            self._lender.has_broken_pool = True
            raise
        inner.add_done_callback(functools.partial(self._forward, future))

    def _forward(self, future: Future[Any], inner: Future[Any]) -> None:
        if inner.cancelled():
            future.cancel()
        elif error := inner.exception():
            self._lender.has_broken_pool = True
            if self._waiting.pop(future, None) and future.set_running_or_notify_cancel():
                future.set_exception(error)

    def unblock(self) -> None:
        if self._pool._max_workers > 1 and self._waiting and self._running and not self._busy:
            spare = threading.Thread(target=self._run_all, name="concoord-spare", daemon=True)
            self._busy.add(spare)
            spare.start()

    def _run_all(self) -> None:
        # If this raises, the thread stays busy, so no further one is started.
        if create_context := getattr(self._pool, "_create_worker_context", None):  # Python 3.14
            create_context().initialize()
        elif self._pool._initializer:
            self._pool._initializer(*self._pool._initargs)
        self._busy.discard(threading.current_thread())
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


def _around_enter(
    semaphore: threading.Semaphore, caller: FrameType
) -> contextlib.AbstractContextManager[None]:
    lenders = _lenders_of_thread()
    if not lenders:
        return contextlib.nullcontext()
    return _entering(_Permit(semaphore, semaphore.release, _block_of(caller)), lenders)


def _around_async_enter(
    semaphore: asyncio.Semaphore, caller: FrameType
) -> contextlib.AbstractContextManager[None]:
    lender = _lender.get()
    if lender is None or lender not in _watching:
        return contextlib.nullcontext()
    loop = asyncio.get_running_loop()
    release = functools.partial(loop.call_soon_threadsafe, semaphore.release)
    return _entering(_Permit(semaphore, release, _block_of(caller)), [lender])


def _before_acquire(semaphore: threading.Semaphore) -> None:
    for lender in _lenders_of_thread():
        lender.note_exclusive_use(semaphore)


def _before_async_acquire(semaphore: asyncio.Semaphore) -> None:
    if lender := _lender.get():
        lender.note_exclusive_use(semaphore)


def _lenders_of_thread() -> list[Lender]:
    watching = _watching.copy()
    if _lender.get() or run.current.get():
        return [it for it in watching if it is _lender.get()]
    # A plain thread inherits no context, so a new one may belong to any rehearsal.
    return [it for it in watching if threading.current_thread() not in it.older_threads]


@contextlib.contextmanager
def _entering(permit: _Permit, lenders: list[Lender]) -> Iterator[None]:
    for each in lenders:
        each.queued.add(permit)
        if any(it.of is permit.of and it in each.entered for it in _taken.get()):
            each.note_exclusive_use(permit.of)
    try:
        # Before the wait for the permit, because the trial replay may end during that wait.
        _patches.begin_block(permit)
        yield
    except BaseException:
        _patches.end_block(permit)
        raise
    finally:
        for each in lenders:
            each.queued.discard(permit)
    _open[permit] = True
    _taken.set((*(it for it in _taken.get() if it.is_taken), permit))
    for each in lenders:
        each.entered.add(permit)


def _block_of(caller: FrameType) -> int | None:
    """Identify a `with` block by its frame. An `ExitStack` or a wrapper leaves in another frame."""
    # From Python 3.15 on, an `ExitStack` looks the method up by a text.
    names = *caller.f_code.co_names, *caller.f_code.co_consts
    return id(caller) if {"__enter__", "__aenter__"}.isdisjoint(names) else None


def _must_release(semaphore: object, caller: FrameType) -> bool:
    """Forget the place that the caller's caller leaves. Return False if that was lent.

    A generator may leave in another thread or asyncio task than it has entered in. If this takes
    the place of another holder, that one releases instead, so the count still ends right.
    """
    permits = [it for it in reversed(_open.copy()) if it.of is semaphore]
    if not permits:
        return True
    of_block = [it for it in permits if it.block == id(caller)]
    thread_or_task = id(scopes.current_thread_or_task())
    of_thread_or_task = [it for it in permits if it.thread_or_task == thread_or_task]
    of_anyone = [it for it in permits if it.block is None]
    for permit in (*of_block, *of_thread_or_task, *of_anyone):
        if _open.pop(permit, False):
            for each in _watching.copy():
                each.entered.discard(permit)
            _patches.end_block(permit)
            return permit.claim()
    return True


_patches = patches.SemaphorePatches(
    patches.SemaphoreHooks(
        around_enter=_around_enter,
        around_async_enter=_around_async_enter,
        before_acquire=_before_acquire,
        before_async_acquire=_before_async_acquire,
        must_release=_must_release,
    )
)
# The trial replays of the parent process never end in a child process.
os.register_at_fork(after_in_child=_watching.clear)
