"""A job worker whose tasks are generated from a seed. It takes the address and a file for notes.

Each note is a line with a word, the job's id, the name of a step, and the job's fencing token:

- `ran`: the function of the step was called.
- `failed` or `worked`: the task has seen that outcome of the step.
- `early`: the task has seen the failure of a try that was not the last.
"""

import asyncio
import contextvars
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from concoord._client.blocking import finish
from concoord.proxy.jobs import AsyncJob, Jobs

TRIES = 3

jobs = Jobs(sys.argv[1], name="generated")
notes = os.open(sys.argv[2], os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def note(word, job, name):
    """Append a line with one system call, so that a kill leaves no part of it."""
    os.write(notes, f"{word} {job.id} {name} {job.token}\n".encode())


async def done(value):
    return await value if asyncio.iscoroutine(value) else value


def function_of(job, coroutine_function, *args):
    if isinstance(job, AsyncJob):
        return lambda: coroutine_function(job, *args)
    return lambda: finish(coroutine_function(job, *args))


async def effect(job, name):
    """Fail in no try, in the first tries, or in all tries."""
    note("ran", job, name)
    await done((asyncio.sleep if isinstance(job, AsyncJob) else time.sleep)(0.02))
    if job.attempt <= random.Random(f"{job.id} {name} fails").choice([0, 1, 2, 99, 99]):
        raise ConnectionError(job.attempt)


async def together(job, names, depth):
    if isinstance(job, AsyncJob):
        await asyncio.gather(*(block(job, it, depth) for it in names))
        return
    with ThreadPoolExecutor() as pool:
        functions = [function_of(job, block, it, depth) for it in names]
        pending = [pool.submit(contextvars.copy_context().run, it) for it in functions]
    for each in pending:
        each.result()


async def attempt(job, kind, name, depth):
    inner = f"{name}.in"
    match kind:
        case "step":
            await done(job.step(name, function_of(job, effect, name)))
        case "nested":
            await done(job.step(name, job.step, inner, function_of(job, effect, inner)))
        case "together":
            await together(job, [f"{inner}{it}" for it in "ab"], depth)
        case "race":
            branches = {it: function_of(job, risky_block, f"{inner}{it}", depth) for it in "ab"}
            await done(job.race(name, **branches))
        case "timeout":
            await done(job.timeout(name, 0.15, function_of(job, risky_block, inner, depth)))


async def risky_block(job, path, depth):
    await block(job, path, depth)
    await attempt(job, "step", f"{path}.last", 0)


async def block(job, path, depth):
    """Run statements that depend only on the job's id and on `path`. Undo each that fails."""
    rng = random.Random(f"{job.id} {path}")
    kinds = ["step", "nested", *["together", "race", "timeout"] * bool(depth)]
    for at in range(rng.randint(1, 2)):
        name = f"{path}.{at}"
        try:
            await attempt(job, rng.choice(kinds), name, depth - 1)
            note("worked", job, name)
        except (ConnectionError, TimeoutError) as error:
            is_early = isinstance(error, ConnectionError) and error.args[0] < TRIES
            note("early" if is_early else "failed", job, name)
            await done(job.step(f"{name}-undo", note, "ran", job, f"{name}-undo"))


async def main(job):
    await block(job, "a", 2)
    await block(job, "b", 2)


options = {"max_attempts": TRIES, "backoff": 0.05}
jobs.task(name="asyncio", **options)(main)
jobs.task(name="threads", **options)(lambda job: finish(main(job)))
jobs.run_forever(concurrency=4)
