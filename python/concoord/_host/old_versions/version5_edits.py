"""The edits in the logs of cluster version 5, which must keep their results.

Such an edit stored a new value whatever its type. It changed only the object in place, and replaced
each other value along its path by a changed copy.
"""

from __future__ import annotations

import datetime
import decimal
import enum
import re
import uuid
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.paths import MISSING, Path, storage_of
from concoord._host.arguments import fit_value
from concoord._host.editing import parts
from concoord._host.editing.edits import Edited, check_object, title_of
from concoord._host.json.errors import MismatchError
from concoord._host.json.shape import SINGLE
from concoord._host.state.layouts import stays_in_object
from concoord._host.state.state_tree import stable_text
from concoord._values import instances
from concoord.exception import ConflictError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from concoord._base.paths import Step

_PATHS_MAX = 256

_ARGUMENTS = ("changes", "texts", "expect", "expect_texts", "show")

_INTEGER = re.compile(r"[-+]?[0-9]{1,4000}")
_FLOAT = re.compile(r"[-+]?(([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?|inf|nan)")

_WRITTEN_AS_IN_JSON = (
    decimal.Decimal, uuid.UUID, datetime.datetime, datetime.date, datetime.time, datetime.timedelta,
)  # fmt: skip
"""The text for one of these types is the string that a JSON argument would have."""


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


class _OldAttribute(NamedTuple):
    step: Step
    value: Any
    was_set: bool
    """False if the attribute is a field of a pydantic model, and had its default."""


class _Replaced:
    """Replaces the values of one edit, and keeps what the undo of that edit needs."""

    def __init__(self) -> None:
        """Begin an edit."""
        self._attributes: dict[str, _OldAttribute] = {}
        """The old value of each attribute of the object at which a path begins."""

    def replace(self, instance: Any, path: Path, value: Any) -> None:
        """Store a value at a path, which must exist."""
        steps = path.steps
        holders = _holders(instance, steps)
        if holders is None or any(it is instance for it in holders[1:]):
            raise LookupError(f"the path {path.text!r} leads back to its object: shorten it")
        for at in range(len(steps) - 1, 0, -1):
            value = _changed_copy(holders[at], steps[at], value)
            parts.mark(value, steps[at].name, is_set=True)
        first = steps[0]
        old = _old_attribute(instance, first)
        _write(instance, first, value)
        parts.mark(instance, first.name, is_set=True)
        self._attributes.setdefault(first.name, old)

    def put_back(self, instance: Any) -> None:
        """Undo the edit. No method may have changed the object since the edit."""
        for old in self._attributes.values():
            _write(instance, old.step, old.value)
            parts.mark(instance, old.step.name, is_set=old.was_set)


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
    check_object(cls, name, instance)

    for each in expected:
        _check_expected(instance, name, each)
    changes = [_change(instance, name, each, has_stand_ins=has_stand_ins) for each in wanted]
    result = [_shown(change) for change in changes] if kwargs.get("show") is True else None

    replaced = _Replaced()
    try:
        for change in changes:
            replaced.replace(instance, change.path, change.new)
    except BaseException:
        replaced.put_back(instance)
        raise
    return Edited(result, replaced, None)


def _given(kwargs: dict[str, Any], of_values: str, of_texts: str) -> list[_Given]:
    """Return the items of both arguments: the given values, and the given texts."""
    found: list[_Given] = []
    for argument in of_values, of_texts:
        items = kwargs.get(argument)
        if items is None:
            continue
        if type(items) is not dict:
            raise TypeError(f"{argument} must be a dict by path, not {type(items).__name__}")
        if len(items) > _PATHS_MAX:
            raise ValueError(f"{argument} can have at most {_PATHS_MAX} paths")
        is_text = argument == of_texts
        if is_text and any(type(it) is not str for it in items.values()):
            raise TypeError(f"all values of {argument} must be texts: put others into {of_values}")
        found += [_Given(Path(path), value, is_text) for path, value in items.items()]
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


def _check_expected(instance: Any, name: str, expected: _Given) -> None:
    present = expected.path.follow(instance)
    if present is MISSING:
        found = "does not exist"
    elif _is_expected(present, expected):
        return
    else:
        found = f"is {stable_text(present)}"
    place = f"{expected.path.text!r} of {title_of(type(instance), name)}"
    message = f"{place} {found}, but the edit expects {stable_text(expected.value)}"
    types = type(present), type(expected.value)
    if present is not MISSING and not expected.is_text and types[0] is not types[1]:
        message += f". Their types are {types[0].__name__} and {types[1].__name__}"
    raise ConflictError(message)


