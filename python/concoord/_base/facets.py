"""Classifies the members of a class that a proxy can use, but that its interface does not list.

The interface of a class lists only its ordinary methods. A *facet* is any other member: an
attribute, a property, an operator, a generator, or a method written in C. A call of a facet states
its *reach*, which is how much the call may do: read a stored attribute, run read-only code, or
change the object. Replicas check rights by the reach alone.

Clients and workers examine a class with the same functions, which run none of its code. `facet.rs`
in `concoord-protocol` describes how a call names a facet.
"""

from __future__ import annotations

import collections
import enum
import functools
import inspect
import types
from typing import Any, NamedTuple

from concoord._base.interface import ATOMIC, READ_ONLY
from concoord._base.old_names import keep_old_name
from concoord._concoord import SPECIAL_METHODS

_ARITHMETIC = (
    "add", "sub", "mul", "matmul", "truediv", "floordiv", "mod", "pow", "lshift", "rshift", "and",
    "or", "xor",
)  # fmt: skip

IN_PLACE: frozenset[str] = frozenset(f"__i{it}__" for it in _ARITHMETIC)
BINARY = frozenset({
    *(f"__{side}{it}__" for it in (*_ARITHMETIC, "divmod") for side in ("", "r")),
    "__lt__", "__le__", "__gt__", "__ge__",
})  # fmt: skip
OPERATORS: frozenset[str] = IN_PLACE | BINARY | {
    "__getitem__", "__setitem__", "__delitem__", "__len__", "__contains__", "__iter__",
    "__reversed__", "__next__", "__call__", "__bool__", "__str__", "__repr__", "__format__",
    "__neg__", "__pos__", "__abs__", "__invert__", "__round__", "__int__", "__float__",
    "__complex__", "__index__",
}  # fmt: skip
"""The special methods that a proxy forwards. It forwards no other name with a leading `_`."""

CONTAINERS = frozenset({
    list, dict, set, collections.deque, collections.OrderedDict, collections.Counter,
    collections.defaultdict,
})  # fmt: skip

READERS = BINARY | {
    "__getitem__", "__len__", "__contains__", "__iter__", "__reversed__", "__repr__", "__neg__",
    "__pos__", "copy", "count", "index", "get", "keys", "values", "items", "maxlen", "union",
    "intersection", "difference", "symmetric_difference", "issubset", "issuperset", "isdisjoint",
}  # fmt: skip
"""The methods and operators of the built-in `CONTAINERS` that don't change the container."""

_CALLED_BY_READERS = {
    "__getitem__", "__setitem__", "__missing__", "__getattribute__", "__iter__", "__len__",
    "__contains__", "items", "keys", "most_common",
}  # fmt: skip
"""The methods that one of the `READERS` may call in turn.

For example, `OrderedDict.copy` calls `__getitem__` and `__setitem__`. If a subclass overrides such
a method without `@readonly`, its readers no longer count as read-only.
"""

MISSING: Any = object()

_METHOD_TYPES = (staticmethod, classmethod, functools.partialmethod, functools.singledispatchmethod)


class Reach(enum.IntEnum):
    """How much a call may do: read a stored attribute, run read-only code, or change the object.

    Each level also allows all that the lower levels allow.
    """

    STORED = 0
    READ = 1
    WRITE = 2


PREFIXES = tuple(f"_{it.name.lower()}:" for it in Reach)
"""For each `Reach`, how the method name of a call with that reach begins."""


class Kind(enum.Enum):
    """The kind of member that a class defines under some name."""

    ORDINARY = enum.auto()
    """A method of the interface. Calls use its plain name, without a prefix such as `_read:`."""
    METHOD = enum.auto()
    PROPERTY = enum.auto()
    """A property, or any other descriptor that runs code when it is read."""
    SLOT = enum.auto()
    CONSTANT = enum.auto()
    NOTHING = enum.auto()


