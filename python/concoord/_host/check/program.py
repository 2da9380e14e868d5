"""The source code of a class: syntax trees, and what their names refer to."""

from __future__ import annotations

import ast
import contextlib
import functools
import importlib.util
import inspect
import linecache
import re
import sys
from collections import defaultdict
from typing import TYPE_CHECKING, Any, TypeGuard, TypeVar

from concoord._host.code.fingerprint import is_compared
from concoord._host.code.signatures import IGNORE

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

T = TypeVar("T", bound=ast.AST)

Fault = tuple[str, str]
"""The name of a rule, and the problem."""

MAIN = re.compile(r"if __name__ == .__main__.:")
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
SCOPES = (*FUNCTIONS, ast.ClassDef, ast.Module)


class Program:
    """The syntax trees of a class, of its base classes, and of the user's modules."""

    def __init__(self, cls: type) -> None:
        """Read the modules of the class and its bases. Other modules are read on demand."""
        self.parent: dict[ast.AST, ast.AST] = {}
        self.module_of: dict[ast.AST, str] = {}
        self._trees: dict[str, ast.Module] = {}
        self._bindings: dict[tuple[ast.AST, str], list[ast.AST]] = defaultdict(list)
        self._imports: dict[ast.AST, str] = {}
        self._is_local = functools.cache(is_local)
        self.resolve = functools.cache(self._resolve)
        self.bindings = functools.cache(self._bindings_of)
        self.turn_to(cls)

    def turn_to(self, cls: type) -> None:
        """Make this the program of another class, without parsing any module again."""
        self.used_modules: set[str] = set()
        """The modules in which a name has been looked up for this class."""
        self._package = cls.__module__.partition(".")[0]
        # `Generic` and `Protocol` add no behaviour to an object.
        self._base_modules = {base.__module__ for base in cls.__mro__} - {"typing"}
        self.classes = self.definitions(cls)

    def reached(self) -> Iterator[ast.AST]:
        """Yield the nodes of the classes, and of all definitions that they reach by name."""
        queue: list[ast.AST] = [*self.classes]
        seen = set()
        while queue:
            node = queue.pop()
            if node in seen:
                continue
            seen.add(node)
            yield node
            hints = getattr(node, "annotation", None), getattr(node, "returns", None)
            queue += [child for child in ast.iter_child_nodes(node) if child not in hints]
            for each in self.find(self.resolve(node)):
                queue.append(self.enclosing(each, ast.stmt)[0] if type(each) is ast.Name else each)

    def _resolve(self, node: ast.AST) -> str:
        """Return the full name of an expression, such as `os.getenv`, or "" if it is not global."""
        if isinstance(node, ast.Attribute):
            owner = self.resolve(node.value)
            return owner and f"{owner}.{node.attr}"
        if not isinstance(node, ast.Name):
            return self._imports.get(node, "")
        for binding in (bindings := self.bindings(node)):
            is_global = isinstance(binding, ast.Global) or not self.enclosing(binding, SCOPES)[1:]
            # If a function imports a name and also assigns it, that name is a local variable.
            is_import = is_global or all(isinstance(it, ast.alias) for it in bindings)
            if isinstance(binding, ast.alias) and is_import:
                return self._imports[binding].replace("*", node.id)
            return f"{self.module_of[node]}.{node.id}" if is_global else ""
        return node.id

    def _bindings_of(self, name: ast.Name) -> list[ast.AST]:
        """Return the nodes that bind a name in the innermost scope that has it."""
        inner, *outer = self.enclosing(name, SCOPES)
        scopes = [inner, *(scope for scope in outer if not isinstance(scope, ast.ClassDef))]
        return next(filter(None, (self._bindings[scope, name.id] for scope in scopes)), [])

    def members(self, scopes: Sequence[ast.AST], name: str) -> list[ast.AST]:
        """Return the nodes that bind a name directly in some classes or modules."""
        return [node for scope in scopes for node in self._bindings[scope, name]]

    def enclosing(self, node: ast.AST, kind: type[T] | tuple[type[T], ...]) -> list[T]:
        """Return the nodes of a kind that contain a node, the innermost first."""
        found = []
        while node in self.parent:
            node = self.parent[node]
            if isinstance(node, kind):
                found.append(node)
        return found

    def find(self, full_name: str) -> list[ast.AST]:
        """Return the definitions of a global name, if its module is part of the program."""
        module, _, name = full_name.rpartition(".")
        if module not in self._base_modules and not self._is_local(module):
            return []
        if module not in self._trees:
            self._read(module)
        self.used_modules.add(module)
        return self.members([self._trees[module]], name)

    def origins(self, node: ast.AST) -> list[ast.AST]:
        """Return the definitions of a global name, also if other modules have passed it on."""
        found = self.find(self.resolve(node))
        # The list grows during the loop.
        for each in found:
            if isinstance(each, ast.alias):
                found += [it for it in self.find(self._imports[each]) if it not in found]
        return [it for it in found if not isinstance(it, ast.alias)]

    def definitions(self, cls: type) -> list[ast.ClassDef]:
        """Return the `class` statements of a class and its bases, as far as the program has any."""
        found = (self.find(f"{base.__module__}.{base.__name__}") for base in cls.__mro__)
        return [node for nodes in found for node in nodes if isinstance(node, ast.ClassDef)]

    def defined_by(self, definition: ast.ClassDef) -> type | None:
        """Return the class that a statement at the top level of a module has created."""
        value = vars(sys.modules[self.module_of[definition]]).get(definition.name)
        is_global = not self.enclosing(definition, SCOPES)[1:]
        return value if is_global and is_class(value) else None

    def classes_at(self, node: ast.AST) -> list[ast.ClassDef]:
        """Return the classes that define the attributes of `self` at a node."""
        for inner in self.enclosing(node, ast.ClassDef):
            if inner in self.classes:
                return self.classes
            cls = self.defined_by(inner)
            return (cls and self.definitions(cls)) or [inner]
        return []

    def imported_value(self, node: ast.AST) -> Any:
        """Return what a global name or its attribute holds after the import, or else `None`."""
        module, attributes = self.resolve(node), []
        while module and module not in sys.modules:
            module, _, attribute = module.rpartition(".")
            attributes.append(attribute)
        value: Any = sys.modules.get(module)
        for attribute in reversed(attributes):
            value = inspect.getattr_static(value, attribute, None)
        return value

    def is_own(self, node: ast.AST) -> bool:
        """Return whether the author of the class has written a node, and no library's author."""
        module = self.module_of[node]
        return self._is_local(module) or module.partition(".")[0] == self._package

    def marks(self, function: ast.AST) -> set[str]:
        """Return the full names of the decorators of a function."""
        decorators = getattr(function, "decorator_list", ())
        return {self.resolve(it.func if isinstance(it, ast.Call) else it) for it in decorators}

    def line_of(self, node: ast.AST) -> str:
        """Return the line of the source at which a node begins."""
        return linecache.getline(file_of(self.module_of[node]), getattr(node, "lineno", 1))

    def is_silenced(self, node: ast.AST) -> bool:
        """Return whether a comment silences a node. On a `def`, it covers the decorators."""
        parent = self.parent.get(node, node)
        nodes = [node, parent] if node in getattr(parent, "decorator_list", ()) else [node]
        return any(IGNORE.search(self.line_of(it)) for it in nodes)

    def _read(self, module: str) -> None:
        file = file_of(module)
        lines = linecache.getlines(file, vars(sys.modules[module])) if file.endswith(".py") else []
        tree = self._trees[module] = ast.parse("".join(lines))
        tree.body = [each for each in tree.body if not MAIN.match(lines[each.lineno - 1])]
        for node in ast.walk(tree):
            self.module_of[node] = module
            self.parent.update(dict.fromkeys(ast.iter_child_nodes(node), node))
            for name in self._bound_names(node):
                self._bindings[self.enclosing(node, SCOPES)[0], name].append(node)

    def _bound_names(self, node: ast.AST) -> list[str]:
        match node:
            case ast.Name(name, ast.Store()) | ast.arg(name):
                return [name]
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                return [name]
            case ast.ExceptHandler(name=str(name)) | ast.MatchAs(name=str(name)):
                return [name]
            case ast.MatchStar(name=str(name)) | ast.MatchMapping(rest=str(name)):
                return [name]
            case ast.Global(names):
                return names
            case ast.alias():
                return self._add_import(node)
        return []

    def _add_import(self, alias: ast.alias) -> list[str]:
        """Record the full name of an import. Return the names that it binds."""
        statement, name = self.parent[alias], alias.asname or alias.name.partition(".")[0]
        if not isinstance(statement, ast.ImportFrom):
            self._imports[alias] = alias.name if alias.asname else name
            return [name]
        origin = "." * statement.level + (statement.module or "")
        with contextlib.suppress(ImportError):
            package = sys.modules[self.module_of[alias]].__package__
            origin = importlib.util.resolve_name(origin, package)
        self._imports[alias] = f"{origin}.{alias.name}"
        module = sys.modules.get(origin)
        return getattr(module, "__all__", dir(module)) if name == "*" else [name]


