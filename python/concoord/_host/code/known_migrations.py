"""Remembers the name and the text of each migration that has run, and compares new code with them.

An object stores only the number of its last migration. If that number came to mean another
migration, the object would skip it. So the worker that collects the files for an upgrade compares
their migrations with two notes of the installed code, and writes these notes for the new code.
"""

from __future__ import annotations

import ast
import importlib.util
import inspect
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import code_notes
from concoord._base.numbered_migrations import migrations_of
from concoord._host.code import absent_classes

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.code.installed import Installed


class Migration(NamedTuple):
    """A migration method."""

    name: str
    text: str | None
    """The indented source of the method, or `None` if Python can't find the source."""

    def body(self) -> list[str] | None:
        """Return the syntax tree of each statement that does something."""
        if self.text is None:
            return None
        try:
            tree = ast.parse(f"if True:\n{self.text}")
        except SyntaxError:
            return [self.text]
        function = next((it for it in ast.walk(tree) if isinstance(it, ast.FunctionDef)), None)
        if function is None:
            return [self.text]
        return [ast.dump(it) for it in function.body if not _does_nothing(it)]


Migrations = dict[int, Migration]


class Conflicts(NamedTuple):
    """How the new migrations contradict those that have run. Each element is a message."""

    refusals: list[str]
    edits: list[str]
    """The migrations that only have another body. The upgrade accepts them with a warning."""


def carry_over(
    installed: Installed, classes: dict[str, type | None], sources: dict[str, bytes]
) -> Conflicts:
    """Compare the migrations of the new classes, and add both notes to their `sources`.

    An absent class is given as `None`.
    """
    conflicts = Conflicts([], [])
    old_run = _read(installed, code_notes.RUN_MIGRATIONS)
    old_installed = _read(installed, code_notes.INSTALLED_MIGRATIONS)
    new_run: dict[str, Migrations] = {}
    new_installed: dict[str, Migrations] = {}
    for name, cls in classes.items():
        name_before = installed.name_before(name) or ""
        run = old_run.get(name_before, {})
        before = old_installed.get(name_before, {})
        present = before
        if cls is not None:
            if name_before and not before:
                before = _in_stored_files(installed, name_before, cls)
            present = {number: _described(it) for number, it in migrations_of(cls).items()}
            run = before | run
            _compare(name, run, before, present, conflicts)
        new_installed[name] = present
        # A rollback gives a renamed class its name back, and then needs the list under that name.
        new_run[name] = new_run[name_before or name] = present | run
    code_notes.write(sources, code_notes.RUN_MIGRATIONS, _without_empty(new_run))
    code_notes.write(sources, code_notes.INSTALLED_MIGRATIONS, _without_empty(new_installed))
    return conflicts


def _compare(
    name: str, run: Migrations, before: Migrations, present: Migrations, conflicts: Conflicts
) -> None:
    """Compare the `present` migrations of a class with those `before`, and all that have `run`."""
    highest = max(run, default=0)
    for number, new in present.items():
        old = run.get(number)
        installed = before.get(number)
        body = new.body()
        if not body or any(it.body() in (body, None) for it in (old, installed) if it):
            continue
        subject = f"the migration {number} of {name}"
        if old is None:
            if number < highest:
                conflicts.refusals.append(
                    f"{subject} is new, but its objects have had migration {highest}: give it a "
                    "higher number"
                )
        elif new.name not in {it.name for it in (old, installed) if it}:
            conflicts.refusals.append(
                f"{subject} is {new.name}, but objects have run {old.name} under that number, and "
                f"would skip {new.name}: give it a higher number than {highest}"
            )
        elif installed is None:
            conflicts.refusals.append(
                f"{subject} has run with another body before it was rolled back or removed, and "
                f"objects would skip the new body: give it a higher number than {highest}"
            )
        else:
            conflicts.edits.append(
                f"{subject} has already run with another body, and its new text will not run for "
                "existing objects. To change them, add a migration with a higher number"
            )
    last_installed = max(before, default=0)
    if max(present, default=0) < last_installed:
        conflicts.refusals.append(
            f"{name} has lost its migration {last_installed}, but new objects need the highest "
            "number: keep that method, if need be with an empty body"
        )


def _described(method: Any) -> Migration:
    try:
        return Migration(method.__name__, inspect.getsource(method))
    except (OSError, TypeError):
        return Migration(method.__name__, None)


def _does_nothing(statement: ast.stmt) -> bool:
    """Return whether a statement is `pass`, `...` or a docstring."""
    is_constant = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)
    return is_constant or isinstance(statement, ast.Pass)


def _read(installed: Installed, note: str) -> dict[str, Migrations]:
    return {
        name: {int(number): Migration(*fields) for number, fields in migrations.items()}
        for name, migrations in code_notes.read(installed.sources, note).items()
    }


def _without_empty(by_class: dict[str, Migrations]) -> dict[str, Migrations]:
    return {name: migrations for name, migrations in by_class.items() if migrations}


def _in_stored_files(installed: Installed, name: str, cls: type) -> Migrations:
    """Find the installed migrations of a class in its stored source, without running that source.

    This is for code without notes: the first code of a cluster, and code from before cluster
    version 5. It finds each `migration(NUMBER)` in the class, and in the bases that it has now.
    """
    absent = absent_classes.stored_in(installed.sources).get(name)
    sources = installed.sources if absent is None else absent.sources()
    found: Migrations = {}
    for dotted in name, *(f"{base.__module__}.{base.__name__}" for base in cls.__mro__):
        module, _, class_name = dotted.rpartition(".")
        stem = module.replace(".", "/")
        source = sources.get(f"{stem}/__init__.py") or sources.get(f"{stem}.py", b"")
        if b"migration" in source:
            found |= _in_source(importlib.util.decode_source(source), class_name)
    return found


def _in_source(source: str, class_name: str) -> Iterator[tuple[int, Migration]]:
    try:
        tree = ast.parse(source)
    except SyntaxError:
        return
    classes = (it for it in tree.body if isinstance(it, ast.ClassDef) and it.name == class_name)
    for method in (it for each in classes for it in each.body if isinstance(it, ast.FunctionDef)):
        for decorator in method.decorator_list:
            match decorator:
                case ast.Call(
                    func=ast.Name(id="migration") | ast.Attribute(attr="migration"),
                    args=[ast.Constant(value=int(number))],
                ):
                    lines = source.split("\n")[method.lineno - 1 : method.end_lineno]
                    yield number, Migration(method.name, "\n".join(lines))
