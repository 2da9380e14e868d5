"""Identifies the jobs that a timer starts, so that they keep their step keys after a restore.

After a restore from a backup, a timer may fire a second time and start its jobs again. Their steps
must get the same idempotency keys (`job.step_key`) as before. So the keys are derived from the
job's *origin*, a string that identifies the timer and the job. Random numbers would not work,
because they depend on the log entry and on the cluster's secret, and a restore changes both.
"""

from __future__ import annotations

import collections
import dataclasses
import hashlib

from concoord._base import rules
from concoord._host.runtime.determinism import entry_index


@dataclasses.dataclass
class Timer:
    """A timer that is firing. It was set by `call_later`, `call_at` or `call_when_lost`."""

    class_name: str
    name: str
    number: int
    entry: int = dataclasses.field(default_factory=entry_index)
    started: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)
    """How often this timer has started each job, keyed by a digest of the job."""


timer: Timer | None = None
"""The timer whose method is running, or `None` during any other kind of call."""


def of_job(queue: str, task: str, job_id: str | None, arguments: bytes) -> str | None:
    """Return a string that identifies a job and the timer that starts it, or `None` if none does.

    The string does not depend on which other jobs the timer has started before. After a restore,
    the objects may lack recent changes, so the timer may start a different set of jobs.
    """
    if timer is None or timer.entry != entry_index() or not rules.current.repeats_jobs_of_timers:
        return None
    facts = timer.class_name, timer.name, timer.number, queue, task, job_id, arguments
    job = hashlib.sha256(repr(facts).encode()).hexdigest()
    timer.started[job] += 1
    return f"timer {job} {timer.started[job]}"
