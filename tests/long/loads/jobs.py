"""Starts workers for `job_task.py`, and checks what their jobs have stored."""

from __future__ import annotations

import collections
import contextlib
import subprocess
from typing import TYPE_CHECKING, Any

from support.paths import TESTS

from concoord.exception import ConcoordError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

    from support.cluster import Cluster, Process

    from concoord.proxy.jobs import Jobs

JOBS = "concoord.object.jobs.Jobs"


def start_worker(
    cluster: Cluster, queue: str, *words: object, program: Sequence[str] = (), **options: Any
) -> Process:
    """Start a job worker. It writes `QUEUE.notes` in the folder of the cluster."""
    variables = f"PYTHONPATH={TESTS}", f"JOBS_ADDRESS={cluster.bootstrap}", f"JOBS_QUEUE={queue}"
    command = *(program or cluster.program), "worker", "long.loads.job_task:jobs", *words
    return cluster.spawn(
        "workers", "env", *variables, *command, stdout=subprocess.DEVNULL, **options
    )


def patiently(call: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Repeat a call after an outage. On a busy machine, the session of this script may end, too."""
    for _ in range(5):
        with contextlib.suppress(ConcoordError):
            return call(*args, **kwargs)
    return call(*args, **kwargs)


def check_results(
    jobs: Jobs, shown: list[dict[str, Any]], results: dict[str, list[int]], notes: Path
) -> Iterator[str]:
    """Yield what is wrong with the stored steps and results."""
    noted = collections.defaultdict(list)
    for line in notes.read_text().splitlines():
        kind, job_id, step, token = line.split()
        noted[kind, job_id, int(step)].append(int(token))
    totals = patiently(jobs.counts)["totals"]
    if not totals["started"] == totals["done"] == len(shown):
        yield f"the queue counts {totals}"
    for job in shown:
        last, *stored = results[job["id"]]
        if [it["token"] for it in job["attempts"] if it["outcome"] == "done"] != [last]:
            yield f"job {job['id']} has the result of {last}: {job['attempts']}"
        for step, token in enumerate(stored):
            ran, got = (noted[kind, job["id"], step] for kind in ("ran", "got"))
            if max(ran) != token or ran.count(token) != 1:
                yield f"step {step} of job {job['id']} was stored by {token}, and ran with {ran}"
            if set(got) != {token}:
                yield f"step {step} of job {job['id']} has had the results {got}"
    runs = sum(len(tokens) - 1 for (kind, *_), tokens in noted.items() if kind == "ran")
    print(
        f"{totals['lost']} attempts were lost, and {runs} steps ran again before they were stored"
    )
