"""Sends the common values that the encoding has no types for, such as a `deque` or a `range`.

Each is encoded as an instance of the reserved module `MODULE`. `value/common.rs` calls the
first functions. A receiver builds only the types that are named here.
"""

from __future__ import annotations

import collections
import math
import sys
from collections import abc
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._values import arrays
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
"""What a `defaultdict` may have as its factory. Any other would be code."""

TYPES = frozenset({
    collections.deque, collections.Counter, collections.OrderedDict, collections.defaultdict,
    range, slice, Items,
})  # fmt: skip

_STANDARD_VIEWS = {*MAPPING_VIEWS, abc.KeysView, abc.ValuesView, abc.ItemsView}
"""Others travel only as a whole result, whose method can run their code."""

_MARKS = {it.name: it for it in (Mark.ITSELF, Mark.METHOD, Mark.CALLABLE)}


class Parts(NamedTuple):
    """A common value, as it is sent."""

    name: str
    fields: list[tuple[str, Any]]
    is_hashable: bool
    is_number: bool
    """Built-in objects take it for its `value`."""


class AsJson(NamedTuple):
    """The data of a common value in plain JSON. It stays marked, so that a server can refuse it."""

    data: Any


def least_bytes(value: Any) -> int | None:
    """Return a lower bound for the size of a common value, and `None` for any other value."""
    cls = type(value)
    if not rules.current.sends_common_values:
        return None
    if cls in (range, slice, Mark) or issubclass(cls, Substitute) or arrays.is_number(value):
        return 0
    if arrays.is_array(value):
        return int(value.nbytes)
    is_view = cls in _STANDARD_VIEWS or issubclass(cls, BUILT_IN_VIEWS)
    return len(value) if cls in TYPES or is_view else None


def take_apart(value: Any) -> Parts:
    """Return the parts of a common value."""
    if issubclass(type(value), Substitute):
        value = value.value
    name, fields = _named_fields(value)
    return Parts(name, list(fields.items()), name in ("range", "number"), name == "number")


def data_of(value: Any) -> Any:
    """Return the lists, dicts and numbers that stand for a common value in plain JSON."""
    name, fields = _named_fields(value.value if issubclass(type(value), Substitute) else value)
    if name in ("array", "number"):
        return value.tolist()
    return None if name == "mark" else fields.get("items", fields)


def build(name: str, fields: dict[str, Any], numpy: Any) -> Any:
    """Create a common value, or raise `ValueError`. `numpy` is that module, if it may be used.

    Return `NotImplemented` for an array without it.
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
    """Count a range or an empty array as the list of its items. Raise `ValueError` at the limit."""
    if type(value) is range:
        item_bytes = 1 + max(value.start.bit_length(), value.stop.bit_length()) // 8
        # `len` fails for the longest ranges.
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
