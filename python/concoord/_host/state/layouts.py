"""Tells the driver's `pickling/parts.rs` how to take values apart, and refills them.

Results depend on the layouts, so they are rules of the cluster version.
"""

from __future__ import annotations

import collections
import contextlib
import copyreg
import datetime
import decimal
import enum
import inspect
import itertools
import operator
import pickle
import struct
import types
import uuid
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._host.runtime.sorted_dict import SortedDict
from concoord._host.state import pickling, plain
from concoord._host.state.model_state import slots_of
from concoord._host.state.serializer import SNAPSHOT
from concoord._values.field_types import standard_module
from concoord._values.kinds import LIBRARIES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from concoord._host.state.plain import GlobalName, PlainClass

UNSET: object = object()
"""Stands for the value of an empty slot."""

CONSTANTS = {
    object, complex, range, decimal.Decimal, uuid.UUID, datetime.date, datetime.timedelta,
    datetime.timezone,
}  # fmt: skip

BASES = {
    object, tuple, frozenset, list, dict, set, collections.deque, collections.OrderedDict,
    collections.defaultdict, collections.Counter, types.SimpleNamespace,
}  # fmt: skip
"""The classes of Python whose state is known: items, slots and a `__dict__`."""

FORMAT_HOOKS = (
    "__reduce__", "__reduce_ex__", "__getstate__", "__setstate__", "__getnewargs__",
    "__getnewargs_ex__", "__getattribute__", SNAPSHOT,
)  # fmt: skip
"""A class with one of these decides itself what its state is."""

LOAD_HOOKS = "__new__", "__getattr__", "__del__"
"""These run when a value is loaded or dropped."""


class Layout(NamedTuple):
    """How the values of a class are built."""

    cls: type
    name: str
    is_opaque: bool = False
    """Only pickle knows the state of such a value."""
    is_mutable: bool = False
    is_data_only: bool = True
    """Loading such a value can't fail, and runs no code of a user."""
    attributes: Sequence[tuple[str, Callable[[Any], Any]]] = ()
    """The names of the slots and of `__dict__`, each with the function that reads it."""
    read_items: Callable[[Any], Iterable[Any]] | None = None
    """Reads the items of a container. In a mapping, each key comes before its value.

    It is `None` for tuples, lists and dicts, which the driver reads itself.
    """
    key_step: int | None = None
    """1 if all items are hashed, and 2 if every other one is."""
    stays_in_object: bool = False
    """No item of a `SortedDict` may contain such a value."""
    unset: object = UNSET
    plain: PlainClass | None = None
    """Set if the driver may pickle such a value itself."""
    global_name: GlobalName | None = None
    """The name to write, if the value is itself a class that the driver may pickle."""


def layout_of(value: Any) -> Layout:
    """Return the layout of a value. A value that is itself a class gets a special layout."""
    if not issubclass(type(value), type):
        return layout_of_instances(type(value))
    is_found = _loads_as_itself(value)
    layout = Layout(value, name_of(value), is_opaque=not is_found, is_data_only=is_found)
    return layout._replace(global_name=plain.global_name(value)) if is_found else layout


def name_of(cls: type) -> str:
    """Return the name of a class in the list of a table's types."""
    return f"{cls.__module__}:{cls.__qualname__}"


def layout_of_instances(cls: Any) -> Layout:
    """Return the layout of the values of a class."""
    layout = _structure_of(cls)
    if not layout.is_data_only or cls in BASES:
        return layout
    is_constant = not layout.is_mutable and not issubclass(cls, tuple)
    return layout._replace(plain=plain.of_constant(cls) if is_constant else plain.of_data_only(cls))


