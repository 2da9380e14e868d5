"""`job.race` and `job.timeout`: steps that run several functions of the task at once.

    job.race("answer", yes=lambda: job.wait_for("yes"), late=lambda: job.sleep("nap", 60))

Each function is a *branch*, and runs in its own thread or asyncio task. A branch may have steps and
waits, whose names get a prefix, such as `answer/late/nap`. The first branch to return or raise is
the winner, and the others are *losers*. The winner's outcome is stored as the outcome of the step
`answer`, so later runs enter no branch. Until that outcome is stored, the task has seen nothing of
the race, and another run may have another winner.

A time-out is a race between the function and a sleep. When the race ends, that sleep is given up,
so the next try of the time-out has the whole time again.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import itertools
import math
import threading
import time
from typing import TYPE_CHECKING, Any

from concoord._client.blocking import finish
from concoord._jobs.run import branches, step_threads
from concoord._jobs.run.branches import Branch, Ending, Race, Win
from concoord._jobs.run.run import CHECK_SECONDS, POLL_SECONDS, Run, current
from concoord._jobs.values import encoded_result
from concoord._jobs.worker import django_connections
from concoord.exception import FatalJobError, JobInterrupted
from concoord.object._jobterms import SLEEP, STEP, Wait

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from concoord._jobs.run.ledger import Ask

BRANCHES_MAX = 100

BODY, DEADLINE = "", "deadline"
"""The keys of the two branches of a time-out: the user's function, and the sleep."""


async def race(run: Run, name: str, entries: dict[str, Any]) -> Ending:
    """Run the functions at once. Return the key and the result of the first function that ends."""
    return await _Contest(run, entries, None).perform(name)


async def timeout(run: Run, name: str, seconds: float, entry: Any) -> Ending:
    """Return the result of a function, or a `TimeoutError` if the function takes too long."""
    return await _Contest(run, {BODY: entry}, seconds).perform(name)


