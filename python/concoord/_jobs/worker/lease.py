"""A worker's lease on a job: whether the worker still has the job, and its calls about that job."""

from __future__ import annotations

import asyncio
import enum
import logging
from typing import TYPE_CHECKING, Any

from concoord._base.block import outside_of_block
from concoord._client import loop_calls
from concoord._concoord import Client
from concoord._jobs.run.scheduler import LoopScheduler, ThreadScheduler
from concoord.exception import (
    CallCancelledError,
    CallTimeoutError,
    FatalJobError,
    JobInterrupted,
    ObjectRemovedError,
    QuotaError,
    SessionExpiredError,
    TooLargeError,
    UnreachableError,
)
from concoord.object._jobterms import Step

if TYPE_CHECKING:
    from concurrent.futures import Future

    from concoord._jobs.worker.shared_stores import SharedStores
    from concoord.object._jobterms import Outcome, Wait

PASSING = (
    CallCancelledError,
    CallTimeoutError,
    ObjectRemovedError,
    QuotaError,
    SessionExpiredError,
    UnreachableError,
)
"""The temporary errors, after which a worker repeats a call. Only `take` is not safe to repeat."""

RETRY_SECONDS = 0.5

log = logging.getLogger("concoord.jobs")


class Phase(enum.IntEnum):
    """How far a run has come towards its end. A run never returns to an earlier phase."""

    WORKING = enum.auto()
    STOPPING = enum.auto()
    """The worker is stopping, so no new step begins. The task may still finish, fail or sleep."""
    INTERRUPTED = enum.auto()
    """The task's result or exception is ignored, but running steps are still stored."""
    LEFT = enum.auto()
    """The job is no longer with this worker."""


class JobLease:
    """A job that `Jobs.take` gave to this worker.

    Calls raise `JobInterrupted` once the job has left.
    """

    has_real_time = True
    """Whether the queue's clock goes on during a run. In a unit test, it stands still."""

    def __init__(
        self, client: Any, taken: dict[str, Any], shared: SharedStores | None = None
    ) -> None:
        """Hold the job `taken`. `client` is a `Client`, or the stand-in of `LocalJobs`."""
        self.client, self.taken = client, taken
        self.scheduler: ThreadScheduler | LoopScheduler = ThreadScheduler()
        self.is_lost = self.is_suspended = False
        self._session = client.health()[2]
        self._reached = [Phase.WORKING]
        self._shared = shared
        self._last_shared: Future[bool] | None = None
        """The job's latest combined call. See `shared_stores.py`.

        Later calls wait for this call, even if the step that made it was cancelled.
        """

    @property
    def phase(self) -> Phase:
        """The latest phase that any thread has entered."""
        return max(self._reached)

    def enter(self, phase: Phase) -> None:
        """Go on to a phase, unless the run has passed it."""
        if phase > self.phase:
            self._reached.append(phase)

    def lose(self) -> None:
        """Note that the queue has taken the job away."""
        if self.phase is not Phase.LEFT:
            self.is_lost = True
            log.warning("%r was cancelled or has moved on, so its late result is dropped", self)
        self.enter(Phase.LEFT)

    def is_in_doubt(self) -> bool:
        """Return whether the job has left, or may be lost because the cluster has long been silent.

        The cluster counts as silent if no reply has come for the session timeout.
        """
        state, _, session, _ = self.client.health()
        if session != self._session:
            self.lose()
        return self.phase is Phase.LEFT or state == "doubtful"

    def interruption(self) -> JobInterrupted:
        """Return the exception that ends the task."""
        return JobInterrupted(f"{self!r} is no longer with this worker")

    def stored(self) -> list[Step]:
        """Return the outcomes of earlier runs."""
        return [Step(*it) for it in self.taken["outcomes"]]

    async def store(self, steps: list[Step], warnings: list[str]) -> None:
        """Store outcomes and warnings."""
        if warnings or not await self._store_with_others(steps):
            await self._demand("store", list(map(tuple, steps)), warnings)

    async def _store_with_others(self, stored: list[Step] | bytes) -> bool:
        await self._await_shared(self._last_shared)
        if self._shared is None or self.phase is Phase.LEFT:
            return False
        self._last_shared = self._shared.submit(self.taken["id"], self.taken["token"], stored)
        return await self._await_shared(self._last_shared)

    async def _await_shared(self, call: Future[bool] | None) -> bool:
        """Wait for a combined call, and return whether it stored the steps.

        If the caller is cancelled, the combined call goes on.
        """
        if call is None:
            return False
        if isinstance(self.scheduler, LoopScheduler) and not call.done():
            await asyncio.shield(asyncio.wrap_future(call))
        return call.result()

    async def poll(self, waits: list[Wait], number: int, *, may_suspend: bool) -> Step | None:
        """Return the outcome of the first wait, or None if that wait is not over.

        With `may_suspend`, the queue may take the job off this worker instead, which raises
        `JobInterrupted`.
        """
        is_held, outcome = await self._call("poll", list(map(tuple, waits)), number, may_suspend)
        if not is_held:
            self.is_suspended = True
            self.enter(Phase.LEFT)
            raise self.interruption()
        return None if outcome is None else Step(*outcome)

    async def follow(self, wait: str, children: list[str]) -> list[Outcome]:
        """Return the outcomes of the jobs `children`, or of as many of them as fit into one reply.

        The queue also notes that the wait named `wait` lasts until these jobs have ended.
        """
        return list(await self._demand("follow", wait, children))

    async def finish(self, result: bytes) -> None:
        """End the job."""
        async with self.scheduler.lock:
            if not await self._store_with_others(result):
                await self._demand("finish", result)
            self.enter(Phase.LEFT)

    async def fail(
        self,
        error: str,
        traceback: str,
        retried: list[tuple[str, int]],
        culprits: list[tuple[str, int]],
        *,
        is_fatal: bool,
    ) -> None:
        """End the attempt. `Jobs.fail` describes the parameters."""
        await self._leave("fail", error, traceback, is_fatal, retried, culprits)

    async def decline(self, objection: str) -> None:
        """Leave the job to other workers."""
        await self._leave("decline", objection)

    async def _leave(self, method: str, *args: Any) -> None:
        async with self.scheduler.lock:
            await self._demand(method, *args)
            self.enter(Phase.LEFT)

    async def _demand(self, method: str, *args: Any) -> Any:
        """Make a call that needs the lease.

        A false reply means that the job is lost. This method then raises `JobInterrupted`.
        """
        if reply := await self._call(method, *args):
            return reply
        self.lose()
        raise self.interruption()

    async def _call(self, method: str, *args: Any) -> Any:
        args = self.taken["id"], self.taken["token"], *args
        await self._await_shared(self._last_shared)
        while self.phase is not Phase.LEFT:
            try:
                with outside_of_block():
                    if isinstance(self.scheduler, LoopScheduler) and isinstance(
                        self.client, Client
                    ):
                        return await loop_calls.call(self.client, method, args, {})
                    return self.client.call(method, *args)
            except PASSING as error:
                log.warning("%r will repeat its call: %s", self, error)
            except TooLargeError as error:
                raise FatalJobError(str(error)) from None
            await self.scheduler.sleep(RETRY_SECONDS)
        raise self.interruption()

    def __repr__(self) -> str:
        """Return the id, the task and the attempt."""
        return "<Job {id!r} of {task}, attempt {attempt}>".format_map(self.taken)
