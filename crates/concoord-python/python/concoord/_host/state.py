"""Saves and restores the state of all objects of a worker.

All objects are pickled together with the `Waits` of the worker, so that values which several
objects share are still shared afterwards. A class may define its own format:
`__concoord_snapshot__` returns the value to pickle, and `__concoord_restore__` restores it in a new
object.
"""

from __future__ import annotations

import gc
import io
import os
import pickle
import struct
from typing import TYPE_CHECKING, Any

from concoord._host import pickling, version
from concoord._host.load import LoadError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SNAPSHOT, RESTORE = "__concoord_snapshot__", "__concoord_restore__"
DEPTH_MAX = 32


class ObjectSerializer:
    """Converts the objects of a class to values that can be pickled, and back."""

    def __init__(self, cls: type, create: Callable[[], Any]) -> None:
        """Store the class, and a function that creates a new object of it."""
        self._class = cls
        self._create = create
        has_snapshot, has_restore = hasattr(cls, SNAPSHOT), hasattr(cls, RESTORE)
        if has_snapshot != has_restore:
            present, missing = (SNAPSHOT, RESTORE) if has_snapshot else (RESTORE, SNAPSHOT)
            message = f"{cls.__qualname__} defines {present} but no {missing}: it needs both"
            raise LoadError(message)
        self._has_hooks = has_snapshot

    def to_value(self, instance: Any) -> Any:
        """Return the value to pickle for an object."""
        # The tuple marks the format: an upgrade may add the hooks to a class.
        return (getattr(instance, SNAPSHOT)(),) if self._has_hooks else instance

    def from_value(self, value: Any) -> Any:
        """Return the object for a value that `to_value` returned."""
        if type(value) is tuple:
            instance = self._create()
            getattr(instance, RESTORE)(*value)
            return instance
        if type(value) is not self._class:
            message = f"the state is of class {type(value).__qualname__}"
            raise TypeError(message)
        return value

    def check(self, name: str, instance: Any) -> None:
        """Raise `LoadError` if a new object can't be pickled, and name the part that can't.

        Otherwise the first snapshot would fail, perhaps hours later.
        """
        try:
            value = pickling.dumps(self.to_value(instance))
            self.from_value(pickle.loads(value))  # noqa: S301 - pickled here
        except Exception as error:
            part = SNAPSHOT if self._has_hooks else _unpicklable_part(instance, "self", set())
            part = "its state" if part == "self" else part
            message = f"{name} can't be replicated: {part} can't be pickled: {describe(error)}"
            raise LoadError(message) from error


State = tuple[dict[Any, Any], Any]
"""All objects by their keys, in the order in which they were created, and the `Waits`."""


class StateSerializer:
    """Pickles and restores the state of a worker."""

    def __init__(self, serializer_of: Callable[[Any], ObjectSerializer]) -> None:
        """Store a function that returns the serializer for the key of an object."""
        self._serializer_of = serializer_of

    def dump(self, state: State) -> bytes:
        """Pickle the state for a checkpoint."""
        if version.current < version.V2:
            # A checkpoint reorders sets. So it must fail for a deep state if it fails on 2.0.
            return pickle.dumps(self.to_value(state), pickling.PROTOCOL)
        return pickling.dumps(self.to_value(state))

    def load(self, pickled: bytes) -> State:
        """Restore what `dump` returned."""
        return self._from_value(pickle.loads(pickled))  # noqa: S301 - replicas trust each other

    def load_from(self, pipe: int, if_empty: State | None = None) -> State:
        """Restore a state that a replica of this cluster sends through a pipe."""
        with io.BufferedReader(io.FileIO(pipe, closefd=False), 1 << 20) as file:
            if if_empty is not None and not file.peek(1):
                return if_empty
            return self._from_value(pickle.load(file))  # noqa: S301 - replicas trust each other

    def write(self, state: State, to: int, status: int) -> int:
        """Pickle the state into a pipe, in a forked process. Return the id of the process.

        The process pickles the state, restores it, and writes a pickle of the restored objects:

        - This shows that the state can be restored.
        - It removes differences that depend on the history of the objects. For example, two equal
          strings may be one object here and two objects on another replica.
        - It finds out whether the objects contain sets: those are among the restored objects.
        """

        def write(pipe: _Pipe) -> bool:
            pickled = pickling.dumps(self.to_value(state))
            # Hide all existing objects from `gc.get_objects`.
            gc.disable()
            gc.freeze()
            restored = self.load(pickled)
            del pickled
            has_sets = any(isinstance(each, (set, frozenset)) for each in gc.get_objects())
            pipe.write(pickling.dumps(self.to_value(restored)))
            return has_sets

        return _fork(write, to, status)

    def write_bytes(self, dumps: Callable[[], bytes], to: int, status: int) -> int:
        """Write what `dumps` returns to a pipe, in a forked process. Return its id."""

        def write(pipe: _Pipe) -> bool:
            pipe.write(dumps())
            return False

        return _fork(write, to, status)

    def to_value(self, state: State) -> Any:
        """Return the value to pickle."""
        objects, waits = state
        values = [(key, self._serializer_of(key).to_value(each)) for key, each in objects.items()]
        return values, waits

    def _from_value(self, value: Any) -> State:
        values, waits = value
        return {key: self._serializer_of(key).from_value(each) for key, each in values}, waits


class _Pipe:
    """A file for `pickle.dump` that writes to a pipe and counts the bytes."""

    def __init__(self, pipe: int) -> None:
        self._pipe = pipe
        self.size = 0

    def write(self, data: Any) -> int:
        remaining = memoryview(data).cast("B")
        size = len(remaining)
        self.size += size
        while remaining:
            remaining = remaining[os.write(self._pipe, remaining) :]
        return size


def _fork(write: Callable[[_Pipe], bool], to: int, status: int) -> int:
    """Call `write` in a forked process, which reports the outcome through the pipe `status`.

    The report is a zero byte, whether the state contains sets, and its size; or a byte 1 and an
    error message.
    """
    process = os.fork()
    if process:
        return process
    failed = True
    try:
        try:
            pipe = _Pipe(to)
            has_sets = write(pipe)
            report = b"\0" + struct.pack("<?Q", has_sets, pipe.size)
        except BaseException as error:
            report = b"\1" + f"the state can't be pickled: {describe(error)}".encode()[:4096]
        os.write(status, report)
        failed = False
    finally:
        os._exit(failed)


def _unpicklable_part(value: Any, path: str, seen: set[int]) -> str:
    """Return the path of the innermost part of a value that can't be pickled."""
    seen.add(id(value))
    if len(seen) > DEPTH_MAX:
        return path
    for step, part in _parts(value):
        if id(part) not in seen and not _can_pickle(part):
            return _unpicklable_part(part, path + step, seen)
    return path


def _parts(value: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict):
        yield from ((f"[{key!r}]", part) for key, part in value.items())
    elif isinstance(value, (list, tuple)):
        yield from ((f"[{at}]", part) for at, part in enumerate(value))
    slots = {
        name: getattr(value, name)
        for cls in type(value).__mro__
        for name in vars(cls).get("__slots__", ())
        if hasattr(value, name)
    }
    attributes = {**getattr(value, "__dict__", {}), **slots}
    yield from ((f".{name}", part) for name, part in attributes.items())


def _can_pickle(value: Any) -> bool:
    try:
        pickle.loads(pickling.dumps(value))  # noqa: S301 - pickled here
    except Exception:
        return False
    return True


def describe(error: BaseException) -> str:
    """Return the class and the message of an exception."""
    return f"{type(error).__name__}: {error}" if str(error) else type(error).__name__
