"""Tells which values an expression changes.

The *path* of a value lists the expressions that lead to it. For `self.rows[0]`, these are `self`,
`self.rows` and `self.rows[0]`.
"""

from __future__ import annotations

import ast
import collections.abc
import enum
import math
from typing import TYPE_CHECKING

from concoord._host.check.calls import methods_of
from concoord._host.check.program import (
    attribute_of_self,
    body_of,
    defaults_of,
    is_class,
    matches,
    value_of,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.check.calls import Calls
    from concoord._host.check.program import Program

STORING_METHODS = r"append(left)? | add | insert | setdefault | put"
CHANGING_METHODS = rf"""{STORING_METHODS} | extend(left)? | (\w+_)?update | remove | discard | clear
    | sort | reverse | rotate | subtract | move_to_end | __(set|del)(item|attr)__"""
"""If the result of such a method is used, it may be a new value, as that of `price.add(tax)`."""

TAKING_METHODS = r"pop(left|item)? | setdefault"
CHANGING_FUNCTIONS = r"""next | (set|del)attr | object\.__(set|del)attr__ | heapq\.heap\w+
    | bisect\.insort\w* | random\.shuffle"""
ARRAYS = r"(numpy | pandas | scipy)\..+"
CONTAINER_DISPLAYS = ast.List, ast.Set, ast.Dict, ast.ListComp, ast.SetComp, ast.DictComp
MUTABLE_CONTAINERS = (
    collections.abc.MutableSequence,
    collections.abc.MutableMapping,
    collections.abc.MutableSet,
)

Path = list[ast.expr]


class Changes:
    """The changes that the code of a call makes, also through the functions that it calls."""

    def __init__(self, calls: Calls) -> None:
        """Take the code that runs during calls."""
        self._calls = calls
        self._program = program = calls.program
        self._first_changes: dict[tuple[ast.AST, str], int | None] = {}
        methods = methods_of(program.classes)
        getters = (it for it in (*methods, *calls.functions) if "property" in program.marks(it))
        self._properties = {getattr(it, "name", "") for it in getters}

    def made_by(self, node: ast.AST) -> Iterator[Path]:
        """Yield the paths of the values that a node changes in place, unless it is silenced."""
        for path in self._paths(node):
            may_be_copy = any(map(self._may_be_copy, path, path[1:]))
            if not may_be_copy and not self._program.is_silenced(node):
                yield path

    def _may_be_copy(self, owner: ast.expr, part: ast.expr) -> bool:
        """Return whether code computes a part of a value, and so may return a new one."""
        if isinstance(part, ast.Attribute):
            return part.attr in self._properties
        if isinstance(part, ast.Call):
            return bool(self._calls.callees(part.func))
        classes = filter(self._program.is_own, self._calls.classes_of(owner))
        if isinstance(owner, ast.Attribute) and owner.attr in ("loc", "iloc"):
            return True
        creator = self._calls.creator_of(owner)
        is_array = creator is not None and matches(ARRAYS, self._program.resolve(creator))
        return is_array or any(it.name in ("__getitem__", "__iter__") for it in methods_of(classes))

    def _paths(self, node: ast.AST) -> Iterator[Path]:
        program = self._program
        match node:
            case ast.Call(function) if callees := self._calls.callees(function):
                yield from self._changed_arguments(node, callees[0])
            case ast.Attribute(owner, name, ast.Load()) if name in self._properties:
                for getter in self._calls.callees(node)[:1]:
                    if "property" in program.marks(getter) and self._first_change(getter, "self"):
                        yield path_of(program, owner)
            case ast.AugAssign(target) if self._is_in_place(node):
                yield path_of(program, target)
            case _ if path := changed_path(program, node):
                # An assignment such as `a.b[0] = 1` changes `a.b`, and not the old `a.b[0]`.
                if changed := path[:-1] if path[-1] is node else path:
                    yield changed

    def _is_in_place(self, statement: ast.AugAssign) -> bool:
        """Return whether a statement such as `self.items += more` changes the old value."""
        name = attribute_of_self(statement.target)
        held = self._calls.class_attribute(statement, name) if name else None
        if held is not None:
            return issubclass(type(held), MUTABLE_CONTAINERS)
        # A list, a set or a dict takes such an operand, and each changes in place.
        is_union = isinstance(statement.op, (ast.Add, ast.BitOr))
        return is_union and isinstance(statement.value, CONTAINER_DISPLAYS)

    def _changed_arguments(self, call: ast.Call, function: ast.FunctionDef) -> Iterator[Path]:
        for parameter, argument in self._arguments(call, function).items():
            line = self._first_change(function, parameter)
            if line is not None and line < self.first_choice(call, function):
                yield path_of(self._program, argument)

    def first_choice(self, call: ast.Call, function: ast.FunctionDef) -> float:
        """Return the first line at which a function tests an option of a call, or passes it on.

        An option is a constant, as in `self._find(key, create=False)`. It may rule out whatever
        the function does from that line on.
        """
        values = defaults_of(function.args) | self._arguments(call, function)
        tests = (it for node in body_of(function) for it in self._tested_by(node))
        names = (it for test in tests for it in ast.walk(test) if isinstance(it, ast.Name))
        lines = (it.lineno for it in names if self._is_option(it, values.get(it.id)))
        return min(lines, default=math.inf)

    def _tested_by(self, node: ast.AST) -> list[ast.expr]:
        match node:
            case ast.If(test) | ast.IfExp(test) | ast.Match(test):
                return [test]
            case ast.Call(function, arguments, keywords) if self._calls.callees(function):
                return [*arguments, *(it.value for it in keywords)]
        return []

    def _is_option(self, use: ast.Name, value: ast.expr | None) -> bool:
        program = self._program
        match value:
            case ast.Constant(None | True | False):
                return True
            case ast.Constant():
                pass
            case _ if not (value and issubclass(type(program.imported_value(value)), enum.Enum)):
                return False
        # `mode == "w"` tests an option. `key in self.rows` also depends on other values.
        test = program.parent[use]
        names = ast.walk(test) if isinstance(test, ast.expr) else ()
        return all(it is use or program.resolve(it) for it in names if isinstance(it, ast.Name))

    def _arguments(self, call: ast.Call, function: ast.FunctionDef) -> dict[str, ast.expr]:
        """Return the arguments of a call by the names of their parameters, also that of `self`."""
        marks, given = self._program.marks(function), call.args
        if isinstance(call.func, ast.Attribute) and not self._program.origins(call.func):
            owner = call.func.value
            is_bound = "classmethod" in marks or not self._calls.named_classes(owner)
            given = [owner, *given] if is_bound and "staticmethod" not in marks else given
        names = [it.arg for it in (*function.args.posonlyargs, *function.args.args)]
        found = dict(zip(names, given, strict=False))
        if "classmethod" in marks and names:
            # A change of the class is reported in that method.
            found.pop(names[0], None)
        return found | {it.arg: it.value for it in call.keywords if it.arg}

    def _first_change(self, function: ast.FunctionDef, parameter: str) -> int | None:
        """Return the first line at which a function changes the value of a parameter."""
        key = function, parameter
        if key not in self._first_changes:
            # The function may be recursive.
            self._first_changes[key] = None
            lines = [
                getattr(node, "lineno", 1)
                for node in body_of(function)
                if any(self.is_parameter(it[0], function, parameter) for it in self.made_by(node))
            ]
            self._first_changes[key] = min(lines, default=None)
        return self._first_changes[key]

    def is_parameter(self, root: ast.expr, function: ast.AST, parameter: str) -> bool:
        """Return whether the start of a path is a parameter that its function does not replace."""
        match root:
            case ast.Name(name) if name == parameter:
                return self._program.bindings(root) == self._program.members([function], name)[:1]
            case ast.Call(ast.Name("super")):
                return parameter == "self"
        return False


def changed_path(program: Program, node: ast.AST) -> Path:
    """Return the path of what a node itself assigns or changes, if anything."""
    match node:
        case ast.Name(ctx=ast.Store()):
            return [node]
        case ast.Attribute(owner) | ast.Subscript(owner) if not isinstance(node.ctx, ast.Load):
            return [*path_of(program, owner), node]
        case ast.Call(callee, [first, *_]) if matches(CHANGING_FUNCTIONS, program.resolve(callee)):
            return path_of(program, first)
        case ast.Call(ast.Attribute(owner, name)):
            is_statement = isinstance(program.parent[node], ast.Expr)
            if matches(TAKING_METHODS, name) or (is_statement and matches(CHANGING_METHODS, name)):
                # `Base.update(self)` does not change `Base`.
                return [] if is_class(program.imported_value(owner)) else path_of(program, owner)
    return []


def path_of(program: Program, node: ast.expr) -> Path:
    """Return the path of a value. It continues through local variables that are bound once."""
    match value := value_of(program, node):
        case ast.Attribute(owner) | ast.Call(ast.Attribute(owner, "get" | "setdefault")):
            return [*path_of(program, owner), value]
        case ast.Subscript(owner, index) if not _selects_copy(program, index):
            return [*path_of(program, owner), value]
        case ast.Call(ast.Name("vars"), [owner]):
            return path_of(program, owner)
        case ast.Name() if items := _looped_over(program, value):
            return [*path_of(program, items), value]
        case ast.expr():
            return [value]
    return [node]


def _looped_over(program: Program, variable: ast.Name) -> ast.expr | None:
    """Return the container whose items or values a `for` loop gives to a variable."""
    bindings = program.bindings(variable)
    if len(bindings) != 1 or program.resolve(variable):
        return None
    for loop in program.enclosing(bindings[0], ast.For)[:1]:
        end = loop.iter.end_lineno or 0, loop.iter.end_col_offset or 0
        if (variable.lineno, variable.col_offset) > end:
            match loop.target, loop.iter:
                case target, ast.Call(ast.Attribute(items, "values")) if [target] == bindings:
                    return items
                case ast.Tuple([_, target]), ast.Call(ast.Attribute(items, "items")):
                    return items if [target] == bindings else None
                case target, items if [target] == bindings:
                    return items
    return None


def _selects_copy(program: Program, index: ast.AST) -> bool:
    """Return whether an index is a slice, or a mask or a list as numpy and pandas take them."""
    match value_of(program, index):
        case ast.Tuple(parts):
            return any(_selects_copy(program, it) for it in parts)
        case ast.Slice() | ast.Compare() | ast.List() | ast.ListComp() | ast.UnaryOp(ast.Invert()):
            return True
        case ast.BinOp(op=ast.BitAnd() | ast.BitOr()):
            return True
        case ast.Call(ast.Attribute(attr=name)):
            return matches(r"is(in|na|null) | not(na|null) | between | contains | arg\w+", name)
    return False