def _structure_of(cls: Any) -> Layout:
    layout = Layout(cls, name_of(cls))
    opaque = layout._replace(is_opaque=True, is_data_only=False)
    # The subclasses of `Reference` are pickled as that class.
    pickled_as = vars(cls).get("_concoord_pickled_as", cls)
    if (cls is not complex and cls in copyreg.dispatch_table) or not _loads_as_itself(pickled_as):
        return opaque
    if cls in CONSTANTS or _is_library_constant(cls):
        return layout
    if cls in {datetime.datetime, datetime.time}:
        return layout._replace(attributes=[("tzinfo", operator.attrgetter("tzinfo"))])
    if issubclass(cls, enum.Enum):
        return layout._replace(is_data_only=_is_data_only_enum(cls))
    if has_own_format(cls) or _has_compiled_state(cls):
        return opaque
    base, slots = _base_of(cls), _raw_slots(cls)
    attributes = [(name, slot.__get__) for name, slot in slots.items()]
    if cls.__dictoffset__:
        attributes.append(("__dict__", operator.attrgetter("__dict__")))
    is_mutable = base not in {tuple, frozenset}
    # Loading sets slots and adds items through methods of the class, and hashes immutable keys.
    hooks = [*LOAD_HOOKS, *(() if is_mutable else ("__hash__", "__eq__", "__iter__"))]
    assigns_slots = slots and not hasattr(cls, "__setstate__")
    runs_setattr = assigns_slots and pickled_as.__setattr__ is not base.__setattr__
    hides_slot = any(inspect.getattr_static(cls, it) is not slots_of(cls)[it] for it in slots)
    return layout._replace(
        is_mutable=is_mutable,
        is_data_only=base in {cls, object, tuple}
        and not (runs_setattr or hides_slot or _overrides(cls, hooks)),
        stays_in_object=stays_in_object(cls),
        attributes=attributes,
        read_items=_READERS.get(base),
        key_step=2 if issubclass(base, dict) else 1 if base in {set, frozenset} else None,
    )


def has_own_format(cls: type) -> bool:
    """Return whether a method of a class decides what the state of its instances is."""
    return _overrides(cls, FORMAT_HOOKS)


def stays_in_object(cls: type) -> bool:
    """Return whether this is `SortedDict` or a lock. The worker finds these only in objects."""
    return cls is SortedDict or any(
        str(it.__module__).startswith("concoord.threadingobject.") for it in cls.__mro__
    )


def attributes_of(instance: Any) -> dict[str, Any] | None:
    """Return the `__dict__` of an instance, if it has one. This runs no method of the class."""
    return object.__getattribute__(instance, "__dict__") if type(instance).__dictoffset__ else None


def attribute_values(instance: Any) -> list[Any]:
    """Return the values of an instance's slots, and then the keys and values of its `__dict__`."""
    values = []
    for slot in _raw_slots(type(instance)).values():
        try:
            values.append(slot.__get__(instance))
        except AttributeError:
            values.append(UNSET)
    return [*values, *itertools.chain.from_iterable((attributes_of(instance) or {}).items())]


def set_attribute_values(instance: Any, values: list[Any]) -> None:
    """Give an instance what `attribute_values` has returned. This runs no method of the class."""
    rest = iter(values)
    _refill_slots(instance, rest)
    if (attributes := attributes_of(instance)) is not None:
        _refill_mapping(attributes, dict, list(rest))


def refill(value: Any, cls: Any, parts: list[Any]) -> None:
    """Give a mutable value its earlier class and parts. This runs no method of the class."""
    if type(value) is not cls:
        object.__setattr__(value, "__class__", cls)
    rest, base = iter(parts), _base_of(cls)
    _refill_slots(value, rest)
    if cls.__dictoffset__ and (attributes := next(rest)) is not value.__dict__:
        object.__setattr__(value, "__dict__", attributes)
    items = list(rest)
    if issubclass(base, dict):
        _refill_mapping(value, base, items)
    elif base is collections.deque and base.__len__(value) == len(items):
        # Any other change would end a loop over it.
        for at, item in enumerate(items):
            base.__setitem__(value, at, item)
    elif base in {list, set, collections.deque}:
        base.clear(value)
        (base.update if base is set else base.extend)(value, items)


