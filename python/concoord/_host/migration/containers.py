"""Finds the type of container, such as `list` or `SortedDict`, with which each attribute starts.

If new code changes that type, the existing objects still have the old one. Like `constants.py`,
this module reads the source of the constructor, which may need arguments.
"""

from __future__ import annotations

import ast
import collections
import dataclasses
import functools
import inspect
import typing
from typing import TYPE_CHECKING, Any

from concoord._base.ready_made import is_ready_made
from concoord._host.migration.constants import (
    CONTAINERS,
    definition_of,
    is_attribute_of,
    is_known,
    mangled,
    named,
    nodes_around,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import FunctionType

_LITERALS: dict[type, type] = {
    ast.List: list,
    ast.ListComp: list,
    ast.Dict: dict,
    ast.DictComp: dict,
    ast.Set: set,
    ast.SetComp: set,
    ast.Tuple: tuple,
}


@dataclasses.dataclass(frozen=True)
class Container:
    """The type of a container."""

    cls: type
    default: type | None = None
    """For a `defaultdict`: the class of its new values, if that is a standard class."""

    @property
    def __name__(self) -> str:
        """The name for messages and for comparisons, such as `list` or `defaultdict(set)`."""
        return self.cls.__name__ + (f"({self.default.__name__})" if self.default else "")

    def fits(self, value: object) -> bool:
        """Return whether a stored value is such a container."""
        default = getattr(value, "default_factory", None)
        is_other = self.default is not None and is_known(default) and default is not self.default
        return isinstance(value, self.cls) and not is_other


@functools.cache
def containers_of(cls: type) -> dict[str, Container]:
    """Return each attribute that the constructor only ever sets to one type of container."""
    types: dict[str, set[Any]] = collections.defaultdict(set)
    for name, field in _declared_fields(cls).items():
        # A field of attrs has its factory in its default.
        factory = getattr(field, "default_factory", None) or getattr(field.default, "factory", None)
        if container := _made_by(factory) or _made_by(type(field.default)):
            types[name].add(container)
    for name, container in assigned_at_creation(cls):
        types[name].add(container)
    return {name: it.pop() for name, it in types.items() if len(it) == 1 and None not in it}


def _declared_fields(cls: type) -> dict[str, Any]:
    """Return the fields of a dataclass, of an attrs class or of a model of pydantic."""
    fields = getattr(cls, "__pydantic_fields__", None) or {
        it.name: it for it in getattr(cls, "__attrs_attrs__", ())
    }
    is_dataclass = dataclasses.is_dataclass(cls)
    return fields or {it.name: it for it in (dataclasses.fields(cls) if is_dataclass else ())}


def _made_by(factory: Any, *arguments: Any) -> Container | None:
    """Return the container that a class, a `partial` or a lambda returns, without calling it."""
    if isinstance(factory, functools.partial):
        return _made_by(factory.func, *factory.args)
    if getattr(factory, "__name__", "") == "<lambda>":
        line = factory.__code__.co_firstlineno
        found = [it for it in nodes_around(factory) if type(it) is ast.Lambda and it.lineno == line]
        # The line identifies a lambda only if any others on that line are inside of it.
        if found and set(found) <= set(ast.walk(found[0])):
            return _container(found[0].body, factory)
    cls = typing.get_origin(factory) or factory
    if cls is collections.defaultdict and arguments and is_known(arguments[0]):
        return Container(cls, arguments[0])
    return next((Container(it) for it in CONTAINERS if it is cls), None)


def assigned_at_creation(cls: type) -> Iterator[tuple[str, Container | None]]:
    """Yield each attribute that the constructor and its helper methods set, with its container."""
    for constructor in "__init__", "__post_init__":
        yield from _assigned(cls, cls.__mro__, constructor, set())


def _assigned(
    cls: type, bases: tuple[type, ...], method: str, seen: set[tuple[type, str]]
) -> Iterator[tuple[str, Container | None]]:
    """Yield each attribute that a method of some bases sets, also through other methods."""
    for base in bases:
        if method not in vars(base) or is_ready_made(base):
            continue
        if (base, method) in seen:
            return
        seen.add((base, method))
        function = inspect.unwrap(vars(base)[method])
        if (definition := definition_of(function)) is None:
            return
        for node in ast.walk(definition):
            for target, value in _targets_and_values(node):
                if is_attribute_of(definition, target):
                    yield mangled(base, target.attr), _container(value, function)
            match node:
                case ast.Call(ast.Attribute(_, name) as it) if is_attribute_of(definition, it):
                    yield from _assigned(cls, cls.__mro__, mangled(base, name), seen)
                case ast.Call(ast.Attribute(ast.Call(ast.Name("super")), name)) if name != method:
                    yield from _assigned(
                        cls, cls.__mro__[cls.__mro__.index(base) + 1 :], name, seen
                    )
                case ast.Call(ast.Attribute(owner, name)) if name != method:
                    # In `Base.setup(self)`, the owner is a base class.
                    for each in (it for it in cls.__mro__ if it is named(owner, function)):
                        yield from _assigned(cls, each.__mro__, name, seen)
        # Only a method that uses its own name can call the one that it overrides.
        if method not in function.__code__.co_names:
            return


def _targets_and_values(node: ast.AST) -> Iterator[tuple[Any, ast.expr]]:
    match node:
        case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)) if len(targets) == len(values):
            yield from zip(targets, values, strict=True)
        case ast.Assign(targets, value):
            yield from ((it, value) for it in targets)
        case ast.AnnAssign(target, _, ast.expr() as value):
            yield target, value


def _container(value: ast.expr, method: FunctionType) -> Container | None:
    match value:
        case ast.Call(ast.Subscript(function, _), arguments) | ast.Call(function, arguments):
            if isinstance(cls := named(function, method), type):
                return _made_by(cls, *(named(it, method) for it in arguments[:1]))
    return _made_by(_LITERALS.get(type(value)))
