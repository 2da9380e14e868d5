"""Runs random tasks under random faults. Each job must keep to one branch of its code.

Each call of a step's function has a different outcome. When such a call begins, all outcomes that
the task has seen so far become *binding*: each later run must see the same outcomes, even after
`retry`. The task must see only the failures of last tries. No step may run again once its result is
stored, or once the task has seen its failure, until somebody calls `retry`.

The tests whose names end in `is_found` plant a bug, and check that the random tasks detect it.
"""

import asyncio
import contextlib
import contextvars
import inspect
import itertools
import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.local_tasks import raise_all

from concoord import Caller
from concoord._client.blocking import finish
from concoord._jobs.run import branches, ledger, races, retries, run, scheduler
from concoord._jobs.worker import lease
from concoord._jobs.worker.lease import JobLease, Phase
from concoord.exception import CallTimeoutError, FatalJobError, JobFailedError, RefusedError
from concoord.object._jobsteps import Steps
from concoord.proxy.jobs import Jobs
from concoord.testing import LocalJobs

SEEDS = int(os.environ.get("JOB_SEEDS", "500"))
RISKS = "step", "step", "retries", "job.race", "job.timeout"
"""The kinds of calls whose exception a random task lets pass through a `try` statement."""
LEAVES = "step", "step", "retries", "sleep", "signal", "any"
"""The kinds of statements that contain no further statements."""
CREWS = "own steps", "shared list", "late tasks", "early raise"
"""The ways in which a task runs three chains of steps at once."""
TRIES = 3
"""The `max_attempts` of the task."""
CAUGHT = ConnectionError, TimeoutError, asyncio.TimeoutError, JobFailedError