def value_of(program: Program, node: ast.AST) -> ast.AST:
    """Return the value of a local variable that is bound once, or else the node itself."""
    if isinstance(node, ast.Name) and not program.resolve(node):
        match [(each, program.parent[each]) for each in program.bindings(node)]:
            case [(ast.FunctionDef() | ast.ClassDef() as definition, _)]:
                return definition
            case [(_, ast.Assign(value=value) | ast.AnnAssign(value=ast.expr() as value))]:
                return value if (value.end_lineno or 0) < node.lineno else node
    return node


def assignments(classes: Sequence[ast.AST], name: str) -> Iterator[ast.AST]:
    """Yield the statements `self.name = ...` of some classes."""
    for node in (node for cls in classes for node in ast.walk(cls)):
        if isinstance(node, (ast.Assign, ast.AnnAssign)) and any(
            isinstance(each, ast.Attribute) and each.attr == name and type(each.ctx) is ast.Store
            for each in ast.walk(node)
        ):
            yield node


def assigned_value(program: Program, target: ast.AST) -> ast.expr | None:
    """Return what an assignment gives to its target, also in `a, b = 1, 2`."""
    match parent := program.parent[target]:
        case ast.Assign(value=value) | ast.AnnAssign(value=value):
            return None if value is target else value
        case ast.Tuple(targets, ast.Store()):
            match assigned_value(program, parent):
                case ast.Tuple(values) if len(values) == len(targets):
                    return next(
                        it for each, it in zip(targets, values, strict=True) if each is target
                    )
    return None


