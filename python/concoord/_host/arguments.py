"""Gives arguments their annotated classes, where the worker lacks those of the sender."""

from __future__ import annotations

import contextlib
import functools
import inspect
import pickle
import sys
from inspect import Parameter
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.interface import CREATE, INIT, parameters_of
from concoord._concoord import decode, encode_quietly
from concoord._host.runtime.determinism import Apart, unguarded
from concoord._host.state import pickling
from concoord._values import caller_warnings, instances
from concoord._values.annotated_classes import resolved
from concoord.standin import Record, Row

if TYPE_CHECKING:
    from collections.abc import Callable, Container

    from concoord._host.code.classes import HostedClass


class Arguments(NamedTuple):
    """The arguments of a call."""

    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class _Place(NamedTuple):
    """A parameter of a method."""

    title: str
    annotation: Any


def fit(hosted: HostedClass, method: str, given: Arguments) -> Arguments:
    """Replace stand-ins by instances of their annotated classes. Warn of those that remain."""
    return _map(hosted, method, given, _fitted)


def fit_local(
    hosted: HostedClass, method: str, given: Arguments, modules: Container[str]
) -> Arguments:
    """Do the same for original arguments, as if a worker had only the classes of these modules.

    An argument that would remain a stand-in stays as it is.
    """

    def convert(value: Any, place: _Place) -> Any:
        try:
            encoded = encode_quietly(value)
        except (TypeError, ValueError):
            return value  # the driver reports that
        with instances.as_arguments_for(modules):
            decoded = decode(encoded)
            if not instances.take_mark_of_stand_ins():
                return value
            fitted = _fitted(decoded, place)
        return value if _stand_ins_in(fitted) else fitted

    return _map(hosted, method, given, convert)


def _map(
    hosted: HostedClass, method: str, given: Arguments, convert: Callable[[Any, _Place], Any]
) -> Arguments:
    method = INIT if method == CREATE else method
    if method != INIT and method not in hosted.methods:
        return given
    signature = _Signature.of(hosted, method)
    # Ready-made classes only store what they get.
    if signature.module.startswith("concoord.object."):
        return given
    return Arguments(
        tuple(convert(it, signature.at(number)) for number, it in enumerate(given.args)),
        {name: convert(it, signature.named(name)) for name, it in given.kwargs.items()},
    )


def _fitted(value: Any, place: _Place) -> Any:
    fitted = instances.fit(value, place.annotation)
    for name in _stand_ins_in(fitted):
        caller_warnings.add(
            f"{place.title} gets a stand-in for {name:.200}, which has the attributes but no "
            "methods: annotate it with a class that has all its fields, or import that class in a "
            "hosted module"
        )
    return fitted


def _stand_ins_in(value: Any) -> list[str]:
    """Return the names of their classes."""
    names: set[str] = set()

    def visit(part: Any) -> Any:
        if type(part) in {Record, Row}:
            names.add(part.__concoord_class__)
        return NotImplemented

    # Pickle visits each part. An argument that it refuses may still be a valid one.
    with contextlib.suppress(pickle.PicklingError, TypeError, AttributeError), unguarded():
        pickling.dumps(value, reducer_override=visit)
    return sorted(names)


class _Signature:
    """The parameters of a method, with their resolved annotations."""

    def __init__(self, hosted: HostedClass, method: str) -> None:
        cls = hosted.cls
        is_init = method == INIT
        attribute = (
            inspect.getattr_static(cls, "__init__") if is_init else hosted.methods[method].attribute
        )
        function = inspect.unwrap(getattr(attribute, "__func__", attribute))
        names = getattr(function, "__globals__", None) or vars(sys.modules[cls.__module__])
        self.module: str = names.get("__name__", "")
        title = cls.__name__ if is_init else f"{cls.__name__}.{method}"
        self._positional: list[_Place] = []
        self._named: dict[str, _Place] = {}
        self._further = self._other = _Place(f"an argument of {title}", Any)
        for each in parameters_of(cls, method, attribute)[0]:
            annotation = resolved(each.annotation, names, cls)
            place = _Place(f"the parameter '{each.name}' of {title}", annotation)
            if each.kind in {Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD}:
                self._positional.append(place)
            if each.kind in {Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY}:
                self._named[each.name] = place
            elif each.kind is Parameter.VAR_POSITIONAL:
                self._further = place
            elif each.kind is Parameter.VAR_KEYWORD:
                self._other = place

    @staticmethod
    @functools.lru_cache(maxsize=1024)
    def of(hosted: HostedClass, method: str) -> _Signature:
        # Replicas get here in different steps, and annotations may run code.
        with Apart():
            return _Signature(hosted, method)

    def at(self, position: int) -> _Place:
        return self._positional[position] if position < len(self._positional) else self._further

    def named(self, name: str) -> _Place:
        return self._named.get(name, self._other)
