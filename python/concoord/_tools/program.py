"""The source code that `concoord check` reads: syntax trees, and what their names refer to."""

from __future__ import annotations

import ast
import contextlib
import importlib.util
import linecache
import re
import sys
from collections import defaultdict
from typing import TYPE_CHECKING, TypeVar

from concoord._host.code.fingerprint import is_compared

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

T = TypeVar("T", bound=ast.AST)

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
        # `Generic` and `Protocol` add no behaviour to an object.
        bases = [base for base in cls.__mro__ if base.__module__ != "typing"]
        self._base_modules = {base.__module__ for base in bases}
        found = [node for base in bases for node in self.find(f"{base.__module__}.{base.__name__}")]
        self.classes = [node for node in found if isinstance(node, ast.ClassDef)]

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

    def resolve(self, node: ast.AST) -> str:
        """Return the full name of an expression, such as `os.getenv`, or "" if it is not global."""
        if isinstance(node, ast.Attribute):
            owner = self.resolve(node.value)
            return owner and f"{owner}.{node.attr}"
        if not isinstance(node, ast.Name):
            return self._imports.get(node, "")
        for binding in self.bindings(node):
            if isinstance(binding, ast.alias):
                return self._imports[binding].replace("*", node.id)
            is_global = isinstance(binding, ast.Global) or not self.enclosing(binding, SCOPES)[1:]
            return f"{self.module_of[node]}.{node.id}" if is_global else ""
        return node.id

    def bindings(self, name: ast.Name) -> list[ast.AST]:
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
        if module not in self._trees:
            if module not in self._base_modules and not is_local(module):
                return []
            self._read(module)
        return self.members([self._trees[module]], name)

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


def file_of(module: str) -> str:
    """Return the file of an imported module, or "" if it has none."""
    return getattr(sys.modules.get(module), "__file__", None) or ""


def is_local(module: str) -> bool:
    """Return whether a module is the user's own, and not part of a library."""
    is_installed = re.search("/(site|dist)-packages/", file_of(module))
    return not is_installed and is_compared(module, sys.modules.get(module))
