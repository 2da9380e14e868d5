"""A queue of jobs that outlive their workers. `concoord.proxy.jobs.Jobs` is its proxy.

Each job is an object of its own. The queue has only counters, the idle workers, and the roots of
an index. So its size does not depend on the number of jobs. The index has these entries, whose
fields are separated by tabs:

    ready    next  TASK  PRIORITY,NUMBER                  TASK  ID    a worker may take it
    ready    over  TASK  KEY  PRIORITY,NUMBER  LIMIT      TASK  ID    its key has no free slot
    running  WORKER  TOKEN                                TASK  ID
    STATE    TIME                                         TASK  ID    any other state
    slot     TASK  KEY  ID                                            a next or running job of a key

So `take` reads only jobs that it may take, however many a limit or an unknown task holds back. The
entries of STATE have a tree of their own, so a million jobs that sleep or have finished add no
level to that of the others.

A `take` that waits is never given a job. It is told to call again, so a worker that has died
meanwhile costs no job an attempt. If it does not call soon, the other workers are told.
"""

# ruff: noqa: A001, A002 - clients pass `id=`

from __future__ import annotations

import uuid
from typing import Any

import concoord
from concoord.exception import (
    AccessDeniedError,
    BlockingReturn,
    NoSuchJobError,
    QuotaError,
    RefusedError,
)
from concoord.object.jobpage import JobPage, add_at_root, discard_at_root
from concoord.object.storedjob import (
    CANCELLED,
    DEAD,
    DONE,
    FAILED,
    FINISHED,
    LOST,
    PRIORITY_MAX,
    READY,
    RUNNING,
    STATES,
    TIMED_OUT,
    Move,
    Outcome,
    Place,
    StoredJob,
    check_name,
    check_number,
    check_policy,
)

KEEP_SECONDS = 7 * 24 * 3600

TASKS_MAX = 1000
"""So many tasks may have jobs in one queue."""

COUNT_MAX = 1000
"""Limit for the jobs of one worker, for those of one key, and for a page of `find`."""

TAKEN_MAX, TAKEN_BYTES_MAX = 100, 512 << 10
"""One call takes no further job after these."""

WAIT_SECONDS_MAX = 60
"""A call waits no longer. That also forgets the calls of sessions that have ended."""

HOLDERS_SHOWN = 10
"""`show` names so many of the jobs that hold the slots of a key."""

REMIND_SECONDS = 0.5
"""How long a worker has for its `take` before the others are told of the job."""


