"""Replaces stand-ins in the arguments of a method by instances of their annotated classes.

If a worker lacks the class of a value that it receives, it decodes the value as a *stand-in*: a
`Record` or a `Row` with the same fields (`standin.py`). The annotation of the parameter may name a
class that the worker has. This module walks through the value and the annotation together, and
*fits* the value: it replaces each stand-in by an instance of the class that is annotated for it.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import types
import typing
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import hooks, rules
from concoord._values import caller_warnings, checks
from concoord._values.adapter import annotations_of
from concoord._values.frozen_instances import own_subclasses
from concoord._values.kinds import adapter_of, is_model
from concoord.standin import Record, Row

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._values.adapter import Values

_COLLECTIONS = (list, tuple, set, frozenset)


class _Loss(NamedTuple):
    """A conversion that drops the name of a value's class, as from `Paid` to its base `Event`."""

    sent_class: str
    annotated_class: str


class _Attempt(NamedTuple):
    """The result of converting one stand-in to one class."""

    stand_in: Record | Row
    """Keeps the stand-in alive, or another stand-in could get the same id."""
    instance: Any
    """`None` if the stand-in does not suit the class."""
    loss: _Loss | None
    """The loss of the stand-in's own class, or else the first loss in its fields."""


class Fitter:
    """Replaces the stand-ins in values that a worker has just decoded."""

    def __init__(
        self, revive: Callable[[Any, type], Any], is_known: Callable[[type], bool]
    ) -> None:
        """Take the two functions that need the worker's classes.

        `revive(stand_in, cls)` returns an instance of `cls` with the fields of the stand-in, or
        `None` if the fields don't suit that class. `is_known(cls)` returns whether a value from a
        client may become an instance of `cls`.
        """
        self._revive = revive
        self._is_known = is_known
        self._loss: _Loss | None = None
        """The first loss in the values that `fit` has returned."""
        self._attempts: dict[tuple[int, type], _Attempt] = {}
        """Caches each result of `revive`, by the id of the stand-in and the class.

        Without the cache, nested unions would make `revive` run exponentially often.
        """

    def fit(self, value: Any, annotation: Any) -> Any:
        """Return a copy of a value with instances in place of stand-ins, or else the value."""
        if type(value) in {Record, Row}:
            return self._instance(value, choices_of(annotation))
        if type(value) not in {dict, *_COLLECTIONS}:
            return value
        choices = [it for it in choices_of(annotation) if _may_be(value, it)]
        if len(choices) != 1:
            return value
        earlier_loss = self._loss
        try:
            fitted = self._parts(value, choices[0])
        except TypeError:  # a new instance is a key or in a set, but is not hashable
            fitted = None
        # Different stand-ins may have become equal instances, so that a set or a dict lost items.
        if fitted is None or len(fitted) != len(value):
            self._loss = earlier_loss
            return value
        # If nothing was replaced, keep the original, since a copy of a set may have another order.
        return value if _addresses(fitted) == _addresses(value) else fitted

    def fit_fields(self, cls: type, fields: Values) -> Values:
        """Apply `fit` to the value of each field, with the annotation that `cls` has for it."""
        annotations = field_annotations(cls)
        return {name: self.fit(it, annotations.get(name)) for name, it in fields.items()}

    def refuse_loss(self, place: str) -> None:
        """Raise `TypeError` if a fitted value has lost the name of its class.

        `place` describes the parameter or the field that gets the value.
        """
        if self._loss is None:
            return
        sent, annotated = self._loss
        loss = (
            f"an instance of {annotated} in place of {sent:.200}, so the value loses its class: "
            f"import that class in a hosted module, or pass an instance of {annotated}"
        )
        if rules.current.refuses_lost_classes:
            raise TypeError(f"the call is refused, since {place} could get only {loss}")
        if rules.current.warns_of_lost_classes:
            caller_warnings.add(f"{place} gets {loss}")

    def _parts(self, value: Any, annotation: Any) -> Any:
        arguments = typing.get_args(annotation)
        first, second, *_ = *arguments, Any, Any
        if type(value) is dict and hasattr(annotation, "__required_keys__"):
            return self.fit_fields(annotation, value)
        if type(value) is dict:
            return {self.fit(key, first): self.fit(it, second) for key, it in value.items()}
        if typing.get_origin(annotation) is tuple and ... not in arguments:
            return tuple(map(self.fit, value, arguments))
        return type(value)(self.fit(it, first) for it in value)

    def _instance(self, stand_in: Record | Row, choices: list[Any]) -> Any:
        """Return an instance for a stand-in if exactly one class suits it, and else the stand-in.

        The candidates are the annotated classes and their subclasses that have the name of the
        stand-in's class. If none has that name, they are all annotated classes that can be sent.
        """
        origins = (typing.get_origin(it) or it for it in choices)
        annotated = [it for it in origins if isinstance(it, type) and it not in {object, Any}]
        name = stand_in.__concoord_origin__.name
        namesakes = [
            it
            for base in annotated
            for it in _with_subclasses(base)
            if it.__qualname__ == name and self._is_known(it)
        ]
        classes = dict.fromkeys(namesakes or filter(adapter_of, annotated))
        attempts = [self._once(stand_in, cls) for cls in classes]
        found = [it for it in attempts if it.instance is not None]
        if len(found) != 1:
            return stand_in
        self._loss = self._loss or found[0].loss
        return found[0].instance

    def _once(self, stand_in: Record | Row, cls: type) -> _Attempt:
        key = id(stand_in), cls
        if key not in self._attempts:
            self._attempts[key] = self._attempt(stand_in, cls)
        return self._attempts[key]

    def _attempt(self, stand_in: Record | Row, cls: type) -> _Attempt:
        # `revive` fits the fields. Their losses count only if the instance is used.
        earlier_loss = self._loss
        self._loss = None
        try:
            instance = self._revive(stand_in, cls)
            loss: _Loss | None = self._loss
        finally:
            self._loss = earlier_loss
        if stand_in.__concoord_origin__.name != cls.__qualname__:
            loss = _Loss(stand_in.__concoord_class__, cls.__qualname__)
        return _Attempt(stand_in, instance, loss)


