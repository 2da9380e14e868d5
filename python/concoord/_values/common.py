"""Sends *common values*: standard values for which the encoding has no type of its own.

Examples are a `deque`, a `range` and an array of numpy. Each is encoded like an instance of a class
in the reserved module `MODULE`. The encoder, in `value/common.rs` of `concoord-convert`, calls
`unfrozen`, `least_bytes` and `take_apart`. A receiver calls `build`, which creates only the types
that it lists.
"""

from __future__ import annotations

import collections
import math
import sys
from collections import abc
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._values import arrays, frozendicts
from concoord._values.frozen import unfrozen as unfrozen
from concoord._values.iterators import BUILT_IN_VIEWS, BYTES_MAX, MAPPING_VIEWS, Items, Substitute
from concoord._values.marks import Mark

if TYPE_CHECKING:
    from concoord._values.effort import Budget

MODULE = "concoord.common"

FACTORIES = {
    cls.__name__: cls
    for cls in (
        bool, int, float, complex, str, bytes, list, tuple, dict, set, frozenset,
        collections.deque, collections.Counter, collections.OrderedDict,
    )
}  # fmt: skip
"""The factories that a sent `defaultdict` may have. Any other factory would be a client's code."""

TYPES = frozenset({
    collections.deque, collections.Counter, collections.OrderedDict, collections.defaultdict,
    range, slice, Items,
})  # fmt: skip

_STANDARD_VIEWS = {*MAPPING_VIEWS, abc.KeysView, abc.ValuesView, abc.ItemsView}
"""The views that can be sent anywhere within a value.

Reading any other view runs a user's code. So such a view can be sent only if it is the whole result
of a method: the worker then reads it as a part of that method.
"""

_MARKS = {it.name: it for it in (Mark.ITSELF, Mark.METHOD, Mark.CALLABLE)}


class Parts(NamedTuple):
    """The name and the fields under which a common value is encoded.

    A common value is a standard value without a type of its own in the encoding, such as a `deque`.
    """

    name: str
    fields: list[tuple[str, Any]]
    is_hashable: bool
    is_number: bool
    """Whether this is a number of numpy, which built-in objects treat as equal to its `value`."""


class AsJson(NamedTuple):
    """Wraps the plain JSON data of a common value, for a client that has asked for plain JSON.

    The wrapper is itself encoded as a common value. So the server still recognizes the result, and
    can refuse it to a client that may not get common values.
    """

    data: Any


def least_bytes(value: Any) -> int | None:
    """Return a lower bound for the encoded size of a common value, and `None` for other values."""
    cls = type(value)
    if not rules.current.sends_common_values:
        return None
    if cls in (range, slice, Mark) or issubclass(cls, Substitute) or arrays.is_number(value):
        return 0
    if arrays.is_array(value):
        return int(value.nbytes)
    is_view = cls in _STANDARD_VIEWS or issubclass(cls, BUILT_IN_VIEWS)
    return len(value) if cls in TYPES or is_view or frozendicts.matches(cls) else None


def take_apart(value: Any) -> Parts:
    """Return the name and the fields under which a value such as a `deque` is encoded."""
    if issubclass(type(value), Substitute):
        value = value.value
    name, fields = _named_fields(value)
    return Parts(name, list(fields.items()), name in ("range", "number"), name == "number")


def data_of(value: Any) -> Any:
    """Return the plain JSON data (lists, dicts and numbers) for a value such as a `deque`."""
    name, fields = _named_fields(value.value if issubclass(type(value), Substitute) else value)
    if name in ("array", "number"):
        return value.tolist()
    if name == "frozendict":
        return fields["root"]
    return None if name == "mark" else fields.get("items", fields)


