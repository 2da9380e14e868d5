"""Starts a job from a hosted method."""

from __future__ import annotations

from typing import Any

from concoord._base import rules
from concoord._base.duration import Duration, to_seconds
from concoord._base.ready_made import JOBS
from concoord._concoord import encode
from concoord._host.runtime import origins
from concoord._host.runtime.functions import get, hosted_class
from concoord._jobs.values import encode_for_job

_NOT_GIVEN: Any = object()
"""The default of `per_key`.

Below cluster version 4, it means 1, while None is passed to the queue.
"""


def start_job(
    queue: str,
    task: str,
    /,
    *args: Any,
    id: str | None = None,  # noqa: A002 - the name that users expect
    delay: Duration = 0,
    priority: int = 0,
    key: str | None = None,
    per_key: int | None = _NOT_GIVEN,
    **kwargs: Any,
) -> str:
    """Start a job as part of the running atomic method, and return its id.

    If the method raises, the job was never started. `per_key` is how many jobs of this task with
    this `key` may run at once, if that is not to be the limit of the task. The other options are
    the same as for `Task.start`.
    """
    jobs = get(hosted_class(JOBS, "concoord.start_job"), queue)
    if rules.current.limits_encoding:
        encoded = encode_for_job("the arguments", (args, kwargs))
    else:
        encoded = encode((args, kwargs))
    delay = to_seconds("delay", delay)
    options: dict[str, Any] = {"id": id, "delay": delay, "priority": priority, "key": key}
    if not rules.current.leaves_per_key_to_task:
        options["per_key"] = 1 if per_key is _NOT_GIVEN else per_key
    elif per_key is not _NOT_GIVEN and per_key is not None:
        options["per_key"] = per_key
    if origin := origins.of_job(queue, task, id, encoded):
        options["kwargs"] = {"origin": origin}
    started: str = jobs.start(task, **options, encoded=encoded)
    return started
