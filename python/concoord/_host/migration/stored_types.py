"""Decides whether new code reads the records of a class as they are, without reading any of them.

Each table lists its types and timers (the driver's `objects/type_list.rs`). The old and the new
code each state *facts* about these: all that a migration would adapt or check. The class is spared
if each fact of the old code still holds. A fact has a subject, which completes "... has changed".

Some objects must be migrated although these facts hold, such as those whose types are unknown. That
does not apply if only comments, docstrings or the formatting of the code have changed.
"""

from __future__ import annotations

import enum
import functools
import importlib
import inspect
import pickle
from typing import TYPE_CHECKING, Any

from concoord._base.index import indexes_of, keeps_none_at
from concoord._base.ready_made import is_ready_made
from concoord._host.code.fingerprint import with_own_imports
from concoord._host.code.syntax import has_same_statements
from concoord._host.migration.checks import (
    MigrationError,
    accepts,
    lacked_by_class,
)
from concoord._host.migration.edits import Earlier, Edit
from concoord._host.migration.procedure import open_pipe
from concoord._host.migration.rollback import Direction
from concoord._host.runtime.determinism import Apart
from concoord._host.runtime.scope import Separate
from concoord._host.state import layouts, sentinels
from concoord._values.kinds import fields_of, is_model

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.code.classes import Classes, HostedClass

Fact = tuple[str, object]
UNKNOWN = "unknown"


def describe(
    classes: Classes, name: str, listed: bytes, renamed: dict[str, str], direction: Direction
) -> bytes:
    """Return the facts of the old code, and the reason if it knows that a migration is needed."""
    lines, reason = listed.decode().removesuffix("\n").split("\n"), None
    if is_renewal_of_other_class(classes[name], direction):
        lines = [line for line in lines if line.startswith("type concoord.object.")]
    moved = tuple(f"type {layouts.name_of(classes[it].cls)}." for it in renamed)
    facts = _facts(classes, name, lines, direction)
    if missing := [subject for subject, value in facts if value == repr(UNKNOWN)]:
        reason = f"{min(missing)} can't be found"
    elif UNKNOWN in lines and renamed:
        reason = "they may refer to a renamed class"
    elif UNKNOWN in lines:
        reason = "they are from release 2.1, are large, or run code when they are loaded"
    elif any(f"{line}.".startswith(moved) for line in lines):
        reason = "they refer to a renamed class"
    earlier = Earlier.of(classes[name])
    sources = None if renamed else classes.sources
    return pickle.dumps((name, lines, direction, reason, facts, earlier, sources))


def compare(classes: Classes, pipe: int) -> None:
    """Read what `describe` has returned. Raise `MigrationError` with a reason to migrate."""
    with open_pipe(pipe) as file:
        name, lines, direction, reason, old, earlier, sources = pickle.load(file)  # noqa: S301 - a worker of this replica wrote this pickle
    is_edited = not is_renewal_of_other_class(classes[name], direction)
    reasons = Edit(earlier, classes[name], direction).reasons() if is_edited else []
    if (reasons or reason) and sources and has_same_statements(sources, classes.sources):
        reasons = []
        reason = None
    if reasons:
        raise MigrationError(", and ".join(reasons))
    if lost := old - _facts(classes, name, lines, direction):
        raise MigrationError(f"{min(subject for subject, _ in lost)} has changed")
    if reason:
        raise MigrationError(reason)


def is_renewal_of_other_class(hosted: HostedClass, direction: Direction) -> bool:
    """Return whether the upgrade changes only ready-made classes, and this class has no such base.

    Its objects then stay as they are, unless they hold values of a changed ready-made class, or
    an index must be rebuilt.
    """
    return direction is Direction.RENEWAL and not any(map(is_ready_made, hosted.cls.__mro__))


