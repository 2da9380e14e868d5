"""Finds the attributes that a constructor always sets to a constant or to an empty container.

If new code adds such an attribute, an upgrade gives it to the existing objects. This module reads
the constructor's source instead of running it. The constructor may need arguments, and one sample
object would not show whether all objects get the same value.
"""

from __future__ import annotations

import ast
import builtins
import collections
import datetime
import decimal
import enum
import functools
import inspect
import sys
from types import CodeType, FunctionType
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._host.runtime.sorted_dict import SortedDict

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

VALUES = (
    *(type(None), bool, int, float, complex, str, bytes),
    *(decimal.Decimal, datetime.timedelta, datetime.date, datetime.time, datetime.datetime),
)
CONTAINERS = (
    *(list, dict, set, frozenset, tuple, bytearray, SortedDict),
    *(collections.deque, collections.Counter, collections.OrderedDict, collections.defaultdict),
)
BY_ANY_NAME = {"__dict__", "setattr", "__setattr__", "vars"}
"""A method that uses one of these names may change any attribute of the object."""


class Constant(NamedTuple):
    """A constant expression that a constructor assigns to an attribute, such as `0` or `[]`."""

    text: str
    code: CodeType
    namespace: dict[str, Any]

    def create(self) -> Any:
        """Evaluate the expression again, so that no two objects share a mutable value."""
        # The code is an expression from the hosted class's own constructor.
        return eval(self.code, self.namespace)  # noqa: S307


@functools.cache
def constants_of(cls: type) -> dict[str, Constant]:
    """Return the constants that the constructors of a class and its bases assign, by attribute."""
    found = {}
    mentions: collections.Counter[str] = collections.Counter()
    for base in cls.__mro__:
        if "__init__" not in vars(base):
            continue
        constructor = inspect.unwrap(vars(base)["__init__"])
        if (definition := definition_of(constructor)) is None:
            break
        if _passes_itself_on(definition):
            return {}
        own = [it for it in ast.walk(definition) if is_attribute_of(definition, it)]
        names = [mangled(base, it.attr) for it in own]  # type: ignore[attr-defined]
        mentions.update(names)
        used = _used_by_methods(cls, names)
        if not BY_ANY_NAME.isdisjoint([*names, *used]):
            return {}
        mentions.update(used)
        for target, value in _assignments(definition):
            if is_attribute_of(definition, target) and _is_constant(value, constructor):
                code = compile(ast.Expression(value), constructor.__code__.co_filename, "eval")
                name = mangled(base, target.attr)
                found[name] = Constant(ast.unparse(value), code, constructor.__globals__)
        if "__init__" not in constructor.__code__.co_names:
            break
    # Keep an attribute only if its assignment is its only use. Another use may change its value.
    return {name: it for name, it in found.items() if mentions[name] == 1}


def definition_of(function: Any) -> ast.FunctionDef | None:
    """Return the syntax tree of a method, or `None` if it has no source."""
    for node in nodes_around(function):
        if isinstance(node, ast.FunctionDef) and node.name == function.__code__.co_name:
            first_line = min([node.lineno, *(it.lineno for it in node.decorator_list)])
            if first_line == function.__code__.co_firstlineno and function.__code__.co_argcount:
                return node
    return None


def nodes_around(function: Any) -> Iterable[ast.AST]:
    """Return the nodes of the module that defines a function, if the function has a source."""
    # Generated code has no source, as in a dataclass.
    if type(function) is not FunctionType or function.__code__.co_filename.startswith("<"):
        return ()
    # Ask the loader for the source. `inspect.getsource` would prefer a file on this host to the
    # cluster's stored version.
    name = function.__globals__.get("__name__", "")
    loader = getattr(sys.modules.get(name), "__loader__", None)
    try:
        source = loader.get_source(name) or ""  # type: ignore[union-attr]
    except (AttributeError, ImportError):
        return ()
    return ast.walk(ast.parse(source))


def _is_self(method: ast.FunctionDef, node: ast.AST) -> bool:
    parameters = method.args.posonlyargs + method.args.args
    return isinstance(node, ast.Name) and node.id == parameters[0].arg


