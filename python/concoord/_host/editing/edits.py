"""Runs an edit: checks the expected values, and then makes all changes or none.

The driver updates the object's indexes afterwards, and undoes the edit if an index or a transaction
fails.
"""

from __future__ import annotations

import functools
import json
import sys
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypedDict

from concoord._base.paths import MISSING
from concoord._base.ready_made import READY_MADE
from concoord._host.arguments import fit_value
from concoord._host.editing import conversion, omitted, parts, routes, sharing, typed_texts
from concoord._host.editing.changing import Changes
from concoord._host.editing.lasting import Trial
from concoord._host.editing.request import Given, Request
from concoord._host.json.errors import MismatchError
from concoord._host.runtime.copies import IMMUTABLE
from concoord._host.runtime.sorted_dict import SortedDict, number_of
from concoord._host.state.layouts import stays_in_object
from concoord._host.state.state_tree import stable_text
from concoord._values import instances
from concoord._values.field_types import SECRET_MARK, is_secret
from concoord.exception import ConflictError, NoSuchObjectError
from concoord.standin import Record

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._host.code.classes import HostedClass
    from concoord._host.editing.routes import EditPath, Step
    from concoord._host.waits import ObjectWaits

_OWN_MODULES = "concoord.object."

_MASK = "'**********'"

_DEFAULT = "(the default)"
"""Stands for a value of the class body, which the right to edit does not include."""

_stays: Callable[[type], bool] = functools.lru_cache(maxsize=1024)(stays_in_object)


class EditedObject(TypedDict):
    """What the driver knows about the object of an edit."""

    class_name: str
    name: str
    instance: Any
    """`None` if there is no such object."""
    waits: ObjectWaits | None
    is_recorded: bool
    """Whether the history of this replica keeps the values of the edit."""


class Undoable(Protocol):
    """The changes of an edit."""

    def put_back(self, instance: Any) -> None:
        """Undo the edit."""


class Edited(NamedTuple):
    """The result of an edit, what its undo needs, and what the history keeps in place of it."""

    result: list[dict[str, Any]] | None
    replaced: Undoable
    noted: list[dict[str, Any]] | None


class _Change(NamedTuple):
    path: EditPath
    route: list[Step]
    old: Any
    new: Any
    """`MISSING` for a deletion."""
    is_over_default: bool = False