def resolved(annotation: Any, names: dict[str, Any], owner: type) -> Any:
    """Evaluate the forward references in an annotation within the class `owner`.

    `names` are the globals for that. Return `Any` if the evaluation fails, as for an unknown name.
    """
    nested = {name: it for name, it in vars(owner).items() if isinstance(it, type)}
    alone = types.SimpleNamespace(__annotations__={"it": annotation})
    try:
        return typing.get_type_hints(alone, names, {owner.__name__: owner} | nested)["it"]
    except MemoryError:
        raise
    except Exception:
        return Any


def _addresses(container: Any) -> set[int]:
    values = container.values() if type(container) is dict else ()
    return {*map(id, container), *map(id, values)}


def choices_of(annotation: Any) -> list[Any]:
    """Return the types that an annotation allows. Unwrap unions, aliases and qualifiers."""
    origin = typing.get_origin(annotation)
    if origin is typing.Union or origin is types.UnionType:
        return [it for each in typing.get_args(annotation) for it in choices_of(each)]
    if origin is typing.Annotated or getattr(origin, "_name", None) in {"Required", "NotRequired"}:
        return choices_of(typing.get_args(annotation)[0])
    if isinstance(annotation, typing.NewType):
        return choices_of(annotation.__supertype__)
    if isinstance(annotation, typing.TypeVar):
        return choices_of(annotation.__bound__ or Any)
    if type(annotation).__name__ == "TypeAliasType":
        # The value of the alias may use a name that exists only under `TYPE_CHECKING`.
        with contextlib.suppress(NameError):
            return choices_of(annotation.__value__)
    return [annotation]


def _may_be(container: Any, annotation: Any) -> bool:
    """Return whether an annotation is a `TypedDict` or a generic type of this container."""
    if hasattr(annotation, "__required_keys__"):
        return type(container) is dict
    origin = typing.get_origin(annotation)
    is_standard = getattr(origin, "__module__", None) in {"builtins", "collections.abc"}
    return is_standard and isinstance(origin, type) and isinstance(container, origin)


def _with_subclasses(cls: type) -> list[type]:
    return [cls, *(it for each in own_subclasses(cls) for it in _with_subclasses(each))]


@functools.lru_cache(maxsize=1024)
def field_annotations(cls: Any) -> dict[str, Any]:
    """Return the evaluated annotations of a class and of its bases, by name."""
    # Evaluating an annotation may run a user's code, and each replica fills this cache in another
    # call. So `apart` keeps that code from affecting the running call.
    with hooks.apart():
        found = {
            name: resolved(it, getattr(sys.modules.get(base.__module__), "__dict__", {}), base)
            for base in reversed(cls.__mro__)
            for name, it in annotations_of(base).items()
        }
        if is_model(cls):
            checks.core_schema(cls)
            # In a generic model, only `model_fields` has the actual type arguments.
            found |= {name: it.annotation for name, it in cls.model_fields.items()}
    return found
