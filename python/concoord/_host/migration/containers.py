"""Finds the type of container, such as `list` or `SortedDict`, with which each attribute starts.

If new code changes that type, the existing objects still have the old one. Like `constants.py`,
this module reads the source of the constructor, which may need arguments.
"""

from __future__ import annotations

import ast
import collections
import functools
import inspect
from typing import TYPE_CHECKING, Any

from concoord._host.migration.checks import is_ready_made
from concoord._host.migration.constants import (
    CONTAINERS,
    definition_of,
    is_attribute_of,
    mangled,
    named,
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


@functools.cache
def containers_of(cls: type) -> dict[str, type]:
    """Return each attribute that the constructor only ever sets to one type of container."""
    types: dict[str, set[Any]] = collections.defaultdict(set)
    for name, field in getattr(cls, "__dataclass_fields__", {}).items():
        if field.default_factory in CONTAINERS:
            types[name].add(field.default_factory)
    for name, container in assigned_at_creation(cls):
        types[name].add(container)
    return {name: it.pop() for name, it in types.items() if len(it) == 1 and None not in it}


def assigned_at_creation(cls: type) -> Iterator[tuple[str, type | None]]:
    """Yield each attribute that the constructor and its helper methods set, with its container."""
    for constructor in "__init__", "__post_init__":
        yield from _assigned(cls, constructor, set())


def _assigned(cls: type, method: str, seen: set[str]) -> Iterator[tuple[str, type | None]]:
    """Yield each attribute that a method sets, also through other methods, with its container."""
    seen.add(method)
    for base in cls.__mro__:
        if method not in vars(base) or is_ready_made(base):
            continue
        function = inspect.unwrap(vars(base)[method])
        if (definition := definition_of(function)) is None:
            return
        for node in ast.walk(definition):
            for target, value in _targets_and_values(node):
                if is_attribute_of(definition, target):
                    yield mangled(base, target.attr), _container(value, function)
            match node:
                case ast.Call(ast.Attribute(_, name) as it) if is_attribute_of(definition, it):
                    if mangled(base, name) not in seen:
                        yield from _assigned(cls, mangled(base, name), seen)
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


def _container(value: ast.expr, method: FunctionType) -> type | None:
    match value:
        case ast.Call(ast.Subscript(function, _)) | ast.Call(function):
            cls = named(function, method)
            return next((it for it in CONTAINERS if it is cls), None)
    return _LITERALS.get(type(value))
