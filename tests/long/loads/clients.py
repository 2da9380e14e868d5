"""The loads of Python clients. Each checks its replies, and `finish` checks the rest."""

from __future__ import annotations

import contextlib
import queue
import random
from typing import TYPE_CHECKING, Any

from bookkeeping import OPENING, Account, Ledger, OutOfTurnError, OverdrawnError
from long.loads.jobs import check_results
from long.loads.outages import outages
from long.loads.threads import LEAD_MAX, CheckError, Threads, require, wait_until

import concoord
from concoord.exception import (
    CallTimeoutError,
    FenceError,
    LockLost,
    SessionExpiredError,
    UnreachableError,
)
from concoord.proxy import AtomicReference, Jobs, Lock

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

ACCOUNTS = 1000

STEP_SECONDS = 0.3
"""Steps take time, so that a killed worker has jobs."""

FINISHED_JOBS_SECONDS = 300

OUTAGES = CallTimeoutError, SessionExpiredError, UnreachableError
"""A busy machine can cause these. The call may have run or not."""


def repeated(call: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Make a call that is safe to repeat, until it has an answer."""
    with outages.timed(getattr(call, "__name__", "a call")):
        while True:
            with outages.tolerated(*OUTAGES):
                return call(*args, **kwargs)


class Transfers:
    """One client that knows each balance, and two readers of the events of its transfers."""

    def __init__(self, threads: Threads, address: str, name: str, rate: float) -> None:
        """Start the clients."""
        self._threads, self._session = threads, concoord.Session(address)
        self._accounts = [f"{name} {number}" for number in range(ACCOUNTS)]
        self._ledger = concoord.proxy_for(Ledger)(session=self._session, name=name)
        self._last, self._balances, self._seen = 0, [OPENING] * ACCOUNTS, [0, 0]
        start = repeated(concoord.events, self._ledger).position
        self._writer = threads.start(self._write, rate)
        for reader in range(len(self._seen)):
            threads.start(self._read, address, name, reader, start)

    def finish(self) -> None:
        """Compare all balances, and see that no reader has an event too many."""
        self._audit()
        require(set(self._seen) == {self._last}, f"{self._last} transfers, events {self._seen}")
        self._session.close()

    def _write(self, rate: float) -> None:
        draw = random.Random(1)
        for turn in self._threads.paced(rate):
            wait_until(lambda: self._last - min(self._seen) < LEAD_MAX, "the events arrive")
            (source, target), amount = draw.sample(range(ACCOUNTS), 2), draw.randint(1, 50)
            send = self._ledger.transfer if turn % 2 else self._transact
            names = self._accounts[source], self._accounts[target]
            is_booked = self._book(send, self._last + 1, *names, amount)
            balance = self._balances[source]
            require(is_booked == (amount <= balance), f"{amount} of {balance}: {is_booked=}")
            if is_booked:
                self._balances[source] -= amount
                self._balances[target] += amount
                self._last += 1
            self._threads.count("transfers" if is_booked else "overdrafts")
            if turn % 2000 == 0:
                self._audit()

    @outages.timed("a transfer")
    def _book(self, send: Callable[..., None], number: int, *transfer: object) -> bool:
        may_have_run = False
        while True:
            try:
                send(number, *transfer)
            except OUTAGES as error:
                outages.count(type(error).__name__)
                may_have_run = True
            except OverdrawnError:
                return False
            except OutOfTurnError as error:
                (last,) = error.args
                require(may_have_run and last == number, f"transfer {number} came after {last}")
                return True
            else:
                return True

    def _transact(self, number: int, source: str, target: str, amount: int) -> None:
        account = concoord.proxy_for(Account)
        with self._session.transaction():
            self._ledger.note(number)
            account(session=self._session, name=target).add(amount)
            account(session=self._session, name=source).add(-amount)

    def _audit(self) -> None:
        last, balances = repeated(self._ledger.read, self._accounts)
        require(last == self._last, f"the ledger has {last} of {self._last} transfers")
        require(sum(balances) == ACCOUNTS * OPENING, f"the total is {sum(balances)}")
        require(balances == self._balances, "the balances do not follow from the transfers")

    def _read(self, address: str, name: str, reader: int, start: int) -> None:
        with concoord.proxy_for(Ledger)(address, name=name) as ledger:
            events = repeated(concoord.events, ledger, after=start)
            while self._writer.is_alive() or self._seen[reader] < self._last:
                if (event := repeated(events.next, timeout=1)) is None:
                    continue
                seen = self._seen[reader]
                require(event.value == seen + 1, f"event {event.value} came after {seen}")
                self._seen[reader] += 1
                self._threads.count("events")
                # One reader lasts for the whole run, and the other one often starts again.
                if reader and event.value % 100 == 0:
                    events = repeated(concoord.events, ledger, after=events.position)
            extra = repeated(events.next, timeout=0)
            require(extra is None, f"{extra} came after the last transfer")


class JobRuns:
    """Starts the jobs of `job_task.py`, and collects their results."""

    def __init__(self, threads: Threads, address: str, name: str, rate: float, notes: Path) -> None:
        """Start the clients."""
        self._threads, self._notes, self._jobs = threads, notes, Jobs(address, name=name)
        self._started: queue.Queue[str | None] = queue.Queue(LEAD_MAX)
        self._shown: list[dict[str, Any]] = []
        self._results: dict[str, list[int]] = {}
        repeated(self._jobs.keep_finished, FINISHED_JOBS_SECONDS)
        threads.start(self._start, rate)
        threads.start(self._collect)

    def finish(self) -> None:
        """Check that each job was done once, and that no stored step ran again."""
        problems = list(check_results(self._jobs, self._shown, self._results, self._notes))
        require(not problems, "\n".join(problems[:20]))
        self._jobs.close()

    def _start(self, rate: float) -> None:
        for number in self._threads.paced(rate):
            repeated(self._jobs.start, "steps", [STEP_SECONDS], id=str(number))
            self._started.put(str(number))
        self._started.put(None)

    def _collect(self) -> None:
        for job_id in iter(self._started.get, None):
            self._results[job_id] = repeated(self._jobs.handle(job_id).result)
            self._shown.append(repeated(self._jobs.show, job_id))
            self._threads.count("jobs")


class Holders:
    """Clients that increment a number by a read and a write, which only their lock makes safe."""

    CLIENTS = 3

    def __init__(self, threads: Threads, address: str, name: str, rate: float) -> None:
        """Start the clients."""
        self._threads, self._address, self._name = threads, address, name
        self._acknowledged = 0
        self._unknown: list[int] = []
        for _ in range(self.CLIENTS):
            threads.start(self._contend, rate / self.CLIENTS)

    def finish(self) -> None:
        """Check that the number has each acknowledged increment once."""
        with AtomicReference(self._address, name=self._name) as shared:
            number, _ = repeated(shared.get)
        least = self._threads.counts["locks"]
        require(0 <= number - least <= len(self._unknown), f"{least} holders counted to {number}")

    def _contend(self, rate: float) -> None:
        turns = self._threads.paced(rate)
        while not self._threads.stopping.is_set():
            # Sessions come and go, too. The end of one frees a lock that an outage has left held.
            with (
                outages.tolerated(*OUTAGES, LockLost, FenceError),
                contextlib.closing(Lock(self._address, name=self._name)) as lock,
            ):
                shared = AtomicReference(session=lock.session, name=self._name)
                for turn in turns:
                    with outages.timed("a turn with the lock"), lock as token:
                        self._increment(shared.guarded_by(lock), token)
                    if turn % 20 == 0:
                        self._write_late(shared.guarded_by(lock, token))
                        break

    def _increment(self, guarded: Any, token: int) -> None:
        least, seen = self._acknowledged, guarded.get()
        number, former = seen or (0, -1)
        require(number >= least, f"a holder read {number} after {least} was written")
        require(token > former, f"token {token} came after {former}")
        try:
            replaced = guarded.get_and_set((number + 1, token))
        except (*OUTAGES, LockLost):
            self._unknown.append(token)
            raise
        require(replaced == seen, f"{replaced} was written while {token} held the lock")
        self._acknowledged = number + 1
        self._threads.count("locks")

    @outages.timed("a late write")
    def _write_late(self, guarded: Any) -> None:
        try:
            guarded.set(None)
        except FenceError:
            self._threads.count("fenced writes")
        else:
            raise CheckError("a write with the token of a released lock has run")