class Jobs:
    """A queue of jobs. Each has steps whose results are stored, and is retried if it fails."""

    __concoord_needs__ = (StoredJob, JobPage)

    def __init__(self) -> None:
        """Create an empty queue."""
        self.keep: float = KEEP_SECONDS
        self.active, self.resting = JobPage(), JobPage()
        self.insertions = 0
        self.tasks: dict[str, dict[str, int]] = {}
        """For each task, the number of its jobs in each state."""
        self.totals = dict.fromkeys(("started", DONE, DEAD, CANCELLED, FAILED, LOST, TIMED_OUT), 0)
        self.takers: dict[Any, tuple[int, dict[str, int | None]]] = {}
        """The calls of `take` that wait, each with its timer and the limits of its tasks."""
        self.is_reminding = False
        self.planners: set[int] = set()
        """The sessions that have called `permit_rule`."""

    @concoord.atomic
    def start(
        self,
        task: str,
        args: list[Any] | None = None,
        kwargs: dict[str, Any] | None = None,
        *,
        id: str | None = None,
        delay: float = 0,
        priority: int = 0,
        key: str | None = None,
        per_key: int = 1,
        encoded: bytes | None = None,
    ) -> str:
        """Start a job, unless one has this id. Return the id.

        Jobs with a greater `priority` run first. At most `per_key` jobs of this task and `key` run
        at once. `encoded` is `concoord.encode((args, kwargs))`, and replaces those two.
        """
        id = uuid.uuid4().hex if id is None else id
        _check_start(task, delay, priority, key, per_key)
        if task not in self.tasks and len(self.tasks) >= TASKS_MAX:
            message = f"a queue may have jobs of at most {TASKS_MAX} tasks"
            raise ValueError(message)
        if not isinstance(args, list | tuple | None) or not isinstance(kwargs, dict | None):
            message = "args must be a list, and kwargs a dict"
            raise TypeError(message)
        fields = {"id": id, "task": task, "priority": priority, "key": key, "per_key": per_key}
        fields["arguments"] = _encoded(encoded, (args or (), kwargs or {}))
        queue = concoord.get(type(self), concoord.object_name())
        self._move(_job(id).start(queue, self.totals["started"], delay, fields), "started")
        return id

    @concoord.atomic
    def signal(
        self, id: str, name: str, value: Any = None, *, encoded: bytes | None = None
    ) -> bool:
        """Send a value to `job.wait_for(name)`, now or later. Return False if it comes too late."""
        check_name("the name of a signal", name)
        move = _existing(id).signal(name, _encoded(encoded, value))
        return move if isinstance(move, bool) else self._move(move)

    @concoord.atomic
    def cancel(self, id: str) -> bool:
        """Cancel a job. Return False if it has finished."""
        return self._move(_existing(id).cancel(self.keep))

    @concoord.atomic
    def retry(self, id: str) -> bool:
        """Run a dead or cancelled job again, with its stored steps. Return False for any other."""
        return self._move(_existing(id).retry())

    @concoord.atomic
    def delete(self, id: str) -> bool:
        """Delete a job that is done, dead or cancelled. Return False for any other."""
        return self._move(_existing(id).delete())

    def keep_finished(self, seconds: float) -> None:
        """Delete jobs this long after they are done or cancelled, from now on. Dead ones stay."""
        check_number("seconds", seconds)
        self.keep = seconds

    def permit_rule(self) -> None:
        """Let the session of the caller set rules of `Schedule` that start jobs here.

        Replicas check no rights when a schedule starts a job. This call is where they do.
        """
        session = concoord.caller().session
        if session not in self.planners:
            self.planners.add(session)
            concoord.call_when_lost(session, "_forget_planner", session)

    @concoord.internal
    @concoord.readonly
    def check_planner(self) -> None:
        """Raise `AccessDeniedError` unless the session of the caller has called `permit_rule`."""
        if concoord.caller().session not in self.planners:
            message = f"this session has not called permit_rule of {concoord.object_name()!r}"
            raise AccessDeniedError(message)

    @concoord.readonly
    def counts(self) -> dict[str, Any]:
        """Return the numbers of jobs by state and by task, and of all that have ever ended."""
        states = {it: sum(counts.get(it, 0) for counts in self.tasks.values()) for it in STATES}
        firsts = [entry for task in self.tasks for entry in self._next(task, 1)]
        since = min((_job(_id(entry)).summary()["changed"] for entry in firsts), default=None)
        return {
            "states": states,
            "tasks": self.tasks,
            "totals": self.totals,
            "ready_since": since,
            "keep": self.keep,
        }

    @concoord.readonly
    def find(
        self,
        state: str | None = None,
        task: str | None = None,
        after: str | None = None,
        limit: int = 100,
    ) -> dict[str, Any]:
        """Return a page of `jobs`. Unless its `next` is None, pass that as `after` for more."""
        check_number("limit", limit, 1, COUNT_MAX)
        if state not in (None, *STATES):
            message = f"the states are {', '.join(STATES)}, not {state!r:.100}"
            raise ValueError(message)
        found: list[dict[str, Any]] = []
        start = "" if after is None else after + "\0"
        budget = limit if task is None else COUNT_MAX
        for each in sorted(STATES) if state is None else [state]:
            for entry in self._root(each).scan(f"{each}\t", budget, start):
                budget -= 1
                if task in (None, entry.split("\t")[-2]):
                    found.append(_job(_id(entry)).summary())
                if not budget or len(found) == limit:
                    return {"jobs": found, "next": entry}
        return {"jobs": found, "next": None}

    @concoord.readonly
    def show(self, id: str) -> dict[str, Any] | None:
        """Return a job with its steps and attempts, or None if there is none."""
        details = _job(id).details()
        details["waits_for"] = self._obstacle(details) if details["state"] == READY else None
        return details if details["state"] else None

    @concoord.readonly
    def outcome(self, id: str) -> Outcome:
        """Return the state of a job, its encoded result, and its last error."""
        return _outcome(id)

    @concoord.atomic
    def wait(self, id: str, seconds: float, _concoord_command: Any = None) -> Outcome:
        """Return the `outcome` once the job has finished, or after these seconds.

        A large result for which several calls wait is None here. Then call `outcome`.
        """
        check_number("seconds", seconds)
        if outcome := _existing(id).wait(_concoord_command, min(seconds, WAIT_SECONDS_MAX)):
            return outcome
        raise BlockingReturn(None)

    @concoord.atomic
    def take(
        self,
        worker: str,
        tasks: dict[str, dict[str, Any]],
        count: int,
        seconds: float = WAIT_SECONDS_MAX,
        _concoord_command: Any = None,
    ) -> list[dict[str, Any]]:
        """For workers: take up to `count` jobs of these tasks. If there are none, wait for some.

        A call that has waited returns no jobs.
        """
        check_name("the name of a worker", worker)
        check_number("count", count, 1, COUNT_MAX)
        check_number("seconds", seconds)
        check_number("the number of tasks", len(tasks), 0, TASKS_MAX)
        limits = {task: policy["concurrency"] for task, policy in tasks.items()}
        count, entries = min(count, TAKEN_MAX), []
        for task, limit in limits.items():
            check_name("the name of a task", task)
            check_concurrency(limit)
            entries += self._next(task, min(count, self._room(task, limit)))
        taken: list[dict[str, Any]] = []
        for entry in sorted(entries, key=lambda it: it.split("\t")[3])[:count]:
            *_, order, task, id = entry.split("\t")
            begun = _job(id).begin(worker, check_policy(tasks[task]))
            self._move(begun[0] if begun else ((READY, order, task, id, None, 1), None))
            taken += begun[1:] if begun else ()
            if sum(it["size"] for it in taken) > TAKEN_BYTES_MAX:
                break
        if entries or not seconds:
            return taken
        # Workers of one program share the dict, which is then pickled once.
        limits = next((it for _, it in self.takers.values() if it == limits), limits)
        timer = concoord.call_later(min(seconds, WAIT_SECONDS_MAX), "_end_take", _concoord_command)
        self.takers[_concoord_command] = timer, limits
        raise BlockingReturn(None)

    @concoord.atomic
    def store_step(self, id: str, token: int, name: str, result: bytes, seconds: float) -> bool:
        """For workers: store the result of a step. Return False if the token is no longer valid."""
        check_name("the name of a step", name)
        check_number("seconds", seconds)
        # This is the most frequent call, so it saves the inner call of `_held`.
        try:
            return _job(id).store_step(token, name, _encoded(result), seconds)
        except QuotaError:  # the job was deleted, and can't be created
            return False

    @concoord.atomic
    def suspend(
        self, id: str, token: int, name: str, is_signal: bool, seconds: float | None
    ) -> bytes | None:
        """For workers: let a job sleep or wait. If its signal is there already, return that."""
        check_name("the name of a step", name)
        if seconds is not None or not is_signal:
            check_number("seconds", seconds)
        if job := _held(id, token):
            move = job.suspend(name, "signal" if is_signal else "sleep", seconds)
            if isinstance(move, bytes):
                return move
            self._move(move)
        return None

    @concoord.atomic
    def finish(self, id: str, token: int, result: bytes) -> bool:
        """For workers: store the result of a job. Return False if the token is no longer valid."""
        job = _held(id, token)
        return job is not None and self._move(job.finish(_encoded(result), self.keep))

    @concoord.atomic
    def fail(self, id: str, token: int, error: str, traceback: str, is_fatal: bool) -> bool:
        """For workers: end an attempt with an error. Return False as `finish` does."""
        if not isinstance(error, str) or not isinstance(traceback, str):
            message = "an error and its traceback must be texts"
            raise TypeError(message)
        job = _held(id, token)
        return job is not None and self._move(job.fail(FAILED, error, traceback, is_fatal), FAILED)

    @concoord.atomic
    def hand_back(self, worker: str, kept: list[int] | None = None) -> int:
        """For workers: make their jobs ready again, except those with these tokens. Count them."""
        check_name("the name of a worker", worker)
        count, tokens = 0, set(kept or ())
        for entry in self.active.scan(f"{RUNNING}\t{worker}\t", 2 * COUNT_MAX):
            token = int(entry.split("\t")[2])
            if token not in tokens and (job := _held(_id(entry), token)):
                count += self._move(job.hand_back())
        return count

    @concoord.internal
    def moved(self, move: Move, outcome: str | None) -> None:
        """Follow a job whose timer has fired."""
        self._move(move, outcome)

    @concoord.internal
    def end_waits(self, commands: list[Any], outcome: Outcome | Exception) -> None:
        """End calls of `wait`. They are parked here, but their job keeps them and their timers."""
        for command in commands:
            concoord.wake(command, outcome)

    def __concoord_cancelled__(self, command: Any) -> None:
        """Forget a `take` that no longer waits."""
        if command in self.takers:
            self._end_take(command)

    def __concoord_removing__(self) -> None:
        """Refuse the removal while there are jobs. No worker would find them again."""
        if self.tasks:
            message = (
                "the queue still has jobs: first delete them, or remove the objects of StoredJob "
                f"whose names begin with {_name_of('')!r}"
            )
            raise RefusedError(message)

    def _forget_planner(self, session: int) -> None:
        self.planners.discard(session)

    def _obstacle(self, job: dict[str, Any]) -> str:
        """Say what a ready job waits for. The queue knows only the workers that wait in `take`."""
        task, key = job["task"], job["key"]
        slots = f"slot\t{task}\t{key}\t"
        if key is not None and self.active.scan(slots + job["id"], 1) != [slots + job["id"]]:
            holders = [repr(_id(it)) for it in self.active.scan(slots, HOLDERS_SHOWN + 1)]
            holders[HOLDERS_SHOWN:] = ["others"] if holders[HOLDERS_SHOWN:] else []
            return f"a slot of the key {key!r}, held by {', '.join(holders)}"
        limits = [limits[task] for _, limits in self.takers.values() if task in limits]
        if not limits:
            return f"a worker: no idle one has the task {task!r}"
        if any(self._room(task, limit) for limit in limits):
            return "its turn"
        return f"the limit of the task {task!r}: concurrency={max(it or 0 for it in limits)}"

    def _move(self, move: Move | None, event: str | None = None) -> bool:
        """Update the index and the counters, and wake calls. Return whether there is a move."""
        if move is None:
            return False
        old, new = move
        if old is not None:
            self._leave(old, keeps_slot=new is not None and new[0] in (READY, RUNNING))
        if new is not None:
            self._arrive(new, has_slot=old is not None and old[0] == RUNNING)
        if event is not None:
            self.totals[event] += 1
        return True

    def _leave(self, place: Place, *, keeps_slot: bool) -> None:
        state, _, task, id, key, _ = place
        if discard_at_root(self._root(state), _entry(place)) or (
            state == READY and discard_at_root(self.active, _blocked_entry(place))
        ):
            self._count(task, state, -1)
        if key is not None and state in (READY, RUNNING) and not keeps_slot:
            discard_at_root(self.active, f"slot\t{task}\t{key}\t{id}")
            self._unblock(task, key)
        if state == RUNNING:
            self._offer(task)

    def _arrive(self, place: Place, *, has_slot: bool) -> None:
        state, _, task, _, key, _ = place
        self._count(task, state, 1)
        if state == READY and key is not None and not has_slot:
            self._insert(_blocked_entry(place))
            self._unblock(task, key)
            return
        self._insert(_entry(place))
        if state == READY:
            self._offer(task)
        elif state in FINISHED:
            self.totals[state] += 1

    def _unblock(self, task: str, key: str) -> None:
        """Give the free slots of a key to its first jobs. Their limits may differ."""
        slots = f"slot\t{task}\t{key}\t"
        while entries := self.active.scan(f"{READY}\tover\t{task}\t{key}\t", 1):
            *_, order, per_key, _, id = entries[0].split("\t")
            if len(self.active.scan(slots, int(per_key))) >= int(per_key):
                return
            discard_at_root(self.active, entries[0])
            self._insert(slots + id)
            self._insert(_entry((READY, order, task, id, key, int(per_key))))
            self._offer(task)

    def _root(self, entry: str) -> JobPage:
        return self.active if entry.startswith((READY, RUNNING, "slot")) else self.resting

    def _insert(self, entry: str) -> None:
        self.insertions += 1
        add_at_root(self._root(entry), entry, _name_of(str(self.insertions)))

    def _count(self, task: str, state: str, change: int) -> None:
        counts = self.tasks.setdefault(task, {})
        counts[state] = counts.get(state, 0) + change
        if not counts[state]:
            del counts[state]
        if not counts:
            del self.tasks[task]

    def _room(self, task: str, limit: int | None) -> int:
        """Return how many ready jobs of a task its limit allows to begin."""
        counts = self.tasks.get(task, {})
        ready = counts.get(READY, 0)
        return ready if limit is None else max(0, min(ready, limit - counts.get(RUNNING, 0)))

    def _next(self, task: str, count: int) -> list[str]:
        if not count or READY not in self.tasks[task]:
            return []
        return self.active.scan(f"{READY}\tnext\t{task}\t", count)

    def _offer(self, task: str) -> None:
        """Wake the first worker that may take a job of this task."""
        for command, (_, limits) in list(self.takers.items()):
            if task in limits and self._room(task, limits[task]) and self._end_take(command):
                if self.takers and not self.is_reminding:
                    self.is_reminding = True
                    concoord.call_later(REMIND_SECONDS, "_remind")
                return

    def _remind(self) -> None:
        self.is_reminding = False
        for command, (_, limits) in list(self.takers.items()):
            if any(self._room(task, limit) for task, limit in limits.items()):
                self._end_take(command)

    def _end_take(self, command: Any) -> bool:
        """End a call of `take` that waits. Return False if its client had gone."""
        concoord.cancel_later(self.takers.pop(command)[0])
        return concoord.wake(command, [])


