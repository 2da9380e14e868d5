"""Pickles values of great depth, such as long linked lists.

Pickle recurses for each level of a value, so it fails after some hundred objects that refer to each
other. Then a thread with a large stack tries again. Loading needs no recursion.
"""

from __future__ import annotations

import copyreg
import io
import pickle
import sys
import threading
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from concoord._host.runtime.determinism import stores_functions
from concoord._host.state import functions
from concoord.exception import NonDeterministicError

if TYPE_CHECKING:
    from collections.abc import Callable

    Hook = Callable[[Any], Any] | dict[Any, Any]

PROTOCOL = 5

STACK_BYTES = (64 << 20, 256 << 20, 1 << 30)
"""The stacks to try. Only the used part takes memory, but limits of a process may count all."""

FRAME_BYTES = 1024
"""More than one level of Python's recursion limit takes on the stack."""

DEPTH_ADVICE = "keep a long chain of objects in a list or a dict"

HAS_FIXED_C_RECURSION_LIMIT = (3, 12) <= sys.version_info < (3, 14)

_NO_NAME = pickle.PicklingError, AttributeError, NonDeterministicError
"""Pickle raises these for a function without a name. The last is for `random.random`."""

reducers: dict[type, Callable[[Any], Any]] = {}
"""Reducers like `copyreg` has, but hidden from the module `copy` and from users' own pickles."""

Result = TypeVar("Result")
Result_co = TypeVar("Result_co", covariant=True)


class File(Protocol[Result_co]):
    """Takes a pickle, like `io.BytesIO`."""

    def write(self, data: Any, /) -> object:
        """Add the bytes of a buffer."""

    def getvalue(self) -> Result_co:
        """Return all that was written."""


_IN_MEMORY: Callable[[], File[Any]] = io.BytesIO


def dumps(value: Any, **hooks: Hook) -> bytes:
    """Pickle a value, however deep it is. `hooks` replace attributes of `pickle.Pickler`."""
    pickled: bytes = collect(value, _IN_MEMORY, hooks)
    return pickled


def collect(value: Any, new_file: Callable[[], File[Result]], hooks: dict[str, Hook]) -> Result:
    """Pickle a value as `dumps` does. Each attempt gets a new file."""
    if reducers:
        hooks.setdefault("dispatch_table", {**copyreg.dispatch_table, **reducers})
    try:
        try:
            if new_file is _IN_MEMORY and not hooks:
                return pickle.dumps(value, PROTOCOL)  # type: ignore[return-value]
            return _dump(_compiled_pickler, value, new_file(), hooks)
        except RecursionError:
            pass
        return _dump_deep(value, new_file, hooks)
    except _NO_NAME:
        if not stores_functions() or type(hooks.get("reducer_override")) is _WithFunctions:
            raise
    # Add this hook only after a failure, because it slows the pickling of every instance.
    hooks["reducer_override"] = _WithFunctions(hooks.get("reducer_override"))
    return collect(value, new_file, hooks)


class _WithFunctions:
    """A `reducer_override` for the functions that have no name. It comes after another one."""

    def __init__(self, first: Any) -> None:
        self._first = first

    def __call__(self, value: Any) -> Any:
        reduced = self._first(value) if self._first else NotImplemented
        return functions.reduce(value) if reduced is NotImplemented else reduced


def _dump_deep(value: Any, new_file: Callable[[], File[Result]], hooks: dict[str, Hook]) -> Result:
    create = _interpreted_pickler if HAS_FIXED_C_RECURSION_LIMIT else _compiled_pickler
    for size in STACK_BYTES:
        try:
            return _with_stack(size, lambda: _dump(create, value, new_file(), hooks))
        except NoStackError:
            raise
        except RecursionError:
            continue
    raise RecursionError(f"its objects are nested too deeply: {DEPTH_ADVICE}")


def _dump(
    create: Callable[..., pickle.Pickler], value: Any, file: File[Result], hooks: dict[str, Hook]
) -> Result:
    pickler: Any = create(file)
    for name, hook in hooks.items():
        setattr(pickler, name, hook)
    pickler.dump(value)
    return file.getvalue()


class NoStackError(RecursionError):
    """The system has refused a thread with a large stack. Another replica may get one."""


class _Pickler(pickle.Pickler):
    """Unlike its base, accepts hooks as attributes."""


def _compiled_pickler(file: File[Any]) -> pickle.Pickler:
    return _Pickler(file, PROTOCOL)


def _interpreted_pickler(file: File[Any]) -> Any:
    """Return the pickler that is written in Python. It is slow, but does not recurse in C."""
    cls: Any = pickle._Pickler  # noqa: SLF001 - documented as the pure-Python version
    pickler = cls(file, PROTOCOL)
    # The call of a bound method with `*args` would go through C.
    pickler.save_reduce = lambda *args, **kwargs: cls.save_reduce(pickler, *args, **kwargs)
    return pickler


def _with_stack(size: int, function: Callable[[], Result]) -> Result:
    """Call a function in a thread with that stack, and a recursion limit that fits it."""
    outcome: list[Result | BaseException] = []

    def run() -> None:
        try:
            outcome.append(function())
        except BaseException as error:
            # The traceback may have a million frames.
            outcome.append(error.with_traceback(None))

    limit_before, size_before = sys.getrecursionlimit(), threading.stack_size(size)
    sys.setrecursionlimit(size // FRAME_BYTES)
    try:
        thread = threading.Thread(target=run)
        thread.start()
        thread.join()
    except RuntimeError as error:
        problem = "its objects are nested too deeply for the memory limit of the process"
        raise NoStackError(f"{problem}: {DEPTH_ADVICE}") from error
    finally:
        sys.setrecursionlimit(limit_before)
        threading.stack_size(size_before)
    if isinstance(outcome[0], BaseException):
        raise outcome.pop()  # type: ignore[misc]
    return outcome[0]