class Facet(NamedTuple):
    """A request to read or call one member of an object, with the reach that the call may have.

    The reach says whether the call may read a stored attribute, run read-only code, or also write.
    """

    reach: Reach
    name: str
    is_called: bool

    @classmethod
    def of(cls, method: str) -> Facet:
        """Parse the method name that a call carries, such as `_write:append()`."""
        reach, _, name = method[1:].partition(":")
        return cls(Reach[reach.upper()], name.removesuffix("()"), name.endswith("()"))

    @property
    def method(self) -> str:
        """The method name to send for this access to a member, such as `_stored:total`."""
        return f"{PREFIXES[self.reach]}{self.name}{'()' if self.is_called else ''}"


ALL_STORED = Facet(Reach.STORED, "*", is_called=False)
"""The call of `concoord.fields`, which reads all public stored attributes of an object."""


class BeyondReachError(AttributeError):
    """The reach of the call is too low to read this attribute.

    The reach says how much a call may do: read a stored attribute, run read-only code, or write.

    No code has run, so the client may repeat the call with a higher reach.
    """


def declared(cls: type, name: str) -> Any:
    """Return the member that a class or one of its bases defines under a name, or `MISSING`.

    The members of `object` itself are ignored.
    """
    # Each use of a proxy comes here. The result is not cached, since a test may patch the class.
    for base in cls.__mro__[:-1]:
        members = base.__dict__
        if name in members:
            return members[name]
    return MISSING


def kind_of(cls: type, name: str) -> Kind:
    """Return the kind of member that a class defines under a name."""
    found = declared(cls, name)
    if found is MISSING:
        return Kind.NOTHING
    function = found.__func__ if type(found) is staticmethod else found
    if type(function) is types.FunctionType:
        is_listed = not name.startswith("_") or name in SPECIAL_METHODS
        inner = getattr(function, "__wrapped__", None) if hasattr(function, ATOMIC) else function
        is_generator = inspect.isgeneratorfunction(inner)
        return Kind.ORDINARY if is_listed and not is_generator else Kind.METHOD
    if callable(found) or issubclass(type(found), _METHOD_TYPES):
        return Kind.METHOD
    if type(found) is types.MemberDescriptorType:
        return Kind.SLOT
    return Kind.PROPERTY if hasattr(type(found), "__get__") else Kind.CONSTANT


def reach_of(cls: type, name: str) -> Reach:
    """Return `READ` if a method, operator or property is known to be read-only, or else `WRITE`."""
    if name == "__iter__" and declared(cls, name) is MISSING:
        name = "__getitem__"
    is_read = _is_marked(declared(cls, name)) or _is_listed_reader(cls, name)
    return Reach.READ if is_read else Reach.WRITE


def has_operator(cls: type, name: str) -> bool:
    """Return whether instances of a class support an operator, such as `__len__`.

    As in Python, a class with `__getitem__` is iterable even if it has no `__iter__`.
    """
    found = declared(cls, name)
    if found is MISSING:
        return name == "__iter__" and has_operator(cls, "__getitem__")
    return found is not None


def _function_of(found: Any) -> Any:
    """Return the function that a static method, a class method or a property wraps."""
    if type(found) in (staticmethod, classmethod):
        return found.__func__
    return found.fget if issubclass(type(found), property) else found


def _is_marked(found: Any) -> bool:
    function = _function_of(found)
    return type(function) is types.FunctionType and hasattr(function, READ_ONLY)


def _is_listed_reader(cls: type, name: str) -> bool:
    owner = next((it for it in cls.__mro__ if name in vars(it)), None)
    if name not in READERS or owner not in CONTAINERS:
        return False
    looks_up = name == "__getitem__" or owner is collections.Counter
    if looks_up and declared(cls, "__missing__") is not MISSING:
        is_counted = declared(cls, "__missing__") is collections.Counter.__missing__
        if not is_counted and not _is_marked(declared(cls, "__missing__")):
            return False
    own = (vars(it) for it in cls.__mro__[:-1] if it not in CONTAINERS)
    return all(_is_marked(each[it]) for each in own for it in _CALLED_BY_READERS & each.keys())


keep_old_name(__name__)
