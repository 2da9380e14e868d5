"""A job worker for tests. Its argument is the address. It obeys lines on its standard input."""

import sys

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


jobs.run_forever(concurrency=1)
print("stopped", flush=True)
