"""Copies the values that pass from one object to another, so that the two share nothing."""

from __future__ import annotations

import pickle
from typing import Any, TypeVar

from concoord._host import pickling
from concoord._host.determinism import unguarded

T = TypeVar("T")

IMMUTABLE = frozenset({str, int, float, bytes, bool, type(None)})


def copy(value: T) -> T:
    """Return a copy of a value. Raise what pickle raises."""
    parts: Any = value if type(value) is tuple else (value,)
    if IMMUTABLE.issuperset(map(type, parts)):
        return value
    # A deep value is pickled by a thread.
    with unguarded():
        pickled = pickling.dumps(value)
    copied: T = pickle.loads(pickled)  # noqa: S301 - pickled here
    return copied


def detached(value: Any) -> Any:
    """Return a copy, or the `repr` of a value that has none. An exception gets copies of its parts.

    Many exceptions don't survive a pickle, and none keeps its traceback.
    """
    if isinstance(value, BaseException):
        value.args = tuple(map(_copy_or_text, value.args))
        vars(value).update({name: _copy_or_text(part) for name, part in vars(value).items()})
        return value
    return _copy_or_text(value)


def _copy_or_text(value: Any) -> Any:
    try:
        return copy(value)
    except Exception:
        return repr(value)