def _is_expected(present: Any, expected: _Given) -> bool:
    try:
        value = _typed(expected.value, present) if expected.is_text else expected.value
    except MismatchError:
        return False
    return bool(present == value)


def _change(instance: Any, name: str, wanted: _Given, *, has_stand_ins: bool) -> _Change:
    path = wanted.path
    old = path.follow(instance)
    if old is MISSING:
        raise LookupError(
            f"{title_of(type(instance), name)} has no stored value at {path.text!r}. An edit only "
            "replaces attributes that an instance has assigned, and values of dicts. For an item "
            "of a list, replace the whole list. `concoord objects show --state` shows the values"
        )
    if stays_in_object(type(old)):
        raise TypeError(f"{path.text!r} is a {type(old).__name__}, which an edit can't replace")
    if has_stand_ins and not wanted.is_text:
        return _Change(path, old, fit_value(wanted.value, type(old), f"the path {path.text!r}"))
    try:
        new = _typed(wanted.value, old) if wanted.is_text else wanted.value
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


def _old_attribute(instance: Any, step: Step) -> _OldAttribute:
    value = storage_of(type(instance)).read(instance, step)
    names = parts.fields_set(instance)
    return _OldAttribute(step, value, was_set=names is None or step.name in names)


def _holders(instance: Any, steps: Sequence[Step]) -> list[Any] | None:
    """Return the holder of each step, or `None` if the steps lead to no value."""
    holders: list[Any] = []
    value = instance
    for step in steps:
        storage = storage_of(type(value))
        if holders and not storage.is_open:
            return None
        holders.append(value)
        value = storage.read(value, step)
    return None if value is MISSING else holders


def _changed_copy(holder: Any, step: Step, value: Any) -> Any:
    positions = storage_of(type(holder)).positions
    if step.name in positions:
        items = parts.items_of(holder)
        items[positions[step.name]] = value
        return parts.shallow_copy(holder, items)
    copy = parts.shallow_copy(holder)
    _write(copy, step, value)
    return copy


def _write(holder: Any, step: Step, value: Any) -> None:
    """Replace the value that `Storage.read` finds."""
    storage = storage_of(type(holder))
    name = step.name
    if name in storage.slots:
        storage.slots[name].__set__(holder, value)
    elif name in storage.positions:
        raise TypeError("an object that is itself a tuple can't be edited")
    elif (attributes := storage.dict_with(holder, name)) is not None:
        dict.__setitem__(attributes, name, value)
    else:
        dict.__setitem__(holder, step.key_in(holder), value)


def _typed(text: str, present: Any) -> Any:
    """Return the value that a text spells, in the type of `present`.

    Raise `MismatchError` if the text spells no such value, or if the type has no text.
    """
    cls = type(present)
    if cls is str:
        return text
    if cls is bool:
        _require(text.lower() in ("true", "false"), "true or false")
        return text.lower() == "true"
    if cls is int:
        _require(_INTEGER.fullmatch(text), "an integer")
        return int(text)
    if cls is float:
        _require(_FLOAT.fullmatch(text), "a number")
        return float(text)
    if issubclass(cls, enum.Enum):
        return _member(text, cls)
    if cls not in _WRITTEN_AS_IN_JSON:
        kind = "None" if present is None else f"of type {cls.__name__}"
        raise MismatchError(f"the present value is {kind}, so a text can't be converted")
    value = SINGLE[cls].read(text, {})
    # Python can't compare a time that has a zone with a time that has none.
    if cls in (datetime.datetime, datetime.time) and present.tzinfo is None:
        _require(value.tzinfo is None, "a time without an offset, like the present one")
    elif cls in (datetime.datetime, datetime.time):
        _require(value.tzinfo is not None, "a time with an offset such as Z or +01:00")
    return value


def _require(condition: object, expected: str) -> None:
    if not condition:
        raise MismatchError(f"expected {expected}")


def _member(text: str, cls: type[enum.Enum]) -> enum.Enum:
    """Return the member with this name, or else the member with this value."""
    members = cls.__members__
    if text in members:
        return members[text]
    for member in members.values():
        if type(member._value_) in (str, int) and str(member._value_) == text:
            return member
    raise MismatchError(f"expected one of {', '.join(members):.400}")
