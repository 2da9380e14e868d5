"""Translates type annotations into shapes. An annotation that is not understood allows any value.

A *shape* converts a JSON value to an annotated type, and has the JSON schemas of that type. The
strings that this module evaluates come from the source of hosted classes, never from a client.
"""

from __future__ import annotations

import builtins
import collections
import contextlib
import dataclasses
import enum
import inspect
import sys
import types
import typing
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._base.interface import signature_of
from concoord._host.json import containers, models, records
from concoord._host.json.errors import MismatchError
from concoord._host.json.records import Field
from concoord._host.json.schemas import Definitions
from concoord._host.json.shape import ANY, SINGLE, Memo, Shape, choice, flags
from concoord._values import frozendicts
from concoord._values.adapter import annotations_of
from concoord._values.kinds import attributes_of

if TYPE_CHECKING:
    from collections.abc import Callable

_QUALIFIERS = {"Required", "NotRequired", "ReadOnly", "Final"}


class _UnknownType(type):
    def __getattr__(cls, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return cls

    def __getitem__(cls, _: object) -> Any:
        return cls

    def __call__(cls, *_: object, **__: object) -> Any:
        return cls


class _Unknown(metaclass=_UnknownType):
    """Stands for a name that exists only under `TYPE_CHECKING`."""


class Scope(NamedTuple):
    """Where an annotation was written."""

    module: dict[str, Any]
    owner: type
    variables: dict[Any, Shape]
    """What the type variables stand for."""

    def evaluate(self, annotation: Any) -> Any:
        """Return the type that a text names. Return other annotations as they are."""
        text = getattr(annotation, "__forward_arg__", annotation)
        if not isinstance(text, str):
            return annotation
        home = sys.modules.get(getattr(annotation, "__forward_module__", None) or "")
        # Of the names in a class, only classes count: a field `date` must not hide that type.
        nested = {name: it for name, it in vars(self.owner).items() if isinstance(it, type)}
        variables = {it.__name__: it for it in getattr(self.owner, "__type_params__", ())}
        names = collections.ChainMap[str, Any](
            nested | variables,
            self.module if home is None else vars(home),
            {self.owner.__name__: self.owner},
            vars(builtins),
            collections.defaultdict(lambda: _Unknown),
        )
        try:
            return eval(text, {}, names)  # noqa: S307 - the source of the class
        except Exception:
            return Any


def scope_of(cls: type, variables: dict[Any, Shape], field: str = "") -> Scope:
    """Return the scope of a class, or of its base that declares a field."""
    owner = next((it for it in cls.__mro__ if field and field in annotations_of(it)), cls)
    return Scope(getattr(sys.modules.get(owner.__module__), "__dict__", {}), owner, variables)


class Shapes:
    """The shapes of annotations. Each named class has one, so that classes can be recursive."""

    def __init__(self) -> None:
        """Start without named classes."""
        self.definitions = Definitions()
        self.classes: set[type] = set()
        """The classes that the annotations name."""
        self._named: dict[object, Shape] = {}
        self._open: set[object] = set()
        """The names whose shapes are being built."""

    def of(self, annotation: Any, scope: Scope, *, allows_none: bool = False) -> Shape:
        """Return the shape of an annotation. `allows_none` is for `x: int = None`."""
        try:
            shape = self._translate(annotation, scope)
        except Exception:
            return ANY
        if allows_none and type(None) not in shape.native:
            return containers.union([shape, SINGLE[type(None)]], self.definitions)
        return shape

    def _translate(self, annotation: Any, scope: Scope) -> Shape:
        text = getattr(annotation, "__forward_arg__", annotation)
        if isinstance(text, str):
            key = id(scope.module), scope.owner, text, _key(scope.variables)
            return self._alias(key, text, lambda: self.of(scope.evaluate(annotation), scope))
        if isinstance(annotation, typing.TypeVar):
            return scope.variables.get(annotation) or self.of(annotation.__bound__ or Any, scope)
        if isinstance(annotation, dataclasses.InitVar):
            return self.of(annotation.type, scope)
        if isinstance(annotation, typing.NewType):
            return self.of(annotation.__supertype__, scope)
        origin = typing.get_origin(annotation) or annotation
        if origin is typing.Annotated:
            return self._annotated(annotation, scope)
        if getattr(origin, "_name", None) == "Literal":
            return choice(typing.get_args(annotation))
        parts = [it if it is ... else self.of(it, scope) for it in typing.get_args(annotation)]
        if origin is tuple and ... not in parts and hasattr(annotation, "__args__"):
            return containers.fixed_tuple(typing.cast("list[Shape]", parts))
        return self._applied(origin, [it for it in parts if isinstance(it, Shape)], scope)

    def _applied(self, origin: Any, parts: list[Shape], scope: Scope) -> Shape:
        """Return the shape of a type with the shapes of its type arguments."""
        first, second, *_ = *parts, ANY, ANY
        if origin is typing.Union or origin is types.UnionType:
            return containers.union(parts, self.definitions)
        if getattr(origin, "_name", None) in _QUALIFIERS:
            return first
        if getattr(origin, "_name", None) == "Self":
            return self._class(scope.owner, scope.variables)
        if origin is None or origin in SINGLE:
            return SINGLE[origin or type(None)]
        if origin in containers.COLLECTIONS:
            return containers.collection(origin, first)
        if origin in containers.MAPPINGS or frozendicts.matches(origin):
            item = SINGLE[int] if origin is collections.Counter else second
            return containers.mapping(origin, first, item, self.definitions)
        parameters = getattr(origin, "__parameters__", None) or ()
        variables = dict(zip(parameters, parts, strict=False))
        if type(origin).__name__ == "TypeAliasType":
            module = getattr(sys.modules.get(origin.__module__), "__dict__", {})
            inner = Scope(module, scope.owner, variables)
            key = origin, _key(variables)
            return self._alias(key, origin.__name__, lambda: self.of(origin.__value__, inner))
        return self._class(origin, variables) if isinstance(origin, type) else ANY

    def _annotated(self, annotation: Any, scope: Scope) -> Shape:
        inner, metadata = self.of(annotation.__origin__, scope), annotation.__metadata__
        if any(map(models.is_pydantic, metadata)):
            # It fails for a type or a name that pydantic does not know.
            with contextlib.suppress(Exception):
                shape = models.model(annotation, self.definitions)
                # A result is written as its class says, whatever the annotation adds.
                return inner._replace(read=shape.read, argument=shape.argument)
        return containers.constrained(inner, metadata, self.definitions)

    def _class(self, cls: type, variables: dict[Any, Shape]) -> Shape:
        self.classes.add(cls)
        key = cls, _key(variables)
        if key in self._named:
            return self._named[key]
        if issubclass(cls, enum.Enum):
            shape = flags(cls) if issubclass(cls, enum.Flag) else choice(cls)
            return self._define(key, cls.__name__, (cls,), lambda: shape)
        if models.is_pydantic(cls):
            return self._named.setdefault(key, models.model(cls, self.definitions))
        if issubclass(cls, dict) and hasattr(cls, "__required_keys__"):
            return self._define(key, cls.__name__, (dict,), lambda: self._dict(cls, variables))
        if attributes_of(cls) is not None:
            return self._define(key, cls.__name__, (cls,), lambda: self._record(cls, variables))
        return ANY

    def _dict(self, cls: Any, variables: dict[Any, Shape]) -> Shape:
        scope, fields = scope_of(cls, variables), {}
        for name, annotation in annotations_of(cls).items():
            # The class does not see `NotRequired` in a text.
            qualifier = getattr(typing.get_origin(scope.evaluate(annotation)), "_name", None)
            is_required = name in cls.__required_keys__ or qualifier == "Required"
            shape = self.of(annotation, scope)
            fields[name] = Field(shape, is_required and qualifier != "NotRequired")
        return records.typed_dict(fields)

    def _record(self, cls: type, variables: dict[Any, Shape]) -> Shape:
        attributes = attributes_of(cls) or []
        names = {it.key: it.name for it in attributes}

        def shape(name: str, annotation: Any, allows_none: bool) -> Shape:
            scope = scope_of(cls, {}, name)
            scope = scope._replace(variables=self._inherited(cls, variables, scope.owner))
            return self.of(annotation, scope, allows_none=allows_none)

        signature = signature_of if rules.current.reads_deferred_annotations else inspect.signature
        parameters = {
            key: Field(
                shape(names.get(key, key), it.annotation, it.default is None),
                it.default is it.empty,
            )
            for key, it in signature(cls).parameters.items()
            if it.kind in {it.POSITIONAL_OR_KEYWORD, it.KEYWORD_ONLY}
        }
        stored = [(it, shape(it.name, it.annotation, it.defaults_to_none)) for it in attributes]
        return records.record(cls, parameters, stored)

    def _inherited(self, cls: type, variables: dict[Any, Shape], owner: type) -> dict[Any, Shape]:
        """Return what the type variables of a base stand for, as in `class Days(Page[date])`."""
        for base in () if cls is owner else vars(cls).get("__orig_bases__", cls.__bases__):
            origin = typing.get_origin(base) or base
            if owner in getattr(origin, "__mro__", ()):
                parts = [self.of(it, scope_of(cls, variables)) for it in typing.get_args(base)]
                given = dict(zip(getattr(origin, "__parameters__", ()), parts, strict=False))
                return self._inherited(origin, given, owner)
        return variables

    def _alias(self, key: object, name: str, build: Callable[[], Shape]) -> Shape:
        """Return the shape that a name stands for. Only a recursive one gets a definition."""
        if key in self._named:
            return self._named[key]
        if key in self._open:
            return self._define(key, name, (list, dict), build)
        self._open.add(key)
        try:
            shape = build()
        finally:
            self._open.discard(key)
        return self._named.get(key, shape)

    def _define(
        self, key: object, name: str, native: tuple[type, ...], build: Callable[[], Shape]
    ) -> Shape:
        """Return a shape that refers to the result of `build` by name, so that it may recurse."""
        argument, result = self.definitions.reserve(name), self.definitions.reserve(name)
        inner = ANY

        def read(value: Any, memo: Memo) -> Any:
            # Nested unions would otherwise try a value exponentially often.
            if (id(value), argument) not in memo:
                try:
                    memo[id(value), argument] = value, inner.read(value, memo)
                except MismatchError as error:
                    memo[id(value), argument] = value, error
            _, outcome = memo[id(value), argument]
            if isinstance(outcome, MismatchError):
                raise MismatchError(*outcome.flaws)
            return outcome

        shape = self._named[key] = Shape(read, {"$ref": argument}, {"$ref": result}, native)
        # A recursion that passes a class ends there, and needs no definition for a name.
        outer, self._open = self._open, set()
        try:
            inner = build()
        finally:
            self._open = outer
        self.definitions.update({argument: inner.argument, result: inner.result})
        return shape


def _key(variables: dict[Any, Shape]) -> str:
    return repr([(it.argument, it.native) for it in variables.values()])
