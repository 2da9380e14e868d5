"""The order in which workers get the ready jobs of a queue.

A job that may begin stands in a *line*. A task has one for each `Lane`, and a worker reads only the
lines that it may serve. A job with a key first needs one of the key's *slots*, and keeps that while
it is ready or running. So no call reads a job that it can't use, however many are held back.

A job that was started without `per_key` has the limit of its task, which only workers know. So the
first such job of a key gets a slot, and its worker says how many more there are.

Adding or removing a job twice does no harm. The conversion of an old queue relies on that.
"""

from __future__ import annotations

from typing import Any

import concoord
from concoord.object._jobterms import APART, COUNT_MAX, SUSPECT, TRUSTED, Lane, Place

LAST = b""
"""In a key, this sorts after all numbers and texts."""

NEW_SLOTS_MAX = 2
"""A job that begins passes on at most this many slots, so that no `take` changes too many items."""


class Lines:
    """A part of `Jobs`."""

    def __init__(self) -> None:
        """Begin without jobs."""
        self.entries = concoord.SortedDict[tuple[Any, ...], tuple[Any, ...]]()
        """The fields of a `Place`, or a limit, under the keys that the functions below return."""
        self.lengths: dict[str, dict[Lane, int]] = {}
        self.suspects = 0
        """How many running jobs are not trusted."""

    def add_ready(self, job: Place) -> None:
        """Put a job into its line, or let it wait for a slot."""
        if self.has_slot(job):
            self._line_up(job)
        else:
            self.entries[_blocked(job)] = tuple(job)
            self._fill_slots(job)

    def remove_ready(self, job: Place) -> None:
        """Undo `add_ready`, but leave the job its slot."""
        if self._discard(_in_line(job)):
            count(self.lengths, job.task, job.lane, -1)
        elif job.key is not None:
            self._discard(_blocked(job))

    def add_running(self, job: Place) -> None:
        """Note that a worker has a job."""
        if not self.has_slot(job):
            self.entries[_slot(job)] = tuple(job)
        if job.lane[0] != TRUSTED and _suspect(job) not in self.entries:
            self.entries[_suspect(job)] = tuple(job)
            self.suspects += 1

    def remove_running(self, job: Place) -> None:
        """Undo `add_running`, but leave the job its slot."""
        if job.lane[0] != TRUSTED:
            self.suspects -= self._discard(_suspect(job))

    def free_slot(self, job: Place) -> None:
        """Pass the slot of a job on."""
        if job.key is not None:
            self._discard(_slot(job))
            self._fill_slots(job)
            if _limit(job) in self.entries and not self.holders(job, 1):
                del self.entries[_limit(job)]

    def set_limit(self, job: Place, per_key: int) -> bool:
        """Note the limit of the task of a job that has begun. Return whether others may begin."""
        if per_key == 1:
            self._discard(_limit(job))
            return False
        self.entries[_limit(job)] = (per_key,)
        self._fill_slots(job, NEW_SLOTS_MAX)
        return True

    def has_slot(self, job: Place) -> bool:
        """Return whether the key of a job lets it run."""
        return job.key is None or _slot(job) in self.entries

    def holders(self, job: Place, limit: int) -> list[Place]:
        """Return the jobs that have the slots of a job's key."""
        return self._scan(("slot", job.task, job.key), limit)

    def first(self, task: str, lanes: list[Lane], limit: int) -> list[Place]:
        """Return the first jobs of these lines together."""
        jobs = [job for lane in lanes for job in self._scan(("line", task, *lane), limit)]
        return sorted(jobs, key=lambda it: it.order)[:limit]

    def admits(self, worker: str, lane: Lane) -> bool:
        """Return whether a worker may take a job of this lane, beside those that it has."""
        trust, _ = lane
        if trust == TRUSTED or not self.suspects:
            return True
        return not self._scan(("suspect", worker, *([APART] if trust == SUSPECT else [])), 1)

    def _line_up(self, job: Place) -> None:
        before = len(self.entries)
        self.entries[_in_line(job)] = tuple(job)
        count(self.lengths, job.task, job.lane, len(self.entries) - before)

    def _fill_slots(self, of: Place, most: int = COUNT_MAX) -> None:
        """Give the free slots of a key to its first jobs. Their limits may differ."""
        slots = "slot", of.task, of.key
        for _ in range(most):
            if not (blocked := self._scan(("blocked", of.task, of.key), 1)):
                return
            (job,) = blocked
            limit = job.per_key
            if job.has_limit_of_task:
                (limit,) = self.entries.get(_limit(job), (1,))
            if len(self.entries.keys(start=slots, stop=(*slots, LAST))) >= limit:
                return
            self.entries[_slot(job)] = self.entries.pop(_blocked(job))
            self._line_up(job)

    def _scan(self, prefix: tuple[Any, ...], limit: int) -> list[Place]:
        found = self.entries.values(start=prefix, stop=(*prefix, LAST), limit=limit)
        return [Place(*it) for it in found]

    def _discard(self, key: tuple[Any, ...]) -> bool:
        try:
            del self.entries[key]
        except KeyError:
            return False
        return True


def _in_line(job: Place) -> tuple[Any, ...]:
    return "line", job.task, *job.lane, *job.order[1:]


def _blocked(job: Place) -> tuple[Any, ...]:
    return "blocked", job.task, job.key, *job.order[1:]


def _slot(job: Place) -> tuple[Any, ...]:
    return "slot", job.task, job.key, job.id


def _limit(job: Place) -> tuple[Any, ...]:
    return "limit", job.task, job.key


def _suspect(job: Place) -> tuple[Any, ...]:
    return "suspect", job.order[0], job.lane[0], job.id


def count(table: dict[str, dict[Any, int]], task: str, column: Any, change: int) -> None:
    """Change a number in a table that has no zeros."""
    counts = table.setdefault(task, {})
    counts[column] = counts.get(column, 0) + change
    if not counts[column]:
        del counts[column]
    if not counts:
        del table[task]
