"""Stores the exception of a step, so that a later run enters the same `except` block.

A later run gets a *copy* of the exception, with its class, arguments, attributes and cause. A
*part* of the exception that can't be encoded, such as an HTTP response, is replaced: by its plain
attributes if it has any, and otherwise by its `repr`.
"""

from __future__ import annotations

import asyncio
import contextlib
import reprlib
import traceback
import types
from typing import TYPE_CHECKING, Any, NoReturn

from concoord._base import tracebacks
from concoord._base.interface import module_name
from concoord._concoord import basic_size, decode, encode
from concoord._values.exceptions import deserialize_exception, serialize_exception
from concoord.exception import FatalJobError, RemoteError
from concoord.object._jobterms import ERROR_CHARS_MAX, TRACEBACK_CHARS_MAX

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord.object._jobterms import Step

PART_BYTES_MAX = 16 << 10
"""An argument or an attribute of an exception is stored whole only up to this size."""
DEPTH_MAX = 4
"""How deeply exceptions and lists may be nested inside a stored exception."""


def dump(error: BaseException) -> bytes:
    """Encode any exception. A part that can't be encoded is reduced to what can be encoded."""
    return encode(_dump_error(error, 0))


def load(failure: Step) -> BaseException:
    """Return a copy of a stored exception.

    If this process lacks its class, use the nearest base.
    """
    return _load_error(failure, *decode(failure.result or b""))


def is_partial(failure: Step) -> bool:
    """Return whether the copy of a stored exception lacks a part."""
    return _is_partial(decode(failure.result or b""))


def missing_part_advice(step: str) -> str:
    """Return the advice for a task that needs more of a step's exception than can be stored."""
    return (
        f"the exception of the step {step!r} is a partial copy from an earlier run of the job: "
        "catch it inside the step, and return what the task needs"
    )


class MissingPartError(AttributeError, TypeError):
    """A task has used a part of an exception that could not be stored."""


def line(error: BaseException) -> str:
    """Return the class and the message of an exception as one line of limited length."""
    text = " ".join("".join(traceback.format_exception_only(error)).split())
    return sendable(text[:ERROR_CHARS_MAX])


def user_traceback(error: BaseException) -> str:
    """Return the end of the traceback of an exception, without the frames of this package."""
    return sendable(tracebacks.user_text(error)[-TRACEBACK_CHARS_MAX:])


def sendable(text: str) -> str:
    """Escape lone surrogates, which can't be sent as UTF-8."""
    return text.encode(errors="backslashreplace").decode()


def leaves(error: BaseException) -> list[BaseException]:
    """Return the members of an exception group at any depth.

    Any other exception is its own leaf.
    """
    return [leaf for it in _members(error) for leaf in leaves(it)] or [error]


def is_fatal(error: BaseException) -> bool:
    """Return whether an exception is a `FatalJobError`, or a group that contains one."""
    return any(isinstance(it, FatalJobError) for it in leaves(error))


def causes(error: BaseException) -> set[int]:
    """Return the ids of an exception, of its group members, and of its `raise ... from` causes.

    An exception that was only being handled (`__context__`) is not a cause, because the task went
    on after it.
    """
    found: set[int] = set()
    left: list[BaseException | None] = [error]
    while left:
        if (each := left.pop()) is not None and id(each) not in found:
            found.add(id(each))
            left += each.__cause__, *_members(each)
            # A cancellation may pass from one asyncio task to the next as a new exception.
            pair = each, each.__context__
            if all(isinstance(it, asyncio.CancelledError) for it in pair):
                left.append(each.__context__)
    return found


def _members(error: Any) -> Any:
    return error.exceptions if isinstance(error, BaseExceptionGroup) else ()


def _dump_error(error: BaseException, depth: int) -> tuple[Any, ...]:
    module, name, args, bases, attributes = serialize_exception(error)
    lineage = [] if isinstance(error, RemoteError) else list(map(_name_of, type(error).__mro__))
    parts = [_dump_part(it, depth) for it in (args, error.__cause__)]
    named = {key: _dump_part(it, depth) for key, it in attributes}
    return module, name, bases, lineage, *parts, named


