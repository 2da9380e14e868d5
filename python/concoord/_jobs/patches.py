"""All patches of the standard library that jobs make. The reference page of jobs lists them, too.

A patch applies to the whole process. Each wrapper calls the method that it has replaced, so code
that does not belong to a job behaves as before.

**Semaphores** are patched only for trial replays (see `trial_replay.py` and `permits.py`). The
classes are `threading.Semaphore` and `asyncio.Semaphore`.

- `acquire`, `__enter__` and `__aenter__` are wrapped while at least one trial replay runs.
- `__exit__` and `__aexit__` stay wrapped until each `with` block that began in a trial replay has
  ended, too. The trial replay may have released the block's permit already, and the original
  method would release the permit a second time.

**Thread pools** are patched when the first worker or `LocalJobs` is created, and stay patched (see
`step_threads.py`).

- `ThreadPoolExecutor.submit` is wrapped, so that a job knows which threads work for it.
- When a worker stops, each pool thread that still works for a job is *abandoned*: its `join`
  returns at once until that work has ended.
- A function in `threading._threading_atexits` lets the process exit without waiting for abandoned
  threads. If there are any, that function also wraps `sys.unraisablehook`.
"""

# ruff: noqa: SLF001 - the patches need private names of `sys` and `threading`

from __future__ import annotations

import asyncio
import functools
import inspect
import os
import sys
import threading
import weakref
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractContextManager
    from types import FrameType

    Method = Callable[..., Any]
    Work = Callable[[], Any]
    """A function for a thread pool, with its arguments already bound."""
    Submit = Callable[[Work], Future[Any]]
    """The `submit` method of one pool."""
    HandOver = Callable[[ThreadPoolExecutor, Submit, Work], Future[Any]]
    """A function that takes the place of a job's call of `pool.submit`."""

_abandoned: weakref.WeakSet[threading.Thread] = weakref.WeakSet()


class SemaphoreHooks(NamedTuple):
    """The functions that the wrappers of semaphores call. Each gets the semaphore first."""

    around_enter: Callable[[Any, FrameType], AbstractContextManager[None]]
    """Encloses a thread's wait for a permit in a `with` statement. Gets that statement's frame."""
    around_async_enter: Callable[[Any, FrameType], AbstractContextManager[None]]
    """Encloses an asyncio task's wait for a permit in an `async with` statement."""
    before_acquire: Callable[[Any], None]
    """Runs when a thread calls `acquire` directly, without a `with` statement."""
    before_async_acquire: Callable[[Any], None]
    """Runs when an asyncio task calls `acquire` directly."""
    must_release: Callable[[Any, FrameType], bool]
    """Runs at the end of a `with` block. If it returns False, the permit is not released."""


class SemaphorePatches:
    """Keeps the methods of semaphores wrapped for as long as trial replays need that.

    The methods of this class are thread-safe. The child process of a fork starts with the original
    methods, because the threads that would end the trial replays exist only in the parent.
    """

    def __init__(self, hooks: SemaphoreHooks) -> None:
        """Patch nothing until the first trial replay begins."""
        self._hooks = hooks
        self._entries = _SharedPatches(self._entry_patches)
        self._exits = _SharedPatches(self._exit_patches)
        os.register_at_fork(after_in_child=self._entries.reset_after_fork)
        os.register_at_fork(after_in_child=self._exits.reset_after_fork)

    def begin_replay(self, replay: object) -> None:
        """Wrap all methods. The caller must call `end_replay`, even if this method raises."""
        # The exits come first, so that no block is entered by a wrapper and left without one.
        self._exits.add_user(replay)
        self._entries.add_user(replay)

    def end_replay(self, replay: object) -> None:
        """Restore the methods that no other trial replay and no open block still needs."""
        self._entries.remove_user(replay)
        self._exits.remove_user(replay)

    def begin_block(self, block: object) -> None:
        """Keep `__exit__` and `__aexit__` wrapped for a `with` block, until `end_block`."""
        self._exits.add_user(block)

    def end_block(self, block: object) -> None:
        """Restore `__exit__` and `__aexit__`, unless a trial replay or another block needs them."""
        self._exits.remove_user(block)

    def _entry_patches(self) -> list[_Patch]:
        return [
            _Patch(threading.Semaphore, "acquire", self._wrap_acquire),
            _Patch(threading.Semaphore, "__enter__", self._wrap_enter),
            _Patch(asyncio.Semaphore, "acquire", self._wrap_async_acquire),
            _Patch(asyncio.Semaphore, "__aenter__", self._wrap_async_enter),
        ]

    def _exit_patches(self) -> list[_Patch]:
        # These wrappers ignore `is_active`. Python looks up `__exit__` when a `with` block begins,
        # so the wrapper of an earlier trial replay may have to end a block of a later one.
        return [
            _Patch(threading.Semaphore, "__exit__", self._wrap_exit),
            _Patch(asyncio.Semaphore, "__aexit__", self._wrap_async_exit),
        ]

    def _wrap_acquire(self, patch: _Patch) -> Method:
        def acquire(semaphore: Any, *args: Any, **kwargs: Any) -> Any:
            if patch.is_active:
                self._hooks.before_acquire(semaphore)
            return patch.original(semaphore, *args, **kwargs)

        return acquire

    def _wrap_enter(self, patch: _Patch) -> Method:
        def enter(semaphore: Any, *args: Any, **kwargs: Any) -> Any:
            # `__enter__` also accepts the arguments of `acquire`. A `with` statement passes none.
            if args or kwargs or not patch.is_active:
                return patch.original(semaphore, *args, **kwargs)
            with self._hooks.around_enter(semaphore, sys._getframe(1)):
                return patch.original(semaphore)

        return enter

    def _wrap_exit(self, patch: _Patch) -> Method:
        def leave(semaphore: Any, *error: object) -> Any:
            if self._hooks.must_release(semaphore, sys._getframe(1)):
                return patch.original(semaphore, *error)
            return None

        return leave

    def _wrap_async_acquire(self, patch: _Patch) -> Method:
        # asyncio's own `__aenter__` calls `acquire`, and that call is not a direct one.
        enter_code = inspect.unwrap(asyncio.Semaphore.__aenter__).__code__

        async def acquire(semaphore: Any) -> Any:
            if patch.is_active and sys._getframe(1).f_code is not enter_code:
                self._hooks.before_async_acquire(semaphore)
            return await patch.original(semaphore)

        return acquire

    def _wrap_async_enter(self, patch: _Patch) -> Method:
        async def enter(semaphore: Any) -> Any:
            if not patch.is_active:
                return await patch.original(semaphore)
            with self._hooks.around_async_enter(semaphore, sys._getframe(1)):
                return await patch.original(semaphore)

        return enter

    def _wrap_async_exit(self, patch: _Patch) -> Method:
        async def leave(semaphore: Any, *error: object) -> Any:
            if self._hooks.must_release(semaphore, sys._getframe(1)):
                return await patch.original(semaphore, *error)
            return None

        return leave


