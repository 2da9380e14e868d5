"""Finds the uses of `concoord.get` that run outside of any atomic or read-only method."""

from __future__ import annotations

import ast
from typing import TYPE_CHECKING

from concoord._base.numbered_migrations import migrations_of
from concoord._host.code.classes import CANCELLED_HOOK, LOST_HOOK, REMOVING_HOOK
from concoord._host.runtime.atomic_classes import is_atomic_class

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from concoord._host.check.program import Program

HOOKS = {LOST_HOOK, CANCELLED_HOOK, REMOVING_HOOK}
MARKS = {"concoord.atomic", "concoord.readonly"}
USES = {"concoord.get", "concoord.find", "concoord.count"}
TIMERS = {"concoord.call_at", "concoord.call_later", "concoord.call_when_lost"}


class Gets:
    """The methods of a class, and which of them may call each other."""

    def __init__(self, program: Program, cls: type) -> None:
        """Collect the methods of the class. An overriding method replaces its base's method."""
        self._program = program
        nodes = [node for each in reversed(program.classes) for node in each.body]
        self._methods = {it.name: it for it in nodes if isinstance(it, ast.FunctionDef)}
        self._marked = {
            name
            for name, method in self._methods.items()
            if MARKS.intersection(map(program.resolve, method.decorator_list))
        }
        self._atomic_timers: set[str] = set()
        if is_atomic_class(cls):
            migrations = {it.__name__ for it in migrations_of(cls).values()}
            self._marked |= {it for it in self._methods if it[0] != "_"} - migrations
            self._atomic_timers = set(self._timers()) - HOOKS

    def failing(self) -> Iterator[tuple[ast.AST, str]]:
        """Yield the uses in plain methods that a timer or hook runs, each with its problem."""
        for start in sorted({*HOOKS, *self._timers()} - self._atomic_timers):
            for name in self._reached([start], only_self=True):
                problem = f"fails when a timer or hook runs {start}: it is not atomic"
                yield from ((node, f"{used} {problem}") for node, used in self._uses(name))

    def doubtful(self) -> Iterator[tuple[ast.AST, str]]:
        """Yield the remaining uses that no atomic or read-only method of this class reaches.

        They may still be correct, if an atomic method of another class calls them.
        """
        called = [it for name in self._marked for it in self._named_in(name, only_self=False)]
        called += self._atomic_timers
        failing = dict(self.failing())
        for name in self._methods.keys() - self._marked - self._reached(called, only_self=False):
            problem = f"fails in {name}, unless an atomic method calls that"
            yield from (
                (node, f"note: {used} {problem}")
                for node, used in self._uses(name)
                if node not in failing
            )

    def _timers(self) -> Iterator[str]:
        for node in (node for method in self._methods.values() for node in ast.walk(method)):
            match node:
                case ast.Call(function, [_, ast.Constant(str(name)), *_]):
                    if self._program.resolve(function) in TIMERS:
                        yield name

    def _reached(self, names: Iterable[str], *, only_self: bool) -> set[str]:
        """Return the plain methods among `names`, and all plain methods that they may call."""
        found, pending = set(), list(names)
        while pending:
            name = pending.pop()
            if name in self._methods and name not in self._marked and name not in found:
                found.add(name)
                pending += self._named_in(name, only_self=only_self)
        return found

    def _named_in(self, name: str, *, only_self: bool) -> list[str]:
        nodes = [it for it in ast.walk(self._methods[name]) if isinstance(it, ast.Attribute)]
        return [it.attr for it in nodes if not only_self or ast.unparse(it.value) == "self"]

    def _uses(self, name: str) -> list[tuple[ast.AST, str]]:
        calls = [it for it in ast.walk(self._methods[name]) if isinstance(it, ast.Call)]
        return [
            (it, used) for it in calls if (used := self._program.resolve(it.func) or "") in USES
        ]
