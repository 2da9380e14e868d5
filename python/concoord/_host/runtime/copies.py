"""Copies the values that pass from one object to another, so that the two share nothing."""

from __future__ import annotations

import contextlib
import datetime
import decimal
import pickle
import uuid
import zoneinfo
from types import BuiltinFunctionType
from typing import Any, TypeVar

from concoord._base import rules
from concoord._host.runtime.determinism import unguarded
from concoord._host.state import pickling
from concoord._host.state.model_state import slots_of
from concoord._values import errors, iterators

T = TypeVar("T")

IMMUTABLE: frozenset[type] = frozenset({str, int, float, bytes, bool, type(None)})

IMMUTABLE_CLASSES = datetime.datetime, datetime.date, decimal.Decimal, uuid.UUID
"""The rows of a client's search may share such values with their objects."""

ZONED_CLASSES = datetime.datetime, datetime.time
STANDARD_ZONES = datetime.timezone, zoneinfo.ZoneInfo
"""In a row, two objects share a value of `ZONED_CLASSES` only if its zone is `None` or standard."""

NOT_SENT = "a SortedDict stays in its object. Send dict(it), or a list such as it.items(limit=100)"

pickled_mappings = 0
"""How often any `SortedDict` was pickled. It tells whether a pickle contains one."""

_ARGS, _CAUSE = vars(BaseException)["args"], vars(BaseException)["__cause__"]
"""A subclass may have other attributes of these names."""


def copy(value: T) -> T:
    """Return a copy of a value. Raise what pickle raises."""
    parts: Any = value if type(value) is tuple else (value,)
    if IMMUTABLE.issuperset(map(type, parts)):
        return value
    before = pickled_mappings
    # A deep value is pickled by a thread.
    with unguarded():
        pickled = _dumps(value)
    if pickled_mappings != before:
        raise TypeError(NOT_SENT)
    copied: T = pickle.loads(pickled)  # noqa: S301 - this process has just written the pickle
    return copied


def can_copy(value: Any) -> bool:
    """Return whether `copy` takes a value."""
    return _pickle_of(value) is not None


def detached(value: Any) -> Any:
    """Return a copy of a value or an exception if it can be made, and otherwise the original."""
    try:
        return _copy_exception(value, {}) if isinstance(value, BaseException) else copy(value)
    except Exception:
        return value


def raised_again(error: BaseException) -> Any:
    """Return what the caller of another object gets in place of its exception."""
    copied = detached(error)
    if copied is not error:
        object.__setattr__(copied, "__context__", error)
        object.__setattr__(copied, "__suppress_context__", True)
    return copied


def copy_parts(error: BaseException) -> list[tuple[Any, bytes | None, Any]]:
    """Return the mutable parts of an exception, each with its pickle and a copy."""
    parts = (part for each in _with_nested(error) for part in _parts_of(each))
    mutable = (it for it in parts if type(it) not in IMMUTABLE)
    return [
        (it, _pickle_of(it), detached(it)) for it in mutable if not isinstance(it, BaseException)
    ]


def replace_parts(error: BaseException, parts: list[tuple[Any, bytes | None, Any]]) -> None:
    """Replace each of these parts by its copy, if it has changed since."""
    copies = {id(part): copied for part, pickled, copied in parts if _pickle_of(part) != pickled}
    for each in _with_nested(error) if copies else ():
        _ARGS.__set__(each, [copies.get(id(it), it) for it in _ARGS.__get__(each)])
        vars(each).update({name: copies.get(id(it), it) for name, it in vars(each).items()})
        for slot, part in _filled_slots(each).items():
            with contextlib.suppress(KeyError, AttributeError):  # unchanged, or read-only
                slot.__set__(each, copies[id(part)])


def _dumps(value: Any) -> bytes:
    """Pickle a value. Views arrive as their items, as they would in a message."""
    try:
        return pickling.dumps(value)
    except TypeError:
        if not rules.current.sends_common_values:
            raise
    return pickling.dumps(value, reducer_override=_reduce_view)


