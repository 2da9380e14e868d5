"""The rules of `concoord check` that depend on the type of an attribute's value.

Each rule looks for an operation that is harmless for most values, such as a loop over an attribute.
It reports the operation only if other code of the class shows that the value would make replicas
differ, such as a set of objects that are ordered by their memory addresses.
"""

from __future__ import annotations

import ast
from typing import TYPE_CHECKING

from concoord._host.check.program import assignments, attribute_of_self, matches, value_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.check.program import Fault, Program

KEEPS_ORDER = r"list | tuple | iter | enumerate | zip | map | filter | .*\.(join|extend|deque)"
IGNORES_ORDER = r"sorted | set | frozenset | any | all | min | max | sum"
METHODS_OF = {"hash": ["__hash__"], "repr": ["__repr__"], "str": ["__str__", "__repr__"]}
"""Built-in functions whose result depends on a memory address, each with the methods that fix it.

A class that defines one of the listed methods is safe for that function.
"""


def faults(program: Program, node: ast.AST) -> Iterator[Fault]:
    """Yield the problems of one syntax node. The caller examines its children separately."""
    yield from _check_address(program, node)
    if name := attribute_of_self(node):
        yield from _check_order(program, node, name)
        yield from _check_lookup(program, node, name)


def _check_address(program: Program, node: ast.AST) -> Iterator[Fault]:
    match node:
        case ast.Call(ast.Name() as called, [value]) if program.resolve(called) in METHODS_OF:
            function = called.id
        case ast.FormattedValue(value, conversion):
            function = "repr" if conversion == ord("r") else "str"
        case _:
            return
    cls = _class_of(program, value)
    if cls and function in METHODS_OF and _inherits(cls, *METHODS_OF[function], "__format__"):
        problem = (
            f"{function}() of a {cls.__name__} depends on the object's memory address, which "
            "differs between replicas"
        )
        yield "address", problem


def _check_order(program: Program, node: ast.AST, name: str) -> Iterator[Fault]:
    if not _uses_order(program, node):
        return
    for cls in _classes_in_set(program, node, name):
        if _inherits(cls, "__hash__"):
            problem = (
                f"self.{name} is a set of {cls.__name__} objects, whose order depends on their "
                "memory addresses and so differs between replicas"
            )
            yield "order", problem


def _uses_order(program: Program, node: ast.AST) -> bool:
    match parent := program.parent[node]:
        case ast.For(iter=items):
            return items is node
        case ast.Attribute(attr="pop") | ast.Starred():
            return True
        case ast.Call(function):
            is_ordered = matches(KEEPS_ORDER, program.resolve(function) or ast.unparse(function))
            return is_ordered and not _ignores_order(program, parent)
        case ast.comprehension(iter=items):
            return items is node and not _ignores_order(program, program.parent[parent])
    return False


def _ignores_order(program: Program, items: ast.AST) -> bool:
    user = program.parent[items]
    is_argument = isinstance(user, ast.Call) and matches(IGNORES_ORDER, program.resolve(user.func))
    return is_argument or isinstance(items, ast.SetComp)


def _classes_in_set(program: Program, node: ast.AST, name: str) -> Iterator[type]:
    """If `self.<name>` is a set, yield the user's classes that its items are known to have."""
    found: list[type | None] = []
    for statement in assignments(program.classes_at(node), name):
        match statement:
            case ast.AnnAssign(annotation=ast.Subscript(ast.Name("set" | "frozenset"), item)):
                found.append(_own_class(program, item))
            case ast.Assign(value=ast.Set(items)):
                found += [_class_of(program, it) for it in items]
            case ast.Assign(value=ast.SetComp(item)):
                found.append(_class_of(program, item))
    if any(_is_set(program, it) for it in _assigned_values(program, node, name)):
        for each in _nodes_of_class(program, node):
            match each:
                case ast.Call(ast.Attribute(owner, "add"), [item]):
                    if attribute_of_self(owner) == name:
                        found.append(_class_of(program, item))
    return filter(None, found)