class _SharedPatches:
    """A group of patches that is applied for its first user, and undone after its last user."""

    def __init__(self, create: Callable[[], list[_Patch]]) -> None:
        self._create = create
        self._users: set[object] = set()
        self._applied: list[_Patch] = []
        self._is_complete = False
        """False also if a stopping worker has interrupted a thread between two of the patches."""
        self._lock = threading.RLock()
        """Reentrant, because a garbage collection can close a generator, and so end its block."""

    def add_user(self, user: object) -> None:
        with self._lock:
            self._users.add(user)
            if not self._is_complete:
                self._undo()
                self._applied = self._create()
                for patch in self._applied:
                    patch.apply()
                self._is_complete = True

    def remove_user(self, user: object) -> None:
        with self._lock:
            self._users.discard(user)
            if not self._users:
                self._undo()

    def reset_after_fork(self) -> None:
        # A thread that exists only in the parent process may have held the old lock.
        self._lock = threading.RLock()
        self._users.clear()
        self._undo()

    def _undo(self) -> None:
        self._is_complete = False
        for patch in reversed(self._applied):
            patch.undo()
        self._applied = []


class _Patch:
    """Replaces one method of a class by a wrapper, until `undo`."""

    def __init__(self, cls: type, name: str, wrap: Callable[[_Patch], Method]) -> None:
        self.original: Method = getattr(cls, name)
        self.is_active = False
        """Whether the patch is applied. A program may keep a wrapper, and call it after `undo`."""
        self._cls = cls
        self._name = name
        self._own_attribute = vars(cls).get(name)
        """What the class itself defined under that name, or None if it inherits the method."""
        self._wrapper = functools.wraps(self.original)(wrap(self))

    def apply(self) -> None:
        self.is_active = True
        setattr(self._cls, self._name, self._wrapper)

    def undo(self) -> None:
        self.is_active = False
        # If the program has patched the method in the meantime, its patch must stay.
        if vars(self._cls).get(self._name) is not self._wrapper:
            return
        if self._own_attribute is None:
            delattr(self._cls, self._name)
        else:
            setattr(self._cls, self._name, self._own_attribute)


def patch_thread_pools(find_hand_over: Callable[[], HandOver | None]) -> None:
    """Wrap `ThreadPoolExecutor.submit`, and change the exit of the process. Call this only once.

    `find_hand_over` runs in each call of `submit`. It returns None if the caller is not a job.
    """
    original: Any = ThreadPoolExecutor.submit

    @functools.wraps(original)
    def submit(pool: ThreadPoolExecutor, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        hand_over = find_hand_over()
        # An `InterpreterPoolExecutor` pickles the function, which fails for the wrapper of a job.
        if hand_over is None or type(pool).__module__ == "concurrent.futures.interpreter":
            return original(pool, function, *args, **kwargs)
        work = functools.partial(function, *args, **kwargs)
        return hand_over(pool, functools.partial(original, pool), work)

    ThreadPoolExecutor.submit = submit  # type: ignore[method-assign,assignment]
    # Python calls these functions in reverse order. So this one runs last, after the function of
    # `concurrent.futures` has ended the pool threads that are not abandoned.
    threading._threading_atexits.insert(0, _exit_without_abandoned)  # type: ignore[attr-defined]


def abandon(thread: threading.Thread) -> None:
    """Let neither its pool's shutdown nor the exit of the process wait for a thread.

    The thread still counts towards the size of its pool, so the pool starts no replacement.
    """
    _abandoned.add(thread)
    vars(thread)["join"] = lambda timeout=None: None


def take_back(thread: threading.Thread) -> None:
    """Undo `abandon`, so that `join` waits for the thread again."""
    _abandoned.discard(thread)
    vars(thread).pop("join", None)


class _StopWaiting(BaseException):
    """Aborts `threading._shutdown`, which waits for all threads. The rest of the exit is usual."""


def _exit_without_abandoned() -> None:
    """At the exit of the process, wait for all threads that are neither daemons nor abandoned."""
    if not any(it.is_alive() and not it.daemon for it in _abandoned):
        return
    spared = {*_abandoned, threading.current_thread()}
    while others := [it for it in threading.enumerate() if not it.daemon and it not in spared]:
        others[0].join()
    # Python would print the exception as an error that it has ignored.
    report = sys.unraisablehook
    sys.unraisablehook = lambda it: None if it.exc_type is _StopWaiting else report(it)
    raise _StopWaiting
