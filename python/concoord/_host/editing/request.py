"""Checks the arguments of an edit, which `docs/design/protocol.md` lists."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.argument_types import check_type
from concoord._host.editing import routes

if TYPE_CHECKING:
    from concoord._host.editing.routes import EditPath

PATHS_MAX = 256
"""The limit for the paths of each argument. It keeps the result below the limit of a reply."""

_ARGUMENTS = ("changes", "texts", "delete", "expect", "expect_texts", "change_types", "show")


class Given(NamedTuple):
    """A new or an expected value, as the client has sent it."""

    path: EditPath
    value: Any
    is_text: bool
    """Whether the value is a text that must be converted to the type of the present value."""


class Request(NamedTuple):
    """What a client asks of an edit."""

    assigned: list[Given]
    deleted: list[EditPath]
    expected: list[Given]
    changes_types: bool
    shows_values: bool

    @classmethod
    def of(cls, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Request:
        """Raise `TypeError` or `ValueError` unless the arguments describe an edit."""
        if args or kwargs.keys() - _ARGUMENTS:
            raise TypeError(f"an edit has only these named arguments: {', '.join(_ARGUMENTS)}")
        assigned = _given(kwargs, "changes", "texts")
        deleted = list(map(routes.parse, _paths(kwargs, "delete", list)))
        expected = _given(kwargs, "expect", "expect_texts")
        changes_types = kwargs.get("change_types", False)
        check_type("change_types", changes_types, bool, "a bool")
        _check_paths([*(it.path for it in assigned), *deleted])
        return cls(assigned, deleted, expected, changes_types, kwargs.get("show") is True)


def _paths(kwargs: dict[str, Any], argument: str, cls: Any) -> Any:
    paths: Any = kwargs.get(argument)
    if paths is None:
        return cls()
    if type(paths) is not cls:
        raise TypeError(f"{argument} must be a {cls.__name__} of paths, not {type(paths).__name__}")
    if len(paths) > PATHS_MAX:
        raise ValueError(f"{argument} can have at most {PATHS_MAX} paths")
    return paths


def _given(kwargs: dict[str, Any], of_values: str, of_texts: str) -> list[Given]:
    """Return the given values, followed by the given texts."""
    found: list[Given] = []
    for argument in of_values, of_texts:
        if argument not in kwargs:
            continue
        items = _paths(kwargs, argument, dict)
        is_text = argument == of_texts
        if is_text and any(type(it) is not str for it in items.values()):
            raise TypeError(f"all values of {argument} must be texts: put others into {of_values}")
        found += [Given(routes.parse(path), value, is_text) for path, value in items.items()]
    return found


def _check_paths(paths: list[EditPath]) -> None:
    """Refuse an edit without changes, and an edit whose result depends on the order of changes."""
    if not paths:
        raise ValueError("an edit needs at least one change, such as {'status': 'paid'}")
    if len(paths) == 1:
        return
    named = sorted(([name.step.name for name in it.names], it.text) for it in paths)
    for (outer, outer_text), (inner, inner_text) in itertools.pairwise(named):
        if inner[: len(outer)] == outer:
            raise ValueError(f"an edit can't change both {outer_text!r} and {inner_text!r}")