def _is_set(program: Program, value: ast.AST) -> bool:
    is_call = isinstance(value, ast.Call) and program.resolve(value.func) == "set"
    return is_call or isinstance(value, (ast.Set, ast.SetComp))


def _check_lookup(program: Program, node: ast.AST, name: str) -> Iterator[Fault]:
    lookup = program.parent[node]
    if not isinstance(lookup, ast.Subscript) or lookup.value is not node:
        return
    calls = [it for it in _assigned_values(program, node, name) if isinstance(it, ast.Call)]
    if not any(program.resolve(it.func) == "collections.defaultdict" for it in calls):
        return
    reader = _reader_of(program, node)
    if reader and isinstance(lookup.ctx, ast.Load) and not _knows_keys(program, node, name):
        yield "lookup", f"{reader} is marked @readonly, but self.{name}[...] adds a missing key"


def _knows_keys(program: Program, node: ast.AST, name: str) -> bool:
    """Return whether the enclosing method uses `self.<name>` in any way other than `[...]`.

    If so, it probably tests or lists the keys first, and the lookup adds no missing key.
    """
    method = program.enclosing(node, ast.FunctionDef)[-1]
    users = [program.parent[it] for it in ast.walk(method) if attribute_of_self(it) == name]
    return not all(isinstance(it, ast.Subscript) for it in users)


def _reader_of(program: Program, node: ast.AST) -> str | None:
    """Return the name of a read-only method that runs a node, directly or through `self` calls."""
    classes = program.classes_at(node)
    methods = [it for cls in classes for it in cls.body if isinstance(it, ast.FunctionDef)]
    pending = program.enclosing(node, ast.FunctionDef)[-1:]
    for method in pending:
        if "concoord.readonly" in map(program.resolve, method.decorator_list):
            return method.name
        callers = (it for it in methods if method.name in map(attribute_of_self, ast.walk(it)))
        pending += [it for it in callers if it not in pending]
    return None


def _class_of(program: Program, node: ast.AST) -> type | None:
    """Return the class of an expression, if the source reveals it and the user has defined it."""
    match value := value_of(program, node):
        case ast.Call(function):
            return _own_class(program, function)
        case ast.Name("self") if classes := program.classes_at(value):
            return _defined_by(program, classes[0])
        case ast.Name():
            hints = [getattr(it, "annotation", None) for it in program.bindings(value)]
            return _own_class(program, hints[0]) if len(hints) == 1 and hints[0] else None
        case ast.Attribute(ast.Name("self"), name):
            calls = [
                it for it in _assigned_values(program, value, name) if isinstance(it, ast.Call)
            ]
            return _own_class(program, calls[0].func) if calls else None
    return None


def _own_class(program: Program, name: ast.AST) -> type | None:
    found = [it for it in program.find(program.resolve(name)) if isinstance(it, ast.ClassDef)]
    return _defined_by(program, found[0]) if found else None


def _defined_by(program: Program, definition: ast.ClassDef) -> type | None:
    cls = program.defined_by(definition)
    # Ignore a class that has subclasses. The value could belong to one with other methods.
    return cls if cls is not None and not type.__subclasses__(cls) else None


def _inherits(cls: type, *methods: str) -> bool:
    """Return whether a class inherits all these methods unchanged from `object`."""
    return all(getattr(cls, it) is getattr(object, it) for it in methods)


def _assigned_values(program: Program, node: ast.AST, name: str) -> Iterator[ast.AST]:
    """Yield each expression that the class around a node assigns to `self.<name>`."""
    for statement in assignments(program.classes_at(node), name):
        targets = getattr(statement, "targets", None) or [getattr(statement, "target", None)]
        value = getattr(statement, "value", None)
        for target in targets:
            if isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple):
                pairs = zip(target.elts, value.elts, strict=False)
                yield from (it for each, it in pairs if attribute_of_self(each) == name)
            elif value and attribute_of_self(target) == name:
                yield value_of(program, value)


def _nodes_of_class(program: Program, node: ast.AST) -> Iterator[ast.AST]:
    return (each for cls in program.classes_at(node) for each in ast.walk(cls))
