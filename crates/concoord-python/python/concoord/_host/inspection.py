"""Shows the state of a hosted object, and what it waits for. Nothing here changes an object.

`clock_start_ms` is the time of day at which the cluster's clock would have been 0.
"""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Any

from concoord._host import state_tree

if TYPE_CHECKING:
    from concoord._host.waits import Timer, Waits

LISTED_MAX = 100
"""So many holders, waiters and timers are listed."""

NAME_CHARS_MAX = 256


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


def waits(own: Waits, clock_start_ms: int) -> dict[str, Any]:
    """Return the fields that the worker adds to a description. The replica names the sessions."""
    parked, timers, owned, *_ = own.__getstate__()
    owners = (it for _, lock in owned.values() for it in lock._concoord_owners())  # noqa: SLF001
    return {
        "parked": len(parked),
        "holders": [
            {"session": session, "since": None}
            for session in dict.fromkeys(itertools.islice(owners, LISTED_MAX))
        ],
        "waiters": [
            {"session": session, "since": None, "method": call.command.command}
            for (session, _), call in itertools.islice(parked.items(), LISTED_MAX)
        ],
        "timers": [_described(timer, clock_start_ms) for timer in timers[:LISTED_MAX]],
        "timer_count": len(timers),
    }


def timers_of(own: Waits) -> list[Timer]:
    """Return the calls of `call_later` in the order in which they are due, without a copy."""
    timers: list[Timer] = own.__getstate__()[1]
    return timers


def _described(timer: Timer, clock_start_ms: int) -> dict[str, Any]:
    method = str.__getitem__(timer.method, slice(NAME_CHARS_MAX))
    due = (clock_start_ms + timer.due) / 1000
    return {"due": due, "method": method.encode(errors="backslashreplace").decode()}
