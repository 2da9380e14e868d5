"""Finds the methods whose results no client can get, before anybody calls them.

The call of an `async def` method runs none of its code, and always fails. An annotation proves
less, since nothing enforces it. So only the first kind of call is refused. A generator is no fault:
a proxy from `get` runs it as a facet, and only the calls of other proxies are refused.
"""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
import linecache
import re
import sys
import types
import typing
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.interface import callables_of
from concoord._host.runtime.functions import without_atomic
from concoord._values.instances import can_encode_subclass
from concoord._values.kinds import is_named_tuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

IGNORE = re.compile(r"#\s*concoord:\s*ignore\b")
"""The comment that silences the findings of its line."""

REMEDIES = {
    "async": "Use a plain def. Clients can still await the call, with concoord.aio.",
    "generator": "Return a list, or begin the name with _ if only the class uses the method.",
    "result": "Return plain data or a dataclass, or begin the name with _ if only the class uses "
    "the method.",
}

_LAZY: list[tuple[Callable[[object], bool], str, str]] = [
    (inspect.iscoroutinefunction, "async", "is an async def"),
    (inspect.isasyncgenfunction, "async", "is an async generator"),
    (inspect.isgeneratorfunction, "generator", "is a generator"),
]


class Fault(NamedTuple):
    """A method whose result can't be sent."""

    method: str
    rule: str
    problem: str

    def __str__(self) -> str:
        """Return the problem and its remedy."""
        return f"{self.problem}. {REMEDIES[self.rule]}"


def lazy_methods(cls: type) -> dict[str, Fault]:
    """Return the public methods whose code a call does not run."""
    return {
        name: Fault(name, rule, f"{cls.__name__}.{name} {kind}, so a call would not run it")
        for name, function in _functions(cls).items()
        for is_lazy, rule, kind in _LAZY
        if is_lazy(function)
    }


def faults(cls: type) -> Iterator[Fault]:
    """Yield the faults of the methods, unless they are silenced or of the standard library."""
    lazy = {name: it for name, it in lazy_methods(cls).items() if it.rule != "generator"}
    for name, function in _functions(cls).items():
        if str(function.__module__).partition(".")[0] in sys.stdlib_module_names:
            continue
        fault = lazy.get(name) or _result_fault(cls, name, function)
        if fault is not None and not _is_silenced(function):
            yield fault


def _functions(cls: type) -> dict[str, Any]:
    found = callables_of(cls).items()
    return {name: without_atomic(getattr(it, "__func__", it)) for name, it in found}


def _is_silenced(function: Any) -> bool:
    code = function.__code__
    # The first line may be that of a decorator.
    lines = linecache.getlines(code.co_filename)[code.co_firstlineno - 1 :]
    return bool(IGNORE.search(next((it for it in lines if re.search(r"\bdef ", it)), "")))


def _result_fault(cls: type, name: str, function: Any) -> Fault | None:
    # A decorator may convert the result. An annotation may name what only type checkers import.
    if not hasattr(function, "__wrapped__"):
        with contextlib.suppress(Exception):
            result = types.SimpleNamespace(__annotations__={"": function.__annotations__["return"]})
            (hint,) = typing.get_type_hints(result, function.__globals__).values()
            for part in _unsendable(hint, set()):
                problem = f"the result of {cls.__name__}.{name} can't be sent"
                return Fault(name, "result", f"{problem}: {part.__name__} has no encoding")
    return None


def _unsendable(hint: Any, seen: set[type]) -> Iterator[type]:
    """Yield the classes in an annotation of which no instance can be sent."""
    origin = typing.get_origin(hint)
    is_union = origin is typing.Union or origin is types.UnionType
    if is_union or isinstance(origin, type):
        for part in typing.get_args(hint) if is_union else (origin, *typing.get_args(hint)):
            yield from _unsendable(part, seen)
    elif isinstance(hint, typing.NewType):
        yield from _unsendable(hint.__supertype__, seen)
    elif isinstance(hint, type) and hint not in seen and not _stands_for_others(hint):
        seen.add(hint)
        if not typing.is_typeddict(hint) and not can_encode_subclass(hint):
            yield hint
        for field in _field_hints(hint):
            yield from _unsendable(field, seen)


def _stands_for_others(cls: type) -> bool:
    """Return whether values with this annotation need not be instances of it."""
    is_protocol = getattr(cls, "_is_protocol", False)
    return cls is typing.Any or is_protocol or hasattr(cls, "__get_pydantic_core_schema__")


def _field_hints(cls: type) -> list[Any]:
    try:
        hints = typing.get_type_hints(cls)
    except Exception:
        return []
    if dataclasses.is_dataclass(cls):
        return [hints[field.name] for field in dataclasses.fields(cls)]
    return list(hints.values()) if typing.is_typeddict(cls) or is_named_tuple(cls) else []
