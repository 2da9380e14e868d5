"""Selects the functions that may run during a call, and tells which function an expression calls.

Code that runs only at the import may change global values, as a decorator does that fills a table.
Each worker repeats that, so nothing is lost.
"""

from __future__ import annotations

import ast
import functools
from typing import TYPE_CHECKING

from concoord._host.check.program import (
    FUNCTIONS,
    assigned_value,
    attribute_of_self,
    body_of,
    default_of,
    is_class,
    matches,
    value_of,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from concoord._host.check.program import Program

CONSTRUCTORS = "__new__", "__init__", "__post_init__", "__attrs_post_init__", "model_post_init"
IMPORT_HOOKS = r"__(pydantic_)?init_subclass__ | __set_name__ | __class_getitem__"
UNBOUND = {"classmethod", "staticmethod"}

_STAGES_MAX = 3
"""How often in a row the import may call a function and its results. `@route("/")` needs two."""


class Calls:
    """The user's code that the methods of a class may run."""

    def __init__(self, program: Program) -> None:
        """Follow the names in the methods, and in all functions that these reach."""
        self.program = program
        self.functions: dict[ast.AST, None] = {}
        self.nodes: dict[ast.AST, None] = {}
        """The nodes in the bodies of the `functions`, in a fixed order."""
        self._attributes: set[str] = set()
        self._helpers: dict[ast.ClassDef, None] = {}
        self._followed: set[tuple[ast.AST, int]] = set()
        self._pending: list[ast.AST] = []
        self._assigned = functools.cache(self._assigned_attributes)
        self._construct(program.classes)
        self._run(it for it in methods_of(program.classes) if self._is_entry(it))
        self._complete()

    def include(self, classes: Iterable[ast.ClassDef]) -> None:
        """Add classes whose instances the methods use, although they may not name these classes."""
        self._helpers |= dict.fromkeys(classes)
        self._complete()

    def callees(self, expression: ast.AST) -> list[ast.FunctionDef]:
        """Return the user's function or method that an expression names, if the source shows it."""
        program = self.program
        found = program.origins(expression)
        if not found and isinstance(expression, ast.Attribute):
            owner = expression.value
            classes = self.named_classes(owner) or self.classes_of(owner)
            members = (program.members([it], expression.attr) for it in classes)
            found = next(filter(None, members), [])
        return [it for it in found if isinstance(it, ast.FunctionDef) and program.is_own(it)]

    def named_classes(self, expression: ast.AST) -> list[ast.ClassDef]:
        """If an expression stands for a class, return the statements of it and of its bases."""
        program = self.program
        match value_of(program, expression):
            case ast.Name() as name if self._is_class_parameter(name):
                return program.classes_at(name)
            case ast.Call(ast.Name("type"), [instance]) | ast.Attribute(instance, "__class__"):
                return self.classes_of(instance)
            case other if is_class(cls := program.imported_value(other)):
                return program.definitions(cls)
        return []

    def classes_of(self, expression: ast.AST) -> list[ast.ClassDef]:
        """Return the statements of a value's class and its bases, if the source shows them."""
        program = self.program
        value = value_of(program, expression)
        if name := attribute_of_self(value):
            if creator := self.creator_of(value):
                return self.named_classes(creator)
            held = (
                self.class_attribute(value, name),
                *map(program.imported_value, self._given(value)),
            )
            return next(filter(None, (program.definitions(type(it)) for it in held)), [])
        match value:
            case ast.Name("self"):
                return program.classes_at(value)
            case ast.Name() if default := default_of(program, value):
                return self.named_classes(default.func) if isinstance(default, ast.Call) else []
            case ast.Call(ast.Name("super")):
                classes, inner = program.classes_at(value), program.enclosing(value, ast.ClassDef)
                start = classes.index(inner[0]) + 1 if inner and inner[0] in classes else 0
                return classes[start:] if start else []
            case ast.Call(function):
                return self.named_classes(function)
        return program.definitions(type(program.imported_value(value)))

    def creator_of(self, expression: ast.AST) -> ast.expr | None:
        """For `self.name`, return a global class or function whose result is assigned to it."""
        called = (it.func for it in self._given(expression) if isinstance(it, ast.Call))
        return next(filter(self.program.resolve, called), None)

    def class_attribute(self, node: ast.AST, name: str) -> object:
        """Return the value that the class around a node has under a name, or else `None`.

        The source can't tell that. For example, pydantic takes the defaults out of a class.
        """
        classes = filter(None, map(self.program.defined_by, self.program.classes_at(node)))
        return next((vars(it)[name] for it in classes if name in vars(it)), None)

    def _is_class_parameter(self, name: ast.Name) -> bool:
        match self.program.bindings(name):
            case [ast.arg() as parameter]:
                listed = self.program.enclosing(parameter, ast.arguments)[0]
                function = self.program.parent[listed]
                is_first = listed.args[:1] == [parameter]
                is_new = getattr(function, "name", "") == "__new__"
                return is_first and (is_new or "classmethod" in self.program.marks(function))
        return False

    def _given(self, expression: ast.AST) -> Iterator[ast.expr]:
        """For `self.name`, yield the values that the classes around it assign to that attribute."""
        for cls in self.program.classes_at(expression):
            yield from self._assigned(cls).get(attribute_of_self(expression) or "", ())

    def _assigned_attributes(self, cls: ast.ClassDef) -> dict[str, list[ast.expr]]:
        """Return the values that a class assigns to attributes of `self`."""
        found: dict[str, list[ast.expr]] = {}
        for node in ast.walk(cls):
            if (name := attribute_of_self(node)) and (value := assigned_value(self.program, node)):
                found.setdefault(name, []).append(value)
        return found

    def _is_entry(self, method: ast.FunctionDef) -> bool:
        """Return whether a method of the hosted class counts even if no other method uses it."""
        if matches(IMPORT_HOOKS, method.name):
            return False
        if not self.program.marks(method) & UNBOUND or method.name.endswith("__"):
            return True
        # Such a method serves the import if its module uses it, as in `@Shop.register("tea")`.
        imported = _at_import(self.program.enclosing(method, ast.Module)[0])
        uses = (it for it in imported if isinstance(it, ast.Attribute) and it.attr == method.name)
        return not method.name.startswith("_") and all(
            method not in self.callees(it) for it in uses
        )

    def _complete(self) -> None:
        while True:
            self._run(it for it in methods_of(list(self._helpers)) if self._may_be_called(it))
            if not self._pending:
                return
            while self._pending:
                self._visit(self._pending.pop())

    def _may_be_called(self, method: ast.FunctionDef) -> bool:
        """Judge a helper's method by its name, since the class of a value is seldom known."""
        if method.name in CONSTRUCTORS or self.program.marks(method) & UNBOUND:
            return False
        is_special = method.name.startswith("__") and not matches(IMPORT_HOOKS, method.name)
        return is_special or method.name in self._attributes

    def _visit(self, function: ast.AST) -> None:
        for decorator in getattr(function, "decorator_list", ()):
            self._follow(decorator, 1)
        for node in body_of(function):
            self.nodes[node] = None
            match node:
                case ast.Call(called):
                    self._construct(self.named_classes(called))
                case ast.Attribute(attr=name):
                    self._attributes.add(name)
                    self._follow(node, 0)
                case ast.Name():
                    self._follow(node, 0)

    def _construct(self, classes: list[ast.ClassDef]) -> None:
        self._helpers |= dict.fromkeys(classes)
        self._run(it for it in methods_of(classes) if it.name in CONSTRUCTORS)
        # A field may have a `default_factory`.
        for statement in (it for cls in classes for it in cls.body if self.program.is_own(it)):
            if isinstance(statement, (ast.Assign, ast.AnnAssign)) and statement.value:
                self._follow(statement.value, 0)

    def _follow(self, value: ast.AST, stages: int) -> None:
        """Add what a call may run through a value, after the import has called it this often."""
        if (value, stages) in self._followed or stages > _STAGES_MAX:
            return
        self._followed.add((value, stages))
        program = self.program
        match value:
            case ast.Lambda():
                self._run(_nested(program, value, stages))
            case ast.Name() | ast.Attribute():
                self._helpers |= dict.fromkeys(self.named_classes(value))
                for function in self.callees(value):
                    self._run(_nested(program, function, stages))
                for origin in program.origins(value):
                    if assigned := assigned_value(program, origin):
                        self._follow(assigned, stages)
            case _:
                for part in ast.iter_child_nodes(value):
                    is_called = isinstance(value, ast.Call) and part is value.func
                    self._follow(part, stages + is_called)

    def _run(self, functions: Iterable[ast.AST]) -> None:
        for function in functions:
            if self.program.is_own(function) and function not in self.functions:
                self.functions[function] = None
                self._pending.append(function)


def methods_of(classes: Iterable[ast.ClassDef]) -> Iterator[ast.FunctionDef]:
    """Yield the methods that some classes define."""
    return (it for cls in classes for it in cls.body if isinstance(it, ast.FunctionDef))


def _at_import(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes of a module that are outside of its functions, and their decorators."""
    yield node
    is_function = isinstance(node, FUNCTIONS)
    for part in getattr(node, "decorator_list", ()) if is_function else ast.iter_child_nodes(node):
        yield from _at_import(part)


def _nested(program: Program, function: ast.AST, depth: int) -> list[ast.AST]:
    """Return the functions at a depth inside a function, except the ones that it calls itself."""
    if depth == 0:
        return [function]
    nodes = list(body_of(function))
    called = {ast.unparse(it.func) for it in nodes if isinstance(it, ast.Call)}
    inner = (
        it for it in nodes if isinstance(it, FUNCTIONS) and getattr(it, "name", "") not in called
    )
    return [it for it in inner if program.enclosing(it, FUNCTIONS)[depth - 1 : depth] == [function]]
