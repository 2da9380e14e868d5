"""A job worker for tests. It takes the address and the queue. Its steps wait for lines of input."""

import multiprocessing
import subprocess
import sys
import time

from concoord.proxy.jobs import Jobs

jobs = Jobs(sys.argv[1], name=sys.argv[2])


def ask(question):
    print(question, flush=True)
    return sys.stdin.readline().strip()


@jobs.task(max_attempts=2)
def dialogue(job):
    first = job.step("first", lambda: ask(f"first {job.attempt} {job.token} {job.step_key}"))
    return first, job.step(
        "second", lambda: ask(f"second {job.attempt} {job.token} {job.step_key}")
    )


def sleep(is_running):
    is_running.set()
    time.sleep(60)


@jobs.task
def terminate_child(job):
    forking = multiprocessing.get_context("fork")
    is_running = forking.Event()
    child = forking.Process(target=sleep, args=[is_running])
    child.start()
    is_running.wait()
    child.terminate()
    child.join()
    return child.exitcode


@jobs.task
def convert(job):
    job.step("run", subprocess.check_call, ["sh", "-c", "sleep 600 & echo started; wait"])


jobs.run_forever(concurrency=1, grace=0.1)
print("stopped", flush=True)
