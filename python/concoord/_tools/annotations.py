"""The annotations of a class's methods, and the imports that another module needs for them.

Annotations are read from the source, as a type checker reads them. Evaluated ones have lost their
aliases, and each release of Python prints them in another way.
"""

from __future__ import annotations

import ast
import builtins
import contextlib
import functools
import inspect
import sys
import textwrap
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from concoord._base.interface import CREATE, INIT

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from types import ModuleType

    from concoord._base.interface import Interface, Method

RETURN = "return"
"""The key of a result's annotation. No parameter can have this name."""

# The user's module may itself have imported the name, and strict mypy takes that for private.
_REEXPORTED = "  # type: ignore[attr-defined, unused-ignore]"


class _UnknownTypeError(Exception):
    """Another module can't name this type."""


class Annotations:
    """Translates annotations for one generated module, and collects its imports."""

    def __init__(self, defined: Iterable[str]) -> None:
        """Start a module that defines classes and methods of these names."""
        # For each name in the generated module, the statement that imports it. The statement is
        # empty for a name that the module defines itself.
        self._origins = dict.fromkeys(defined, "")
        self._origins |= {"Any": "from typing import Any", "concoord": "import concoord"}
        self.imports = {"from typing import Any"}

    def typed(self, cls: type, interface: Interface) -> Interface:
        """Return the interface with translated annotations. Untranslatable ones are omitted."""
        return interface._replace(methods=[self._method(cls, each) for each in interface.methods])

    def _method(self, cls: type, method: Method) -> Method:
        name = "__init__" if method.name in {INIT, CREATE} else method.name
        owner = next(base for base in cls.__mro__ if name in vars(base))
        function = inspect.unwrap(getattr(owner, name))
        module = inspect.getmodule(function) or sys.modules[owner.__module__]
        sources = {each.name: each.annotation for each in method.parameters}
        sources[RETURN] = method.returns
        # A generated method, such as the constructor of a dataclass, has no source.
        with contextlib.suppress(OSError, TypeError, SyntaxError):
            sources |= _written(function)

        def translated(key: str) -> str:
            try:
                return ast.unparse(self._type(_parsed(sources[key]), owner, module))
            except _UnknownTypeError:
                return ""

        parameters = [each._replace(annotation=translated(each.name)) for each in method.parameters]
        returns = method.returns if method.name == CREATE else translated(RETURN)
        return method._replace(parameters=parameters, returns=returns)

    def _type(self, node: ast.expr, owner: type, module: ModuleType) -> ast.expr:
        """Translate a type in a method that the class `owner` defines."""
        inner = functools.partial(self._type, owner=owner, module=module)
        match node:
            case ast.Constant(str(forward_reference)):
                return inner(_parsed(forward_reference))
            case ast.Constant():
                return node
            case ast.Name() | ast.Attribute():
                return _parsed(self._name(ast.unparse(node), owner, module))
            case ast.Subscript(of, ast.Tuple([first, *_])) if _last_name(of) == "Annotated":
                return inner(first)
            case ast.Subscript(of, values) if _last_name(of) == "Literal":
                # Its strings are values. Its other names are members of enums.
                parts = values.elts if isinstance(values, ast.Tuple) else [values]
                parts = [inner(it) if isinstance(it, ast.Attribute) else it for it in parts]
                values = ast.Tuple(parts) if len(parts) != 1 else parts[0]
                return ast.Subscript(inner(of), values)
            case ast.Subscript(of, arguments):
                return ast.Subscript(inner(of), inner(arguments))
            case ast.Tuple(parts) | ast.List(parts):
                return type(node)([inner(part) for part in parts])
            case ast.BinOp(left, ast.BitOr(), right):
                return ast.BinOp(inner(left), ast.BitOr(), inner(right))
        raise _UnknownTypeError

    def _name(self, dotted: str, owner: type, module: ModuleType) -> str:
        """Import a dotted name, and return what the generated module calls it."""
        name = dotted.partition(".")[0]
        value: Any = vars(module).get(name)
        # A proxy is not generic, and it returns copies of the object, not proxies.
        if isinstance(value, (TypeVar, ParamSpec)) or _last(dotted) == "Self":
            return "Any"
        if inspect.isclass(vars(owner).get(name)):
            return self._name(f"{owner.__qualname__}.{dotted}", object, module)
        if inspect.isclass(value) and name != dotted and not hasattr(value, dotted.split(".")[1]):
            raise _UnknownTypeError  # an evaluated `datetime.date`, where `datetime` is the class
        if name in _imports(module):
            statements = _imports(module)[name]
        elif name in vars(module):
            statements = [f"from {module.__name__} import {name}"]
        elif name in vars(builtins):
            if name not in self._origins:
                return dotted
            statements = [f"from builtins import {name}"]
        else:
            raise _UnknownTypeError
        return self._bind(name, statements) + dotted.removeprefix(name)

    def _bind(self, name: str, statements: list[str]) -> str:
        """Import a name. Rename it if it has another meaning already."""
        statement, mark, comment = statements[0].partition("  #")
        origin, is_renamed, _ = statement.partition(" as ")
        if origin.startswith("import ") and not is_renamed:
            # `import a.b` and `import a.c` bind the same `a`, and can't rename it.
            if self._origins.setdefault(name, f"import {name}") != f"import {name}":
                raise _UnknownTypeError
            self.imports.update(statements)
            return name
        while self._origins.setdefault(name, origin) != origin:
            name += "_"
        statement = origin if origin.endswith(f" {name}") else f"{origin} as {name}"
        self.imports.add(statement + mark + comment)
        return name


