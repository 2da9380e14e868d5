"""Corrects the counters of a queue whose jobs have vanished without telling it.

An erasure deletes the jobs of its object from automatic backups, and leaves the queue in such a
backup as it is. The restored queue then counts more jobs than its index has.
"""

from __future__ import annotations

from typing import Any

import concoord
from concoord.object._joblines import count
from concoord.object._jobterms import RUNNING, STATES, Place

Counters = dict[str, dict[str, int]]
"""For each task, the number of its jobs in each state."""

CHECKED_MAX = 1000
"""The check passes over a state with so many jobs, because each worker that starts pays for it."""

RUNNING_CHECKED_MAX = 100_000
"""Missing jobs that count as running hold up others. So these get the limit of `concoord.count`."""

READ_MAX = 200
"""One timer of a `Recount` reads so many jobs."""


def wrong_state(index: concoord.Index, counters: Counters) -> str | None:
    """Return a state for which the current queue counts more jobs than exist."""
    for state in STATES:
        total = sum(it.get(state, 0) for it in counters.values())
        limit = RUNNING_CHECKED_MAX if state == RUNNING else CHECKED_MAX
        if 0 < total < limit and concoord.count(index, concoord.object_name(), state) < total:
            return state
    return None


class Recount:
    """Counts the jobs of one state anew, a part at a time. The queue serves calls meanwhile."""

    def __init__(self, state: str) -> None:
        """Begin before the first job."""
        self.state = state
        self.found: Counters = {}
        self.cursor: str | None = None
        self.last: tuple[Any, ...] = ()
        """The order and the id of the last job that was read. The index sorts jobs by these."""

    def follow(self, job: Place, change: int) -> None:
        """Note that a job enters or leaves a state, unless a later part will show that."""
        if job.state == self.state and (job.order, job.id) <= self.last:
            count(self.found, job.task, job.state, change)

    def advance(self, index: concoord.Index, counters: Counters) -> bool:
        """Read the next part, and return whether more remains. If not, correct `counters`."""
        values = concoord.object_name(), self.state
        rows = concoord.find(index, *values, after=self.cursor, limit=READ_MAX, call="place")
        for row in rows:
            job = Place(*row.result)
            count(self.found, job.task, job.state, 1)
            self.cursor, self.last = row.cursor, (job.order, job.id)
        if len(rows) == READ_MAX:
            return True
        for task, counts in list(counters.items()):
            right = self.found.get(task, {}).get(self.state, 0)
            count(counters, task, self.state, right - counts.get(self.state, 0))
        return False
