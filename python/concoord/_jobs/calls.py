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
from concoord._base.ready_made import JOBS
from concoord._client.upgrade_advice import outdated_class
from concoord._jobs.run import current
from concoord._jobs.values import encode_for_job, value_of
from concoord.exception import NoSuchMethodError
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
    _retry_failed_steps: Any

    def find(
        self,
        state: State | None = None,
        task: str | None = None,
        after: str | None = None,
        limit: int = 100,
    ) -> Data:
        """Return a page of `jobs`. Unless its `next` is None, pass that as `after` for more."""
        return cast("Data", self._call("find", state, task, after, limit))

    def show(self, id: str) -> DataOrNone:
        """Return a job with its steps and attempts, or None if there is none."""
        return cast("DataOrNone", self._call("show", id))

    def counts(self) -> Data:
        """Return the numbers of jobs by state and by task, and of all that have ever ended."""
        return cast("Data", self._call("counts"))

    def keep_finished(self, seconds: Duration) -> Nothing:
        """Delete jobs this long after they are done or cancelled, from now on. Dead ones stay."""
        return cast("Nothing", self._call("keep_finished", to_seconds("seconds", seconds)))

    async def _call_new(self, method: str, *args: Any) -> Any:
        """Call a method that older classes `Jobs` lack.

        If it is missing, the error names the upgrade.
        """
        try:
            return await self._awaited_result(self._call(method, *args))
        except NoSuchMethodError as error:
            raise outdated_class(self._client, JOBS, error) from None


class BaseHandle(Generic[Changed]):
    """Refers to a job. Its methods raise `NoSuchJobError` if the job does not exist."""

    def __init__(self, jobs: QueueCalls[Any, Any, Any], id: str) -> None:
        """Refer to a job. Programs get handles from `Task.start` and `Jobs.handle`."""
        self.id, self._jobs = id, jobs
        self.queue: str = jobs._client.name  # noqa: SLF001 - of this module

    def signal(self, name: str, value: object = None) -> Changed:
        """Send a value to `job.wait_for(name)`, now or later. Return False if it comes too late."""
        return self._call("signal", name, encoded=encode_for_job(f"the signal {name!r}", value))

    def cancel(self) -> Changed:
        """Cancel the job. Its worker notices within a second. Return False if it has ended."""
        return self._call("cancel")

    def retry(self, *, failed_steps: bool = False) -> Changed:
        """Run a dead or cancelled job again, with its stored steps. Return False for any other.

        With `failed_steps`, the steps whose failures are stored run again, too. The job may then
        take another branch than before, for example ship after a refund.
        """
        if failed_steps:
            return cast("Changed", self._jobs._retry_failed_steps(self.id))  # noqa: SLF001 - of this module
        return self._call("retry")

    def delete(self) -> Changed:
        """Delete a job that is done, dead or cancelled. Return False for any other."""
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