def build(name: str, fields: dict[str, Any], numpy: Any) -> Any:
    """Create a common value from its received fields, or raise `ValueError`.

    `numpy` is the module numpy, or `None` if the receiver may not use it. Without numpy, the result
    for an array is `NotImplemented`.
    """
    match name, fields:
        case "deque", {"items": list(items), "maxlen": int() | None as maxlen}:
            if maxlen is None or len(items) <= maxlen <= sys.maxsize:
                return collections.deque(items, maxlen)
        case "Counter", {"items": dict(items)}:
            return collections.Counter(items)
        case "OrderedDict", {"items": dict(items)}:
            return collections.OrderedDict(items)
        case "defaultdict", {"items": dict(items), "factory": str() | None as factory}:
            if factory is None or factory in FACTORIES:
                return collections.defaultdict(FACTORIES.get(factory or ""), items)
        case "frozendict", {"root": dict(items)} if rules.current.sends_frozendicts:
            return (frozendicts.CLASS or dict)(items)
        case "range", {"start": int(start), "stop": int(stop), "step": int(step)}:
            return range(start, stop, step)
        case "slice", {"start": start, "stop": stop, "step": step}:
            return slice(start, stop, step)
        case "view", {"items": list() | dict() as items}:
            return items
        case "iterator", {"items": list(items)}:
            return Items(items)
        case "mark", {"name": str(mark)} if mark in _MARKS:
            return _MARKS[mark]
        case "number", {"name": dtype, "value": number}:
            return arrays.build_number(numpy, dtype, number)
        case "array", {"dtype": dtype, "shape": shape, "data": data}:
            return arrays.build_array(numpy, dtype, shape, data) if numpy else NotImplemented
    raise ValueError(f"these are not the fields of a {name:.40}")


def count_unsent_items(value: Any, budget: Budget) -> None:
    """Charge a range or an empty array in an argument to the budget of its call.

    Such a value takes few bytes to send, but a method may turn it into a huge list. So it counts
    with the size of that list. Raise `ValueError` if the call exceeds the limit for arguments.
    """
    if type(value) is range:
        item_bytes = 1 + max(value.start.bit_length(), value.stop.bit_length()) // 8
        # The slice is needed, since `len` raises `OverflowError` for a very long range.
        budget.unsent_bytes += len(value[: BYTES_MAX + 1]) * item_bytes
    elif arrays.is_array(value) and value.size == 0:
        budget.unsent_bytes += math.prod(filter(None, value.shape))
    if budget.unsent_bytes > BYTES_MAX:
        raise ValueError(
            "as lists, the ranges and empty arrays of a call would take more than 4 MiB: send "
            "their bounds"
        )


def _named_fields(value: Any) -> tuple[str, dict[str, Any]]:
    cls = type(value)
    fields: dict[str, Any]
    if cls is collections.deque:
        fields = {"items": list(value), "maxlen": value.maxlen}
    elif cls is collections.defaultdict:
        fields = {"items": dict(value), "factory": _factory_name(value.default_factory)}
    elif cls in (collections.Counter, collections.OrderedDict):
        fields = {"items": dict(value.items())}
    elif cls in (range, slice):
        fields = {"start": value.start, "stop": value.stop, "step": value.step}
    else:
        return _other_fields(value)
    return cls.__name__, fields


def _other_fields(value: Any) -> tuple[str, dict[str, Any]]:
    cls = type(value)
    if cls is Mark:
        return "mark", {"name": value.name}
    if cls is AsJson:
        return "json", {"root": value.data}
    if frozendicts.matches(cls):
        # JSON shows the field `root` in place of its instance, also without a worker.
        return "frozendict", {"root": dict(value)}
    if cls is Items:
        return "iterator", {"items": list(value)}
    if arrays.is_number(value):
        return "number", {"name": value.dtype.name, "value": value.item()}
    if arrays.is_array(value):
        return "array", arrays.array_fields(value)
    return "view", {
        "items": dict(value) if issubclass(cls, (dict, *MAPPING_VIEWS)) else list(value)
    }


def _factory_name(factory: Any) -> str | None:
    name = next((name for name, cls in FACTORIES.items() if cls is factory), None)
    if name is None and factory is not None:
        message = "the factory of a defaultdict must be a built-in type: convert it with dict(...)"
        raise TypeError(message)
    return name
