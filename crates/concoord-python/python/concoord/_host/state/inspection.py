"""Shows the state of a hosted object, and what it waits for. Nothing here changes an object.

`clock_start_ms` is the time of day at which the cluster's clock would have been 0.
"""

from __future__ import annotations

import itertools
import math
import sys
from typing import TYPE_CHECKING, Any

from concoord._host import waits as _waits
from concoord._host.state import state_tree

if TYPE_CHECKING:
    from concoord._host.waits import Timer, Waits

LISTED_MAX = 100
"""So many holders, waiters and timers are listed."""

HELD_MAX = 50
"""So many objects with holders are in one page."""

NAME_CHARS_MAX = 256

HOLDERS_HOOK = "__concoord_holders__"
"""The method that tells which sessions hold its object, and since when. It only reads."""


def state(
    instance: Any, timers: list[Timer], clock_start_ms: int, path: list[str | int], offset: int
) -> state_tree.Node:
    """Return a node of the state. The first timers are part of it, with their arguments."""
    calls = [
        {**_described(timer, clock_start_ms), "args": timer.args, "kwargs": timer.kwargs}
        for timer in timers[:LISTED_MAX]
    ]
    node = state_tree.show(instance, {"<timers>": calls} if calls else {}, path, offset)
    if node is None:
        message = "the state has nothing at this path"
        raise LookupError(message)
    return node


def waits(own: Waits, clock_start_ms: int, declared: dict[int, float]) -> dict[str, Any]:
    """Return the fields that the worker adds to a description. The replica names the sessions.

    `declared` has the holders that the object itself reports.
    """
    parked, timers, owned, *_ = own.__getstate__()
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


def declared_holders(instance: Any, name: str) -> dict[int, float]:
    """Return the sessions that `HOLDERS_HOOK` names, the earliest first, each with its time."""
    if not hasattr(type(instance), HOLDERS_HOOK):
        return {}
    try:
        with _waits.separate(name):
            _waits.current().key = None  # so it has neither timers nor `log_time`
            found = {
                int(it): float(since) for it, since in getattr(instance, HOLDERS_HOOK)().items()
            }
    except Exception as error:
        # One class must not keep operators from listing the holders of the others.
        hook = f"{type(instance).__name__}.{HOLDERS_HOOK}"
        sys.stderr.write(f"WARNING: {hook} must return a dict of sessions and times: {error!r}\n")
        return {}
    return dict(sorted(found.items(), key=lambda item: item[1]))


def timers_of(own: Waits) -> list[Timer]:
    """Return the calls of `call_later` and then of `call_at`, each in order, without a copy."""
    timers: list[Timer] = own.__getstate__()[1]
    return timers


def _described(timer: Timer, clock_start_ms: int) -> dict[str, Any]:
    method = str.__getitem__(timer.method, slice(NAME_CHARS_MAX))
    start_ms = clock_start_ms if timer.due < _waits.WALL_CLOCK else -_waits.WALL_CLOCK
    due = (start_ms + timer.due) / 1000
    return {"due": due, "method": method.encode(errors="backslashreplace").decode()}
