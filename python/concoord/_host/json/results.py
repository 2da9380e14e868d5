"""Prepares results for clients that want plain JSON.

The gateway writes any value as plain JSON, but only the worker has the classes. So instances become
dicts here, with the keys that their schemas name.
"""

from __future__ import annotations

import enum
from typing import Any

from concoord._concoord import encode_within
from concoord._host.json import models
from concoord._host.json.shape import SINGLE
from concoord._values import arrays, common, iterators
from concoord._values.kinds import attributes_of, is_named_tuple
from concoord._values.own_copies import OwnCopy
from concoord.exception import ResultTooLargeError

DEPTH_MAX = 96
"""The limit that the encoding has."""


def plain(result: Any) -> Any:
    """Return a result in which instances are replaced by their data."""
    return _plain(result, 0, {})


def plain_outcome(outcome: Any) -> Any:
    """As `plain`, for the outcome of a parked call. An exception is returned, and not raised."""
    try:
        return outcome if isinstance(outcome, BaseException) else plain(outcome)
    except Exception as error:
        return error


def _plain(value: Any, depth: int, seen: dict[int, tuple[Any, Any]]) -> Any:
    if type(value) in SINGLE or isinstance(value, enum.Enum):
        return value
    if depth > DEPTH_MAX:
        message = f"the result nests deeper than {DEPTH_MAX} levels, or contains itself"
        raise ValueError(message)
    if id(value) in seen:
        return seen[id(value)][1]
    value = value.value if type(value) is OwnCopy else common.unfrozen(value)
    cls, data = type(value), value
    if models.is_pydantic(cls):
        data = models.dump(value)
    elif is_named_tuple(cls):
        data = [_plain(each, depth + 1, seen) for each in value]
    elif (fields := attributes_of(cls)) is not None:
        present = (it for it in fields if hasattr(value, it.name))
        data = {it.key: _plain(getattr(value, it.name), depth + 1, seen) for it in present}
    elif (size := common.least_bytes(value)) is not None:
        if size > iterators.BYTES_MAX:
            raise ResultTooLargeError("the result takes more than 4 MiB")
        data = common.data_of(value)
        # The lists of an array have only numbers, so only their depth may need a check.
        if not arrays.is_array(value) or depth + value.ndim > DEPTH_MAX:
            data = _plain(data, depth + 1, seen)
        # The mark for the object itself shows nothing.
        data = None if data is None else iterators.substitute(value, common.AsJson(data))
    elif cls is dict:
        data = {key: _plain(each, depth + 1, seen) for key, each in value.items()}
    elif cls in {list, tuple, set, frozenset}:
        data = [_plain(each, depth + 1, seen) for each in value]
        if cls in {set, frozenset}:
            data.sort(key=lambda each: encode_within(each, iterators.BYTES_MAX) or b"")
    seen[id(value)] = value, data
    return data