def program(rng, kinds, depth):
    """Return random statements. Each has a kind, two nested blocks, and two kinds of leaves."""
    statements = []
    for _ in range(rng.randint(1, 2) + depth // 2):
        kind = rng.choice([*LEAVES, *kinds] if depth else LEAVES)
        blocks = [program(rng, kinds, depth - 1) if depth else [] for _ in "ab"]
        leaves = rng.choices(RISKS if kind in ("finally", "undo") else LEAVES, k=2)
        statements.append((kind, blocks, leaves))
    return statements


def crew(rng):
    """Return a statement with its kind, three chains of leaves, and how many run at once."""
    chains = [rng.choices(["step", "step", "retries", "sleep"], k=2) for _ in range(3)]
    return rng.choice(CREWS), chains, rng.randint(2, 3)


async def done(value):
    return await value if inspect.isawaitable(value) else value


class Loop(asyncio.SelectorEventLoop):
    """An event loop with a simulated clock, which jumps to the next timer instead of waiting."""

    def __init__(self):
        super().__init__()
        self.now, self._selector.select = 0, self.jump

    def time(self):
        return self.now

    def jump(self, seconds):
        assert seconds is not None, "the task hangs"
        self.now += seconds
        assert self.now < 1000, "the task never ends"
        return []


class World:
    """One random task with its queue. `faults` collects each violation that the task observes."""

    def __init__(self, seed, is_async):
        self.rng, self.is_async, self.numbers = random.Random(seed), is_async, itertools.count(2)
        kinds = ["if", "if", "loop", "repeat", "finally", "nest", "children"]
        kinds += ["undo", "undo", "uncaught", "catch", "job.race", "job.timeout", "flag", "lock"]
        kinds += ["plan", "tally", "inner flag"]
        kinds += ["gather", "race", "race", "timeout", "timeout"] * is_async
        self.program = program(self.rng, kinds, 2)
        self.program.insert(0 if seed % 4 == 0 else len(self.program), crew(self.rng))
        self.binding, self.faults, self.signals, self.stored = {}, [], [], set()
        self.failed = set()
        """The steps whose failures the task has seen."""
        self.first_token = self.last_token = 0
        self.tokens = contextvars.ContextVar("token")
        self.jobs = Jobs("127.0.0.1:1")
        task = self.jobs.task(name="main", max_attempts=TRIES, backoff=seed % 3)
        task(self.main if is_async else lambda job: finish(self.main(job)))
        self.jobs.task(self.child if not is_async else self.async_child, name="child")
        self.local = LocalJobs(self.jobs)

    def child(self, job):
        if self.rng.random() < 0.3:
            raise FatalJobError(next(self.numbers))
        return next(self.numbers)

    async def async_child(self, job):
        return self.child(job)

    async def main(self, job):
        self.last_token = job.token
        self.tokens.set(job.token)
        try:
            await self.block(job, self.program, "", {})
        except ConnectionError:
            raise
        except Exception as error:
            self.faults.append(repr(error))

    def effect(self, job, name, seen, tries=TRIES, turn=""):
        def outcome():
            if self.rng.random() < 0.6:
                raise ConnectionError((next(self.numbers), name + turn, job.attempt >= tries))
            return next(self.numbers)

        async def later():
            await asyncio.sleep(self.rng.choice([0, 0, 0.01, 0.02, 0.03]))
            return outcome()

        self.binding.update(seen)
        if name + turn in self.failed:
            self.faults.append(f"{name} runs after the task has seen its failure")
        for race in seen.get("races", ()):
            if race in self.binding:
                self.faults.append(f"{name} runs after the task has reacted to the race {race}")
        if branches.full_name(name) in self.stored:
            self.faults.append(f"{name} runs again")
        return later() if self.is_async else outcome()

    async def observe(self, key, seen, awaitable):
        """Record the outcome of `awaitable`, and return whether it has succeeded."""
        with contextlib.suppress(*CAUGHT):
            await self.risk(key, seen, awaitable)
        return seen[key][0]

    async def risk(self, key, seen, awaitable):
        """Record the outcome of `awaitable`, and let its exception propagate."""
        try:
            self.see(key, seen, (True, repr(await awaitable)))
        except CAUGHT as error:
            self.see(key, seen, (False, repr(error)))
            if isinstance(error, ConnectionError) and error.args:
                _, name, is_last = error.args[0]
                if self.tokens.get() >= self.first_token:
                    self.failed.add(name)
                if not is_last:
                    self.faults.append(f"the task sees an early try of {name}")
            raise

    def see(self, key, seen, outcome):
        seen[key] = outcome
        if self.binding.get(key, outcome) != outcome:
            self.faults.append(f"{key} was {self.binding[key]}, and is {outcome}")

    async def leaf(self, job, kind, name, seen, block=(), turn=""):
        if kind == "step":
            return await done(job.step(name, self.effect, job, name, dict(seen), TRIES, turn))
        if kind == "retries":
            step = job.step_with(attempts=2, backoff=len(name) % 2 * 5)
            return await done(step(name, self.effect, job, name, dict(seen), 2))
        if kind == "job.race":
            racers = {it: self.branch(job, block, name, seen, it) for it in "ab"}
            return await done(job.race(name, **racers))
        if kind == "job.timeout":
            # Threads use the real clock, so give them a long time-out. Only the queue's simulated
            # time then reaches that time-out.
            seconds = 0.05 if self.is_async and len(name) % 2 else 15
            return await done(job.timeout(name, seconds, self.branch(job, block, name, seen)))
        if kind == "sleep":
            return await done(job.sleep(name, 10))
        self.signals += name, f"{name} too"
        if kind == "signal":
            return await done(job.wait_for(name, 15))
        return await done(job.wait_for_any(f"{name} any", [name, f"{name} too"], 15))

    def branch(self, job, block, race, seen, key=""):
        async def follow():
            name = f"{race} {key}"
            view = seen | {"races": (*seen.get("races", ()), race)}
            await self.block(job, block, f"{name} inside", view)
            if self.is_async:
                await asyncio.sleep(0.01)
            return await self.leaf(job, "step", f"{name} last", view)

        return follow if self.is_async else lambda: finish(follow())

    async def block(self, job, statements, path, seen):
        for at, statement in enumerate(statements):
            await self.statement(job, *statement, f"{path}/{at}", seen)

    async def statement(self, job, kind, blocks, leaves, name, seen):
        match kind:
            case "if":
                has_worked = await self.observe(name, seen, self.leaf(job, leaves[0], name, seen))
                await self.block(job, blocks[has_worked], f"{name} {has_worked}", seen)
            case "loop":
                for turn in "ab":
                    await self.block(job, blocks[0], name + turn, seen)
            case "repeat":
                for turn in "abc":
                    step = self.leaf(job, "step", name, seen, turn=turn)
                    if await self.observe(name + turn, seen, step):
                        break
                    await self.block(job, blocks[0][1:], name + turn, seen)
            case "finally":
                try:
                    await self.risky_leaf(job, leaves[0], name, seen, blocks[1])
                finally:
                    await self.block(job, blocks[0], name, seen)
            case "undo":
                try:
                    await self.risky_leaf(job, leaves[0], name, seen, blocks[1])
                except ConnectionError:
                    await self.block(job, blocks[0], f"{name} undo", seen)
                    raise
            case "uncaught":
                await self.risky_leaf(job, RISKS[len(name) % 5], name, seen, blocks[1])
            case "catch":
                await self.observe(name, seen, self.block(job, blocks[0], name, seen))
            case "job.race" | "job.timeout":
                racing = self.leaf(job, kind, name, seen, blocks[0])
                has_worked = await self.observe(name, seen, racing)
                await self.block(job, blocks[1], f"{name} {has_worked}", seen)
            case "nest":
                await self.observe(name, seen, self.nest(job, name, seen))
            case "children":
                await self.observe(name, seen, self.children(job, name))
            case "flag":
                await self.flag(job, name, seen)
            case "lock":
                await self.lock(job, name, seen)
            case "plan":
                await self.plan(job, name, seen)
            case "tally":
                await self.tally(job, name, seen)
            case "inner flag":
                await done(job.step(f"{name} outer", self.function(self.flag, job, name, seen)))
            case _ if kind in CREWS:
                await self.crew(job, kind, blocks, leaves, name)
            case "gather":
                views = [dict(seen), dict(seen)]
                await asyncio.gather(*map(self.block, [job] * 2, blocks, [name, f"{name}b"], views))
                seen.update(views[0] | views[1])
            case "race":
                await self.observe(name, seen, self.race(job, leaves, name, seen))
            case "timeout":
                step = self.leaf(job, "step", name, seen)
                await self.observe(name, seen, asyncio.wait_for(step, 0.02))
            case _:
                await self.observe(name, seen, self.leaf(job, kind, name, seen))

    async def risky_leaf(self, job, kind, name, seen, block):
        try:
            await self.risk(name, seen, self.leaf(job, kind, name, seen, block))
        except TimeoutError as error:
            raise ConnectionError from error

    @contextlib.contextmanager
    def concurrently(self, limit):
        """Yield a function that starts work in a thread or asyncio task, `limit` at a time.

        That function returns another function, which returns an awaitable for the work's result.
        """

        async def limited(function):
            async with semaphore:
                await function()

        def start(function):
            if self.is_async:
                tasks.append(task := asyncio.create_task(limited(function)))
                return lambda: task
            is_inside = branches.current.get() or run.current.get().is_in_step
            context = contextvars.copy_context() if is_inside else contextvars.Context()
            context.run(self.tokens.set, self.tokens.get())
            future = pool.submit(context.run, lambda: finish(function()))
            return lambda: done(future.result())

        tasks = []
        semaphore = asyncio.Semaphore(limit)
        with ThreadPoolExecutor(limit) as pool:
            try:
                yield start
            finally:
                for each in tasks:
                    each.cancel()

    async def flag(self, job, name, seen):
        async def risk():
            try:
                await self.risk(name, seen, self.leaf(job, "step", name, seen))
            except ConnectionError as error:
                errors.append(error)
            finally:
                has_ended.set()

        async def undo():
            await done(has_ended.wait())
            if errors:
                await self.observe(f"{name}!", seen, self.leaf(job, "step", f"{name}!", seen))

        errors = []
        has_ended = asyncio.Event() if self.is_async else threading.Event()
        with self.concurrently(2) as start:
            for result in [start(risk), start(undo)]:
                await result()
        if errors:
            raise errors[0]

    async def lock(self, job, name, seen):
        async def risk():
            await self.risk(name, seen, self.leaf(job, "step", name, seen))
            worked.append(name)

        async def undo():
            if not worked:
                await self.observe(f"{name}!", seen, self.leaf(job, "step", f"{name}!", seen))

        worked = []
        with self.concurrently(1) as start:
            for result in reversed([start(risk), start(undo)]):
                await result()

    def function(self, coroutine_function, job, name, seen):
        def call():
            called = coroutine_function(job, name, dict(seen))
            return called if self.is_async else finish(called)

        return call

    async def plan(self, job, name, seen):
        """Run a list of steps. Each failed step appends its own refund to the list."""
        errors = []
        plan = [f"{name} {it}" for it in "ab"]
        for each in plan:
            try:
                await self.risk(each, seen, self.leaf(job, "step", each, seen))
            except ConnectionError as error:
                errors.append(error)
                if not each.endswith("!"):
                    plan.append(f"{each}!")
        raise_all(errors)

    async def tally(self, job, name, seen):
        """Run a loop in which the name of each step depends on the number of errors so far."""
        errors = []
        for turn in "abc":
            each = f"{name} {turn}{len(errors)}"
            try:
                await self.risk(each, seen, self.leaf(job, "step", each, seen))
            except ConnectionError as error:
                errors.append(error)
        raise_all(errors)

    async def crew(self, job, kind, chains, limit, name):
        async def chain(at):
            try:
                for turn, leaf in enumerate(chains[at]):
                    each = f"{name} {at} {turn}"
                    await self.risk(each, {}, self.leaf(job, leaf, each, {}))
                    if self.is_async:
                        await asyncio.sleep(0.05 * at)
            except ConnectionError as error:
                if kind != "shared list":
                    raise
                errors.append(error)

        errors = []
        with self.concurrently(limit) as start:
            results = [start(lambda at=at: chain(at)) for at in (0, 1)]
            if kind == "own steps":
                await chain(2)
            else:
                if kind == "late tasks" and self.is_async:
                    await asyncio.sleep(0.1)
                results.append(start(lambda: chain(2)))
            if kind == "early raise" and self.is_async:
                await asyncio.gather(*(it() for it in results))
            for result in results:
                await result()
        if errors:
            raise errors[0]

    async def nest(self, job, name, seen):
        inner = f"{name} inner"
        step = job.step_with(attempts=2, backoff=len(name) % 2 * 5) if len(name) % 3 else job.step
        return await done(step(name, job.step, inner, self.effect, job, inner, dict(seen)))

    async def children(self, job, name):
        handles = [self.jobs.start("child", id=name + it, delay=len(it)) for it in ("", "+")]
        return await done(job.results_of(name, handles))

    async def race(self, job, leaves, name, seen):
        racers = [self.leaf(job, it, f"{name}-{at}", seen) for at, it in enumerate(leaves)]
        tasks = list(map(asyncio.create_task, racers))
        winners, losers = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for loser in losers if name.endswith("0") else ():
            loser.cancel()
        return [it in winners and (it.exception() or it.result()) for it in tasks]

    async def disturb(self, held):
        """Maybe inject a fault. This runs before and after each call to the queue."""
        if self.is_async:
            await asyncio.sleep(self.rng.choice([0, 0, 0.001, 0.01]))
        with self.local._client.lock:
            self.interfere(held)

    def interfere(self, held):
        objects = self.local.objects
        match self.rng.randrange(50):
            case 0 | 1:
                objects.end_session()
                objects.caller = Caller(session=next(self.numbers))
            case 2:
                held.enter(Phase.STOPPING)
            case 3:
                _ = self.handle.cancel() and self.retry()
            case 4 | 5:
                self.let_time_pass()

    def let_time_pass(self):
        for name in self.signals[-4:]:
            if self.rng.random() < 0.3:
                self.handle.signal(name, next(self.numbers))
        with self.local._client.lock:
            self.local.objects.advance(8)

    def retry(self):
        """Retry the job, and return whether the queue has allowed that."""
        try:
            self.handle.retry()
        except RefusedError:
            return False
        # The interrupted run may still see a failure that the queue has just forgotten.
        self.failed, self.first_token = set(), self.last_token + 1
        return True

    def run(self, patch):
        async def disturbed(held, *args):
            await self.disturb(held)
            reply = await call(held, *args)
            await self.disturb(held)
            return reply

        def lossy(method, *args, **kwargs):
            reply = send(method, *args, **kwargs)
            if method == "store" and reply:
                self.stored.update(name for name, kind, *_ in args[2] if kind == "step")
            if method == "decline":
                self.faults.append(args[2])
            if method in ("store", "poll", "follow", "fail") and self.rng.random() < 0.05:
                raise CallTimeoutError
            return reply

        call, send = JobLease._call, self.local._client.call
        patch.setattr(JobLease, "_call", disturbed)
        patch.setattr(self.local._client, "call", lossy)
        patch.setattr(lease, "RETRY_SECONDS", 0)
        for module in () if self.is_async else (run, races):
            patch.setattr(module, "CHECK_SECONDS", 0.002)
        deaths = 0
        with self.local, contextlib.closing(Loop()) as loop:
            self.handle = self.jobs.start("main")
            for _ in range(300):
                if self.is_async:
                    loop.run_until_complete(self.local.run_async())
                    loop.run_until_complete(asyncio.sleep(1))
                    assert not asyncio.all_tasks(loop), "work outlives its job"
                else:
                    self.local.run()
                send("hand_back", "local")
                if self.handle.status() == "dead":
                    deaths += 1
                    error = self.jobs.show(self.handle.id)["error"]
                    if not error.startswith(("ConnectionError", "the worker has died")):
                        self.faults.append(error)
                    if deaths == 5 or not self.retry():
                        return self.faults
                if self.faults or self.handle.status() == "done":
                    return self.faults
                self.let_time_pass()
        return ["the job never ends"]


def first_fault(seeds, is_async):
    for seed in seeds:
        with pytest.MonkeyPatch.context() as patch:
            if faults := World(seed, is_async).run(patch):
                return f"seed {seed}: {faults[0]}"
    return None


LONG_PARTS = [
    pytest.param(range(SEEDS)[at : at + 50], marks=[pytest.mark.long, pytest.mark.timeout(3600)])
    for at in range(0, SEEDS, 50)
]
"""The seeds of the long suite, in parts. A seed mostly waits, so the parts can run in parallel."""


@pytest.fixture(autouse=True)
def quiet(caplog):
    for logger in "concoord.jobs", "asyncio":
        caplog.set_level("CRITICAL", logger)


@pytest.mark.long
@pytest.mark.heavy
@pytest.mark.parametrize("is_async", [False, True], ids=["threads", "asyncio"])
@pytest.mark.parametrize("seeds", [range(12), *LONG_PARTS], ids=lambda it: f"{it[0]}..{it[-1]}")
def test_job_keeps_to_one_branch_of_its_code(seeds, is_async):
    assert first_fault(seeds, is_async) is None


@pytest.mark.parametrize("is_pooled", [False, True])
def test_thread_of_a_running_step_completes_inner_steps_while_the_worker_stops(is_pooled):
    jobs, done = Jobs("127.0.0.1:1"), []

    def inner(job):
        job.step("inner", done.append, "inner")

    def outer(job):
        job._run.lease.enter(Phase.STOPPING)
        if is_pooled:
            with ThreadPoolExecutor(1) as pool:
                return pool.submit(inner, job).result()
        thread = threading.Thread(target=inner, args=[job])
        thread.start()
        return thread.join()

    jobs.task(lambda job: job.step("outer", outer, job), name="main")
    with LocalJobs(jobs) as local:
        jobs.start("main")
        local.run()
    assert done == ["inner"]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["step", "failure", "cancellation"])
