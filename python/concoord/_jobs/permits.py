"""Lets the steps that a trial replay holds lend their permits to the steps that wait for one.

A *permit* is the right to run under a limit on concurrency: one unit of a semaphore, or one thread
of a `ThreadPoolExecutor`. Suppose that a task runs the steps `a`, `b` and `c` under `Semaphore(2)`,
and that `a` and `b` have failed. The trial replay (see `trial_replay.py`) *holds* `a` and `b`, so
they never leave their `with` blocks. `c` would never begin, and would look like a reaction to the
failures.

So a held step *lends* its permit:

- For a semaphore, the `Lender` releases the permit early. When the `with` block ends later, it does
  not release the permit again. The wrappers in `patches.py` report these blocks. A direct call of
  `acquire` is never lent, because it may be a wait for a signal.
- For a pool, a spare thread runs the queued functions once all running functions are held.

A limit of 1 is a lock, and the next holder of a lock may rely on what the previous holder did. So
such a permit is never lent. A semaphore does not reveal its limit, so its permits are lent only
after it was seen with two holders.

A larger semaphore can act as a lock, too: one user may take all permits, or other users may keep
all permits but one. In a strict queue, the lender rules out both cases. It lends nothing of a
semaphore that may be in such *exclusive use*, and both holders must be held steps.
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
    """One permit, which a `with` block has in a semaphore, or a running function has in a pool."""

    def __init__(self, of: object, release: Callable[[], object], block: int | None = None) -> None:
        self.of = of
        """The semaphore, or the `_Backlog` of the pool."""
        self.block = block
        """The id of the frame with the `with` statement, if that is known."""
        self.thread_or_task = id(scopes.current_thread_or_task())
        """The id of the holder.

        A reference to the holder or the frame could keep a generator alive.
        """
        self.is_held = False
        """Whether the holder waits for a held step, and so can't release the permit.

        A held step is a step that the trial replay keeps from returning or raising.
        """
        self._release = release
        self._claims = [None]
        """Has one element until the permit is released.

        `list.pop` is atomic, so no lock is needed.
        """

    @property
    def is_taken(self) -> bool:
        """Whether the permit has been neither lent nor released.

        To lend a permit is to release it early, while a trial replay blocks its holder.
        """
        return bool(self._claims)

    def claim(self) -> bool:
        """Return True if the caller must release the permit. Only the first caller gets True."""
        try:
            self._claims.pop()
        except IndexError:
            return False
        return True

    def lend(self) -> None:
        if self.claim():
            self._release()


_taken: contextvars.ContextVar[tuple[_Permit, ...]] = contextvars.ContextVar("permits", default=())
"""The permits of the calling code, and of the code that started its asyncio task or pool work."""
_lender: contextvars.ContextVar[Lender | None] = contextvars.ContextVar("lender", default=None)
"""The lender of the trial replay to which the calling code belongs."""
_open: dict[_Permit, bool] = {}
"""The semaphore permits whose `with` blocks have not ended.

