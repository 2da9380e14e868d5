"""Converts the objects of `Jobs`, `Schedule` and `RateLimiter` that earlier releases have stored.

Each `migrate_` function takes an object of any release directly to the present form, and leaves a
present one unchanged. Stored timers stay, so a class must keep the methods that they name.

A cluster stores each module that its ready-made classes import when they are loaded. This module
imports the parts of `Jobs` only inside functions, so a cluster with only `RateLimiter` stores none
of them. It imports no hosted class, since those import this module.
"""

# ruff: noqa: SLF001 - these functions are parts of the classes

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import concoord

if TYPE_CHECKING:
    from concoord.object._joblines import Lines
    from concoord.object._jobterms import Place

CONVERTED_MAX = 200
"""One timer of a `Conversion` handles so many jobs or pages."""


def call_when_lost(session: int) -> int | None:
    """Let the end of a session call `_lost`. Return None at cluster version 1, which can't do that.

    A restore migrates a backup of release 2.0 before it raises the version. Until then,
    `__concoord_lost__` reports the ends of sessions.
    """
    try:
        return concoord.call_when_lost(session, "_lost", session)
    except RuntimeError:
        return None


def migrate_limiter(limiter: Any, basis: tuple[int, int]) -> None:
    """Give this basis to the keys that release 2.0 has stored, and watch its waiters."""
    bases = getattr(limiter, "bases", {})
    limiter.bases = {key: bases.get(key, basis) for key in limiter.tats}
    limiter._watch_sessions()


def migrate_schedule(schedule: Any, new: object, span_class: type) -> None:
    """Add the attributes of `new` that releases 2.0 to 2.2 lack, and watch the sessions of 2.0."""
    vars(schedule).update({**vars(new), **vars(schedule)})
    if schedule.rule is not None and schedule.new_rule_due_ms and not schedule.backlog:
        schedule.backlog = [span_class(schedule.rule, None, schedule.due_ms, schedule.due_ms)]
    schedule._note_first_task()
    schedule._watch_sessions()


def migrate_queue(queue: Any) -> None:
    """Convert the calls of `take` that wait, and begin the `Conversion` of a queue of 2.1."""
    from concoord.object._joblines import Lines

    old = vars(queue)
    for call, (timer, taker) in old["takers"].items():
        # Release 2.1 has stored only the limits. Releases 2.2 to 2.4 have a flag after the name.
        worker, limits = ("", taker) if isinstance(taker, dict) else (taker[0], taker[-1])
        queue.takers[call] = timer, (worker, limits)
    if old.pop("insertions", None) is not None:
        queue.is_paused, queue.lines, queue.staff = False, Lines(), concoord.SortedDict()
        queue.conversion = Conversion(old.pop("active"), old.pop("resting"))
        concoord.call_later(0, "_convert")


def migrate_job(stored: Any) -> None:
    """Convert a job of release 2.1, which has kept its values and steps in attributes."""
    from concoord.object._jobsteps import Steps
    from concoord.object._jobterms import SIGNAL, SLEEPING, TRUSTED, Step, Wait

    job = vars(stored)
    if "queue_name" in job:
        return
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
    stored.order = stored._order()


class Conversion:
    """Builds the `Lines` of a queue of release 2.1, which kept its order in trees of `JobPage`.

    The upgrade migrates each job, and so builds the index of jobs. Timers of the queue then read
    that index, a part at a time: first the running jobs, which hold slots, then the ready ones in
    their order. Last they remove the pages. The queue serves calls meanwhile. It leaves a job that
    becomes ready to the conversion, unless that has passed its place, so no job overtakes another.

    A queue also builds its lines anew in this way when some of its jobs have vanished.
    """

    def __init__(self, *roots: Any) -> None:
        """Begin with the roots of the trees."""
        self.states = ["running", "ready"]
        self.start: tuple[Any, ...] = ()
        """The least order in the first of `states` that has not been read."""
        self.pages = [name for root in roots for name in root.children]

    def will_reach(self, job: Place) -> bool:
        """Return whether the conversion will find this ready job."""
        return "running" in self.states or ("ready" in self.states and job.order >= self.start)

    def advance(self, index: concoord.Index, lines: Lines, page_class: type[Any]) -> bool:
        """Do the next part. Return whether more remains."""
        if self.states:
            self._read_jobs(index, lines)
        else:
            names, self.pages = self.pages[-CONVERTED_MAX:], self.pages[:-CONVERTED_MAX]
            for name in names:
                self.pages += concoord.get(page_class, name).drain()
        return bool(self.states or self.pages)

    def _read_jobs(self, index: concoord.Index, lines: Lines) -> None:
        from concoord.object._jobterms import Place

        values = concoord.object_name(), self.states[0]
        rows = concoord.find(index, *values, start=self.start, limit=CONVERTED_MAX, call="place")
        for row in rows:
            job = Place(*row.result)
            (lines.add_ready if job.state == "ready" else lines.add_running)(job)
            self.start = (*job.order, 0)
        if len(rows) < CONVERTED_MAX:
            self.states, self.start = self.states[1:], ()