def test_outcome_that_is_not_replayed_is_found(monkeypatch, kind):
    def without(self, task, stored, cut_off):
        # Keep the records of given-up waits. Without these, a job could hit the same deadline
        # forever.
        kept = [it for it in stored if it.kind != kind or it.is_given_up]
        init(self, task, [it._replace(is_optional=True) for it in kept], cut_off)

    init = ledger.Ledger.__init__
    monkeypatch.setattr(ledger.Ledger, "__init__", without)
    assert first_fault(range(200), is_async=True)


@pytest.mark.long
@pytest.mark.parametrize("is_async", [False, True])
def test_compensated_failure_that_is_retried_is_found(monkeypatch, is_async):
    monkeypatch.setattr(Steps, "is_followed", lambda *_: False)
    fault = first_fault(range(200), is_async)
    # What has failed is a step, or a race whose racers then run again.
    assert " was (False, " in fault or "has reacted to the race" in fault


@pytest.mark.long
@pytest.mark.parametrize("is_async", [False, True])
def test_failure_of_an_early_try_that_reaches_the_task_is_found(monkeypatch, is_async):
    monkeypatch.setattr(retries, "prepare_next", lambda *_: False)
    assert "early try" in first_fault(range(200), is_async)


@pytest.mark.long
@pytest.mark.parametrize("is_async", [False, True])
def test_race_that_is_not_stored_is_found(monkeypatch, is_async):
    def forgetful(self, step, *args):
        if step.is_race:
            step.outcome = None
        return perform(self, step, *args)

    perform = run.Run.perform
    monkeypatch.setattr(run.Run, "perform", forgetful)
    assert first_fault(range(200), is_async)


@pytest.mark.long
def test_replay_out_of_order_is_found(monkeypatch):
    monkeypatch.setattr(scheduler, "SETTLE_TURNS", 0)
    assert first_fault(range(200), is_async=True)