A block may outlast its trial replay.
"""
_watching: set[Lender] = set()
"""The lenders of the trial replays that are not over yet."""


class Lender:
    """Tracks the permits of semaphores and thread pools that the task takes in one trial replay.

    If the trial replay holds (blocks) a step, the lender *lends* the step's permits: it lets other
    steps use them.
    """

    def __init__(self, *, is_strict_queue: bool) -> None:
        """Start with no permits.

        For a strict queue, no permit is lent of a semaphore of which one user may want all permits.
        """
        self._is_strict_queue = is_strict_queue
        self.queued: set[_Permit] = set()
        """The semaphore permits for which a `with` statement is still waiting."""
        self.entered: set[_Permit] = set()
        """The semaphore permits whose `with` blocks are running."""
        self.older_threads = set(threading.enumerate())
        """The threads that existed before the trial replay, and so were not started by it."""
        self._shared: dict[int, object] = {}
        """The semaphores that were seen with two holders, by id. Their limit must be above 1."""
        self._backlogs: dict[object, _Backlog] = {}
        self.holds_steps = False
        self.has_broken_pool = False
        self._lent: dict[int, object] = {}
        """The semaphores of which a permit was lent (released early for a blocked step), by id."""
        self._exclusive: dict[int, object] = {}
        """The semaphores of which one user may want all permits, by id.

        Only a strict queue has any.
        """

    @property
    def is_misleading(self) -> bool:
        """Whether the trial replay must end, because the task may act as if it saw a failure.

        That is so if a pool has broken, which gives the task an error. It is also so if permits
        were lent of a semaphore that turns out to be in exclusive use: the task may conclude that
        the held steps have ended.
        """
        return self.has_broken_pool or any(it in self._lent for it in self._exclusive.copy())

    def note_exclusive_use(self, semaphore: object) -> None:
        """Note that one user may be collecting all permits of a semaphore.

        The signs are a direct call of `acquire`, and a `with` block inside another block of the
        same semaphore.
        """
        if self._is_strict_queue:
            self._exclusive[id(semaphore)] = semaphore

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """During a block, patch semaphores, and track the permits that the task takes."""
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
        """Stop tracking new permits, because the trial replay is over."""
        _watching.discard(self)

    def submit(self, pool: Any, submit: Submit, work: Work) -> Future[Any]:
        """Submit work to a pool. Return a future that the pool or a spare thread completes."""
        backlog = self._backlogs.setdefault(pool, _Backlog(pool, self))
        future = _PatientFuture(self)
        backlog.submit(future, submit, work)
        return future

    def hold(self) -> None:
        """Note that the calling step is held, and lend its permits where that is allowed.

        These include the permits of the code that started the step's asyncio task or pool work.
        A held step is blocked until the trial replay ends. Other steps may use its lent permits.
        """
        self.holds_steps = True
        for each in _taken.get():
            each.is_held = True
            if isinstance(each.of, _Backlog):
                each.lend()
        self._lend_semaphores()

    def unblock(self) -> None:
        """Lend what can be lent by now, and start a spare thread for each pool that is stuck.

        To lend is to let other steps use the permit of a step that the trial replay blocks.
        """
        self._lend_semaphores()
        for each in list(self._backlogs.values()):
            each.unblock()

    @property
    def waits_for_others(self) -> bool:
        """Whether work waits for a pool or a semaphore in which no held step has a permit.

        A held step is a step that the trial replay keeps from returning or raising.
        """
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
    """A future whose time-outs are postponed until the trial replay is over.

    Otherwise a wait for a held step would time out, and the task might react to that time-out as it
    did to the step's failure.
    """

    def __init__(self, lender: Lender) -> None:
        super().__init__()
        self._lender = lender

    def result(self, timeout: float | None = None) -> Any:
        return super().result(self._outlast_trial_replay(timeout))

    def exception(self, timeout: float | None = None) -> BaseException | None:
        return super().exception(self._outlast_trial_replay(timeout))

    def _outlast_trial_replay(self, timeout: float | None) -> float | None:
        """Wait until the future is done or the trial replay is over.

        Return the rest of the time-out.
        """
        if timeout is None:
            return None
        started = time.monotonic()
        # Only a held step (which the trial replay keeps from returning or raising) can end a trial
        # replay that makes no progress. So while no step is held, this wait needs its own limit.
        # The limit leaves time for a step that is about to be held.
        until = started + max(run.REPLAY_LAG_SECONDS, timeout)
        while not self.done() and self._lender in _watching:
            if not self._lender.holds_steps and time.monotonic() > until:
                break
            futures.wait([self], run.CHECK_SECONDS)
        return max(0, started + timeout - time.monotonic())


class _Backlog:
    """The work that a trial replay has submitted to one pool.

    If all of its running functions wait for steps that the trial replay blocks, a spare thread runs
    the functions that are still queued.
    """

    def __init__(self, pool: Any, lender: Lender) -> None:
        self._pool = pool
        self._lender = lender
        self._waiting: dict[Future[Any], Work] = {}
        self._busy: set[object] = set()
        """The futures of running functions that are not held, and any starting spare thread.

        A function is held if it waits for a step that the trial replay blocks.
        """
        self._running: set[Future[Any]] = set()
        """The futures of all running functions, even if the trial replay blocks them."""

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
        """If the pool has cancelled the work or has broken, pass that on to the task's future."""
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
        # Run the pool's initializer, as the pool's own threads do. If the initializer raises, this
        # thread stays in `_busy`, so `unblock` starts no further spare thread.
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
    """Return the lenders of the trial replays for which the calling thread may be working."""
    watching = _watching.copy()
    if _lender.get() or run.current.get():
        return [it for it in watching if it is _lender.get()]
    # A `threading.Thread` does not inherit context variables. So the calling thread may belong to
    # any trial replay that began before the thread did.
    return [it for it in watching if threading.current_thread() not in it.older_threads]


@contextlib.contextmanager
def _entering(permit: _Permit, lenders: list[Lender]) -> Iterator[None]:
    """Track a `with` statement while it waits for its permit, and record the permit afterwards."""
    for each in lenders:
        each.queued.add(permit)
        if any(it.of is permit.of and it in each.entered for it in _taken.get()):
            each.note_exclusive_use(permit.of)
    try:
        # Register the block before it waits, because the trial replay may end during the wait.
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
    """Return the id of the frame whose `with` statement enters a semaphore.

    Return None if the frame calls `__enter__` by name, as an `ExitStack` or a wrapper class does.
    Such code calls `__exit__` from another frame.
    """
    # From Python 3.15 on, `ExitStack` has the method's name in a string constant.
    names = *caller.f_code.co_names, *caller.f_code.co_consts
    return id(caller) if {"__enter__", "__aenter__"}.isdisjoint(names) else None


def _must_release(semaphore: object, caller: FrameType) -> bool:
    """Forget the permit of a `with` block that ends. Return False if that permit was already lent.

    The permit is found by the block's frame, or else by the thread or asyncio task. That can pick
    the permit of another holder, for example when a generator ends in another asyncio task than it
    began in. The two holders then swap their duty to release, so the semaphore's count is still
    right once both have ended.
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