def _written(function: Any) -> dict[str, str]:
    """Return the annotations in the source of a function, by parameter and under `RETURN`."""
    # In a block, any indentation is valid, also that of a string with unindented lines.
    tree = ast.parse("if True:\n" + textwrap.indent(inspect.getsource(function), " "))
    for node in ast.walk(tree):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            parameters = (each for each in ast.walk(node.args) if isinstance(each, ast.arg))
            written = {each.arg: each.annotation for each in parameters} | {RETURN: node.returns}
            return {key: ast.unparse(value) for key, value in written.items() if value}
    return {}


@functools.cache
def _imports(module: ModuleType) -> dict[str, list[str]]:
    """Return the statements that import each name of a module, also under `TYPE_CHECKING`.

    A name with several origins, as after `except ImportError`, comes from the module itself.
    """
    try:
        tree = ast.parse(inspect.getsource(module))
    except (OSError, TypeError, SyntaxError):
        return {}
    found: dict[str, list[str]] = {}
    origins: dict[str, set[str]] = {}
    for name, statement in _bindings(tree, module.__package__ or ""):
        # `import a.b` and `import a.c` bind the same `a`.
        is_package = statement.startswith("import ") and " as " not in statement
        origins.setdefault(name, set()).add(name if is_package else statement)
        if statement:
            found.setdefault(name, []).append(statement)
    for name in found:
        if len(origins[name]) > 1:
            found[name] = [f"from {module.__name__} import {name}{_REEXPORTED}"]
    return found


def _bindings(node: ast.AST, package: str) -> Iterator[tuple[str, str]]:
    """Yield each global name that code binds, with its import statement, or else with ""."""
    match node:
        case ast.Import(aliases):
            for alias in aliases:
                yield alias.asname or alias.name.partition(".")[0], f"import {ast.unparse(alias)}"
        case ast.ImportFrom(module, aliases, level):
            parts = package.split(".")
            above = parts[: len(parts) - level + 1] if level else []
            source = ".".join(filter(None, [*above, module]))
            for alias in aliases:
                yield alias.asname or alias.name, f"from {source} import {ast.unparse(alias)}"
        case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
            yield name, ""
        case ast.Name(name, ast.Store()):
            yield name, ""
        case _:
            for child in ast.iter_child_nodes(node):
                yield from _bindings(child, package)


def _parsed(source: str) -> ast.expr:
    try:
        return ast.parse(source.strip(), mode="eval").body
    except SyntaxError:
        raise _UnknownTypeError from None


def _last_name(node: ast.expr) -> str:
    return _last(ast.unparse(node))


def _last(dotted: str) -> str:
    return dotted.rpartition(".")[2]
