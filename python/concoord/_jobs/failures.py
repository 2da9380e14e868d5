"""Stores the exception of a step, so that a later run enters the same `except` block.

A later run gets a *copy* of the exception, with its class, arguments, attributes and cause. A
*part* of the exception that can't be encoded, such as an HTTP response, is replaced: by its plain
attributes if it has any, and otherwise by its `repr`. `lacks_part` recognizes the errors that a
task gets when it uses more of such a part than was stored.
"""

from __future__ import annotations

import asyncio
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
"""An argument or an attribute of an exception is stored whole only up to this size."""
DEPTH_MAX = 4
"""How deeply exceptions and lists may be nested inside a stored exception."""

MISUSES = AttributeError, TypeError, LookupError, ValueError
"""The exceptions that code typically raises when it gets a string in place of another object."""


def dump(error: BaseException) -> bytes:
    """Encode any exception. A part that can't be encoded is reduced to what can be encoded."""
    return encode(_dump_error(error, 0))


def load(failure: Step) -> BaseException:
    """Return a copy of a stored exception.

    If this process lacks its class, use the nearest base.
    """
    return _load_error(failure, *decode(failure.result or b""))


def lacks_part(failure: Step, copy: BaseException, error: BaseException, others: set[int]) -> bool:
    """Return whether `error` comes from using a part of `failure` that was not stored.

    `copy` is the exception that `load` returned for `failure`. An error in the handler of an
    incomplete copy is assumed to come from the missing part. That guess is not made for the
    exceptions of other steps, whose ids are in `others`.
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
    """Return the advice for a task that needs more of a step's exception than can be stored."""
    return (
        f"the exception of the step {step!r} is a partial copy from an earlier run of the job: "
        "catch it inside the step, and return what the task needs"
    )


class MissingPartError(AttributeError, TypeError):
    """A task has used a part of an exception that could not be stored."""

    failure: Step | None = None


def line(error: BaseException) -> str:
    """Return the class and the message of an exception as one line of limited length."""
    text = " ".join("".join(traceback.format_exception_only(error)).split())
    return sendable(text[:ERROR_CHARS_MAX])


def sendable(text: str) -> str:
    """Escape lone surrogates, which can't be sent as UTF-8."""
    return text.encode(errors="backslashreplace").decode()


def leaves(error: BaseException) -> list[BaseException]:
    """Return the members of an exception group at any depth.

    Any other exception is its own leaf.
    """
    return [leaf for it in _members(error) for leaf in leaves(it)] or [error]


def causes(error: BaseException, *, is_strict: bool) -> set[int]:
    """Return the ids of an exception, of its group members, and of its `raise ... from` causes.

    An exception that was only being handled (`__context__`) is not a cause, because the task went
    on after it. For a task that is not strict, it does count if its handler raised the new
    exception with a `raise` statement.
    """
    found: set[int] = set()
    left: list[BaseException | None] = [error]
    while left:
        if (each := left.pop()) is not None and id(each) not in found:
            found.add(id(each))
            # The causes of a fatal error must not run again after `retry()`, because the task may
            # have undone its earlier steps.
            if isinstance(each, FatalJobError):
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
    """Return whether an exception comes from a `raise` statement, not from an operation."""
    last = _origin(error)
    code = last.tb_frame.f_code.co_code[last.tb_lasti] if last else 0
    return dis.opname[code] == "RAISE_VARARGS"


def _origin(error: BaseException) -> types.TracebackType | None:
    last = error.__traceback__
    while last and last.tb_next:
        last = last.tb_next
    return last


def chain(error: BaseException) -> list[BaseException]:
    """Return an exception with all its causes, contexts and group members, at any depth."""
    found: dict[int, BaseException] = {}
    left: list[BaseException | None] = [error]
    while left:
        if (each := left.pop()) is not None and id(each) not in found:
            found[id(each)] = each
            left += each.__cause__, each.__context__, *_members(each)
    return list(found.values())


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
