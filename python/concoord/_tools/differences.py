"""Helps a test cluster expose classes whose objects differ between replicas, and reports them.

The replicas compare their objects often. One replica is *forgetful*: it caches no objects, and
restarts its worker now and then. It therefore loses any state that a class keeps outside of its
objects, such as a global variable, and then differs from the others.
"""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING

from concoord._host import findings

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

TITLE = "the copies of concoord's objects have differed"
UNSAVED_TITLE = "concoord could not save some objects"

_INTERVAL_SECONDS = 0.25
_FORGETFUL_REPLICA = 1
"""The index of the replica that caches no objects, and restarts its worker now and then.

It is not 0, since replica 0 leads until a test stops it.
"""

_LOGGED = re.compile(
    r"difference at entry \d+(?:, found by \S+)?: (?P<difference>.*)"
    r"|objects diverged from the other replicas at entry \d+, (?P<call>a call of \S+)"
)
_UNSAVED = re.compile(r"the state can't be saved: (.*)")


def options(chosen: Sequence[str], replica_index: int) -> list[str]:
    """Return the options that a replica needs to expose differences, besides `chosen`."""
    added = ["--forgetful"] if replica_index == _FORGETFUL_REPLICA else []
    if not any(str(option).startswith("--compare-every") for option in chosen):
        added += ["--compare-every", f"{_INTERVAL_SECONDS}s"]
    return added


def report(classes: Sequence[str], read_logs: Callable[[], str]) -> None:
    """Wait for one more comparison, and report the differences that the replicas have logged.

    Also report the objects that they could not save.
    """
    if all(name.startswith("concoord.") for name in classes):
        return
    time.sleep(3 * _INTERVAL_SECONDS)
    logs = read_logs()
    found = list(dict.fromkeys(map(_describe, _LOGGED.finditer(logs))))
    # The leader repeats the report of a follower, and adds a sentence about its reads.
    fullest = [it for it in found if not any(other.startswith(f"{it}. ") for other in found)]
    findings.report(TITLE, fullest)
    findings.report(UNSAVED_TITLE, list(dict.fromkeys(_UNSAVED.findall(logs))))


def _describe(match: re.Match[str]) -> str:
    return match["difference"] or f"{match['call']} had another result than at the leader"
