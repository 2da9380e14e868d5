"""Stores the exception of a step, so that a later run reaches the same `except` with it."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import dis
import reprlib
import traceback
import types
from typing import TYPE_CHECKING, Any

from concoord._concoord import decode, encode, encode_within
from concoord._interface import module_name
from concoord._values.exceptions import deserialize_exception, serialize_exception
from concoord.exception import FatalJobError, RemoteError
from concoord.object._jobterms import ERROR_CHARS_MAX

if TYPE_CHECKING:
    from collections.abc import Iterator

PART_BYTES_MAX = 16 << 10
DEPTH_MAX = 4
"""Of exceptions inside of exceptions."""

GROUP: Any = getattr(builtins, "BaseExceptionGroup", ())


def dump(error: BaseException) -> bytes:
    """Encode any exception. Of a part without an encoding, its plain attributes remain."""
    return encode(_dump_error(error, 0))


def load(encoded: bytes) -> BaseException:
    """Return an exception of the same class, or of the nearest base that this process has."""
    return _load_error(*decode(encoded))


def line(error: BaseException) -> str:
    """Return the class and the message."""
    text = " ".join("".join(traceback.format_exception_only(error)).split())
    return sendable(text[:ERROR_CHARS_MAX])


def sendable(text: str) -> str:
    """Escape lone surrogates."""
    return text.encode(errors="backslashreplace").decode()


def leaves(error: BaseException) -> list[BaseException]:
    """Return the members of a group at any depth, or else the exception."""
    return [leaf for it in _members(error) for leaf in leaves(it)] or [error]


def causes(error: BaseException, *, is_strict: bool) -> set[int]:
    """Return the ids of an exception, its members and its explicit causes.

    One that was being handled is no cause, since the task had gone on after it. Unless `is_strict`,
    it is one if its handler has replaced it with a `raise` statement.
    """
    found: set[int] = set()
    left: list[BaseException | None] = [error]
    while left:
        if (each := left.pop()) is not None and id(each) not in found:
            found.add(id(each))
            if isinstance(each, FatalJobError):  # the task may have undone its earlier steps
                continue
            left += each.__cause__, *_members(each)
            # A cancellation may pass from one asyncio task to the next as a new exception.
            pair = each, each.__context__
            is_passed_on = all(isinstance(it, asyncio.CancelledError) for it in pair)
            if is_passed_on or (not is_strict and _is_raised_by_handler(each)):
                left.append(each.__context__)
    return found


def _is_raised_by_handler(error: BaseException) -> bool:
    last, handled = error.__traceback__, getattr(error.__context__, "__traceback__", None)
    while last and last.tb_next:
        last = last.tb_next
    if not last or not handled or last.tb_frame is not handled.tb_frame:
        return False
    is_statement = dis.opname[last.tb_frame.f_code.co_code[last.tb_lasti]] == "RAISE_VARARGS"
    return is_statement and error.__cause__ is None and not isinstance(error, AssertionError)


def _members(error: Any) -> Any:
    return error.exceptions if isinstance(error, GROUP) else ()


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
        return "value", sendable(part[:PART_BYTES_MAX])
    if _is_small(part):
        return "value", part
    # Such as the response in the error of an HTTP client, with its `status_code`.
    plain = {
        key: it
        for key, it in getattr(part, "__dict__", {}).items()
        if not key.startswith("_") and isinstance(it, str | int | float | None) and _is_small(it)
    }
    return ("object", plain) if plain else ("value", sendable(reprlib.repr(part)))


def _is_small(part: object) -> bool:
    try:
        return encode_within(part, PART_BYTES_MAX) is not None
    except Exception:
        return False


def _load_error(
    module: str, name: str, bases: list[str], lineage: list[str], args: Any, cause: Any, named: Any
) -> BaseException:
    args, attributes = (
        tuple(_load_part(*args)),
        [(key, _load_part(*it)) for key, it in named.items()],
    )
    error = deserialize_exception(module, name, args, bases, attributes, "")
    if isinstance(error, RemoteError):
        # The class may be local, or only the step imports it. Of equal names, the newest counts.
        classes = {_name_of(it): it for it in _subclasses(BaseException)}
        for cls in (classes[it] for it in lineage if it in classes):
            with contextlib.suppress(Exception):
                error = cls.__new__(cls, *args)
                base: Any = next(it for it in cls.__mro__ if it.__module__ == "builtins")
                base.__init__(error, *args)
                vars(error).update(attributes)
                break
    if isinstance(cause := _load_part(*cause), BaseException):
        BaseException.__setattr__(error, "__cause__", cause)
    return error


class _Remains(types.SimpleNamespace):
    """What is stored of an attribute that can't be encoded."""

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(
            f"this exception is a copy from an earlier run of the job, and lacks {name!r}: catch "
            "it inside the step, and return what the task needs"
        )


def _load_part(kind: str, content: Any) -> Any:
    match kind:
        case "error":
            return _load_error(*content)
        case "list":
            return [_load_part(*it) for it in content]
        case "tuple":
            return tuple(_load_part(*it) for it in content)
        case "object":
            return _Remains(**content)
    return content


def _name_of(cls: type) -> str:
    return f"{module_name(cls)}:{cls.__qualname__}"


def _subclasses(cls: type[BaseException]) -> Iterator[type[BaseException]]:
    yield cls
    for each in cls.__subclasses__():
        yield from _subclasses(each)
