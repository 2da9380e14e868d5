"""Gives a typed value what its notation omits: a `maxlen`, a factory or the name of a time zone.

The console sends some inputs as values. They must keep as much of the present value as a text does.
"""

from __future__ import annotations

import collections
import datetime
import operator
from typing import TYPE_CHECKING, Any

from concoord._base.paths import storage_of
from concoord._host.editing import parts
from concoord._host.json.errors import MismatchError
from concoord._values import zones

if TYPE_CHECKING:
    from concoord._host.editing.conversion import Model

_OMITTED: dict[type, str] = {
    collections.deque: "maxlen",
    collections.defaultdict: "default_factory",
    datetime.datetime: "tzinfo",
}


def completed(value: Any, model: Model) -> Any:
    """Return a value with what it lacks and its model has, or raise `MismatchError`."""
    cls = type(value)
    example = model.examples.get(cls)
    if cls in _OMITTED and type(example) is cls and model.differ_in(cls, _OMITTED[cls]):
        raise MismatchError(
            f"the present values differ in their {_OMITTED[cls]}: edit each of them by its own path"
        )
    if cls is datetime.datetime and example is not None and type(value.tzinfo) is datetime.timezone:
        return zones.with_same_offset(value, example.tzinfo) or value
    if not model.examples or not storage_of(cls).is_open:
        return value
    if cls is collections.deque and example is not None and value.maxlen is None:
        if example.maxlen is not None and len(value) > example.maxlen:
            raise MismatchError(f"the present deque keeps at most {example.maxlen} items")
        value = collections.deque(value, example.maxlen)
    if cls is collections.defaultdict and example is not None and value.default_factory is None:
        value = collections.defaultdict(example.default_factory, value)
    return _with_items(value, model) if parts.container_of(cls) else _with_attributes(value, model)


def _with_items(value: Any, model: Model) -> Any:
    given = parts.items_of(value)
    if issubclass(type(value), dict):
        models = [it for key in given[::2] for it in (model.keys, model.at(key))]
    else:
        models = [model.item(at, len(given)) for at in range(len(given))]
    items = list(map(completed, given, models))
    return value if all(map(operator.is_, items, given)) else parts.shallow_copy(value, items)


def _with_attributes(value: Any, model: Model) -> Any:
    for name, given in parts.attributes_of(value).items():
        if (part := completed(given, model.at(name))) is not given:
            value = parts.shallow_copy(value)
            parts.set_attribute(value, name, part)
    return value
