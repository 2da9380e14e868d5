"""Runs the calls of attributes, properties, operators and generators of hosted objects.

A *facet* is such a member: a member that the interface of the class does not list. A call of a
facet states its *reach*: whether it may only read a stored attribute, run read-only code, or change
the object. This module refuses a call that would do more. `concoord._base.facets` defines both
types.
"""

from __future__ import annotations

import datetime
import decimal
import functools
import inspect
import types
import uuid
from collections.abc import Sized
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._base.facets import (
    ALL_STORED,
    BINARY,
    CONTAINERS,
    IN_PLACE,
    MISSING,
    OPERATORS,
    BeyondReachError,
    Facet,
    Kind,
    Reach,
    declared,
    has_operator,
    kind_of,
    reach_of,
)
from concoord._base.inherited_mark import INTERNAL, UNRECORDED
from concoord._base.interface import ATOMIC
from concoord._host.code.marked_code import MarkedCode
from concoord._host.runtime import results, stored_fields
from concoord._host.runtime.functions import Reference, atomic, without_atomic
from concoord._values import instances, iterators
from concoord._values.marks import Mark
from concoord.exception import ResultTooLargeError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

INDEXES_MAX = 100_000
"""A loop by index fails after this many items, unless `len` of the object promises more."""

_DATA_TYPES = frozenset({
    str, int, float, bytes, bool, type(None), list, tuple, dict, set, frozenset, datetime.datetime,
    datetime.date, datetime.time, datetime.timedelta, decimal.Decimal, uuid.UUID,
})  # fmt: skip
"""A value of exactly one of these types is no function, no iterator and no view."""


class Runnable(NamedTuple):
    """What the driver needs to call an attribute, property or operator of an object."""

    attribute: Any
    """The method as its class stores it, or `None` if the call runs no method."""
    bind: Callable[[Any, type], Any]
    is_internal: bool


