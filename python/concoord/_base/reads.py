"""Tells which calls a program makes for their value.

No placeholder can stand for such a value, since Python lets no object intercept `is None`.
"""

from __future__ import annotations

from concoord._base.facets import ALL_STORED, IN_PLACE, OPERATORS, Facet, Reach, reach_of

_VALUE_OPERATORS = OPERATORS - IN_PLACE - {"__setitem__", "__delitem__", "__call__"}

AT_ONCE = {
    "__len__", "__contains__", "__iter__", "__reversed__", "__format__", "__int__", "__float__",
    "__complex__", "__index__", "__bool__", "__str__", "__repr__",
}  # fmt: skip
"""Python needs the results of these operators at once, and often calls them by itself."""


def is_implicit(method: str) -> bool:
    """Return whether a call is one of the operators `AT_ONCE`."""
    return (Facet.of(method).name if ":" in method else method) in AT_ONCE


def is_attribute(method: str) -> bool:
    """Return whether a call reads attributes."""
    return ":" in method and not Facet.of(method).is_called


def is_read(method: str, hosted: type | None) -> bool:
    """Return whether a call reads an attribute, computes an expression, or runs a read-only method.

    Without the hosted class, no ordinary method counts as read-only.
    """
    if ":" in method:
        reach, name, is_called = Facet.of(method)
        return reach is not Reach.WRITE or not is_called or name in _VALUE_OPERATORS
    if method in _VALUE_OPERATORS:
        return True
    return hosted is not None and reach_of(hosted, method) is Reach.READ


def is_lookup(method: str) -> bool:
    """Return whether a call reads one attribute or one item, as `cart.total` and `cart[0]` do."""
    if ":" not in method:
        return method == "__getitem__"
    facet = Facet.of(method)
    return facet.name == "__getitem__" if facet.is_called else facet != ALL_STORED
