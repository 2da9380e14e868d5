"""`job.race` and `job.timeout`: steps whose function is a part of the task.

The branches may have steps and waits. The first branch to end gives the outcome, which is stored
like that of a step, so later runs enter no branch. Until then the task has seen nothing of the
race, and another run may have another winner.

A time-out is a race against a sleep. That sleep is given up when the race ends, so an attempt that
repeats the race has the whole time again.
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
from concoord._jobs import branches, django_connections, scopes, step_threads
from concoord._jobs.branches import Branch, Ending, Race, Win
from concoord._jobs.ledger import Role, Try
from concoord._jobs.run import CHECK_SECONDS, POLL_SECONDS, Run
from concoord._jobs.values import encoded_result
from concoord.exception import FatalJobError, JobInterrupted
from concoord.object._jobterms import SLEEP, STEP, Wait

if TYPE_CHECKING:
    from collections.abc import Coroutine

BRANCHES_MAX = 100

BODY, DEADLINE = "", "deadline"
"""The keys of the branches of a time-out."""


async def race(run: Run, name: str, entries: dict[str, Any]) -> Ending:
    """Return the key and the result of the first of these functions to end."""
    return await _Contest(run, entries, None).perform(name)


async def timeout(run: Run, name: str, seconds: float, entry: Any) -> Ending:
    """Return the result of a function, or `TimeoutError`."""
    return await _Contest(run, {BODY: entry}, seconds).perform(name)


class _Contest:
    """One call of either form."""

    def __init__(self, run: Run, entries: dict[str, Any], seconds: float | None) -> None:
        self._run = run
        self._entries = entries
        self._seconds = seconds
        self._deadline: str | None = None
        """The name of the sleep."""
        self._left: list[Try] = []
        """The tries that were open when the race ended."""
        self._threads = {key: run.threads.new_part() for key in (*entries, DEADLINE)}

    async def perform(self, name: str) -> Ending:
        try:
            self._check()
            step = await self._run.begin(name, STEP, None, Role.DURABLE)
            if step.nth:  # its inner steps would have their names twice
                error = self._run.ledger.duplicate(step.name)
                self._run.ledger.end(step, error)
                raise error
            return await self._run.perform(step, self._produce)
        finally:
            for each in self._entries.values():
                if inspect.iscoroutine(each) and _has_not_begun(each):
                    each.close()

    def _check(self) -> None:
        self._run.lease.require_new_class("job.race" if self._seconds is None else "job.timeout")
        if not 0 < len(self._entries) <= BRANCHES_MAX:
            raise TypeError(f"a race needs 1 to {BRANCHES_MAX} branches, as keyword arguments")
        for each in self._entries.values():
            if not callable(each) and not (self._run.is_in_loop and inspect.iscoroutine(each)):
                raise TypeError(f"a branch must be a function that is not yet called: {each!r:.99}")

    async def _produce(self, step: Try) -> BaseException | None:
        run = self._run
        await run.admit(step)
        has_run_before = any(it.name.startswith(f"{step.name}/") for it in run.ledger.stored)
        patience = POLL_SECONDS if has_run_before else CHECK_SECONDS
        own = Race(step.name, catch_up_until=time.monotonic() + patience)
        entries = self._enter(step, own)
        run.races[step] = own
        try:
            await (self._in_loop if self._run.is_in_loop else self._in_threads)(own, entries)
            await run.check()
            ending = self._ending(step, own)
            given_up = {it.name: it.nth for it in self._left if it.has_begun and not it.outcome}
            if self._deadline:
                given_up[f"{step.name}/{self._deadline}"] = 0
            return await run.conclude(step, ending, given_up)
        finally:
            del run.races[step]

    def _enter(self, step: Try, own: Race) -> dict[str, Any]:
        """Create the branches, and return what they run, in the same order."""
        entries = dict(self._entries)
        for key in entries:
            prefix = f"{step.name}/{key}/" if key else f"{step.name}/"
            own.branches.append(Branch(own, prefix, step.branch))
        # Nothing may sleep inside a step, so there only the clock of this worker counts.
        if self._seconds is not None and not self._run.is_in_step:
            names = (f"(deadline {it})" for it in itertools.count(1))
            spent = self._run.ledger.given_up
            self._deadline = next(it for it in names if f"{step.name}/{it}" not in spent)
            entries[DEADLINE] = functools.partial(self._sleep, self._deadline)
            own.branches.append(Branch(own, f"{step.name}/", step.branch))
        return entries

    def _sleep(self, name: str) -> Any:
        async def sleep() -> None:
            ending = await self._run.wait(Wait(name, SLEEP, self._seconds), Role.IMPLIED)
            if ending.error:
                raise ending.error

        return sleep() if self._run.is_in_loop else finish(sleep())

    async def _in_loop(self, own: Race, entries: dict[str, Any]) -> None:
        async def follow(branch: Branch, key: str) -> None:
            branches.current.set(branch)
            try:
                with self._threads[key].owning(), scopes.owning(within):
                    result = entries[key]() if callable(entries[key]) else entries[key]
                    ending = Ending(await result if inspect.isawaitable(result) else result)
            except BaseException as error:
                ending = Ending(error=error)
            own.end(Win(key, ending))

        within = self._run.scopes.enclosing_step
        tasks = [asyncio.create_task(it) for it in map(follow, own.branches, entries)]
        try:
            await asyncio.wait(tasks, timeout=self._seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._close(own)
            for each in tasks:
                each.cancel()
        await asyncio.wait(tasks)

    async def _in_threads(self, own: Race, entries: dict[str, Any]) -> None:
        def follow(branch: Branch, key: str) -> None:
            branches.current.set(branch)
            try:
                with self._threads[key].owning(), step_threads.stoppable(), scopes.owning(within):
                    ending = Ending(entries[key]())
            except BaseException as error:
                ending = Ending(error=error)
            own.end(Win(key, ending))
            has_ended.set()
            django_connections.close_all()

        within = self._run.scopes.enclosing_step
        has_ended = threading.Event()
        until = time.monotonic() + (math.inf if self._seconds is None else self._seconds)
        try:
            for branch, key in zip(own.branches, entries, strict=True):
                context = contextvars.copy_context()
                work = functools.partial(context.run, follow, branch, key)
                threading.Thread(target=work, name="concoord-branch", daemon=True).start()
            while not has_ended.wait(CHECK_SECONDS) and time.monotonic() < until:
                await self._run.check()
        finally:
            self._close(own)

    def _close(self, own: Race) -> None:
        """End the race. If no branch has ended, its time is over."""
        own.end(Win(DEADLINE, Ending()))
        self._left = self._run.leave_behind(own)
        winner = own.wins[0].key
        self._run.losers.threads += [it for key, it in self._threads.items() if key != winner]

    def _ending(self, step: Try, own: Race) -> bytes | BaseException:
        key, (value, error) = own.wins[0]
        if isinstance(error, JobInterrupted | asyncio.CancelledError):
            raise error
        if error is not None:
            return error
        if self._seconds is not None and key == DEADLINE:
            return TimeoutError(f"{step.name!r} has not ended within {self._seconds:g} s")
        try:
            result = (key, value) if self._seconds is None else value
            return encoded_result(f"the result of {step.name!r}", result)
        except FatalJobError as refusal:
            return refusal


def _has_not_begun(coroutine: Coroutine[Any, Any, Any]) -> bool:
    return inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED
