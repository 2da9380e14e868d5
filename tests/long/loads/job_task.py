"""The program of the job workers. It notes each step that it runs, and each result it gets."""

from __future__ import annotations

import os
import time
from typing import Any

from concoord.proxy.jobs import Jobs

STEPS = 5
QUEUE = os.environ["JOBS_QUEUE"]

jobs = Jobs(os.environ["JOBS_ADDRESS"], name=QUEUE)
notes = os.open(f"{QUEUE}.notes", os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def note(*words: object) -> None:
    """Append a line with one system call, so that a kill leaves no part of it."""
    os.write(notes, (" ".join(map(str, words)) + "\n").encode())


@jobs.task(max_attempts=1000, backoff=0)
def steps(job: Any, seconds: float) -> list[int]:
    """Return this attempt's token, and for each step the token of the attempt that stored it."""

    def work(step: int) -> int:
        note("ran", job.id, step, job.token)
        time.sleep(seconds)
        return job.token

    tokens = [job.token]
    for step in range(STEPS):
        tokens.append(job.step(f"step {step}", work, step))
        note("got", job.id, step, tokens[-1])
    return tokens
