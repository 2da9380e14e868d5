"""The measured program with ConCoord: `concoord worker with_concoord:jobs` runs its jobs."""

from __future__ import annotations

import asyncio
import os
from typing import Any

from workload import STEPS, double, hang_once, serve

from concoord.aio.jobs import Jobs as AwaitedJobs
from concoord.proxy.jobs import Jobs

ADDRESS, QUEUE = os.environ["BENCH_ADDRESS"], "bench"
STARTERS = 200
"""The number of concurrent calls that start sleeping jobs."""

jobs = Jobs(ADDRESS, name=QUEUE)


@jobs.task
def steps(job: Any, number: int) -> int:
    """Run the steps."""
    for step in range(STEPS):
        number = job.step(f"step {step}", double, number)
    return number


@jobs.task
def hang(job: Any) -> None:
    """Hang in the first attempt."""
    job.step("hang", hang_once)


async def start_sleepers(count: int) -> None:
    """Start jobs that sleep for a month."""
    queue, numbers = AwaitedJobs(ADDRESS, name=QUEUE), iter(range(count))

    @queue.task
    async def sleeper(_: Any, number: int) -> int:
        return number

    async def start() -> None:
        for number in numbers:
            await sleeper.start(number, delay=30 * 24 * 3600)

    await asyncio.gather(*(start() for _ in range(STARTERS)))
    await queue.close()


def is_busy() -> bool:
    """Return whether a job is ready or running."""
    states = jobs.counts()["states"]
    return bool(states["ready"] or states["running"])


if __name__ == "__main__":
    serve(
        start=steps.start,
        result=lambda handle: handle.result(),
        is_busy=is_busy,
        done=lambda: jobs.counts()["states"]["done"],
        hang=hang.start,
        sleepers=lambda count: asyncio.run(start_sleepers(count)),
    )