class _Contest:
    """One call of `job.race` or `job.timeout`."""

    def __init__(self, run: Run, entries: dict[str, Any], seconds: float | None) -> None:
        self._run = run
        self._entries = entries
        self._seconds = seconds
        self._deadline: str | None = None
        """The name of the sleep that serves as the deadline of a time-out."""
        self._left: list[Ask] = []
        """The asks of the branches that had not ended when the race ended."""
        self._threads: dict[str, step_threads.StepThreads] = {}

    async def perform(self, name: str) -> Ending:
        try:
            self._check()
            step = await self._run.begin(name, STEP, None)
            step.is_race = True
            # Unlike a plain step, a race can't reuse its name after a failure: the steps in its
            # branches would reuse their names, too.
            if step.nth:
                error = self._run.ledger.duplicate(step.name)
                self._run.ledger.end(step, error)
                raise error
            # A coroutine can run only once. The next try of a race could have another winner.
            may_retry = self._seconds is not None and callable(self._entries[BODY])
            rule = self._run.retries if may_retry else None
            return await self._run.perform(step, self._produce, rule)
        finally:
            for each in self._entries.values():
                if inspect.iscoroutine(each) and _has_not_begun(each):
                    each.close()

    def _check(self) -> None:
        if not 0 < len(self._entries) <= BRANCHES_MAX:
            raise TypeError(f"a race needs 1 to {BRANCHES_MAX} branches, as keyword arguments")
        for each in self._entries.values():
            if not callable(each) and not (self._run.is_in_loop and inspect.iscoroutine(each)):
                raise TypeError(f"a branch must be a function that is not yet called: {each!r:.99}")

    async def _produce(self, step: Ask) -> BaseException | None:
        run = self._run
        run.require_context(step)
        await run.admit(step)
        has_run_before = any(it.name.startswith(f"{step.name}/") for it in run.ledger.stored)
        patience = POLL_SECONDS if has_run_before else CHECK_SECONDS
        own = Race(step.name, catch_up_until=time.monotonic() + patience)
        entries = self._enter(step, own)
        self._threads = {key: run.threads.new_part() for key in entries}
        run.races[step] = own
        try:
            await (
                self._in_loop(own, entries) if run.is_in_loop else self._in_threads(own, entries)
            )
            await run.check()
            ending = self._ending(step, own)
            given_up = {it.name: it.nth for it in self._left if it.has_begun and not it.outcome}
            if self._deadline:
                given_up[f"{step.name}/{self._deadline}"] = 0
            return await run.conclude(step, ending, given_up)
        finally:
            del run.races[step]

    def _enter(self, step: Ask, own: Race) -> dict[str, Any]:
        """Add the branches to the race `own`. Return their functions by key, in the same order."""
        entries = dict(self._entries)
        for key in entries:
            prefix = f"{step.name}/{key}/" if key else f"{step.name}/"
            own.branches.append(Branch(own, prefix, step.branch))
        # A job must not sleep inside a step's function. So a time-out in there gets no stored
        # sleep, and only this worker's clock measures its time.
        if self._seconds is not None and not self._run.is_in_step:
            names = (f"(deadline {it})" for it in itertools.count(1))
            spent = self._run.ledger.given_up
            self._deadline = next(it for it in names if f"{step.name}/{it}" not in spent)
            entries[DEADLINE] = functools.partial(self._sleep, self._deadline)
            own.branches.append(Branch(own, f"{step.name}/", step.branch))
        return entries

    def _sleep(self, name: str) -> Any:
        async def sleep() -> None:
            ending = await self._run.wait(Wait(name, SLEEP, self._seconds), is_deadline=True)
            if ending.error:
                raise ending.error

        return sleep() if self._run.is_in_loop else finish(sleep())

    async def _in_loop(self, own: Race, entries: dict[str, Any]) -> None:
        async def follow(branch: Branch, key: str) -> None:
            current.set(self._run)
            branches.current.set(branch)
            try:
                with self._threads[key].owning():
                    result = entries[key]() if callable(entries[key]) else entries[key]
                    ending = Ending(await result if inspect.isawaitable(result) else result)
            except BaseException as error:
                ending = Ending(error=error)
            if key == BODY and isinstance(ending.error, Exception):
                await self._let_steps_end(branch)
            own.end(Win(key, ending))

        tasks = [asyncio.create_task(it) for it in map(follow, own.branches, entries)]
        self._run.live_branches.update(own.branches)
        try:
            await asyncio.wait(tasks, timeout=self._seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._close(own)
            self._run.live_branches.difference_update(own.branches)
            for each in tasks:
                each.cancel()
        await asyncio.wait(tasks)

    async def _in_threads(self, own: Race, entries: dict[str, Any]) -> None:
        def follow(branch: Branch, key: str) -> None:
            current.set(self._run)
            branches.current.set(branch)
            try:
                with self._threads[key].owning(), step_threads.stoppable():
                    ending = Ending(entries[key]())
            except BaseException as error:
                ending = Ending(error=error)
            if key == BODY and isinstance(ending.error, Exception):
                finish(self._let_steps_end(branch))
            own.end(Win(key, ending))
            self._run.live_branches.discard(branch)
            has_ended.set()
            django_connections.close_all()

        has_ended = threading.Event()
        until = time.monotonic() + (math.inf if self._seconds is None else self._seconds)
        try:
            for branch, key in zip(own.branches, entries, strict=True):
                if self._seconds is None or key == BODY:
                    self._run.live_branches.add(branch)
                context = contextvars.copy_context()
                work = functools.partial(context.run, follow, branch, key)
                threading.Thread(target=work, name="concoord-branch", daemon=True).start()
            while not has_ended.wait(CHECK_SECONDS) and time.monotonic() < until:
                await self._run.check()
        finally:
            self._close(own)

    async def _let_steps_end(self, body: Branch) -> None:
        """Wait for the running steps of a time-out whose function has raised an exception.

        The end of the race would drop their results, and the next try would repeat these steps.
        """
        run = self._run
        while not body.has_lost and any(
            body in it.branch.lineage for it in run.losers.steps.copy() if it.branch
        ):
            await run.lease.scheduler.sleep(CHECK_SECONDS)

    def _close(self, own: Race) -> None:
        """End the race, and record its losers. If no branch has ended, the deadline wins."""
        own.end(Win(DEADLINE, Ending()))
        self._left = self._run.leave_behind(own)
        winner = own.wins[0].key
        self._run.losers.threads += [it for key, it in self._threads.items() if key != winner]

    def _ending(self, step: Ask, own: Race) -> bytes | BaseException:
        """Return the outcome of the race: the winner's encoded result, or an exception."""
        key, (value, error) = own.wins[0]
        if isinstance(error, JobInterrupted):
            raise error
        if isinstance(error, asyncio.CancelledError):
            return self._run.failure_unless_cancelled(step, error)
        if error is not None:
            return error
        if self._seconds is not None and key == DEADLINE:
            step.has_timed_out = True
            return TimeoutError(f"{step.name!r} has not ended within {self._seconds:g} s")
        try:
            result = (key, value) if self._seconds is None else value
            return encoded_result(f"the result of {step.name!r}", result)
        except FatalJobError as refusal:
            return refusal


def _has_not_begun(coroutine: Coroutine[Any, Any, Any]) -> bool:
    return inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED
