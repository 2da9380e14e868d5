"""The operators that a result of `concoord.get` has up to cluster version 5.

It is always true, its `str` is its `repr`, and it has `len`, `in` and `[]` whatever its class has.
Versions 4 and 5 add most other operators of that class.
"""

from __future__ import annotations

import collections.abc
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._base.facets import MISSING, OPERATORS, declared, has_operator
from concoord._values import caller_warnings, forwarding

if TYPE_CHECKING:
    from collections.abc import Callable

_FURTHER_OPERATORS = OPERATORS - {
    "__len__", "__contains__", "__getitem__", "__bool__", "__str__", "__repr__", "__format__",
    "__call__", "__next__", "__index__",
}  # fmt: skip

_LOOPS: dict[str, Callable[[Any], Any]] = {"__iter__": iter, "__reversed__": reversed}

_STORED_MODULE = "concoord._host.other_objects"
"""Where pickles and replies look for the classes below. `runtime/functions.py` has that name."""


def operators_of(cls: type, call: Callable[..., Any]) -> dict[str, Any]:
    """Return the special methods of a reference. `call` calls a method by its plain name."""

    def operate(reference: Any, name: str, *args: Any) -> Any:
        if rules.current.has_facets and has_operator(cls, name):
            return forwarding.call(reference, forwarding.method_for(cls, name), *args)
        if rules.current.has_facets and name == "__contains__" and has_operator(cls, "__iter__"):
            return args[0] in iter(reference)
        if rules.current.has_facets and name == "__len__":
            # `list` ignores only this error when it asks for the length.
            raise _NoLengthError(f"{cls.__name__} has no public method '__len__'")
        return call(reference, name, *args)

    members: dict[str, Any] = {
        "__len__": lambda self: operate(self, "__len__"),
        "__contains__": lambda self, item: bool(operate(self, "__contains__", item)),
        "__getitem__": lambda self, key: operate(self, "__getitem__", key),
        "__bool__": lambda _: True,
    }
    for name in sorted(_FURTHER_OPERATORS) if rules.current.has_facets else ():
        if has_operator(cls, name) and declared(cls, name) is not MISSING:
            members[name] = _loop(cls, name) if name in _LOOPS else forwarding.operator(name)
        elif declared(cls, name) is None:
            members[name] = None
    return members


def _loop(cls: type, name: str) -> Callable[[Any], Any]:
    """Return `__iter__` or `__reversed__` for a reference.

    If a read-only method may not call the object's own operator, the loop goes by index instead.
    """

    def loop(reference: Any) -> Any:
        is_sequence = issubclass(cls, collections.abc.Sequence)
        if is_sequence and name == "__reversed__":
            return reversed(_Indexed(reference))
        try:
            return forwarding.operator(name)(reference)
        except RuntimeError as error:
            is_mapping = issubclass(cls, collections.abc.Mapping)
            is_refused = f"{name}, which is not read-only" in str(error)
            if is_mapping or not is_refused or not has_operator(cls, "__getitem__"):
                raise
        if not is_sequence:
            caller_warnings.add(
                f"a loop uses the indexes of {cls.__name__}, and not its own order: mark its "
                f"{name} with @concoord.readonly"
            )
        return _LOOPS[name](_Indexed(reference))

    return loop


class _Indexed:
    """Lets Python iterate over an object by its indexes, as it does before version 4."""

    __module__ = _STORED_MODULE

    def __init__(self, reference: Any) -> None:
        self._reference = reference

    def __len__(self) -> int:
        return len(self._reference)

    def __getitem__(self, index: int) -> Any:
        return self._reference[index]


class _NoLengthError(TypeError, AttributeError):
    """The class has no `__len__`."""

    __module__ = _STORED_MODULE