class Facets:
    """Decides which attributes and operators of a hosted class a call may use, and binds them."""

    def __init__(self, cls: type) -> None:
        """Find the methods of the class that are marked `@internal` or `@unrecorded`."""
        self._cls = cls
        self._internal = MarkedCode(INTERNAL, cls)
        self._unrecorded = MarkedCode(UNRECORDED, cls)
        self._atomic_generators: dict[str, Any] = {}
        # A subclass may override a marked method with a value such as `None`. Release 2.3 then
        # refuses every attribute that has this value, so values of its type need all checks.
        marked = self._internal.member_types() | self._unrecorded.member_types()
        self._data_types = _DATA_TYPES - marked
        self._has_usual_dict = type(declared(cls, "__dict__")) is types.GetSetDescriptorType

    def find(self, facet: Facet) -> Runnable | None:
        """Return how to run a call of an attribute or operator, or `None` to refuse the call.

        A call is refused if the member is not public, or would do more than the call's reach
        allows: read a stored attribute, run read-only code, or change the object.
        """
        name = facet.name
        if name.startswith("_"):
            is_operator = name in OPERATORS and has_operator(self._cls, name)
            if not is_operator or not facet.is_called:
                return None
        if self._is_foreign_class_method(name):
            return None
        entry = self._entry(facet)
        if self._is_exposed(declared(self._cls, entry), name):
            return None
        is_internal = name in self._internal.names
        is_internal |= self._internal.is_behind(declared(self._cls, entry))
        if facet == ALL_STORED:
            return Runnable(None, lambda it, _: functools.partial(self._read_all, it), is_internal)
        if not facet.is_called:
            return Runnable(None, lambda it, _: lambda: self._read(it, facet), is_internal)
        kind = kind_of(self._cls, name)
        # An ordinary method may be called only by its plain name. A second name would bypass the
        # rights, blocks and history settings that refer to the plain name.
        if kind is Kind.ORDINARY or facet.reach < reach_of(self._cls, name):
            return None
        if kind is Kind.METHOD:
            attribute = self._method(name)
            return Runnable(attribute, functools.partial(_bind, attribute, name), is_internal)
        if name == "__iter__":
            return Runnable(None, lambda it, _: lambda: _by_index(it), is_internal)
        if facet.reach is not Reach.WRITE:
            return None
        return Runnable(None, lambda it, _: self._attribute(it, facet), is_internal)

    def _entry(self, facet: Facet) -> str:
        """Return the name of the class member whose code runs first for this call."""
        if facet.name == "__iter__" and declared(self._cls, "__iter__") is MISSING:
            return "__getitem__"
        return facet.name

    def _is_exposed(self, code: Any, name: str) -> bool:
        """Return whether calling `code` as `name` would put an `@unrecorded` call in the history.

        That happens if `name` is an unmarked alias of a marked method.
        """
        is_hidden = name in self._unrecorded.names or hasattr(self._cls, UNRECORDED.attribute)
        return not is_hidden and self._unrecorded.is_behind(code)

    def _may_run(self, code: Any, name: str) -> bool:
        """Return whether code that was found through an attribute may run for a client.

        It may not if it leads to an `@internal` method, or would expose an `@unrecorded` method.
        This is checked during the call, because the value of the attribute depends on the object.
        """
        return not self._internal.is_behind(code) and not self._is_exposed(code, name)

    def _is_foreign_class_method(self, name: str) -> bool:
        """Return whether this is a class method that is inherited from another package.

        Clients must not call such methods. For example, pydantic's `parse_raw` can unpickle data.
        """
        if type(declared(self._cls, name)) is not classmethod:
            return False
        owner = next(it for it in self._cls.__mro__ if name in vars(it))
        packages = {it.__module__.partition(".")[0] for it in (owner, self._cls)}
        return owner not in CONTAINERS and len(packages) > 1

    def _method(self, name: str) -> Any:
        """Return a method as its class stores it, but wrap an `@atomic` generator.

        The wrapper reads all items at once, so that the whole generator runs inside its savepoint.
        """
        found = declared(self._cls, name)
        if not inspect.isfunction(found) or not hasattr(found, ATOMIC):
            return found
        generator = without_atomic(found)
        if not inspect.isgeneratorfunction(generator):
            return found

        @functools.wraps(generator)
        def run(*args: Any, **kwargs: Any) -> Any:
            return results.items_of(generator(*args, **kwargs))

        return self._atomic_generators.setdefault(name, atomic(run))

    def _attribute(self, instance: Any, facet: Facet) -> Any:
        cls = self._cls
        name = facet.name
        if self._may_run(declared(cls, "__getattribute__"), name):
            # Use `getattr` only if `__getattr__` may run. `getattr` falls back on that method even
            # for a property that raises `AttributeError`.
            is_dynamic = self._is_dynamic(name) and facet.reach >= reach_of(cls, "__getattr__")
            read: Any = getattr if is_dynamic else type(instance).__getattribute__
            value = read(instance, name)
            called = value, declared(type(value), "__call__")
            if all(self._may_run(it, name) for it in called):
                return value
        raise AttributeError(f"{cls.__name__} has no public method '{name}'")

    def _is_dynamic(self, name: str) -> bool:
        """Return whether the class has a `__getattr__` that may run for this name."""
        found = declared(self._cls, "__getattr__")
        return has_operator(self._cls, "__getattr__") and self._may_run(found, name)

    def _read_all(self, instance: Any, *, hides_defaults: bool = False) -> Any:
        if not rules.current.has_field_searches:
            return self._read(instance, ALL_STORED)
        return stored_fields.all_fields(instance, hides_defaults=hides_defaults)

    def _read(self, instance: Any, facet: Facet) -> Any:
        if (value := self._plain_data(instance, facet.name)) is not MISSING:
            return value
        if facet.reach < self._reach_to_read(instance, facet.name):
            raise BeyondReachError(f"{self._cls.__name__}.{facet.name} is no stored attribute")
        value = self._attribute(instance, facet)
        if value is instance:
            return Mark.ITSELF
        cls = type(value)
        if not callable(value) or issubclass(cls, Reference) or instances.can_encode(cls):
            return value
        if iterators.is_view(value, instance):
            return Mark.CALLABLE, iterators.contents(value)
        return Mark.METHOD if kind_of(self._cls, facet.name) is Kind.ORDINARY else Mark.CALLABLE

    def _plain_data(self, instance: Any, name: str) -> Any:
        """Return a stored attribute that every call may read as it is, or else `MISSING`.

        This is a short path for most reads: the value is data, and no code of the class takes part.
        """
        cls: Any = self._cls
        if cls.__getattribute__ is not object.__getattribute__ or type(instance) is not cls:
            return MISSING
        # Look at the class for each read, because a test may patch it.
        member = declared(cls, name)
        if type(member) is types.MemberDescriptorType:
            value = self._stored(instance, name, Kind.SLOT)
        elif self._has_usual_dict and (member is MISSING or _is_data(member, _DATA_TYPES)):
            stored = instance.__dict__
            value = stored.get(name, MISSING) if type(stored) is dict else MISSING
        else:
            return MISSING
        return value if _is_data(value, self._data_types) and value is not instance else MISSING

    def _reach_to_read(self, instance: Any, name: str) -> Reach:
        cls = self._cls
        kind = kind_of(cls, name)
        if inspect.isfunction(declared(cls, "__getattribute__")):
            return reach_of(cls, "__getattribute__")
        if kind is Kind.PROPERTY:
            return reach_of(cls, name)
        stored = self._stored(instance, name, kind)
        if stored is not MISSING:
            return Reach.WRITE if _is_lazy(stored, instance) else Reach.STORED
        if kind in (Kind.NOTHING, Kind.SLOT):
            return reach_of(cls, "__getattr__") if self._is_dynamic(name) else Reach.STORED
        # A class attribute is not part of the object's stored state, so `STORED` is not enough.
        return Reach.WRITE if _is_lazy(declared(cls, name), instance) else Reach.READ

    def _stored(self, instance: Any, name: str, kind: Kind) -> Any:
        if kind is not Kind.SLOT:
            return vars(instance).get(name, MISSING) if self._cls.__dictoffset__ else MISSING
        try:
            return declared(self._cls, name).__get__(instance)
        except AttributeError:
            return MISSING


