"""The command `concoord check`: finds non-deterministic code, and what can't be saved or sent.

The check reads the class and all definitions that it reaches, and applies the rules of
`concoord._host.check` and `check_rules` to their syntax trees. Then it creates an object and
pickles it.

A note is about code that is slow, or may be wrong. Notes go to standard error, and affect no exit
code.
"""

from __future__ import annotations

import argparse
import contextlib
import gc
import json
import os
import re
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.index import indexes_of
from concoord._base.interface import is_explicit
from concoord._host.check import refusal
from concoord._host.check.program import Program, assignments, file_of, is_local
from concoord._host.code import signatures
from concoord._host.code.classes import LOST_HOOK, lost_hook_replacement
from concoord._host.code.index_keys import KeyReader
from concoord._host.code.load import LoadError, load_classes
from concoord._host.runtime import sorted_dict
from concoord._host.runtime.scope import Separate
from concoord._host.state.serializer import SNAPSHOT, ObjectSerializer, describe
from concoord._tools import check_state, check_timers
from concoord._tools.check_get import Gets
from concoord._tools.check_rules import (
    EFFECTS,
    REMEDIES,
    changes_decimal_context,
    draws_known_secret,
    faults,
)
from concoord._tools.terminal import complain, one_line, write

if TYPE_CHECKING:
    import ast
    from collections.abc import Iterator, Sequence


