"""The calls that the proxies of a job queue and their handles share.

The type arguments are the results: values for threads, and coroutines for asyncio.
"""

# ruff: noqa: A002 - jobs have an `id`

from __future__ import annotations

import contextlib
import math
import time
from typing import Any, Generic, Literal, TypeVar, cast

from concoord._base.duration import Duration, to_seconds
from concoord._jobs.run.run import current
from concoord._jobs.values import encode_for_job, value_of
from concoord.object._jobterms import DONE, FINISHED, WAIT_SECONDS_MAX

State = Literal["ready", "running", "sleeping", "waiting", "done", "dead", "cancelled"]

Changed = TypeVar("Changed")
Data = TypeVar("Data")
DataOrNone = TypeVar("DataOrNone")
Nothing = TypeVar("Nothing")


class QueueCalls(Generic[Data, DataOrNone, Nothing]):
    """The methods of a queue that only pass a call on."""

    _call: Any
    _client: Any
    _awaited_result: Any
    _reads = frozenset({"counts", "find", "outcome", "show", "workers"})

    def find(
        self,
        state: State | None = None,
        task: str | None = None,
        after: str | None = None,
        limit: int = 100,
    ) -> Data:
        """Return one page of the jobs of the queue.

        >>> _ = invoice.start("bob", id="invoice-17")
        >>> [job["id"] for job in jobs.find(state="ready")["jobs"]]
        ['invoice-17']

        The job that has changed last comes first, except that ready jobs are sorted by task, and
        running jobs by worker.

        Args:
            state: List only the jobs in this state, such as `"dead"`.
            task: List only the jobs of the task with this name.
            after: The `next` of the previous page.
            limit: List at most this many jobs.

        Returns:
            A dict with the list `jobs` and the cursor `next`. More pages follow until `next` is
            `None`, even after an empty page.
        """
        return cast("Data", self._call("find", state, task, after, limit))

    def show(self, id: str) -> DataOrNone:
        """Return the details of the job with this id.

        Times are seconds since 1970, and values are cut to 500 characters. The `outcome` of an
        attempt is `done`, `failed`, `lost`, `timed_out`, `suspended`, `handed_back`, `declined` or
        `cancelled`.

        Returns:
            A dict with the job's state, its steps, its last 50 `attempts`, its last `error`, its
            `warnings`, and what it `waits_for`. `None` if the queue has no such job.
        """
        return cast("DataOrNone", self._call("show", id))

    def counts(self) -> Data:
        """Count the jobs of the queue.

        A restored backup may lack erased jobs that the queue still counts. The next worker corrects
        the number of each state that has fewer than 1,000 jobs.

        Returns:
            A dict. `states` and `tasks` count the stored jobs, and `totals` has the counts of all
            time. `paused` tells whether the queue is paused, and `ready_since` shows the longest
            wait among the next jobs of the tasks. `unserved` counts the unfinished jobs of each
            task that no worker has.
        """
        return cast("Data", self._call("counts"))

    def keep_finished(self, seconds: Duration) -> Nothing:
        """Set how long the queue keeps a job that is done or cancelled, from now on.

        The default is a week. The id of a deleted job can start a new job. Dead jobs stay until you
        retry or delete them.

        Args:
            seconds: The `Duration` after which such a job is deleted.
        """
        return cast("Nothing", self._call("keep_finished", to_seconds("seconds", seconds)))


class BaseHandle(Generic[Changed]):
    """Refers to a job. Its methods raise `NoSuchJobError` if the job does not exist."""

    def __init__(self, jobs: QueueCalls[Any, Any, Any], id: str) -> None:
        """Refer to a job. Programs get handles from `Task.start` and `Jobs.handle`."""
        self.id, self._jobs = id, jobs
        self.queue: str = jobs._client.name  # noqa: SLF001 - of this module

    def signal(self, name: str, value: object = None) -> Changed:
        """Send a value to the job, which receives it with `Job.wait_for`, now or later.

        If several signals have the same name, only the first one counts.

        Args:
            name: The name of the signal.
            value: What `Job.wait_for` returns.

        Returns:
            False if the signal comes too late, and otherwise True.
        """
        return self._call("signal", name, encoded=encode_for_job(f"the signal {name!r}", value))

    def cancel(self) -> Changed:
        """Cancel the job. The job's worker notices that within a second.

        The worker then cancels an `async def` task. A task in a thread runs to the end of its step,
        whose result is refused.

        Returns:
            False if the job has ended already, and otherwise True.
        """
        return self._call("cancel")

    def retry(self, *, failed_steps: bool = False) -> Changed:
        """Run a dead or cancelled job again. The job keeps its stored steps.

        The job again has `max_attempts` attempts. A failed step runs again, with all its tries, if
        no other step or wait has begun since its failure. A later step may have reacted to the
        failure, as a refund does, so that failure stays. If the job died because its last wait
        timed out, that wait starts again.

        Args:
            failed_steps: Whether to run all failed steps again, whatever has followed them. The job
                may then take another branch than before, for example ship after a refund.

        Returns:
            False if the job is neither dead nor cancelled, and otherwise True.

        Raises:
            RefusedError: The job has died of a failure that only `failed_steps=True` repeats.
        """
        return self._call("retry_failed_steps" if failed_steps else "retry")

    def delete(self) -> Changed:
        """Delete a job that is done, dead or cancelled.

        Returns:
            False if the job has not ended, and otherwise True.
        """
        return self._call("delete")

    def _call(self, method: str, *args: Any, **kwargs: Any) -> Changed:
        return cast("Changed", self._jobs._call(method, self.id, *args, **kwargs))  # noqa: SLF001 - of this module

    async def _outcome(self, method: str = "outcome", *args: Any) -> Any:
        """Return the state, the result and the last error. For a thread, this never suspends."""
        return await self._jobs._awaited_result(self._call(method, *args))  # noqa: SLF001 - of this package

    async def _result(self, timeout: Duration | None) -> Any:
        with contextlib.ExitStack() as stack:
            if (run := current.get()) and run.lease.client.name == self.queue:
                stack.enter_context(run.blocked(self.id))
            return value_of(self.id, await self._final_outcome(timeout))

    async def _final_outcome(self, timeout: Duration | None) -> Any:
        timeout = math.inf if timeout is None else to_seconds("timeout", timeout)
        deadline = time.monotonic() + timeout
        state, result, error = await self._outcome()
        while state not in FINISHED:
            seconds = min(deadline - time.monotonic(), WAIT_SECONDS_MAX)
            if seconds <= 0:
                message = f"the job {self.id!r} is still {state} after {timeout:g} s"
                raise TimeoutError(message)
            state, result, error = await self._outcome("wait", seconds)
            # The queue omits a result that is too large to send to all waiting clients at once.
            if state == DONE and result is None:
                state, result, error = await self._outcome()
        return state, result, error

    def __repr__(self) -> str:
        """Return the id and the queue."""
        return f"<Handle {self.id!r} of {self._jobs!r}>"
