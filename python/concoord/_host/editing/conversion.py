"""Converts a new value to the type of the value that it replaces, if the conversion is exact.

The parts of a container or an instance are converted too. The new items of a list replace all its
present items together, so the *model* for a new value is a group of present values.
"""

from __future__ import annotations

import collections
import contextlib
import decimal
import enum
import functools
import re
from typing import TYPE_CHECKING, Any

from concoord._base.paths import storage_of
from concoord._host.editing import parts, single_texts
from concoord._host.editing.parts import MAPPINGS, SEQUENCES, SETS, container_of
from concoord._host.json.errors import MismatchError
from concoord._host.json.shape import SINGLE
from concoord._values.annotated_classes import choices_of, field_annotations

if TYPE_CHECKING:
    from collections.abc import Iterable

_NUMBERS = int, float, decimal.Decimal

_PADDED = re.compile(r"0[0-9]")


class Model:
    """The present values whose types a new value may have. `None` has no influence."""

    def __init__(self, values: Iterable[Any]) -> None:
        """Group the values by their types."""
        self._values = [it for it in values if it is not None]
        examples = {type(it): it for it in reversed(self._values)}.values()
        self.examples: dict[Any, Any] = {parts.stored_type(it): it for it in examples}
        """One value of each type."""
        self._at: dict[object, Model] = {}
        self._differences: dict[type, bool] = {}

    @classmethod
    def of_type(cls, declared: type) -> Model:
        """Return the model for a result of `declared_type`, of which no value is present."""
        model = cls(())
        model.examples[declared] = None
        return model

    @functools.cached_property
    def keys(self) -> Model:
        """The model for the keys of a mapping."""
        return Model(key for it in self._containers(MAPPINGS) for key in dict.keys(it))

    @functools.cached_property
    def values(self) -> Model:
        """The model for the values of a mapping, whatever their keys."""
        return Model(value for it in self._containers(MAPPINGS) for value in dict.values(it))

    @functools.cached_property
    def items(self) -> Model:
        """The model for the items of a sequence or a set."""
        containers = self._containers((*SEQUENCES, *SETS))
        return Model(item for it in containers for item in parts.items_of(it))

    def item(self, position: int, length: int) -> Model:
        """Return the model for one item. In a tuple, each position has its own type."""
        return self._positions.get((position, length), self.items)

    def at(self, key: object) -> Model:
        """Return the model for the value of a key or an attribute.

        A new key takes the type of the present values, if they all have the same type.
        """
        if key not in self._named:
            return self.values if len(self.values.examples) == 1 else ANY
        if key not in self._at:
            self._at[key] = Model(self._named[key])
        return self._at[key]

    def differ_in(self, cls: type, attribute: str) -> bool:
        """Return whether the values of a type have different values of an attribute."""
        if cls not in self._differences:
            first, *others = (getattr(it, attribute) for it in self._values if type(it) is cls)
            self._differences[cls] = any(it != first for it in others)
        return self._differences[cls]

    def is_new_among_numbers(self, key: object) -> bool:
        """Return whether a mapping lacks the key, and has only numbers or booleans of one type."""
        types = self.values.examples.keys()
        return key not in self._named and len(types) == 1 and types <= {*_NUMBERS, bool}

    @functools.cached_property
    def _positions(self) -> dict[object, Model]:
        rows = map(parts.items_of, self._containers((tuple,)))
        groups = _grouped(((at, len(row)), it) for row in rows for at, it in enumerate(row))
        return {place: Model(values) for place, values in groups.items()}

    @functools.cached_property
    def _named(self) -> dict[object, list[Any]]:
        named = (
            it if issubclass(type(it), dict) else parts.attributes_of(it) for it in self._values
        )
        return _grouped(pair for it in named for pair in dict.items(it))

    def _containers(self, bases: tuple[type, ...]) -> list[Any]:
        return [it for it in self._values if issubclass(type(it), bases)]


ANY = Model(())


def declared_type(holder: Any, name: str) -> type | None:
    """Return the only type that an annotation allows beside `None`, if that type has no parts."""
    annotation = field_annotations(parts.stored_type(holder)).get(name)
    match [it for it in choices_of(annotation) if it is not type(None)]:
        case [type() as cls] if cls is str or single_texts.has_plain_text(cls):
            return cls
    return None


def exact(value: Any, model: Model) -> Any:
    """Return a value in the type of its model, or raise `MismatchError`."""
    cls = type(value)
    if value is None or not model.examples:
        return value
    if cls in model.examples:
        single_texts.check_zone(value, model.examples[cls])
        return _with_exact_items(value, value, model) if _is_plain_container(cls) else value
    # Present values of several types show that the place takes any type.
    return value if len(model.examples) > 1 else converted(value, next(iter(model.examples)), model)


