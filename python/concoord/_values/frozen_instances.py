"""Makes one instance refuse assignments, while the other instances of its class accept them.

The instance gets a *frozen class*: a subclass that imitates its *plain class*. The instance equals
a plain one, and its `__class__` is the plain class. Copies, pickles and whatever its methods create
are plain. A test such as `type(loan) is Loan` tells the two apart, and `Loan.__subclasses__()`
lists the frozen class.
"""

from __future__ import annotations

import collections
import copy
import functools
import operator
from typing import Any, NoReturn

ADVICE = (
    "this is a copy of an attribute or item, so the change would be lost: call a method of the "
    "object that makes it, or change a copy.deepcopy(...) of the value. If a getter fills an "
    "attribute lazily, give that attribute a name such as _cached_total"
)

_ORDERINGS = "__lt__", "__le__", "__gt__", "__ge__"

_set_class = vars(object)["__class__"].__set__


def freeze(instance: Any, changing_methods: tuple[str, ...] = ()) -> bool:
    """Make an instance refuse assignments and these methods. Return whether that was possible."""
    cls: Any = type(instance)
    try:
        _set_class(instance, _frozen_class(cls, changing_methods))
    except TypeError:  # the class or its metaclass is written in C
        return False
    return True


def thaw(instance: Any) -> None:
    """Let an instance accept assignments again."""
    _set_class(instance, plain_class(type(instance)))


def is_frozen_class(cls: type) -> bool:
    """Return whether this module has created a class."""
    return isinstance(cls, _FrozenClass)


def plain_class(cls: Any) -> Any:
    """Return the class that a frozen class imitates, and anything else as it is."""
    return cls.__base__ if issubclass(type(cls), _FrozenClass) else cls


def own_subclasses(cls: type) -> list[type]:
    """Return the direct subclasses of a class, without its frozen class."""
    subclasses: list[type] = type.__subclasses__(cls)
    return [it for it in subclasses if not is_frozen_class(it)]


def is_named_as_cache(name: str) -> bool:
    """Return whether a name is private and suggests a cache, as `_cache` or `_cached_total` does.

    Such an attribute is not frozen, because a method that only reads may fill it.
    """
    # `_Account__cached_total` is how Python stores `__cached_total`.
    own_name = name.rstrip("_").rpartition("__")[2].lower()
    is_cache = own_name.endswith("cache") or "_cached" in f"_{own_name}"
    return name.startswith("_") and is_cache


class _FrozenClass(type):
    """The metaclass of the frozen classes. Code that uses `type(self)` reaches the plain class."""

    def mro(cls) -> list[type]:
        # As the first base, `_Refusing` would change the layout, and no instance could get the
        # class. As the second base, it would override nothing.
        return [cls, _Refusing, *plain_class(cls).__mro__]

    def __call__(cls, /, *args: Any, **kwargs: Any) -> Any:
        return plain_class(cls)(*args, **kwargs)

    def __instancecheck__(cls, instance: Any) -> bool:
        return isinstance(instance, plain_class(cls))

    # The check of `ABCMeta` would write its answers to the cache of the plain class.
    __subclasscheck__ = type.__subclasscheck__

    def __eq__(cls, other: object) -> bool:
        return plain_class(cls) is plain_class(other)

    def __hash__(cls) -> int:
        return hash(plain_class(cls))


class _Refusing:
    """The methods that all frozen classes share."""

    __slots__ = ()

    def __init_subclass__(cls) -> None:
        """Skip the hook of the plain class, which may register its subclasses."""

    def __new__(cls, /, *args: Any, **kwargs: Any) -> Any:
        plain = plain_class(cls)
        return plain.__new__(plain, *args, **kwargs)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return plain_class(type(self))

    def __setattr__(self, name: str, value: object) -> None:
        if not is_named_as_cache(name):
            _refuse()
        super().__setattr__(name, value)

    def __delattr__(self, name: str) -> None:
        if not is_named_as_cache(name):
            _refuse()
        super().__delattr__(name)

    def __reduce_ex__(self, protocol: Any) -> Any:
        reduced = super().__reduce_ex__(protocol)
        if isinstance(reduced, str):
            return reduced
        create, arguments, *rest = reduced
        return plain_class(create), tuple(map(plain_class, arguments)), *rest


@functools.lru_cache(maxsize=1024)
def _frozen_class(cls: Any, changing_methods: tuple[str, ...]) -> type:
    members: dict[str, Any] = {
        "__slots__": (),
        "__module__": cls.__module__,
        "__qualname__": cls.__qualname__,
        "__doc__": cls.__doc__,
    }
    members |= {name: _refuse for name in changing_methods if hasattr(cls, name)}
    if cls.__eq__ is not object.__eq__:
        members |= {"__eq__": _equals, "__hash__": cls.__hash__}
    if any(getattr(cls, it) is not getattr(object, it) for it in _ORDERINGS):
        members |= {name: _ordering(name) for name in _ORDERINGS}
    if getattr(cls, "copy", None) is collections.UserDict.copy:
        # That method empties the original for a moment.
        members["copy"] = lambda self: copy.copy(self).copy()
    metaclass = type(_FrozenClass.__name__, (_FrozenClass, type(cls)), {})
    # The metaclass of the plain class must not run: it may register the class, or build a schema.
    return type.__new__(metaclass, cls.__name__, (cls,), members)


def _refuse(*_args: object, **_kwargs: object) -> NoReturn:
    raise TypeError(ADVICE)


def _ordering(name: str) -> Any:
    """Return an operator such as `<` that works even if it tests `type(self) is type(other)`."""

    def compare(self: Any, other: Any) -> Any:
        plain = plain_class(type(self))
        if type(other) is plain and type(same := copy.copy(self)) is plain:
            return getattr(operator, name)(same, other)
        return getattr(plain, name)(self, other)

    return compare


def _equals(self: Any, other: Any) -> Any:
    """Compare as the plain class does, even if its `__eq__` tests `type(self) is type(other)`."""
    plain = plain_class(type(self))
    return plain.__eq__(copy.copy(self) if type(other) is plain else self, other)
