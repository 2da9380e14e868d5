"""Applies the rules of this package, and refuses new code that breaks them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._host.check import caches, reads
from concoord._host.check.calls import Calls
from concoord._host.check.changes import Changes
from concoord._host.check.program import Program
from concoord._host.check.shared import Shared
from concoord._host.code.load import LoadError

if TYPE_CHECKING:
    import ast
    from collections.abc import Iterator, Mapping

    from concoord._host.check.program import Fault
    from concoord._host.code.installed import Installed

REMEDIES = {
    "shared": "Create the value in __init__, and store it in an attribute of self.",
    "default": "Use None as the default, and create the value in the function.",
    "copy": "Store copy.deepcopy(...) of the value.",
    "readonly": "Remove @readonly, or make the change in another method.",
    "guard": "Make the change in another method, or in a timer.",
    "cached": "Compute the value at each use: remove the cache, or replace it by @property.",
}


def faults(program: Program) -> Iterator[tuple[ast.AST, Fault]]:
    """Yield the nodes at which a class loses a value, or keeps a stale one."""
    calls = Calls(program)
    stored = caches.stored_classes(calls)
    calls.include(stored)
    changes = Changes(calls)
    yield from Shared(calls, changes).faults()
    yield from reads.faults(calls, changes)
    yield from caches.faults(calls, stored)


def refuse_lost_state(
    classes: Mapping[str, type], sources: Mapping[str, bytes], installed: Installed | None
) -> None:
    """Raise `LoadError` if a new or changed class has a fault in one of the `sources`.

    A class has changed if it uses a file that differs from the `installed` one. Installed packages
    are not among the sources: their users can't correct them.
    """
    found: dict[tuple[str, int], str] = {}
    program = Program(object)
    for name, cls in classes.items():
        program.turn_to(cls)
        of_class = [it for it in faults(program) if not program.is_silenced(it[0])]
        files = {module: _file_of(module, sources) for module in program.used_modules}
        is_stored = (
            installed is not None
            and installed.name_before(name) is not None
            and all(installed.sources.get(it) == sources.get(it) for it in files.values())
        )
        for node, (rule, problem) in () if is_stored else of_class:
            if file := files[program.module_of[node]]:
                line = getattr(node, "lineno", 1)
                shown = program.line_of(node).strip()
                text = f"{file}:{line}: {problem}\n    {shown}\n    {REMEDIES[rule]}"
                found.setdefault((file, line), text)
    if found:
        lines = [
            "the code is refused, because it would lose a value or keep a stale one:",
            *(found[it] for it in sorted(found)),
            "To accept a line as it is, add the comment `# concoord: ignore` to it.",
        ]
        raise LoadError("\n".join(lines))


def _file_of(module: str, sources: Mapping[str, bytes]) -> str:
    """Return the name under which the cluster stores a module, or "" if it does not."""
    stem = module.replace(".", "/")
    return next((it for it in (f"{stem}/__init__.py", f"{stem}.py") if it in sources), "")
