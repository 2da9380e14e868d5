"""Checks whether the stored values of jobs still fit the tasks and classes of this process.

A worker checks each job that it takes, and `concoord upgrade` checks all unfinished jobs. A
*misfit* is a job or a value that does not fit, for example because a task has lost a parameter.
"""

from __future__ import annotations

import collections
import itertools
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.ready_made import JOBS
from concoord._client.proxy import Proxy
from concoord._jobs.client.tasks import DEFINED, BaseTask
from concoord._jobs.values import read_stored
from concoord._values import dropped_values
from concoord.object._jobterms import READY, RUNNING, SLEEPING, WAITING

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._client.session import Session

CHECKED_MAX = 20_000


class MisfitError(Exception):
    """A job does not fit the code.

    The message omits the job's values, so jobs can be grouped by it.
    """


class Misfit(NamedTuple):
    """The jobs of a task that don't fit for the same reason."""

    queue: str
    task: str
    reason: str
    jobs: int
    example: str
    """The id of one of these jobs."""


class Report(NamedTuple):
    """What `unfit_jobs` has found, and what it could not check."""

    misfits: list[Misfit]
    gaps: list[str]


def read_arguments(task: BaseTask | None, encoded: bytes) -> tuple[Any, dict[str, Any]]:
    """Decode the arguments of a job, or raise `MisfitError`."""
    args, kwargs = _read("an argument", encoded)
    # A decorator may add or consume arguments. So the arguments of a decorated task are checked
    # only after its call has raised `TypeError`.
    if task and not task.is_decorated:
        check_binding(task, args, kwargs)
    return args, kwargs


def check_binding(task: BaseTask, args: Any, kwargs: dict[str, Any]) -> None:
    """Raise `MisfitError` unless the task has parameters for these arguments."""
    bind = task.parameters.bind_partial if task.is_decorated else task.parameters.bind
    try:
        bind(None, *args, **kwargs)
    except TypeError as error:
        raise MisfitError(f"the arguments don't fit the task: {error}") from None


def unfit_jobs(session: Session, limit: int = CHECKED_MAX) -> Report:
    """Check the unfinished jobs against the classes and tasks that this process has imported.

    It reads a page at a time, and up to `limit` jobs of each queue. It imports nothing. A job that
    changes its state meanwhile may be missed or counted twice. The cluster must host `Jobs`.
    """
    report = Report([], [])
    for name in session.objects(JOBS):
        tasks = {it.name: it for it in DEFINED if it.queue == name}
        found, gaps = collections.defaultdict(list), set()
        with _Queue(session=session, name=name) as queue:
            jobs = queue.unfinished()
            for job in itertools.islice(jobs, limit):
                with dropped_values.collecting() as dropped:
                    reason = _reason(job, tasks) or next(iter(dropped), None)
                if reason:
                    found[job["task"], reason].append(job["id"])
                if not tasks:
                    gaps.add("to check the parameters of its tasks, name their module in --tasks")
            if next(jobs, None):
                gaps.add(f"only its first {limit:,} jobs are checked")
        report.misfits.extend(Misfit(name, *it, len(ids), ids[0]) for it, ids in found.items())
        report.gaps.extend(f"the queue {name!r}: {it}" for it in sorted(gaps))
    return report


class _Queue(Proxy):
    _class = JOBS

    def unfinished(self) -> Iterator[dict[str, Any]]:
        for state in READY, RUNNING, SLEEPING, WAITING:
            after = None
            while True:
                page = self._call("contents", state, after=after)
                yield from page["jobs"]
                if (after := page["next"]) is None:
                    break


def _reason(job: dict[str, Any], tasks: dict[str, BaseTask]) -> str | None:
    task = tasks.get(job["task"])
    if tasks and task is None:
        return "the queue has no such task"
    try:
        arguments = read_arguments(None, job["arguments"])
        if task:
            check_binding(task, *arguments)
        for value in job["values"]:
            _read("a signal or the result of a step", value)
    except MisfitError as error:
        return str(error)
    return None


def _read(what: str, encoded: bytes) -> Any:
    try:
        value, misfit = read_stored(encoded)
    except Exception as error:
        raise MisfitError(f"{what} can't be read: {type(error).__name__}") from error
    if misfit is not None:
        raise MisfitError(f"{what} no longer fits the class {misfit.__concoord_class__}")
    return value