def _reduce_view(part: Any) -> Any:
    if isinstance(part, iterators.MAPPING_VIEWS):
        return dict, (dict(part),)
    is_built_in = isinstance(part, iterators.BUILT_IN_VIEWS)
    return (list, (list(part),)) if is_built_in else NotImplemented


def _parts_of(error: BaseException) -> tuple[Any, ...]:
    return *_ARGS.__get__(error), *vars(error).values(), *_filled_slots(error).values()


def _with_nested(error: BaseException) -> list[BaseException]:
    """Return an exception and all exceptions in it, such as its cause or a group's members."""
    found, seen = [error], {id(error)}
    for part in (part for each in found for part in _parts_of(each)):
        for member in part if type(part) is tuple else (part,):
            if isinstance(member, BaseException) and id(member) not in seen:
                seen.add(id(member))
                found.append(member)
    return found


def _filled_slots(error: Any) -> dict[Any, Any]:
    """Return the slots of an exception with their values. Its cause counts as one."""
    cls: Any = type(error)
    filled = {}
    # `obj` of an `AttributeError` may be the whole state, and is never sent.
    for slot in _CAUSE, *(it for it in slots_of(cls).values() if it is not AttributeError.obj):
        with contextlib.suppress(AttributeError):
            filled[slot] = slot.__get__(error)
    return filled


def _pickle_of(value: Any) -> bytes | None:
    """Return the pickle of a value, if it has one."""
    try:
        with unguarded():
            return pickling.dumps(value)
    except MemoryError:
        raise
    except Exception:
        return None


def _copy_exception(error: BaseException, copies: dict[int, BaseException | None]) -> BaseException:
    """Copy an exception without `__init__`, which often takes other arguments than `args`.

    `copies` has the copies made so far, by the ids of their originals, since parts may form cycles.
    """
    cls: Any = type(error)
    if errors.is_validation_error(error):
        created = errors.create((), copy(errors.described(error))) or error
        return created.with_traceback(error.__traceback__)
    copies[id(error)] = None
    is_exact = rules.current.copies_hidden_args
    args = tuple(
        _copy_part(it, copies) for it in (_ARGS.__get__(error) if is_exact else error.args)
    )
    # The first base that is not written in Python. It runs no code of the class.
    base = next(
        it for it in cls.__mro__ if isinstance(vars(it).get("__new__"), BuiltinFunctionType)
    )
    copied: BaseException = base.__new__(cls, *args)
    copies[id(error)] = copied
    _ARGS.__set__(copied, args) if is_exact else object.__setattr__(copied, "args", args)
    vars(copied).update({name: _copy_part(part, copies) for name, part in vars(error).items()})
    for name, slot in slots_of(cls).items():
        part = None if name.startswith("__") else getattr(error, name, None)
        # An unset slot of a built-in class reads as `None`, but its message differs once it is set.
        if part is not None or (hasattr(error, name) and not hasattr(copied, name)):
            with contextlib.suppress(AttributeError):  # read-only, and set by `__new__`
                slot.__set__(copied, _copy_part(part, copies))
    if isinstance(cause := _copy_part(error.__cause__, copies), BaseException):
        object.__setattr__(copied, "__cause__", cause)
    return copied.with_traceback(error.__traceback__)


def _copy_part(part: Any, copies: dict[int, BaseException | None]) -> Any:
    """Return a copy of a part of an exception, or the name of its class if it has no copy."""
    with contextlib.suppress(Exception):
        if not isinstance(part, BaseException):
            return copy(part)
        if id(part) not in copies:
            return _copy_exception(part, copies)
        if copies[id(part)] is not None:
            return copies[id(part)]
    # Its `repr` may contain an address, which differs between replicas.
    return f"<{type(part).__qualname__}>"