def converted(value: Any, cls: Any, model: Model) -> Any:
    """Convert a value to one of the types of a model, or raise `MismatchError`."""
    given = type(value)
    example = model.examples[cls]
    if issubclass(cls, enum.Enum) and not issubclass(given, enum.Enum):
        for member in cls.__members__.values():
            if type(member._value_) is given and member._value_ == value:
                return member
        if given is int and issubclass(cls, enum.Flag):
            return single_texts.flag_of(value, cls)
    # A number would lose the zeros of a code such as "007".
    if (
        given is str
        and single_texts.has_text(cls)
        and not (cls in _NUMBERS and _PADDED.match(value))
    ):
        return single_texts.read(value, cls, example)
    if given in _NUMBERS and cls in _NUMBERS:
        with contextlib.suppress(MismatchError, ArithmeticError, ValueError):
            return _number(value, cls)
    if {given, cls} == {bytes, bytearray}:
        return cls(value)
    if storage_of(cls).is_open and _is_plain_container(given):
        if _fits_container(value, example):
            return _with_exact_items(value, example, model)
        names = parts.attributes_of(example).keys()
        has_only_attributes = container_of(cls) is None or storage_of(cls).positions
        if given is dict and has_only_attributes and value.keys() == names:
            return _instance({name: value[name] for name in names}, example, model)
    source = "declared" if example is None else "present"
    raise MismatchError(
        f"the {source} type is {cls.__name__}, and this {given.__name__} has no exact conversion"
    )


def _grouped(pairs: Iterable[tuple[object, Any]]) -> dict[object, list[Any]]:
    groups = collections.defaultdict(list)
    for key, value in pairs:
        groups[key].append(value)
    return groups


def _is_plain_container(cls: type) -> bool:
    return cls.__module__ in ("builtins", "collections") and container_of(cls) is not None


def _number(value: Any, cls: type) -> Any:
    if cls is decimal.Decimal or (cls is int and type(value) is float and value.is_integer()):
        return SINGLE[cls].read(value, {})
    # The text of a decimal such as 1E+999999 is short, but its integer is not.
    number = float(value)
    if decimal.Decimal(repr(number)) != value or not (cls is float or number.is_integer()):
        raise ValueError
    return number if cls is float else int(value)


def _fits_container(value: Any, example: Any) -> bool:
    """Return whether a container like `example` can take the items of `value`, in their order."""
    given = container_of(type(value))
    wanted = container_of(type(example))
    if wanted is None or given in MAPPINGS or wanted in MAPPINGS:
        return given in MAPPINGS and wanted in MAPPINGS
    if fields := storage_of(type(example)).positions:
        return given in SEQUENCES and len(value) == len(fields)
    return given in SEQUENCES or wanted in SETS


def _with_exact_items(value: Any, example: Any, model: Model) -> Any:
    """Return a container like `example`, with the converted items of `value`."""
    items: list[Any] = []
    if container_of(type(value)) in MAPPINGS:
        for given_key, item in value.items():
            key = _within(given_key, given_key, model.keys)
            if type(item) is str and model.is_new_among_numbers(key):
                text = "the other values are numbers, and a new key may mean its text as it is"
                raise MismatchError(text).within(given_key)
            items += key, _within(given_key, item, model.at(key))
    else:
        items = [_within(at, it, model.item(at, len(value))) for at, it in enumerate(value)]
    try:
        copy = parts.shallow_copy(example, items)
    except TypeError:
        raise MismatchError("the items of a set and the keys of a dict must be hashable") from None
    if container_of(type(copy)).__len__(copy) != len(value):
        name = parts.stored_type(example).__name__
        raise MismatchError(f"the present type is {name}, which would drop some of these items")
    return copy


def _instance(fields: dict[str, Any], example: Any, model: Model) -> Any:
    values = {name: _within(name, it, model.at(name)) for name, it in fields.items()}
    if positions := storage_of(type(example)).positions:
        return parts.shallow_copy(example, [values[name] for name in positions])
    copy = parts.shallow_copy(example)
    parts.take_caches(copy)
    for name, value in values.items():
        parts.set_attribute(copy, name, value)
        parts.mark(copy, name, is_set=True)
    return copy


def _within(key: object, value: Any, model: Model) -> Any:
    try:
        return exact(value, model)
    except MismatchError as error:
        raise error.within(key) from None
