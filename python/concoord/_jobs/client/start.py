"""Starts a job from a hosted method."""

from __future__ import annotations

import functools
from typing import Any

from concoord._base import rules
from concoord._base.duration import Duration, to_seconds
from concoord._base.ready_made import JOBS
from concoord._concoord import encode
from concoord._host.runtime import origins, starters
from concoord._host.runtime.functions import get, hosted_class
from concoord._jobs.values import encode_for_job

_NOT_GIVEN: Any = object()
"""The default of two options, for which logged calls must tell None from no value.

Below cluster version 4, a missing `per_key` means 1, while None is passed to the queue. Below
version 6, `on_failure` is an argument of the task.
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
    on_failure: str | None = _NOT_GIVEN,
    **kwargs: Any,
) -> str:
    """Start a job as part of the running atomic method.

    >>> from concoord.object.jobs import Jobs
    >>> @concoord.atomic
    ... class Cart:
    ...     def check_out(self):
    ...         customer = concoord.object_name()
    ...         return concoord.start_job("billing", "invoice", customer, id=f"cart-{customer}")
    >>> LocalObjects(Cart, Jobs).get(Cart, "ada").check_out()
    'cart-ada'

    If the method raises an exception, the job was never started. So the job exists exactly if the
    changes of the method do. Erasing the object also erases the job, once the job has ended, but
    not the jobs that this job has started. A plain removal leaves the job alone.

    The method `on_failure` is also called if the job is removed before its end, but not a second
    time after a retry. A step that was running may still take effect after the call. When you
    rename the method, keep the old name until its jobs have ended: without that name, the job gets
    a warning, and the queue tries again every minute. If you have removed the object, and have
    created another one with its name, the new object gets the call.

    Args:
        queue: The name of the queue.
        task: The name of the task.
        *args: The positional arguments of the task.
        id: The id of the job. If the queue has a job with this id, no other job is started.
        delay: The `Duration` after which the job begins.
        priority: Ready jobs with a greater priority run first.
        key: At most `per_key` jobs of the task with this key run at once.
        per_key: That limit for this job. The default is the `per_key` of the task.
        on_failure: The name of a method of the current object. A timer calls that method once when
            the job becomes dead or is cancelled, unless the object no longer exists. If the method
            has a parameter, it gets the id of the job.
        **kwargs: The keyword arguments of the task.

    Returns:
        The id of the job, as `Jobs.handle` takes it.

    Raises:
        RuntimeError: The running method is not atomic, or the cluster lacks the class `Jobs`. Add
            that class with `concoord upgrade Jobs`.
        ValueError: A job with this id exists, and belongs to another task. Or that job is not
            done, and won't call `on_failure`.
        AttributeError: The object lacks the method `on_failure`.
    """
    if on_failure is not _NOT_GIVEN and not rules.current.links_jobs:
        kwargs["on_failure"] = on_failure
    queue_class = hosted_class(JOBS, "concoord.start_job")
    jobs = _queue(queue_class, queue)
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
    start = jobs.start
    if rules.current.links_jobs:
        clean_up = None
        if on_failure is not _NOT_GIVEN and on_failure is not None:
            clean_up = tuple(starters.current_clean_up(on_failure))
        # The stored class of an earlier release lacks this method, until the leader renews it.
        if clean_up or hasattr(queue_class, "start_for"):
            start = functools.partial(jobs.start_for, starters.current_key(), clean_up)
    started: str = start(task, **options, encoded=encoded)
    return started


def _queue(queue_class: type[Any], name: str) -> Any:
    """Return a queue. Raise `RuntimeError` if the running method can't use other objects."""
    try:
        return get(queue_class, name)
    except RuntimeError:
        if not rules.current.names_start_job:
            raise
        raise RuntimeError(
            "concoord.start_job needs @concoord.atomic on the method that the client or timer "
            "calls. A constructor can't start a job"
        ) from None