def is_attribute_of(method: ast.FunctionDef, node: ast.AST) -> bool:
    """Return whether a node of a method has the form `self.name`."""
    return isinstance(node, ast.Attribute) and _is_self(method, node.value)


def _passes_itself_on(method: ast.FunctionDef) -> bool:
    """Return whether a constructor passes `self` to a function that might change the object.

    A call of another `__init__` does not count, because `constants_of` examines that separately.
    """
    for node in ast.walk(method):
        match node:
            case ast.Call(ast.Attribute(_, "__init__") | ast.Name("super" | "type" | "isinstance")):
                continue
            case ast.Call(ast.Attribute(ast.Call(ast.Name("super")))):
                return True
            case ast.Call(_, arguments, keywords):
                if any(_is_self(method, it) for it in (*arguments, *(it.value for it in keywords))):
                    return True
    return False


def mangled(cls: type, name: str) -> str:
    """Return the name under which Python stores an attribute that the body of a class names."""
    is_private = name.startswith("__") and not name.endswith("__")
    return f"_{cls.__name__.lstrip('_')}{name}" if is_private else name


def _used_by_methods(cls: type, names: list[str]) -> set[str]:
    """Return every name that the methods called `names` use, directly or through other methods."""
    used: set[str] = set()
    left: list[Any] = [inspect.getattr_static(cls, it, None) for it in names]
    while left:
        each = left.pop()
        if type(each) is property:
            left += each.fget, each.fset
        elif type(each) is FunctionType:
            left.append(getattr(inspect.unwrap(each), "__code__", None))
        elif type(each) is CodeType:
            left += each.co_consts
            left += (inspect.getattr_static(cls, it, None) for it in set(each.co_names) - used)
            used.update(each.co_names)
    return used


def _assignments(method: ast.FunctionDef) -> Iterator[tuple[Any, ast.expr]]:
    """Yield the target and value of each assignment that a method runs unconditionally."""
    for statement in method.body:
        if any(isinstance(it, ast.Return) for it in ast.walk(statement)):
            return
        match statement:
            case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)) if len(targets) == len(values):
                yield from zip(targets, values, strict=True)
            case ast.Assign([target], value) | ast.AnnAssign(target, _, ast.expr() as value):
                yield target, value
            case ast.Assign(targets, ast.Constant() as value):
                yield from ((it, value) for it in targets)


def _is_constant(node: ast.expr, constructor: FunctionType) -> bool:
    def are_constant(parts: list[Any]) -> bool:
        return all(part is not None and _is_constant(part, constructor) for part in parts)

    match node:
        case ast.Constant():
            return True
        case ast.Tuple(parts) | ast.List(parts) | ast.Set(parts):
            return are_constant(parts)
        case ast.Dict(keys, values):
            return are_constant([*keys, *values])
        case ast.UnaryOp(_, operand):
            return are_constant([operand])
        case ast.BinOp(left, _, right):
            return are_constant([left, right])
        case ast.Call(function, arguments, keywords):
            cls = named(function, constructor)
            if cls is collections.defaultdict and len(arguments) == 1 and not keywords:
                return is_known(named(arguments[0], constructor))
            return is_known(cls) and are_constant([*arguments, *(it.value for it in keywords)])
    value = named(node, constructor)
    return type(value) in VALUES or isinstance(value, enum.Enum)


def is_known(cls: object) -> bool:
    """Return whether a class is one of the `VALUES` or `CONTAINERS`."""
    return any(cls is it for it in (*VALUES, *CONTAINERS))


def named(node: ast.expr, constructor: FunctionType) -> object:
    """Return the global or built-in value to which a dotted name in a constructor refers.

    Return the node itself if the name is local, or can't be resolved.
    """
    code = constructor.__code__
    match node:
        case ast.Name(name) if name not in (
            *code.co_varnames,
            *code.co_cellvars,
            *code.co_freevars,
        ):
            return constructor.__globals__.get(name, getattr(builtins, name, node))
        case ast.Attribute(owner, name) if (found := named(owner, constructor)) is not owner:
            return getattr(found, name, node)
    return node
