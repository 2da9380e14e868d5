"""A job worker whose tasks are generated from a seed. It takes the address and a file for notes.

Each note is a line with a word, the job's id, the name of a step, and the job's fencing token:

- `ran`: the function of the step was called.
- `failed` or `worked`: the task has seen that outcome of the step.
- `early`: the task has seen the failure of a try that was not the last.
"""

import asyncio
import contextlib
import contextvars
import functools
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor, as_completed

from concoord._client.blocking import finish
from concoord.proxy.jobs import AsyncJob, Jobs

TRIES = 3
LEAVES = ["step", "nested", "hurried", "repeated"]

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


async def hurried(job, names):
    """Run steps at once, and raise the first failure while the other steps still try."""
    calls = [(it, function_of(job, effect, it)) for it in names]
    steps = job.step_with(backoff=0), job.step_with(backoff=0.2)
    if isinstance(job, AsyncJob):
        await asyncio.gather(*(step(*it) for step, it in zip(steps, calls, strict=True)))
        return
    pool = ThreadPoolExecutor()
    pairs = zip(steps, calls, strict=True)
    pending = [pool.submit(contextvars.copy_context().run, step, *it) for step, it in pairs]
    pool.shutdown(wait=False)
    for each in as_completed(pending):
        each.result()


async def observed(job, name, step_name):
    """Run a step, and note its outcome under `name`."""
    try:
        await done(job.step(step_name, function_of(job, effect, name)))
    except ConnectionError:
        note("failed", job, name)
        raise
    note("worked", job, name)


async def stumbling(job, function):
    """Call a function that has steps. Then fail in the first try, so that they are replayed."""
    await done(function())
    if job.attempt == 1:
        raise ConnectionError(job.attempt)


async def repeated(job, name):
    """Use the names of a failed step and of its inner step again."""
    for turn in range(2):
        inner = function_of(job, observed, f"{name}.{turn}", f"{name}.in")
        with contextlib.suppress(*[ConnectionError][turn:]):
            return await done(job.step(name, function_of(job, stumbling, inner)))
    return None


def in_plain_pool(function, *args):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


def in_threads(job):
    """Do `main`, and then a step in a pool without context, whose function has such a pool too."""
    finish(main(job))
    rng = random.Random(job.id)
    inner = functools.partial(in_plain_pool, function_of(job, block, "c.in", 0, ["step"]))
    step = job.step_with(backoff=rng.choice([0, 0, 0.05]))
    in_plain_pool(step, "c", function_of(job, stumbling, inner))


async def attempt(job, kind, name, depth):
    inner = f"{name}.in"
    match kind:
        case "step":
            await done(job.step(name, function_of(job, effect, name)))
        case "nested":
            await done(job.step(name, job.step, inner, function_of(job, effect, inner)))
        case "hurried":
            await done(job.step(name, function_of(job, hurried, [f"{inner}{it}" for it in "ab"])))
        case "repeated":
            await repeated(job, name)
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


async def block(job, path, depth, kinds=None):
    """Run statements that depend only on the job's id and on `path`. Undo each that fails."""
    rng = random.Random(f"{job.id} {path}")
    kinds = kinds or LEAVES + ["together", "race", "timeout"] * 2 * bool(depth)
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
    for kind in "hurried", "repeated":
        await block(job, kind, 0, [kind])


options = {"max_attempts": TRIES, "backoff": 0.05}
jobs.task(name="asyncio", **options)(main)
jobs.task(name="threads", **options)(in_threads)
jobs.run_forever(concurrency=4)
