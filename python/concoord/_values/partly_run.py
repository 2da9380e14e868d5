"""Marks the error of a call as a `PartlyRunError`: the method has begun, and its changes stay.

A marked error is an instance of a generated class, which has the name of the original class and is
derived from both. It is sent with its original class and the attribute `partly_run`. For a client
of an earlier release, that is just another attribute.
"""

from __future__ import annotations

import functools
import pickle
from typing import Any

from concoord import exception
from concoord.exception import ConcoordError, PartlyRunError

ATTRIBUTE = "partly_run"

_OF_ENCODING = (
    TypeError,
    ValueError,
    AttributeError,
    RuntimeError,
    RecursionError,
    pickle.PicklingError,
)
"""The standard errors that end a call if its result can't be sent, or an item can't be pickled."""


def is_own(error: BaseException) -> bool:
    """Return whether an error has one of ConCoord's own classes.

    Such a class may promise that the call had no effect, so its errors may need the mark. A user's
    class makes no such promise.
    """
    cls = type(error)
    is_listed = vars(exception).get(cls.__name__) is cls
    return is_listed and issubclass(cls, ConcoordError) and cls is not exception.RemoteError


def marked(error: BaseException) -> BaseException:
    """Return a marked copy of an error whose class is ConCoord's own, or one of `_OF_ENCODING`.

    Return any other error as it is. The original never changes, since a method may have stored it.
    """
    if isinstance(error, PartlyRunError):
        return error
    if not is_own(error) and type(error) not in _OF_ENCODING:
        return error
    copied = _create(type(error), error.args)
    vars(copied).update(vars(error))
    setattr(copied, ATTRIBUTE, True)
    copied.__cause__ = error.__cause__
    copied.__context__ = error.__context__
    copied.__suppress_context__ = error.__suppress_context__
    return copied.with_traceback(error.__traceback__)


def marked_if_own(error: BaseException) -> BaseException:
    """Mark a method's exception as a `PartlyRunError`, but only if its class is ConCoord's own."""
    return marked(error) if is_own(error) else error


def original_class(error: BaseException) -> type[BaseException]:
    """Return the class that an exception had before it was marked as a `PartlyRunError`."""
    cls = type(error)
    return cls.__bases__[0] if vars(cls).get("__reduce__") is _reduce else cls


def _create(cls: Any, args: tuple[Any, ...]) -> Exception:
    subclass = _subclass(cls)
    return subclass.__new__(subclass, *args)


def _reduce(error: Exception) -> tuple[Any, ...]:
    return _create, (original_class(error), error.args), vars(error)


@functools.cache
def _subclass(cls: type[Exception]) -> type[Exception]:
    members = {"__module__": cls.__module__, "__reduce__": _reduce}
    return type(cls.__name__, (cls, PartlyRunError), members)