def _refill_slots(value: Any, parts: Iterable[Any]) -> None:
    for slot, part in zip(_raw_slots(type(value)).values(), parts, strict=False):
        with contextlib.suppress(AttributeError):  # it is empty already
            slot.__delete__(value) if part is UNSET else slot.__set__(value, part)


def _refill_mapping(value: Any, base: Any, items: list[Any]) -> None:
    keys = items[::2]
    # A loop over it can continue only if its keys keep their places.
    if not all(map(operator.is_, keys, base.__iter__(value))):
        base.clear(value)
    while dict.__len__(value) > len(keys):
        base.popitem(value)
    for key, item in zip(keys, items[1::2], strict=True):
        base.__setitem__(value, key, item)


def _ordered_items(value: Any) -> Iterable[Any]:
    return itertools.chain.from_iterable(collections.OrderedDict.items(value))


_READERS: dict[type, Callable[[Any], Iterable[Any]]] = {
    set: set.__iter__,
    frozenset: frozenset.__iter__,
    collections.deque: collections.deque.__iter__,
    collections.OrderedDict: _ordered_items,
}


def _is_library_constant(cls: type) -> bool:
    name = cls.__module__.partition(".")[0], cls.__qualname__
    return (
        name in {("zoneinfo", "ZoneInfo"), ("fractions", "Fraction"), ("pydantic_core", "TzInfo")}
        or standard_module(cls) is not None
    )


def _base_of(cls: type) -> Any:
    if issubclass(cls, collections.OrderedDict):
        return collections.OrderedDict
    return next(base for base in cls.__mro__ if base in BASES)


def _raw_slots(cls: type) -> dict[str, Any]:
    slots = slots_of(cls).items()
    return {name: getattr(slot, "slot", slot) for name, slot in slots if name != "__dict__"}


def _loads_as_itself(value: Any) -> bool:
    try:
        return pickle.loads(pickling.dumps(value)) is value  # noqa: S301 - this process has just written the pickle
    except MemoryError:
        raise
    except Exception:
        return False


def _is_data_only_enum(cls: Any) -> bool:
    hooks = "_missing_", "__reduce_ex__", "__hash__", "__eq__"
    members = cls.__members__.values()
    if type(cls) is not enum.EnumMeta or _overrides(cls, hooks):
        return False
    return all(type(it._value_) in {str, int, bytes} and _loads_as_itself(it) for it in members)


def _overrides(cls: type, hooks: Iterable[str]) -> bool:
    """Return whether a class has one of these methods from another source than a known library."""
    for hook in hooks:
        owner = next((base for base in cls.__mro__ if hook in vars(base)), object)
        if owner in BASES or (issubclass(cls, enum.Enum) and owner in {int, str}):
            continue
        module = str(getattr(getattr(owner, hook), "__module__", ""))
        is_known = module in {*LIBRARIES, "collections", "enum"}
        if not is_known and not module.startswith(("namedtuple_", "concoord._host.")):
            return True
    return False


def _has_compiled_state(cls: Any) -> bool:
    """Return whether an instance is larger than its slots explain, as pickle does."""
    base = _base_of(cls)
    pointers = [
        len(_raw_slots(it)) + _has_dict_pointer(it) + (it.__weakrefoffset__ > 0)
        for it in (base, cls)
    ]
    explained = base.__basicsize__ + struct.calcsize("P") * (pointers[1] - pointers[0])
    is_compiled = any(it not in BASES and it.__flags__ & _IMMUTABLE_TYPE for it in cls.__mro__)
    return bool(
        is_compiled or cls.__basicsize__ > explained or cls.__itemsize__ != base.__itemsize__
    )


def _has_dict_pointer(cls: Any) -> bool:
    return bool(cls.__dictoffset__) and not cls.__flags__ & _MANAGED_DICT


_IMMUTABLE_TYPE, _MANAGED_DICT = 1 << 8, 1 << 4
"""Flags of CPython's types."""
