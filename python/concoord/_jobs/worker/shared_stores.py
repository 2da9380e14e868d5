"""Combines the calls with which the jobs of one worker store their steps and results.

While earlier calls are under way, new outcomes wait in a list. A sender thread then stores all
waiting outcomes with one call of `Jobs.store_all`.

The combined call is only an optimization. If it does not report success for a job, that job makes
its own call, and so gets its own error. Storing an outcome twice does no harm.
"""

from __future__ import annotations

import logging
import threading
import time
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord.exception import AccessDeniedError

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord.object._jobterms import Step

CALLS_MAX = 2
"""This many combined calls may be under way. Steps that end meanwhile share the next call."""

PAUSE_SECONDS = 600
"""No calls are combined for this long if the access token does not allow `store_all`."""

JOBS_MAX = 100
"""One combined call stores the outcomes of at most this many jobs."""
JOB_BYTES_MAX = 16 << 10
"""A job that has more than this many bytes to store makes its own call."""

log = logging.getLogger("concoord.jobs")


class _Request(NamedTuple):
    fields: tuple[str, int, list[tuple[Any, ...]] | bytes]
    is_stored: Future[bool]


class SharedStores:
    """The list of outcomes that wait to be stored, and the threads that send them."""

    def __init__(self, client: Any, count_jobs: Callable[[], int]) -> None:
        """Start no thread yet. `count_jobs` returns how many jobs the worker has."""
        self._client = client
        self._count_jobs = count_jobs
        self._changed = threading.Condition()
        self._waiting: list[_Request] = []
        self._is_open = True
        self._paused_until = 0.0

    def start(self) -> None:
        """Start the sender threads.

        The worker calls this, so that the threads belong to no task.
        """
        for _ in range(CALLS_MAX):
            threading.Thread(target=self._serve, name="concoord-steps", daemon=True).start()

    def submit(self, job_id: str, token: int, stored: list[Step] | bytes) -> Future[bool] | None:
        """Queue a job's steps, or its final result. The future tells whether they were stored.

        Return None if the job must make its own call, for example because it is the worker's only
        job.
        """
        if _size(stored) > JOB_BYTES_MAX or self._count_jobs() < 2:
            return None
        sent = stored if isinstance(stored, bytes) else list(map(tuple, stored))
        request = _Request((job_id, token, sent), Future())
        with self._changed:
            if not self._is_open or time.monotonic() < self._paused_until:
                return None
            self._waiting.append(request)
            self._changed.notify()
        return request.is_stored

    def close(self) -> None:
        """Accept no further outcomes. The threads end once they have sent the waiting outcomes."""
        with self._changed:
            self._is_open = False
            self._changed.notify_all()

    def _serve(self) -> None:
        while requests := self._take():
            replies = self._send(requests)
            for at, request in enumerate(requests):
                request.is_stored.set_result(replies[at : at + 1] == [True])

    def _take(self) -> list[_Request]:
        with self._changed:
            self._changed.wait_for(lambda: self._waiting or not self._is_open)
            taken = self._waiting[:JOBS_MAX]
            del self._waiting[:JOBS_MAX]
            return taken

    def _send(self, requests: list[_Request]) -> list[bool]:
        try:
            return list(self._client.call("store_all", [it.fields for it in requests]))
        except AccessDeniedError as error:
            log.info("each job stores its steps with a call of its own: %s", error)
            self._paused_until = time.monotonic() + PAUSE_SECONDS
        except Exception as error:
            log.debug("the shared call for %d jobs has failed: %r", len(requests), error)
        return []


def _size(stored: list[Step] | bytes) -> int:
    if isinstance(stored, bytes):
        return len(stored)
    return sum(len(it.result or b"") + len(it.note or "") + len(it.name) for it in stored)
