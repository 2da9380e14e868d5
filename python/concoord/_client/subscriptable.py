"""Allows `Queue[Job]` and `Map[str, int]` at run time."""

import types
from typing import TYPE_CHECKING


class Subscriptable:
    """A class that ignores its type arguments."""

    __slots__ = ()

    if not TYPE_CHECKING:  # the stubs tell type checkers which classes take arguments
        __class_getitem__ = classmethod(types.GenericAlias)