def _by_index(instance: Any) -> Iterator[Any]:
    """Yield `instance[0]`, `instance[1]` and so on, for an object without `__iter__`.

    The number of items is limited, because a `__getitem__` that accepts any key would never stop.
    """
    for count, item in enumerate(instance):
        if count == INDEXES_MAX and not (isinstance(instance, Sized) and count < len(instance)):
            name = type(instance).__name__
            raise ResultTooLargeError(f"a loop over {name} may never end: give it an __iter__")
        yield item


def _is_lazy(value: Any, instance: Any) -> bool:
    """Return whether a value is an iterator or a view, so that reading its items runs code."""
    if instances.can_encode(type(value)):
        return False
    return iterators.is_iterator(value) or iterators.is_view(value, instance)


def _bind(attribute: Any, name: str, instance: Any, cls: type) -> Callable[..., Any]:
    get = getattr(type(attribute), "__get__", None)
    method = attribute if get is None else get(attribute, instance, cls)

    def call(*args: Any, **kwargs: Any) -> Any:
        result = method(*args, **kwargs)
        if result is NotImplemented and name in BINARY | IN_PLACE:
            types = " and ".join(repr(type(it).__name__) for it in (instance, *args))
            raise TypeError(f"unsupported operand type(s) for {name}: {types}")
        if result is not instance:
            return result
        return results.items_of(result) if name == "__iter__" else Mark.ITSELF

    call.__qualname__ = f"{cls.__qualname__}.{name}"
    return call


def _is_data(value: object, data_types: frozenset[object]) -> bool:
    # A class with a metaclass of its own may be unhashable.
    return type(type(value)) is type and type(value) in data_types
