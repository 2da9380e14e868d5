"""Finds the *facets* of a class: what its objects have besides the methods of its interface.

These are attributes, properties, operators, generators, and methods written in C. Clients and
workers examine the class in the same way, and run none of its code. `facet.rs` in
`concoord-protocol` describes how a call names a facet.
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

IN_PLACE = frozenset(f"__i{it}__" for it in _ARITHMETIC)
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
"""The only facets whose names may begin with an underscore."""

CONTAINERS = frozenset({
    list, dict, set, collections.deque, collections.OrderedDict, collections.Counter,
    collections.defaultdict,
})  # fmt: skip

READERS = BINARY | {
    "__getitem__", "__len__", "__contains__", "__iter__", "__reversed__", "__repr__", "__neg__",
    "__pos__", "copy", "count", "index", "get", "keys", "values", "items", "maxlen", "union",
    "intersection", "difference", "symmetric_difference", "issubset", "issuperset", "isdisjoint",
}  # fmt: skip
"""The facets of the `CONTAINERS` that only read."""

_CALLED_BY_READERS = {
    "__getitem__", "__setitem__", "__missing__", "__getattribute__", "__iter__", "__len__",
    "__contains__", "items", "keys", "most_common",
}  # fmt: skip
"""Readers may call these of a subclass, as `OrderedDict.copy` calls the first two."""

MISSING: Any = object()

_METHOD_TYPES = (staticmethod, classmethod, functools.partialmethod, functools.singledispatchmethod)


class Reach(enum.IntEnum):
    """What a call of a facet may do. Each includes the ones before it."""

    STORED = 0
    READ = 1
    WRITE = 2


class Kind(enum.Enum):
    """What a class has under a name."""

    ORDINARY = enum.auto()
    """A method that is called by its own name, and so is no facet."""
    METHOD = enum.auto()
    PROPERTY = enum.auto()
    """A descriptor that runs code when it is read."""
    SLOT = enum.auto()
    CONSTANT = enum.auto()
    NOTHING = enum.auto()


class Facet(NamedTuple):
    """What a call asks for."""

    reach: Reach
    name: str
    is_called: bool

    @classmethod
    def of(cls, method: str) -> Facet:
        """Parse the method of a call."""
        reach, _, name = method[1:].partition(":")
        return cls(Reach[reach.upper()], name.removesuffix("()"), name.endswith("()"))

    @property
    def method(self) -> str:
        """The method of the call."""
        return f"_{self.reach.name.lower()}:{self.name}{'()' if self.is_called else ''}"


class BeyondReachError(AttributeError):
    """An attribute needs a greater reach than the call has. Nothing has run."""


def declared(cls: type, name: str) -> Any:
    """Return what a class or its bases store under a name, or `MISSING`. `object` has nothing."""
    return next((vars(it)[name] for it in cls.__mro__[:-1] if name in vars(it)), MISSING)


def kind_of(cls: type, name: str) -> Kind:
    """Return what a class has under a name."""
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
    """Return the reach that the code of a method, an operator or a property needs."""
    if name == "__iter__" and declared(cls, name) is MISSING:
        name = "__getitem__"
    is_read = _is_marked(declared(cls, name)) or _is_listed_reader(cls, name)
    return Reach.READ if is_read else Reach.WRITE


def has_operator(cls: type, name: str) -> bool:
    """Return whether Python would find an operator. It iterates by `__getitem__` if need be."""
    found = declared(cls, name)
    if found is MISSING:
        return name == "__iter__" and has_operator(cls, "__getitem__")
    return found is not None


def _function_of(found: Any) -> Any:
    """Return the function that a static method, a class method or a property runs."""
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
