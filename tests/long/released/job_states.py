"""For any release: fills the queue `QUEUE` with jobs in each state, or has the task for them."""

import contextlib
import os
import sys
import time
from pathlib import Path

from concoord.exception import FatalJobError
from concoord.proxy.jobs import Jobs

QUEUE = os.environ["QUEUE"]
jobs = Jobs(os.environ["BOOT"], name=QUEUE)
IS_FILLING = __name__ == "__main__"

STATES = {
    "done": "done",
    "dead": "dead",
    "backoff": "sleeping",
    "sleeping": "sleeping",
    "waiting": "waiting",
    "timing": "waiting",
    "cancelled": "waiting",
    "running": "running",
}


def note(job, step):
    with Path(f"{QUEUE.replace('/', '-')}.steps").open("a") as file:
        print(job.id, step, file=file)
    return job.id


@jobs.task(backoff="1h")
def task(job):
    result = job.step("first", note, job, "first")
    if IS_FILLING and job.id in ("dead", "backoff"):
        raise FatalJobError if job.id == "dead" else OSError
    if IS_FILLING and job.id == "running":
        time.sleep(3600)
    if job.id == "sleeping":
        job.sleep("nap", hours=1)
    if job.id in ("waiting", "cancelled", "signalled"):
        assert job.wait_for("go") == 7
    if job.id == "timing":
        with contextlib.suppress(TimeoutError):
            job.wait_for("go", hours=1)
    job.step("last", note, job, "last")
    return result


def fill(count):
    with jobs.worker(concurrency=1):
        for name, state in STATES.items():
            handle = task.start(id=name, key="key")
            while handle.status() != state or not jobs.show(name)["steps"]:
                time.sleep(0.01)
        jobs.handle("cancelled").cancel()
        task.start(id="signalled").signal("go", 7)
        task.start(id="delayed", delay="1h")
        for number in range(count):
            task.start(id=str(number), key="key")
        print("filled", flush=True)
        time.sleep(3600)


if IS_FILLING:
    fill(int(sys.argv[1]))
