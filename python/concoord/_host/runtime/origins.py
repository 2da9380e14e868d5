"""Gives the jobs of a timer the same step keys if it fires again, as it does after a restore.

Random numbers can't do that: they depend on the log entry and on the cluster's secret. Both change.
"""

from __future__ import annotations

import collections
import dataclasses
import hashlib

from concoord._base import rules
from concoord._host.runtime.determinism import entry_index


@dataclasses.dataclass
class Timer:
    """A call of `call_later`, `call_at` or `call_when_lost`."""

    class_name: str
    name: str
    number: int
    entry: int = dataclasses.field(default_factory=entry_index)
    started: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)
    """How often it has started each job."""


timer: Timer | None = None
"""The one that is running."""


def of_job(queue: str, task: str, job_id: str | None, arguments: bytes) -> str | None:
    """Return the origin of a job, if a timer starts it.

    The order of the jobs does not count, since the restored objects may lack later changes.
    """
    if timer is None or timer.entry != entry_index() or not rules.current.repeats_jobs_of_timers:
        return None
    facts = timer.class_name, timer.name, timer.number, queue, task, job_id, arguments
    job = hashlib.sha256(repr(facts).encode()).hexdigest()
    timer.started[job] += 1
    return f"timer {job} {timer.started[job]}"
