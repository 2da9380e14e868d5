"""Converts arguments of unknown classes to the classes that the method's annotations name.

If a client sends an instance of a class that the worker has not imported, the worker decodes it as
a *stand-in*: a `Record` or a `Row`, which has the fields but no methods. If the parameter is
annotated with a class that has those fields and the same name, the method gets an instance of that
class instead. With another name, the value would lose its class, so the call raises `TypeError`.
So does a stand-in that can't become its annotated class.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import pickle
import sys
from inspect import Parameter
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._base.interface import CREATE, INIT, parameters_of
from concoord._concoord import decode, encode
from concoord._host.runtime.determinism import Apart, unguarded
from concoord._host.state import pickling
from concoord._values import caller_warnings, instances, unfit_stand_ins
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
    """One parameter of a method: its description for warnings, and its annotation."""

    title: str
    annotation: Any


def fit(hosted: HostedClass, method: str, given: Arguments) -> Arguments:
    """Replace each stand-in in the arguments by an instance of its parameter's annotated class.

    Raise `TypeError` if that fails. Warn the caller of a stand-in for which no class is annotated.
    A stand-in has the fields of a value whose class the worker has not imported.
    """
    return _map(hosted, method, given, _fitted)


def fit_local(
    hosted: HostedClass, method: str, given: Arguments, modules: Container[str]
) -> Arguments:
    """Convert arguments for `LocalObjects` as a worker would that has imported only `modules`.

    Each argument is encoded and decoded, to see whether a worker would get a stand-in for it. If
    the method would get the stand-in, the original argument is kept.
    """

    def convert(value: Any, place: _Place) -> Any:
        try:
            encoded = encode(value)
        except (TypeError, ValueError):
            return value  # the driver reports arguments that can't be encoded
        with instances.as_arguments_for(modules):
            decoded = decode(encoded)
            if not instances.take_mark_of_stand_ins():
                return value
            fitted = _fitted(decoded, place)
        return value if _stand_ins_in(fitted) else fitted

    return _map(hosted, method, given, convert)


def fit_value(value: Any, cls: type, title: str) -> Any:
    """As `fit`, for one value that should be of a class. `title` names the value in a warning."""
    return _fitted(value, _Place(title, cls))


def _map(
    hosted: HostedClass, method: str, given: Arguments, convert: Callable[[Any, _Place], Any]
) -> Arguments:
    method = INIT if method == CREATE else method
    if method != INIT and method not in hosted.methods:
        return given
    signature = _Signature.of(hosted, method)
    # Ready-made classes only store their arguments, so a stand-in does no harm there.
    if signature.module.startswith("concoord.object."):
        return given
    return Arguments(
        tuple(convert(it, signature.at(number)) for number, it in enumerate(given.args)),
        {name: convert(it, signature.named(name)) for name, it in given.kwargs.items()},
    )


def _fitted(value: Any, place: _Place) -> Any:
    fitted = instances.fit(value, place.annotation, place.title)
    if rules.current.refuses_unfit_stand_ins:
        unfit_stand_ins.refuse(fitted, place.annotation, place.title)
    for name in _stand_ins_in(fitted):
        caller_warnings.add(
            f"{place.title} gets a stand-in for {name:.200}, which has the attributes but no "
            "methods: annotate it with a class that has all its fields, or import that class in a "
            "hosted module"
        )
    return fitted


def _stand_ins_in(value: Any) -> list[str]:
    """Return the class names of all stand-ins that a value contains, at any depth."""
    names: set[str] = set()

    def note_stand_in(part: Any) -> Any:
        if type(part) in {Record, Row}:
            names.add(part.__concoord_class__)
        return NotImplemented

    # Pickling is only a way to walk through all parts of the value. Ignore its errors, because an
    # argument that can't be pickled may still be valid.
    with contextlib.suppress(pickle.PicklingError, TypeError, AttributeError), unguarded():
        pickling.dumps(value, reducer_override=note_stand_in)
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
        # Evaluating annotations may run user code, and replicas fill this cache during different
        # calls. So hide the running call's time and random numbers from that code.
        with Apart():
            return _Signature(hosted, method)

    def at(self, position: int) -> _Place:
        return self._positional[position] if position < len(self._positional) else self._further

    def named(self, name: str) -> _Place:
        return self._named.get(name, self._other)
