"""Detects `@internal` and `@unrecorded` methods that are reachable under another name.

A `functools.partial`, a property or a stored bound method must not let a client bypass the mark.
"""

from __future__ import annotations

import functools
import types
from typing import TYPE_CHECKING, Any

from concoord._host.runtime.atomic_classes import is_atomic_class
from concoord._host.runtime.functions import without_atomic

if TYPE_CHECKING:
    from concoord._base.inherited_mark import InheritedMark

_WRAPPERS: dict[type, str] = {
    types.MethodType: "__func__",
    staticmethod: "__func__",
    classmethod: "__func__",
    property: "fget",
    functools.partial: "func",
    functools.partialmethod: "func",
    functools.singledispatchmethod: "func",
    functools.cached_property: "func",
    type(functools.cache(len)): "__wrapped__",
}
"""The types of wrappers that just forward a call, each with the attribute that holds its target."""

_WRAPPER_TYPES = tuple(_WRAPPERS)


class MarkedCode:
    """The methods of a hosted class that have one mark, such as `@internal`."""

    def __init__(self, mark: InheritedMark, cls: type) -> None:
        """Collect the methods of the class and its bases that have the mark."""
        self._mark = mark
        self.names = mark.methods_of(cls)
        members = (item for base in cls.__mro__ for item in vars(base).items())
        self._methods = [it for name, it in members if name in self.names]
        if is_atomic_class(cls):
            # An alias in the body of the class still refers to the function without the wrapper.
            functions = [it for it in self._methods if type(it) is types.FunctionType]
            self._methods += map(without_atomic, functions)

    def member_types(self) -> set[type]:
        """Return the types of the marked members, which need not all be functions."""
        return set(map(type, self._methods))

    def is_behind(self, value: Any) -> bool:
        """Return whether a value is a marked method, or a wrapper around a marked method.

        The check never calls the value.
        """
        if self._is_marked(value):
            return True
        if not issubclass(type(value), _WRAPPER_TYPES):
            return False
        targets = (it for cls, it in _WRAPPERS.items() if issubclass(type(value), cls))
        return any(self.is_behind(getattr(value, it)) for it in targets)

    def _is_marked(self, layer: Any) -> bool:
        if self._methods and any(layer is it for it in self._methods):
            return True
        if type(layer) is types.MethodType and type(layer.__func__) is types.FunctionType:
            return layer.__name__ in self._mark.methods_of(type(layer.__self__))
        return type(layer) is types.FunctionType and hasattr(layer, self._mark.attribute)