def attribute_of_self(node: ast.AST | None) -> str | None:
    """Return the name in the expression `self.name`."""
    match node:
        case ast.Attribute(ast.Name("self"), name):
            return name
    return None


def body_of(function: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes in the body of a function. Its defaults and decorators run at the import."""
    body = getattr(function, "body", [])
    parts = body if isinstance(body, list) else [body]
    return (node for part in parts for node in ast.walk(part))


def defaults_of(listed: ast.arguments) -> dict[str, ast.expr | None]:
    """Return the defaults of the parameters of a function, by their names."""
    names = [it.arg for it in (*listed.posonlyargs, *listed.args, *listed.kwonlyargs)]
    return dict(zip(names[::-1], [*listed.defaults, *listed.kw_defaults][::-1], strict=False))


def default_of(program: Program, node: ast.AST) -> ast.expr | None:
    """If a node names a parameter that its function never assigns, return its default."""
    match program.bindings(node) if isinstance(node, ast.Name) else []:
        case [ast.arg(name) as parameter]:
            return defaults_of(program.enclosing(parameter, ast.arguments)[0]).get(name)
    return None


def is_class(value: object) -> TypeGuard[type]:
    """Return whether a value is a class. `isinstance` would run the code of lazy objects."""
    return issubclass(type(value), type)


def matches(pattern: str, name: str) -> bool:
    """Return whether a whole name matches a verbose pattern."""
    return re.fullmatch(pattern, name, re.VERBOSE) is not None


def file_of(module: str) -> str:
    """Return the file of an imported module, or "" if it has none."""
    return getattr(sys.modules.get(module), "__file__", None) or ""


def is_local(module: str) -> bool:
    """Return whether a module is the user's own, and not part of a library."""
    is_installed = re.search("/(site|dist)-packages/", file_of(module))
    return not is_installed and is_compared(module, sys.modules.get(module))
