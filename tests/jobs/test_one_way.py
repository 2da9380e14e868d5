"""Random tasks, interrupted anywhere. No job takes two ways, and no stored step runs again.

Each call of a step's function has another outcome. When one begins, all that its task has seen
until then is *binding*: each later run must see the same.
"""

import asyncio
import contextlib
import inspect
import itertools
import os
import random

import pytest

from concoord import Caller
from concoord._client.blocking import finish
from concoord._jobs import lease, ledger, scheduler
from concoord._jobs.lease import JobLease, Phase
from concoord.exception import CallTimeoutError, FatalJobError, JobFailedError
from concoord.proxy.jobs import Jobs
from concoord.testing import LocalJobs

SEEDS = int(os.environ.get("JOB_SEEDS", "1000"))
LEAVES = "step", "step", "sleep", "signal", "any"
CAUGHT = ConnectionError, TimeoutError, asyncio.TimeoutError, JobFailedError


def program(rng, kinds, depth):
    """Return a list of statements. Each has a kind, two blocks, and two leaves."""
    statements = []
    for _ in range(rng.randint(1, 2) + depth // 2):
        kind = rng.choice([*LEAVES, *kinds] if depth else LEAVES)
        inner = [it for it in kinds if kind != "gather" or it != "finally"]
        blocks = [program(rng, inner, depth - 1) if depth else [] for _ in "ab"]
        statements.append((kind, blocks, rng.choices(LEAVES, k=2)))
    return statements


async def done(value):
    return await value if inspect.isawaitable(value) else value


class Loop(asyncio.SelectorEventLoop):
    """Its time jumps to the next timer."""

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
    def __init__(self, seed, is_async):
        self.rng, self.is_async, self.numbers = random.Random(seed), is_async, itertools.count(2)
        kinds = ["if", "if", "loop", "repeat", "finally", "nest", "children"]
        kinds += ["gather", "race", "race", "timeout", "timeout"] * is_async
        self.program = program(self.rng, kinds, 2)
        self.binding, self.faults, self.signals, self.stored = {}, [], [], set()
        self.jobs = Jobs("127.0.0.1:1")
        task = self.jobs.task(name="main", max_attempts=10**6, backoff=0, strict_steps=True)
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
        try:
            await self.block(job, self.program, "", {})
        except ConnectionError:
            raise
        except Exception as error:
            self.faults.append(repr(error))

    def effect(self, name, seen):
        def outcome():
            if self.rng.random() < 0.4:
                raise ConnectionError(next(self.numbers))
            return next(self.numbers)

        async def later():
            await asyncio.sleep(self.rng.choice([0, 0, 0.01, 0.02, 0.03]))
            return outcome()

        self.binding.update(seen)
        if name in self.stored:
            self.faults.append(f"{name} runs again")
        return later() if self.is_async else outcome()

    async def observe(self, key, seen, awaitable):
        """Return whether it has succeeded."""
        try:
            seen[key] = True, repr(await awaitable)
        except CAUGHT as error:
            seen[key] = False, repr(error)
        if self.binding.get(key, seen[key]) != seen[key]:
            self.faults.append(f"{key} was {self.binding[key]}, and is {seen[key]}")
        return seen[key][0]

    async def leaf(self, job, kind, name, seen):
        if kind == "step":
            return await done(job.step(name, self.effect, name, dict(seen)))
        if kind == "sleep":
            return await done(job.sleep(name, 10))
        self.signals += name, f"{name} too"
        if kind == "signal":
            return await done(job.wait_for(name, 15))
        return await done(job.wait_for_any(f"{name} any", [name, f"{name} too"], 15))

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
                    if await self.observe(name + turn, seen, self.leaf(job, "step", name, seen)):
                        break
                    await self.block(job, blocks[0][1:], name + turn, seen)
            case "finally":
                try:
                    await self.leaf(job, "step", name, seen)
                finally:
                    await self.block(job, blocks[0], name, seen)
            case "nest":
                await self.observe(name, seen, self.nest(job, name, seen))
            case "children":
                await self.observe(name, seen, self.children(job, name))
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

    async def nest(self, job, name, seen):
        inner = f"{name} inner"
        return await done(job.step(name, job.step, inner, self.effect, inner, dict(seen)))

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
        """Let anything happen, before or after a call."""
        rng, objects = self.rng, self.local.objects
        if self.is_async:
            await asyncio.sleep(rng.choice([0, 0, 0.001, 0.01]))
        match rng.randrange(50):
            case 0 | 1:
                objects.end_session()
                objects.caller = Caller(session=next(self.numbers))
            case 2:
                held.enter(Phase.STOPPING)
            case 3:
                _ = self.handle.cancel() and self.handle.retry()
            case 4 | 5:
                self.let_time_pass()

    def let_time_pass(self):
        for name in self.signals[-4:]:
            if self.rng.random() < 0.3:
                self.handle.signal(name, next(self.numbers))
        self.local.objects.advance(8)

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


@pytest.fixture(autouse=True)
def quiet(caplog):
    for logger in "concoord.jobs", "asyncio":
        caplog.set_level("CRITICAL", logger)


@pytest.mark.heavy
@pytest.mark.parametrize("is_async", [False, True], ids=["threads", "asyncio"])
@pytest.mark.parametrize(
    "seeds",
    [range(20), pytest.param(range(SEEDS), marks=[pytest.mark.long, pytest.mark.timeout(3600)])],
)
def test_job_takes_one_way(seeds, is_async):
    assert first_fault(seeds, is_async) is None


@pytest.mark.long
@pytest.mark.parametrize("kind", ["step", "failure", "cancellation"])
def test_outcome_that_is_not_replayed_is_found(monkeypatch, kind):
    def without(self, task, stored):
        init(self, task, [it._replace(is_optional=True) for it in stored if it.kind != kind])

    init = ledger.Ledger.__init__
    monkeypatch.setattr(ledger.Ledger, "__init__", without)
    assert first_fault(range(200), is_async=True)


@pytest.mark.long
def test_replay_out_of_order_is_found(monkeypatch):
    monkeypatch.setattr(scheduler, "SETTLE_TURNS", 0)
    assert first_fault(range(200), is_async=True)
