"""Handles the paths of `fields` that lead to no stored attribute or key.

A row lacks a path only if its object has no such value. A value that the object has is given, or
the search raises. So does a search whose first attribute no object of the class can have.
"""

from __future__ import annotations

import collections
import functools
from typing import TYPE_CHECKING, Any

from concoord._base.facets import Kind, declared, kind_of
from concoord._base.paths import MISSING, Path, Step, storage_of
from concoord._base.search import PAGE_ROWS_MAX
from concoord._host.runtime import class_defaults, possible_attributes
from concoord._host.runtime.functions import Reference
from concoord._host.runtime.sorted_dict import END, SortedDict
from concoord._values import caller_warnings
from concoord._values.kinds import is_model
from concoord.exception import AccessDeniedError

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._concoord import ClassObjects

SCANNED_MAX = 10_000
"""The most objects in which a client's search looks for an attribute that the code lacks."""

SCANNED_PAGES_MAX = 16
"""A limit for the same scan if the objects are large."""

_POSSIBLE = "possible"
"""The key in the row of a scan whose object may have the path."""


def default_of(cls: type, name: str, *, hides_defaults: bool) -> Any:
    """Return a value of the class body, unless the client's token may see only stored values."""
    if hides_defaults:
        raise AccessDeniedError(
            f"an object has only its class's default for {cls.__name__}.{name}, which needs a "
            "token with --attributes for the class"
        )
    return declared(cls, name)


def part_of(holder: Any, step: Step, path: Path, *, hides_defaults: bool) -> Any:
    """Return the part of a value that a step names, or `MISSING` if there is no such part."""
    cls: Any = type(holder)
    storage = storage_of(cls)
    stored = storage.read(holder, step)
    if storage.is_open and stored is not MISSING:
        return stored
    for base in list, tuple, collections.deque:
        if storage.is_open and issubclass(cls, base) and step.number is not None:
            has_item = -base.__len__(holder) <= step.number < base.__len__(holder)
            return base.__getitem__(holder, step.number) if has_item else MISSING
    if storage.is_open and step.name in class_defaults.names_of(cls):
        return default_of(cls, step.name, hides_defaults=hides_defaults)
    kind = kind_of(cls, step.name)
    is_computed = kind is Kind.PROPERTY or (kind is Kind.SLOT and not storage.is_open)
    if is_computed or stored is not MISSING or issubclass(cls, (SortedDict, Reference)):
        raise TypeError(
            f"fields can't read {path.text!r}, because {step.name!r} is no stored part of a "
            f"{cls.__name__} in this object: shorten the path, or use a read-only method"
        )
    return MISSING


def check_possible(objects: ClassObjects, cls: type, name: str, *, is_for_client: bool) -> None:
    """Raise `LookupError` if no object of a class has an attribute, and its code sets none."""
    if possible_attributes.is_possible(cls, name):
        return
    is_stored = _scan(objects, functools.partial(_only, name), is_for_client=is_for_client)
    if is_stored is None:
        caller_warnings.add(
            f"fields names the attribute {name!r:.100}, which the code of {cls.__name__} never sets"
        )
    elif not is_stored:
        raise LookupError(
            f"no object of {cls.__name__} has the attribute {name!r:.100}, and the code of that "
            "class never sets it: correct the path in fields"
        )


def check_later_names(
    objects: ClassObjects, cls: type, path: Path, page: list[str], *, is_for_client: bool
) -> None:
    """Warn if a path ends early at values of a page, and no object is likely to have it.

    This is no error, since a method may store any value that a caller passes.
    """
    examine = functools.partial(_dead_end, cls, path)
    ends: list[dict[str, Any]] = []
    while len(ends) < len(page):
        ends += objects.read(page[len(ends) :], lambda found: list(map(examine, found)))
    if not any(ends) or any(_POSSIBLE in it for it in ends):
        return
    if not _scan(objects, examine, is_for_client=is_for_client):
        reason = next(filter(None, ends))["reason"]
        caller_warnings.add(f"fields names the path {path.text!r:.200}, but {reason}")


def _scan(
    objects: ClassObjects, examine: Callable[[Any], dict[str, Any]], *, is_for_client: bool
) -> bool | None:
    """Return whether the row of any object has `_POSSIBLE`, or `None` if there are too many."""
    # The size of a page depends on the cache, so it must not decide the result of a method.
    count_max = SCANNED_MAX if is_for_client else PAGE_ROWS_MAX
    pages_max = SCANNED_PAGES_MAX if is_for_client else count_max
    if objects.total() > count_max:
        return None
    unread = objects.names(b"", END, is_reverse=False, offset=0, count=count_max)
    is_found = False
    for _ in range(pages_max):
        if not unread or (is_found and is_for_client):
            break
        found = objects.read(unread, lambda page: list(map(examine, page)))
        is_found |= any(_POSSIBLE in it for it in found)
        del unread[: len(found)]
    return is_found or (None if unread else False)


def _only(name: str, instance: Any) -> dict[str, Any]:
    """Return the row of a scan for an attribute, which earlier code may have set."""
    is_stored = storage_of(type(instance)).read(instance, Step(name)) is not MISSING
    return {_POSSIBLE: True} if is_stored else {}


def _dead_end(cls: type, path: Path, instance: Any) -> dict[str, Any]:
    """Return the row of a scan for a path. It is empty if the path meets `None` or no attribute."""
    first, *later = path.steps
    value = storage_of(cls).read(instance, first)
    if value is MISSING and first.name in class_defaults.names_of(cls):
        value = declared(cls, first.name)
    for step in later:
        if value is MISSING or value is None:
            return {}
        holder = value
        try:
            value = part_of(holder, step, path, hides_defaults=True)
        except (TypeError, AccessDeniedError):
            break
        if value is MISSING:
            if _may_get(cls, type(holder), step):
                break
            return {"reason": f"a value of type {type(holder).__name__} has no {step.name!r:.100}"}
    return {_POSSIBLE: True}


def _may_get(hosted: type, cls: type, step: Step) -> bool:
    """Return whether a value of this class, or another one in its place, may get a part."""
    storage = storage_of(cls)
    is_item = step.number is not None and issubclass(cls, (list, tuple, collections.deque))
    if is_item or storage.is_dict or step.name in storage.slots:
        return True
    if possible_attributes.is_mentioned(hosted, step.name):
        return True
    if not cls.__dictoffset__:
        return False
    is_record = is_model(cls) or any(
        declared(cls, it) is not MISSING for it in ("__dataclass_fields__", "__attrs_attrs__")
    )
    return not is_record or any(
        possible_attributes.is_possible(it, step.name) for it in (cls, hosted)
    )
