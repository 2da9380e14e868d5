"""Links a job to its *starter*: the object whose method has called `concoord.start_job`.

A job names the class of its starter as a text, so that no job keeps an upgrade from removing that
class. A note of the code tells which classes have had other names.
"""

from __future__ import annotations

import hashlib
import inspect
from typing import NamedTuple

from concoord._base import code_notes
from concoord._host.runtime import scope, timers
from concoord._host.runtime.functions import hosted_class, running_for

_renamed: dict[str, str] = {}
"""The present name of each hosted class that was renamed, by its former names."""


class CleanUp(NamedTuple):
    """The method that `on_failure` names. A job stores these fields as a plain tuple."""

    class_name: str
    name: str
    method: str


def install(sources: dict[str, bytes]) -> None:
    """Learn the former names of the classes from the code that is being loaded."""
    global _renamed
    _renamed = code_notes.read(sources, code_notes.RENAMED_CLASSES)


def current_key() -> str:
    """Return the value by which an index finds the jobs of the current object."""
    return _key(scope.current.class_name, scope.current.name)


def keys(class_name: str, name: str) -> list[str]:
    """Return each value that `current_key` may have returned for an object."""
    former = sorted(old for old, new in _renamed.items() if new == class_name)
    return [_key(it, name) for it in (class_name, *former)]


def current_clean_up(method: object) -> CleanUp:
    """Describe a method of the current object, or raise an error if no job could call it."""
    if not isinstance(method, str):
        raise TypeError("on_failure needs the name of a method, as a str")
    class_name = scope.current.class_name
    _takes_id(hosted_class(class_name, "concoord.start_job"), method)
    return CleanUp(class_name, scope.current.name, method)


def clean_up(fields: tuple[str, str, str], job: str) -> None:
    """Set a timer in the starter that calls its method, unless that object no longer exists.

    Raise an error if an upgrade has removed the method, or has given it further parameters.
    """
    class_name, name, method = present(fields)
    running = running_for("concoord.start_job")
    if (cls := running.hosted_class(class_name)) is None:
        return

    def add_timer() -> None:
        timers.add_timer(running.clock_ms, method, (job,) if _takes_id(cls, method) else (), {})

    running.enter(cls, name, add_timer)


def present(fields: tuple[str, str, str]) -> CleanUp:
    """Return the stored fields of a `CleanUp`, with the present name of its class."""
    return CleanUp(_renamed.get(fields[0], fields[0]), *fields[1:])


def erase_self() -> None:
    """Do `concoord.remove_self`, and erase the history and the events of the object, too."""
    running_for("concoord.remove_self").erase_self()


def _takes_id(cls: type, method: str) -> bool:
    """Return whether a method takes the id of a job. Raise an error if no job could call it."""
    if not inspect.isfunction(function := getattr(cls, method, None)):
        raise AttributeError(f"{cls.__name__} has no method {method!r:.200}")
    is_static = isinstance(inspect.getattr_static(cls, method), staticmethod)
    for takes_id in True, False:
        try:
            inspect.signature(function).bind(*[None] * (takes_id + (not is_static)))
        except TypeError:
            continue
        return takes_id
    raise TypeError(f"on_failure passes only the id of the job, but {method!r} needs more")


def _key(class_name: str, name: str) -> str:
    return hashlib.sha256(f"{class_name}/{name}".encode()).hexdigest()[:32]
