"""Runs an edit: checks the request and the expected values, and then replaces all values or none.

The call has only keyword arguments. `docs/internals/wire.md` lists them. The driver updates the
object's indexes afterwards, and undoes the edit if an index or a transaction fails.
"""

from __future__ import annotations

import functools
from typing import Any, NamedTuple

from concoord._base.paths import MISSING, Path
from concoord._base.ready_made import READY_MADE
from concoord._host.arguments import fit_value
from concoord._host.editing import replacing, typed_texts
from concoord._host.json.errors import MismatchError
from concoord._host.state.layouts import stays_in_object
from concoord._host.state.state_tree import stable_text
from concoord._values import instances
from concoord.exception import ConflictError, NoSuchObjectError

PATHS_MAX = 256
"""The limit for the paths of each argument. It keeps the result below the limit of a reply."""

_ARGUMENTS = ("changes", "texts", "expect", "expect_texts", "show")

_OWN_MODULES = "concoord.object."

_parsed = functools.lru_cache(maxsize=1024, typed=True)(Path)


class Edited(NamedTuple):
    """The result of an edit, and what its undo needs."""

    result: list[dict[str, str]] | None
    replaced: replacing.Replaced


class _Given(NamedTuple):
    """A new or an expected value, as the client has sent it."""

    path: Path
    value: Any
    is_text: bool
    """Whether the value is a text that must be converted to the type of the present value."""


class _Change(NamedTuple):
    path: Path
    old: Any
    new: Any


def edit(
    cls: type, name: str, instance: Any, args: tuple[Any, ...], kwargs: dict[str, Any] | None
) -> Edited:
    """Edit the object with this class and name. `instance` is `None` if there is no such object."""
    has_stand_ins = instances.take_mark_of_stand_ins()
    kwargs = kwargs or {}
    if args or not all(it in _ARGUMENTS for it in kwargs):
        raise TypeError(f"an edit has only these named arguments: {', '.join(_ARGUMENTS)}")
    wanted = _given(kwargs, "changes", "texts")
    expected = _given(kwargs, "expect", "expect_texts")
    _check_paths(wanted)
    if _is_ready_made(cls):
        raise TypeError(f"{cls.__name__} is a ready-made class, so only its methods can change it")
    if instance is None:
        raise NoSuchObjectError(f"{_title(cls, name)} does not exist, so it can't be edited")

    for each in expected:
        _check_expected(instance, name, each)
    changes = [_change(instance, name, each, has_stand_ins=has_stand_ins) for each in wanted]
    result = [_shown(change) for change in changes] if kwargs.get("show") is True else None

    replaced = replacing.Replaced()
    try:
        for change in changes:
            replaced.replace(instance, change.path, change.new)
    except BaseException:
        replaced.put_back(instance)
        raise
    return Edited(result, replaced)


def _given(kwargs: dict[str, Any], of_values: str, of_texts: str) -> list[_Given]:
    """Return the items of the argument with values, and those of the argument with texts."""
    found: list[_Given] = []
    for argument in of_values, of_texts:
        items = kwargs.get(argument)
        if items is None:
            continue
        if type(items) is not dict:
            raise TypeError(f"{argument} must be a dict by path, not {type(items).__name__}")
        if len(items) > PATHS_MAX:
            raise ValueError(f"{argument} can have at most {PATHS_MAX} paths")
        is_text = argument == of_texts
        if is_text and any(type(it) is not str for it in items.values()):
            raise TypeError(f"all values of {argument} must be texts: put others into {of_values}")
        found += [_Given(_parsed(path), value, is_text) for path, value in items.items()]
    return found


def _check_paths(wanted: list[_Given]) -> None:
    """Refuse an edit without changes, and an edit whose result depends on the order of changes."""
    if not wanted:
        raise ValueError("an edit needs at least one change, such as {'status': 'paid'}")
    if len(wanted) == 1:
        return
    paths = sorted(f"{it.path.text}." for it in wanted)
    for outer, inner in zip(paths, paths[1:], strict=False):  # noqa: RUF007
        if inner.startswith(outer):
            raise ValueError(f"an edit can't change both {outer[:-1]!r} and {inner[:-1]!r}")


@functools.lru_cache(maxsize=1024)
def _is_ready_made(cls: type) -> bool:
    own_bases = [it for it in cls.__mro__ if str(it.__module__).startswith(_OWN_MODULES)]
    return cls in own_bases or any(it.__name__ in READY_MADE for it in own_bases)


def _check_expected(instance: Any, name: str, expected: _Given) -> None:
    present = expected.path.follow(instance)
    if present is MISSING:
        found = "does not exist"
    elif _is_expected(present, expected):
        return
    else:
        found = f"is {stable_text(present)}"
    place = f"{expected.path.text!r} of {_title(type(instance), name)}"
    message = f"{place} {found}, but the edit expects {stable_text(expected.value)}"
    types = type(present), type(expected.value)
    if present is not MISSING and not expected.is_text and types[0] is not types[1]:
        message += f". Their types are {types[0].__name__} and {types[1].__name__}"
    raise ConflictError(message)


def _is_expected(present: Any, expected: _Given) -> bool:
    try:
        value = typed_texts.convert(expected.value, present) if expected.is_text else expected.value
    except MismatchError:
        return False
    return bool(present == value)


def _change(instance: Any, name: str, wanted: _Given, *, has_stand_ins: bool) -> _Change:
    path = wanted.path
    old = path.follow(instance)
    if old is MISSING:
        raise LookupError(
            f"{_title(type(instance), name)} has no stored value at {path.text!r}. An edit only "
            "replaces attributes that an instance has assigned, and values of dicts. For an item "
            "of a list, replace the whole list. `concoord objects show --state` shows the values"
        )
    if stays_in_object(type(old)):
        raise TypeError(f"{path.text!r} is a {type(old).__name__}, which an edit can't replace")
    if has_stand_ins and not wanted.is_text:
        return _Change(path, old, fit_value(wanted.value, type(old), f"the path {path.text!r}"))
    try:
        new = typed_texts.convert(wanted.value, old) if wanted.is_text else wanted.value
    except MismatchError as error:
        reason = error.flaws[0][1]
        advice = (
            "For an enum or an instance of a class, use concoord.edit in Python. Give other values "
            'as JSON, such as {"$date": "2030-06-01"} or {"$decimal": "1.50"}; in the command, '
            "write PATH:=JSON"
        )
        raise ValueError(f"{path.text!r}: {reason}. {advice}") from None
    return _Change(path, old, new)


def _shown(change: _Change) -> dict[str, str]:
    return {
        "path": change.path.text,
        "old": stable_text(change.old),
        "old_type": type(change.old).__name__,
        "new": stable_text(change.new),
        "new_type": type(change.new).__name__,
    }


def _title(cls: type, name: str) -> str:
    return f"{cls.__name__} {name!r:.200}"