def edit(
    hosted: HostedClass, edited: EditedObject, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Edited:
    """Edit an object of this class."""
    has_stand_ins = instances.take_mark_of_stand_ins()
    request = Request.of(args, kwargs)
    name = edited["name"]
    instance = edited["instance"]
    check_object(hosted.cls, name, instance)
    for each in request.expected:
        _check_expected(instance, name, each)
    assignments = [
        _assignment(instance, name, it, request, has_stand_ins=has_stand_ins)
        for it in request.assigned
    ]
    deletions = [_deletion(instance, name, it) for it in request.deleted]
    wanted = assignments + deletions
    if len(wanted) > 1:
        _check_independent(instance, wanted)
    result = list(map(_shown, wanted)) if request.shows_values else None
    noted = [_noted(instance, it, is_recorded=edited["is_recorded"]) for it in wanted]

    changes = Changes(edited["waits"] and edited["waits"].state())
    try:
        _apply(instance, changes, Trial(hosted.serializer, name, instance), assignments, deletions)
        for change in wanted:
            _check_nothing_is_dropped(instance, change.old, repr(change.path.text))
        for cached in changes.emptied:
            _check_nothing_is_dropped(instance, cached, "a cached property on the path")
    except BaseException:
        changes.put_back(instance)
        raise
    changes.finish()
    return Edited(result, changes, noted)


def check_object(cls: type, name: str, instance: Any) -> None:
    """Refuse an object that does not exist, or whose class belongs to ConCoord."""
    if _is_ready_made(cls):
        raise TypeError(f"{cls.__name__} is a ready-made class, so only its methods can change it")
    if instance is None:
        raise NoSuchObjectError(f"{title_of(cls, name)} does not exist, so it can't be edited")


def title_of(cls: type, name: str) -> str:
    """Return how a message names an object."""
    return f"{cls.__name__} {name!r:.200}"


@functools.lru_cache(maxsize=1024)
def _is_ready_made(cls: type) -> bool:
    own_bases = [it for it in cls.__mro__ if str(it.__module__).startswith(_OWN_MODULES)]
    return cls in own_bases or any(it.__name__ in READY_MADE for it in own_bases)


def _check_expected(instance: Any, name: str, expected: Given) -> None:
    route = routes.find(instance, expected.path)
    present = MISSING if route is None else routes.value_at(instance, route)
    if present is MISSING:
        found = "does not exist"
    elif _is_expected(instance, present, expected):
        _refuse_bare_none(expected, present)
        return
    elif route and _ends_at_default(instance, route):
        found = "still has the default of its class, which a search with fields shows"
    else:
        found = f"is {stable_text(present)}"
    place = f"{expected.path.text!r} of {title_of(type(instance), name)}"
    message = f"{place} {found}, but the edit expects {stable_text(expected.value)}"
    types = type(present), type(expected.value)
    if present is not MISSING and not expected.is_text and types[0] is not types[1]:
        message += f". Their types are {types[0].__name__} and {types[1].__name__}"
    raise ConflictError(message)


def _is_expected(instance: Any, present: Any, expected: Given) -> bool:
    if not expected.is_text:
        return bool(present == expected.value)
    try:
        return bool(present == typed_texts.convert(expected.value, present, _globals_of(instance)))
    except MismatchError:
        return False


def _refuse_bare_none(given: Given, present: Any) -> None:
    """Refuse the word `None` for a text. The console means no value by it, and a script a text."""
    if given.is_text and type(present) is str and typed_texts.spells_none(given.value):
        path = given.path.text
        raise ValueError(
            f"{path!r} is a text, so {given.value.strip()} has two meanings: write {path}:=null "
            f"for no value, or {path}:='{json.dumps(given.value):.100}' for the text"
        )


def _ends_at_default(instance: Any, route: list[Step]) -> bool:
    return routes.is_default(routes.value_at(instance, route[:-1]), route[-1])


def _globals_of(instance: Any) -> dict[str, Any]:
    return getattr(sys.modules.get(type(instance).__module__), "__dict__", {})


def _route(instance: Any, name: str, path: EditPath) -> list[Step]:
    route = routes.find(instance, path)
    if route is None:
        raise LookupError(
            f"{title_of(type(instance), name)} has no stored value at {path.text!r}. A path names "
            "existing attributes, keys and indexes, as in seats.0.row. A key with a dot needs "
            "quotes, as in users.'ann@example.org'"
        )
    return route


def _assignment(
    instance: Any, name: str, given: Given, request: Request, *, has_stand_ins: bool
) -> _Change:
    path = given.path
    route = _route(instance, name, path)
    old = routes.value_at(instance, route)
    if _stays(type(old)):
        advice = ": edit or delete its items" if type(old) is SortedDict else ""
        raise TypeError(
            f"{path.text!r} is a {type(old).__name__}, which an edit can't replace{advice}"
        )
    _refuse_bare_none(given, old)
    declared = None
    if old is None and route[-1].is_attribute:
        declared = conversion.declared_type(routes.value_at(instance, route[:-1]), route[-1].key)
    new = given.value
    try:
        if given.is_text:
            names = _globals_of(instance)
            new = typed_texts.convert(
                new, old, names, change_type=request.changes_types, declared=declared
            )
        elif declared is not None:
            new = fit_value(new, declared, f"the path {path.text!r}") if has_stand_ins else new
            if not (issubclass(type(new), declared) or request.changes_types):
                new = conversion.exact(new, conversion.Model.of_type(declared))
        else:
            new = fit_value(new, type(old), f"the path {path.text!r}") if has_stand_ins else new
            has_same_type = type(new) is type(old) and type(new) in IMMUTABLE
            if not (has_same_type or request.changes_types):
                new = conversion.exact(new, conversion.Model([old]))
    except MismatchError as error:
        keys, reason = error.flaws[0]
        inside = "".join(f"[{stable_text(it)}]" for it in keys)
        message = f"{path.text!r}{inside}: {reason}"
        if given.is_text:
            raise ValueError(message) from None
        raise TypeError(f"{message}. To store another type, pass change_types=True") from None
    # Only the gateway and the command ask for the values, and their inputs may be typed by hand.
    if request.shows_values and not given.is_text:
        try:
            new = omitted.completed(new, conversion.Model([old]))
        except MismatchError as error:
            raise ValueError(f"{path.text!r}: {error.flaws[0][1]}") from None
    return _Change(path, route, old, new, _ends_at_default(instance, route))


def _deletion(instance: Any, name: str, path: EditPath) -> _Change:
    route = _route(instance, name, path)
    *_, holder, old = routes.values_on(instance, route)
    if route[-1].is_attribute or issubclass(type(holder), tuple):
        raise TypeError(
            f"{path.text!r} is no item of a list, a dict or a SortedDict, so an edit can't delete "
            "it: give it another value, such as None"
        )
    return _Change(path, route, old, MISSING)


def _apply(
    instance: Any,
    changes: Changes,
    trial: Trial,
    assignments: list[_Change],
    deletions: list[_Change],
) -> None:
    hooked = trial.begin({it.path.text: it.route for it in assignments})
    for change in assignments:
        changes.replace(instance, change.route, change.new)
    trial.check(hooked, are_deleted=False)
    if deletions:
        hooked = trial.begin({it.path.text: it.route for it in deletions})
        later = changes.delete(instance, [it.route for it in deletions])
        of_holders = {it.path.text: route for it, route in zip(deletions, later, strict=True)}
        trial.check({path: of_holders[path] for path in hooked}, are_deleted=True)


def _check_independent(instance: Any, wanted: list[_Change]) -> None:
    """Refuse a path that ends on another one, which a shared value can hide."""
    places = [routes.places_on(instance, it.route) for it in wanted]
    ends = {each[-1]: change for change, each in zip(wanted, places, strict=True)}
    for change, each in zip(wanted, places, strict=True):
        for place in each:
            if (other := ends.get(place, change)) is not change:
                both = f"{other.path.text!r} and {change.path.text!r}"
                raise ValueError(f"an edit can't change both {both}, which share a value")


def _check_nothing_is_dropped(instance: Any, removed: Any, title: str) -> None:
    """Refuse to drop a stored `SortedDict` or a lock that is inside of a removed value."""
    for part in sharing.reachable(removed, instance, with_caches=True):
        # A read may have put an empty `SortedDict` into a cache, on only one replica.
        is_unused = type(part) is SortedDict and number_of(part) is None and not part
        if is_unused or not _stays(type(part)):
            continue
        if not any(it is part for it in sharing.reachable(instance, with_caches=True)):
            raise TypeError(
                f"{title} contains a {type(part).__name__}, which would be lost: edit the other "
                "parts of that value, or use a method"
            )


def _shown(change: _Change) -> dict[str, Any]:
    shown: dict[str, Any] = {
        "path": change.path.text,
        "old": _DEFAULT if change.is_over_default else stable_text(change.old),
        "old_type": parts.stored_type(change.old).__name__,
    }
    if change.new is MISSING:
        return shown | {"new": "", "new_type": "", "deleted": True}
    return shown | {"new": stable_text(change.new), "new_type": type(change.new).__name__}


def _noted(instance: Any, change: _Change, *, is_recorded: bool) -> dict[str, Any]:
    """Describe a change for the history. Keys are data, so only a recorded class shows them."""
    deleted = {"deleted": True} if change.new is MISSING else {}
    if not is_recorded:
        names = (
            it.key if it.is_attribute and it.key.isidentifier() else "*" for it in change.route
        )
        return {"path": ".".join(names), **deleted}
    values = {"old": change.old} if deleted else {"old": change.old, "new": change.new}
    involved = [
        *routes.values_on(instance, change.route),
        *sharing.reachable([*values.values()], instance),
    ]
    has_secret = any(map(_is_secret, involved))
    texts = {name: _MASK if has_secret else stable_text(it) for name, it in values.items()}
    if change.is_over_default:
        texts["old"] = _DEFAULT
    return {"path": change.path.text, **deleted, **texts}


def _is_secret(value: Any) -> bool:
    """Return whether a value has a type such as `SecretStr`, or is a stand-in for such a value."""
    if type(value) is Record:
        return SECRET_MARK in vars(value) or value.__concoord_origin__.name.startswith("Secret")
    return is_secret(type(value))
