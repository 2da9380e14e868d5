"""Shows the state of a hosted object, and what it waits for. Nothing here changes an object.

`clock_start_ms` is the time of day at which the cluster's clock would have been 0.
"""

from __future__ import annotations

import itertools
import math
import sys
from typing import TYPE_CHECKING, Any

from concoord._host import waits as _waits
from concoord._host.runtime.scope import UNCHANGEABLE, Separate
from concoord._host.state import state_tree

if TYPE_CHECKING:
    from concoord._concoord import Contents
    from concoord._host.waits import Timer

LISTED_MAX = 100
"""At most this many holders, waiters and timers are listed."""

NAME_CHARS_MAX = 256

HOLDERS_HOOK = "__concoord_holders__"
"""The method that tells which sessions hold its object, and since when. It only reads."""


def state(
    contents: Contents, clock_start_ms: int, path: list[str | int], offset: int
) -> state_tree.Node:
    """Return a node of the state. The first timers are part of it, with their arguments."""
    timers = contents.waits.pending if contents.waits else []
    calls = [
        {**_described(timer, clock_start_ms), "args": timer.args, "kwargs": timer.kwargs}
        for timer in timers[:LISTED_MAX]
    ]
    node = state_tree.show(contents.instance, {"<timers>": calls} if calls else {}, path, offset)
    if node is None:
        message = "the state has nothing at this path: it has stored values, but no class defaults"
        raise LookupError(message)
    return node


def waits(contents: Contents, name: str, clock_start_ms: int) -> dict[str, Any]:
    """Return the fields that the worker adds to a description. The replica names the sessions."""
    declared = _declared_holders(contents.instance, name)
    own = contents.waits or _waits.ObjectWaits()
    parked, timers, owned = own.parked, own.pending, own.owned
    owners = (it for _, lock in owned.values() for it in lock._concoord_owners())  # noqa: SLF001
    since = dict.fromkeys(itertools.islice(owners, LISTED_MAX))
    noted = (it for _, lock in owned.values() for it in vars(lock).get(_waits.SINCE, {}).items())
    for client, time_ms in itertools.islice(noted, LISTED_MAX):
        since[client.session] = min(time_ms / 1000, since.get(client.session) or math.inf)
    holders = [*{**since, **declared}.items()]
    return {
        "parked": len(parked),
        "holders": [{"session": it, "since": time} for it, time in holders[:LISTED_MAX]],
        "waiters": [
            {
                "session": session,
                "since": call.since_ms and call.since_ms / 1000,
                "method": call.command.command,
            }
            for (session, _), call in itertools.islice(parked.items(), LISTED_MAX)
        ],
        "timers": [_described(timer, clock_start_ms) for timer in timers[:LISTED_MAX]],
        "timer_count": len(timers),
    }


def held(contents: Contents, class_name: str, name: str) -> dict[str, Any] | None:
    """Return the row for an object in the list of held objects, or `None` without holders."""
    shown = waits(contents, name, 0)
    line = {"class": class_name, "name": name, "waiting": shown["parked"]}
    return line | {it: shown[it] for it in ("holders", "waiters")} if shown["holders"] else None


def _declared_holders(instance: Any, name: str) -> dict[int, float]:
    """Return the sessions that `HOLDERS_HOOK` names, the earliest first, each with its time."""
    if not hasattr(type(instance), HOLDERS_HOOK):
        return {}
    try:
        with Separate(name, UNCHANGEABLE):
            found = {
                int(it): float(since) for it, since in getattr(instance, HOLDERS_HOOK)().items()
            }
    except Exception as error:
        # One class must not keep operators from listing the holders of the others.
        hook = f"{type(instance).__name__}.{HOLDERS_HOOK}"
        reason = type(error).__name__
        sys.stderr.write(f"WARNING: {hook} must return a dict of sessions and times: {reason}\n")
        return {}
    return dict(sorted(found.items(), key=lambda item: item[1]))


def _described(timer: Timer, clock_start_ms: int) -> dict[str, Any]:
    method = str.__getitem__(timer.method, slice(NAME_CHARS_MAX))
    start_ms = clock_start_ms if timer.due < _waits.WALL_CLOCK else -_waits.WALL_CLOCK
    due = (start_ms + timer.due) / 1000
    return {"due": due, "method": method.encode(errors="backslashreplace").decode()}
