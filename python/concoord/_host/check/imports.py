"""Finds the modules of packages that a call may import. See `code/method_imports.py`."""

from __future__ import annotations

import ast
import contextlib
import importlib.util
import itertools
import sys
from typing import TYPE_CHECKING

from concoord._host.check import caches
from concoord._host.check.calls import Calls
from concoord._host.check.program import Program

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

Import = tuple[str, list[str]]
"""A module, and the names that a statement imports from it."""

_NEVER_TRUE = {"__name__ == '__main__'", "TYPE_CHECKING", "typing.TYPE_CHECKING"}


def of_packages(classes: Iterable[type], sources: Mapping[str, bytes]) -> dict[str, list[str]]:
    """Return the modules outside of the `sources` that calls may import, each with its names."""
    files = {_module_of(it): it for it in sources if not it.startswith("concoord/")}
    imports = list(_in_calls(classes))
    # `Calls` can't look into a module that is not imported yet. So all imports of such a module
    # count, and all those of the stored files that it reaches.
    pending = [it for it in _modules_in(imports) if it not in sys.modules]
    while pending:
        if file := files.pop(pending.pop(), None):
            package = ".".join(file.split("/")[:-1])
            inner = list(_imports_in(_statements(ast.parse(sources[file])), package))
            imports += inner
            pending += _modules_in(inner)
    stored = (_module_of(it).partition(".")[0] for it in sources)
    others = {"concoord", "__main__", *sys.stdlib_module_names, *stored}
    found: dict[str, set[str]] = {}
    for module, names in imports:
        if module.partition(".")[0] not in others:
            found.setdefault(module, set()).update(names)
    return {module: sorted(names) for module, names in found.items()}


def _in_calls(classes: Iterable[type]) -> Iterator[Import]:
    """Yield the imports in the functions that the methods of these classes may run."""
    program = Program(object)
    for cls in classes:
        program.turn_to(cls)
        calls = Calls(program)
        calls.include(caches.stored_classes(calls))
        for function in calls.functions:
            package = sys.modules[program.module_of[function]].__package__
            yield from _imports_in(_statements(function), package)


def _statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield a node and the statements in it, unless no worker runs them."""
    yield node
    parts: Iterable[ast.AST] = ast.iter_child_nodes(node)
    if isinstance(node, ast.If) and ast.unparse(node.test) in _NEVER_TRUE:
        parts = node.orelse
    for part in parts:
        if not isinstance(part, ast.expr):
            yield from _statements(part)


def _imports_in(nodes: Iterable[ast.AST], package: str | None) -> Iterator[Import]:
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from ((it.name, []) for it in node.names)
        elif isinstance(node, ast.ImportFrom):
            with contextlib.suppress(ImportError):
                module = importlib.util.resolve_name(
                    "." * node.level + (node.module or ""), package
                )
                yield module, [it.name for it in node.names]


def _modules_in(imports: Iterable[Import]) -> Iterator[str]:
    """Yield the name of each module that these imports may load."""
    for module, names in imports:
        yield from itertools.accumulate(module.split("."), "{}.{}".format)
        yield from (f"{module}.{it}" for it in names)


def _module_of(file: str) -> str:
    return file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