class Finding(NamedTuple):
    """A fault at a line of the source."""

    file: str
    line: int
    rule: str
    problem: str
    remedy: str


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command. Return 14 if there are findings, 4 if a class can't be loaded."""
    parser = argparse.ArgumentParser(prog="concoord check")
    parser.add_argument("--json", action="store_true", help="print the findings as a JSON list")
    parser.add_argument("--warnings", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("classes", nargs="+", metavar="module.Class")
    options = parser.parse_args(arguments)
    if options.warnings and options.classes == ["-"]:
        # The modules stay until the end, so no collection of garbage needs to look at them.
        gc.freeze()
        # An upgrade starts this process early, and names the classes once a worker has loaded them.
        options.classes = sys.stdin.buffer.read().decode().splitlines()
    try:
        # Imports and constructors may print.
        with contextlib.redirect_stdout(sys.stderr):
            classes = [cls for name in options.classes for cls in load_classes(name)]
            find = _warnings if options.warnings else check
            found = sorted({each for cls in classes for each in find(cls)})
    except LoadError as error:
        complain(parser.prog, error)
        return 4
    if options.warnings:
        for each in found:
            write(one_line(f"{each.file}:{each.line}: {each.problem}. {each.remedy}"))
        return 14 if found else 0
    for note in sorted({each for cls in classes for each in _notes(cls)}):
        write(_text(note), sys.stderr)
    if options.json:
        text = json.dumps([each._asdict() for each in found], indent=2)
    else:
        text = "\n".join(map(_text, found))
    write(text or f"No problems found in {', '.join(options.classes)}.")
    return 14 if found else 0


def check(cls: type) -> list[Finding]:
    """Return the findings of a class, at most one for each line."""
    program = Program(cls)
    if not program.classes:
        message = f"{cls.__qualname__} can't be checked: its `class` statement was not found"
        raise LoadError(message)
    found = [*_in_source(program, cls), *_in_indexes(program, cls, None)]
    # Skip the constructor if the class has side effects. Outside a worker, nothing would stop it
    # from writing a file or starting a thread.
    if not is_explicit(cls) and not any(each.rule in EFFECTS for each in found):
        with Separate():
            found += _try_snapshot(program, cls)
    return _first_of_each_line(found)


def _warnings(cls: type) -> list[Finding]:
    """Return the findings to show at a first start or an upgrade.

    Findings that the worker reports itself are left out.
    """
    program = Program(cls)
    if not program.classes:
        return []
    found = [*_in_source(program, cls), *_known_secrets(program), *_unstable_jobs(program)]
    return _first_of_each_line([it for it in found if it.rule not in signatures.REMEDIES])


def _first_of_each_line(found: list[Finding]) -> list[Finding]:
    return sorted({(each.file, each.line): each for each in reversed(found)}.values())


def _in_source(program: Program, cls: type) -> Iterator[Finding]:
    for node, (rule, problem) in refusal.faults(program):
        yield from _report(program, node, rule, problem)
    for node in program.reached():
        for rule, problem in faults(program, node):
            yield from _report(program, node, rule, problem)
    for node in program.reached():
        for rule, problem in check_state.faults(program, node):
            yield from _report(program, node, rule, problem)
    for node, problem in Gets(program, cls).failing():
        yield from _report(program, node, "atomic", problem)
    for method, rule, problem in signatures.faults(cls):
        node = [*program.members(program.classes, method), *program.classes][0]
        yield from _report(program, node, rule, problem)


def _in_indexes(program: Program, cls: type, sample: Any) -> Iterator[Finding]:
    for name, index in indexes_of(cls).items():
        try:
            KeyReader(name, index).check(sample)
        except LoadError as error:
            yield from _report(program, _definition(program, name), "index", str(error))


def _notes(cls: type) -> Iterator[Finding]:
    program = Program(cls)
    for node, problem in Gets(program, cls).doubtful():
        yield from _report(program, node, "atomic", problem)
    for node in program.reached():
        if changes_decimal_context(program, node):
            problem = (
                "note: the context of decimal changes for all objects, until a replica restarts"
            )
            yield from _report(program, node, "decimal", problem)
    yield from _known_secrets(program)
    yield from _unstable_jobs(program)
    if hasattr(cls, LOST_HOOK) and not lost_hook_replacement(cls):
        problem = (
            f"note: because of {LOST_HOOK}, every object of {cls.__name__} is loaded and written "
            "whenever any client ends"
        )
        yield from _report(program, _definition(program, LOST_HOOK), "lost", problem)


def _known_secrets(program: Program) -> Iterator[Finding]:
    for node in program.reached():
        if draws_known_secret(program, node):
            problem = (
                "note: this value is the same in every cluster, and so is not secret, if it is "
                "generated during an import"
            )
            yield from _report(program, node, "secret", problem)


def _unstable_jobs(program: Program) -> Iterator[Finding]:
    for node, reason in check_timers.unstable_jobs(program):
        problem = f"note: after a restore, this job may run again with new step keys, as {reason}"
        yield from _report(program, node, "keys", problem)


def _text(finding: Finding) -> str:
    problem = one_line(f"{finding.file}:{finding.line}: {finding.problem}")
    return f"{problem}\n    {finding.remedy}"


def _try_snapshot(program: Program, cls: type) -> Iterator[Finding]:
    """Create, pickle and restore an object, as a worker does when it starts."""
    try:
        with sorted_dict.collecting() as created:
            instance = cls()
    except (Exception, SystemExit) as error:
        problem = f"{cls.__name__}() fails: {describe(error)}"
        yield from _report(program, _definition(program, "__init__"), "constructor", problem)
        return
    yield from _in_indexes(program, cls, instance)
    try:
        with sorted_dict.as_if_stored(created):
            ObjectSerializer(cls, lambda _: cls()).check(cls.__name__, instance)
    except LoadError as error:
        # The message names the attribute, unless the class has its own format.
        attribute = re.search(r": self\.(\w+)", str(error))
        node = _definition(program, attribute[1] if attribute else SNAPSHOT)
        yield from _report(program, node, "pickle", str(error))


def _definition(program: Program, name: str) -> ast.AST:
    """Return the node that defines an attribute or a method, or else the class."""
    classes = program.classes
    return [*assignments(classes, name), *program.members(classes, name), *classes][0]


def _report(program: Program, node: ast.AST, rule: str, problem: str) -> Iterator[Finding]:
    """Yield the finding for a node, unless a comment silences it."""
    module, hosted = program.module_of[node], program.module_of[program.classes[0]]
    if is_local(hosted) and not is_local(module) and not program.is_silenced(node):
        # Users can't edit a library, so point to the class that inherits the fault.
        problem += f" (inherited from module {module})"
        node, module = program.classes[0], hosted
    if not program.is_silenced(node):
        file, line = os.path.relpath(file_of(module)), getattr(node, "lineno", 1)
        yield Finding(file, line, rule, problem, REMEDIES[rule])