def _dump_part(part: Any, depth: int) -> tuple[str, Any]:
    if isinstance(part, BaseException) and depth < DEPTH_MAX:
        return "error", _dump_error(part, depth + 1)
    if type(part) in (list, tuple) and len(part) <= 100 and depth < DEPTH_MAX:
        return type(part).__name__, [_dump_part(it, depth + 1) for it in part]
    if isinstance(part, str) and not _is_small(part):
        return "text", sendable(part[:PART_BYTES_MAX])
    if _is_small(part):
        return "value", part
    # Keep the object's plain attributes, such as the `status_code` of an HTTP response.
    plain = {
        key: it
        for key, it in getattr(part, "__dict__", {}).items()
        if not key.startswith("_") and isinstance(it, str | int | float | None) and _is_small(it)
    }
    return ("object", plain) if plain else ("text", sendable(reprlib.repr(part)))


def _is_small(part: object) -> bool:
    try:
        return basic_size(part, PART_BYTES_MAX) is not None
    except Exception:
        return False


def _load_error(
    failure: Step,
    module: str,
    name: str,
    bases: list[str],
    lineage: list[str],
    args: Any,
    cause: Any,
    named: Any,
) -> BaseException:
    args = tuple(_load_part(failure, *args))
    attributes = [(key, _load_part(failure, *it)) for key, it in named.items()]
    error = deserialize_exception(module, name, args, bases, attributes, "")
    if isinstance(error, RemoteError):
        # The class could not be imported by name: it may be local to a function, or only the step
        # imports it. So search the loaded classes. If two have the same name, the later one is
        # used.
        classes = {_name_of(it): it for it in _subclasses(BaseException)}
        for cls in (classes[it] for it in lineage if it in classes):
            with contextlib.suppress(Exception):
                error = cls.__new__(cls, *args)
                base: Any = next(it for it in cls.__mro__ if it.__module__ == "builtins")
                base.__init__(error, *args)
                vars(error).update(attributes)
                break
    if isinstance(cause := _load_part(failure, *cause), BaseException):
        BaseException.__setattr__(error, "__cause__", cause)
    return error


class _Remains(types.SimpleNamespace):
    """Stands in for an object that could not be encoded.

    It has only the object's plain attributes.
    """

    __slots__ = ("_failure",)
    _failure: Step

    def __getattr__(self, name: str) -> Any:
        # `copy` and `pickle` look up attributes before they have set `_failure`.
        if name == "_failure":
            raise AttributeError(name)
        self._lack(repr(name))

    def _lack(self, what: str) -> NoReturn:
        raise MissingPartError(f"{what} is missing, since {missing_part_advice(self._step)}")

    @property
    def _step(self) -> str:
        return self._failure.name if hasattr(self, "_failure") else "?"

    def _use(self, *_: object, **__: object) -> NoReturn:
        self._lack("the content of this object")

    __getitem__ = __setitem__ = __iter__ = __len__ = __contains__ = __call__ = _use
    __enter__ = __exit__ = __int__ = __float__ = __bytes__ = __fspath__ = __next__ = _use

    def __bool__(self) -> bool:
        return True


def _load_part(failure: Step, kind: str, content: Any) -> Any:
    match kind:
        case "error":
            return _load_error(failure, *content)
        case "list":
            return [_load_part(failure, *it) for it in content]
        case "tuple":
            return tuple(_load_part(failure, *it) for it in content)
        case "object":
            remains = _Remains(**content)
            remains._failure = failure  # noqa: SLF001 - of this module
            return remains
    return content


def _is_partial(error: Any) -> bool:
    """Return whether `_dump_error` has left something out."""
    *_, args, cause, named = error
    return any(_is_partial_part(*it) for it in (args, cause, *named.values()))


def _is_partial_part(kind: str, content: Any) -> bool:
    match kind:
        case "error":
            return _is_partial(content)
        case "list" | "tuple":
            return any(_is_partial_part(*it) for it in content)
    return kind != "value"


def _name_of(cls: type) -> str:
    return f"{module_name(cls)}:{cls.__qualname__}"


def _subclasses(cls: type[BaseException]) -> Iterator[type[BaseException]]:
    yield cls
    for each in cls.__subclasses__():
        yield from _subclasses(each)