def _facts(
    classes: Classes, name: str, lines: list[str], direction: Direction
) -> set[tuple[str, str]]:
    hosted = classes[name]
    indexed = {
        part
        for it in indexes_of(hosted.cls).values()
        for path in it.attributes
        for part in path.split(".")
    }
    with Apart(), Separate():
        facts = [_of_indexes(hosted)]
        if not is_renewal_of_other_class(hosted, direction):
            facts += _of_hosted(hosted)
        for kind, _, rest in (line.partition(" ") for line in lines):
            if kind == "type":
                facts += _of_type(rest, indexed)
            elif kind == "timer":
                facts += _of_timer(hosted.cls, rest)
            elif kind == UNKNOWN:
                facts += _of_own_classes(classes)
        if classes.can_wake() and "type concoord._waits:Parked" in lines:
            facts.append(("the use of _concoord_command", True))
        return {(subject, repr(value)) for subject, value in facts}


def _of_indexes(hosted: HostedClass) -> Fact:
    indexes = {}
    for reader in hosted.key_readers:
        index = reader.index
        kept = [keeps_none_at(index, at) for at in range(len(index.attributes))]
        indexes[reader.name] = index.attributes, index.each_position, kept, reader.is_unique
    return "its list of indexes", sorted(indexes.items())


def _of_hosted(hosted: HostedClass) -> Iterator[Fact]:
    cls: Any = hosted.cls
    yield (
        "its list of references",
        sorted((it.name, it.reference) for it in hosted.key_readers if it.reference),
    )
    yield "its hook for lost sessions", hosted.has_lost_hook
    yield "its class", layouts.name_of(cls)
    for base in filter(is_ready_made, cls.__mro__):
        loader: Any = importlib.import_module(base.__module__).__loader__
        yield "its release", loader.get_source(base.__module__)
    sample = getattr(hosted.create_separate(), "__dict__", ())
    needed = sorted(lacked_by_class(cls)), sorted(it for it in sample if not hasattr(cls, it))
    yield "the list of attributes that __init__ sets", needed


def _of_own_classes(classes: Classes) -> Iterator[Fact]:
    """Explain a migration that is needed anyway, if a class has moved or is gone."""
    for module in with_own_imports(classes.modules()):
        for value in list(vars(module).values()):
            if issubclass(type(value), type) and value.__module__ == module.__name__:
                name = f"{module.__name__}.{value.__qualname__}"
                yield f"they may hold values of {name}, which", "exists"


def _of_type(name: str, indexed: set[str]) -> Iterator[Fact]:
    module, _, path = name.partition(":")
    subject = f"the class {module}.{path}"
    try:
        cls: Any = functools.reduce(getattr, path.split("."), importlib.import_module(module))
        layout = layouts.layout_of_instances(cls)
    except Exception:
        yield subject, UNKNOWN
        return
    format_ = [
        layout.name,
        layout.is_data_only,
        [attribute for attribute, _ in layout.attributes],
        [base for base in cls.__mro__ if base.__module__ in {"builtins", "collections", "enum"}],
        None if (fields := fields_of(cls)) is None else list(fields),
        [
            getattr(getattr(cls, it, None), "__module__", "")
            for it in ("__getstate__", "__setstate__")
        ],
        inspect.isabstract(cls),
        is_model(cls) and (cls.model_config.get("extra"), sorted(cls.__private_attributes__)),
        # An index takes the value of the class for an attribute that an object lacks.
        [_shown(inspect.getattr_static(cls, it, None)) for it in sorted(indexed)],
    ]
    yield subject, format_
    yield from ((f"the sentinel {it}", subject) for it in sentinels.names_in(cls))
    if issubclass(cls, enum.Enum):
        members = [(it._name_, it._value_) for it in cls.__members__.values()]
        # A new flag may rename a stored combination.
        yield from ((subject, it) for it in ([members] if issubclass(cls, enum.Flag) else members))


def _shown(value: Any) -> object:
    """Return something without an address that changes with an attribute of a class."""
    try:
        return type(value) if hasattr(type(value), "__get__") else pickle.dumps(value)
    except Exception:
        return type(value)


def _of_timer(cls: type, signature: str) -> Iterator[Fact]:
    method, count, *names = signature.split(" ")
    subject = f"the method {method} of a timer"
    if hasattr(cls, method):
        yield subject, "exists"
    if count.isdecimal() and accepts(cls, method, int(count), *names):
        yield subject, signature