def _check_start(task: str, delay: float, priority: int, key: str | None, per_key: int) -> None:
    check_name("the name of a task", task)
    check_name("the name of a queue", concoord.object_name() or "default")
    check_number("delay", delay)
    check_number("priority", priority, -PRIORITY_MAX, PRIORITY_MAX)
    check_number("per_key", per_key, 1, COUNT_MAX)
    if key is not None:
        check_name("the key of a job", key)


def check_concurrency(limit: int | None) -> None:
    """Raise an error unless this can be the limit of a task."""
    if limit is not None:
        check_number("concurrency", limit, 1, 10**9)


def _entry(place: Place) -> str:
    state, order, task, id, _, _ = place
    return "\t".join((state, f"next\t{task}\t{order}" if state == READY else order, task, id))


def _blocked_entry(place: Place) -> str:
    _, order, task, id, key, per_key = place
    return f"{READY}\tover\t{task}\t{key}\t{order}\t{per_key}\t{task}\t{id}"


def _id(entry: str) -> str:
    return entry.rpartition("\t")[2]


def _name_of(part: str) -> str:
    """Return the name of a job or a page. No other queue can form it."""
    return concoord.object_name().replace("%", "%25").replace("/", "%2F") + "/" + part


def _job(id: str) -> StoredJob:
    check_name("the id of a job", id)
    return concoord.get(StoredJob, _name_of(id))


def _existing(id: str) -> StoredJob:
    _outcome(id)
    return _job(id)


def _held(id: str, token: int) -> StoredJob | None:
    job = _job(id)
    return job if job.is_held(token) else None


def _outcome(id: str) -> Outcome:
    outcome = _job(id).outcome()
    if outcome[0] is None:
        message = f"the queue {concoord.object_name()!r} has no job {id!r}"
        raise NoSuchJobError(message)
    return outcome


def _encoded(encoded: bytes | None, value: Any = None) -> bytes:
    if not isinstance(encoded, bytes | None):
        message = f"an encoded value must be bytes, not {type(encoded).__name__}"
        raise TypeError(message)
    return concoord.encode(value) if encoded is None else encoded
