"""Recognizes the classes whose indexes give the same items as their iteration."""

from __future__ import annotations

import types
from typing import TYPE_CHECKING, Any

from concoord._facets import declared

if TYPE_CHECKING:
    from collections.abc import Iterator


def wraps_list(cls: type) -> bool:
    """Return whether `__iter__` and `__getitem__` only pass on to the same attribute."""
    iterating = declared(cls, "__iter__")
    indexing = declared(cls, "__getitem__")
    if type(iterating) is not types.FunctionType or type(indexing) is not types.FunctionType:
        return False
    names = indexing.__code__.co_names
    forms = {
        (_Wrapper.__iter__.__code__.co_code, ("iter", *names)),
        (_Wrapper.generate.__code__.co_code, names),
    }
    is_usual = (iterating.__code__.co_code, iterating.__code__.co_names) in forms
    return is_usual and indexing.__code__.co_code == _Wrapper.__getitem__.__code__.co_code


class _Wrapper:
    """The usual code of a class whose iteration and indexes agree."""

    items: list[Any]

    def __iter__(self) -> Iterator[Any]:
        return iter(self.items)

    def __getitem__(self, index: int) -> Any:
        return self.items[index]

    def generate(self) -> Iterator[Any]:
        yield from self.items
