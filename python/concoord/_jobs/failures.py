"""Stores the exception of a step, so that a later run reaches the same `except` with it."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import dis
import reprlib
import traceback
import types
from typing import TYPE_CHECKING, Any, NoReturn

from concoord._base.interface import module_name
from concoord._concoord import basic_size, decode, encode
from concoord._values.exceptions import deserialize_exception, serialize_exception
from concoord.exception import FatalJobError, RemoteError
from concoord.object._jobterms import ERROR_CHARS_MAX

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord.object._jobterms import Step

PART_BYTES_MAX = 16 << 10
DEPTH_MAX = 4
"""Of exceptions inside of exceptions."""

MISUSES = AttributeError, TypeError, LookupError, ValueError
"""What code raises that gets a text in place of another object."""

GROUP: Any = getattr(builtins, "BaseExceptionGroup", ())


def dump(error: BaseException) -> bytes:
    """Encode any exception. Of a part without an encoding, its plain attributes remain."""
    return encode(_dump_error(error, 0))


def load(failure: Step) -> BaseException:
    """Return an exception of the same class, or of the nearest base that this process has."""
    return _load_error(failure, *decode(failure.result or b""))


def lacks_part(failure: Step, copy: BaseException, error: BaseException, others: set[int]) -> bool:
    """Return whether an error comes from using what is not stored of a failure.

    `copy` is what `load` has returned. `others` are the ids of the exceptions of steps, for which
    only proof counts.
    """
    for each in chain(error):
        if isinstance(each, MissingPartError):
            if each.failure == failure:
                return True
        elif each is not copy and isinstance(each, MISUSES) and not _is_raise_statement(each):
            is_likely = id(each) not in others and each.__context__ is copy
            is_proven = getattr(each, "obj", None) is copy
            if is_proven or (is_likely and _is_partial(decode(failure.result or b""))):
                return True
    return False


def missing_part_advice(step: str) -> str:
    """Return what a task should do instead."""
    return (
        f"the exception of the step {step!r} is a partial copy from an earlier run of the job: "
        "catch it inside the step, and return what the task needs"
    )


class MissingPartError(AttributeError, TypeError):
    """A task has used a part of an exception that could not be stored."""

    failure: Step | None = None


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
    last = _origin(error)
    handled = getattr(error.__context__, "__traceback__", None)
    if not last or not handled or last.tb_frame is not handled.tb_frame:
        return False
    is_plain = error.__cause__ is None and not isinstance(error, AssertionError)
    return is_plain and _is_raise_statement(error)


def _is_raise_statement(error: BaseException) -> bool:
    """Return whether the code has meant to raise, or whether an operation has failed."""
    last = _origin(error)
    code = last.tb_frame.f_code.co_code[last.tb_lasti] if last else 0
    return dis.opname[code] == "RAISE_VARARGS"


def _origin(error: BaseException) -> types.TracebackType | None:
    last = error.__traceback__
    while last and last.tb_next:
        last = last.tb_next
    return last


def chain(error: BaseException) -> list[BaseException]:
    """Return an exception and all that have led to it."""
    found: dict[int, BaseException] = {}
    left: list[BaseException | None] = [error]
    while left:
        if (each := left.pop()) is not None and id(each) not in found:
            found[id(each)] = each
            left += each.__cause__, each.__context__, *_members(each)
    return list(found.values())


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
        return "text", sendable(part[:PART_BYTES_MAX])
    if _is_small(part):
        return "value", part
    # Such as the response in the error of an HTTP client, with its `status_code`.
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
        # The class may be local, or only the step imports it. Of equal names, the newest counts.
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
    """What is stored of an attribute that can't be encoded."""

    __slots__ = ("_failure",)
    _failure: Step

    def __getattr__(self, name: str) -> Any:
        if name == "_failure":  # of a copy that is still being made
            raise AttributeError(name)
        self._lack(repr(name))

    def _lack(self, what: str) -> NoReturn:
        error = MissingPartError(f"{what} is missing, since {missing_part_advice(self._step)}")
        error.failure = getattr(self, "_failure", None)
        raise error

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
