"""Converts the queues of release 2.1, which kept their order in B+ trees of `JobPage` objects.

The upgrade migrates each job, and so builds the index of jobs. Timers of the queue then read that
index, a part at a time: first the running jobs, which hold slots, then the ready ones in their
order. Last they remove the pages. The queue serves calls meanwhile. It leaves a job that becomes
ready to the conversion, unless that has passed its place, so no job overtakes another one.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import concoord
from concoord.exception import RefusedError
from concoord.object._jobsteps import Steps
from concoord.object._jobterms import READY, RUNNING, SIGNAL, SLEEPING, TRUSTED, Place, Step, Wait

if TYPE_CHECKING:
    from concoord.object._joblines import Lines

CONVERTED_MAX = 200
"""One timer handles so many jobs or pages."""


class JobPage:
    """A page of a queue of release 2.1. Only `Jobs` uses it."""

    def __init__(self) -> None:
        """Create an empty page."""
        self.children: list[str] = []

    def __getstate__(self) -> tuple[str, str]:
        """Keep the stored form, without the entries."""
        return "", "\n".join(self.children)

    def __setstate__(self, state: tuple[str, str]) -> None:
        """Read the names of the pages below."""
        self.children = state[1].splitlines()

    def __concoord_removing__(self) -> None:
        """Refuse the removal: nothing would remove the pages below."""
        if self.children:
            raise RefusedError("a page is part of a queue, which will remove it")

    @concoord.internal
    def drain(self) -> list[str]:
        """Remove the page, and return the names of those below it."""
        concoord.remove_self()
        return self.children


class Conversion:
    """How far a queue has come."""

    def __init__(self, *roots: JobPage) -> None:
        """Begin with the roots of its trees."""
        self.states = [RUNNING, READY]
        self.start: tuple[Any, ...] = ()
        """The least order in the first of `states` that has not been read."""
        self.pages = [name for root in roots for name in root.children]

    def will_reach(self, job: Place) -> bool:
        """Return whether the conversion will find this ready job."""
        return RUNNING in self.states or (READY in self.states and job.order >= self.start)

    def advance(self, index: concoord.Index, lines: Lines) -> bool:
        """Do the next part. Return whether more remains."""
        if self.states:
            self._read_jobs(index, lines)
        else:
            names, self.pages = self.pages[-CONVERTED_MAX:], self.pages[:-CONVERTED_MAX]
            for name in names:
                self.pages += concoord.get(JobPage, name).drain()
        return bool(self.states or self.pages)

    def _read_jobs(self, index: concoord.Index, lines: Lines) -> None:
        values = concoord.object_name(), self.states[0]
        rows = concoord.find(index, *values, start=self.start, limit=CONVERTED_MAX, call="place")
        for row in rows:
            job = Place(*row.result)
            (lines.add_ready if job.state == READY else lines.add_running)(job)
            self.start = (*job.order, 0)
        if len(rows) < CONVERTED_MAX:
            self.states, self.start = self.states[1:], ()


def convert_job(job: dict[str, Any]) -> None:
    """Change the attributes of a `StoredJob`, except for its `order`."""
    steps, awaited = Steps(), job["awaited"]
    steps.size, steps.signals = job.pop("size"), list(job["signals"])
    steps.values.update(((SIGNAL, name), it) for name, it in job.pop("signals").items())
    for name in "arguments", "result":
        if (value := job.pop(name)) is not None:
            steps.write_value(name, value)
    if awaited is not None or job["state"] == SLEEPING:
        for timer in job["timers"]:
            concoord.cancel_later(timer)
        job["timers"] = [] if awaited else [concoord.call_at(job["due"], "_wake")]
    for number, (name, old) in enumerate(job["steps"].items()):
        if name == awaited:
            seconds = job["due"] and max(0, job["due"] - time.time())
            steps.write_wait(Wait.of_one(name, old["kind"], seconds), old["started"])
        else:
            step = Step(name, old["kind"], old["result"], number, old["ended"] - old["started"])
            steps.write(step, old["ended"], old["attempt"])
    queue = concoord.object_name().partition("/")[0].replace("%2F", "/").replace("%25", "%")
    job.update(steps=steps, awaited=(awaited,) if awaited else (), queue_name=queue)
    job.update(lane=(TRUSTED, False), losses=0, refusals=0, objection=None)
    job.update(trace=None, warnings=(), parents=())
