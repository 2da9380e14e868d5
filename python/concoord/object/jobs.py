"""A queue of jobs that outlive their workers. `concoord.proxy.jobs.Jobs` is its proxy.

Each job is an object of its own, and an index lists them by state. The queue has counters, its
workers, and the `Lines` of the ready jobs. No call costs more because the queue has more jobs.

A `take` that waits is never given a job. It is told to call again, so a worker that has died
meanwhile costs no job an attempt. If it does not call soon, the other workers are told.
"""

# ruff: noqa: A001, A002 - clients pass `id=`

from __future__ import annotations

import time
import uuid
from typing import Any

import concoord
from concoord._host.runtime import starters
from concoord.exception import (
    AccessDeniedError,
    BlockingReturn,
    NoSuchJobError,
    QuotaError,
    RefusedError,
)
from concoord.object import _migrations
from concoord.object._joblines import LAST, Lines, count
from concoord.object._jobrecount import Recount, wrong_state
from concoord.object._jobterms import (
    CANCELLED,
    COUNT_MAX,
    DEAD,
    DONE,
    FAILED,
    FINISHED,
    LOST,
    OF_TASK,
    PRIORITY_MAX,
    READY,
    RETRY,
    RUNNING,
    STATES,
    STEPS_MAX,
    TIMED_OUT,
    TRUSTED,
    WAIT_SECONDS_MAX,
    Lane,
    Move,
    Outcome,
    Place,
    check_concurrency,
    check_name,
    check_number,
    check_policy,
)
from concoord.object.jobpage import JobPage
from concoord.object.storedjob import StoredJob

KEEP_SECONDS = 7 * 24 * 3600

TASKS_MAX = 1000
"""So many tasks may have jobs in one queue."""

TAKEN_MAX, TAKEN_BYTES_MAX = 100, 512 << 10
"""One reply gets no further job after these."""

TRACE_CHARS_MAX = ORIGIN_CHARS_MAX = 1024

HOLDERS_SHOWN = 10
"""`show` names so many of the jobs that hold the slots of a key."""

REMIND_SECONDS = 0.5
"""How long a worker has for its `take` before the others are told of the job."""

CLEAN_UP_SECONDS = 60
"""The time between two tries to call an `on_failure` whose object or method can't be used."""

Taker = tuple[str, dict[str, int | None]]
"""A worker: its name, and the limit of each of its tasks."""


class Jobs:
    """A queue of jobs. Each has steps whose results are stored, and is retried if it fails."""

    __concoord_needs__ = (StoredJob, JobPage)

    recount: Recount | None = None

    def __init__(self) -> None:
        """Create an empty queue."""
        self.keep: float = KEEP_SECONDS
        self.is_paused = False
        self.lines = Lines()
        self.conversion: _migrations.Conversion | None = None
        self.staff = concoord.SortedDict[str, tuple[int, float, tuple[str, ...]]]()
        """For each worker: its call of `call_when_lost`, when it has begun, and its tasks."""
        self.tasks: dict[str, dict[str, int]] = {}
        """For each task, the number of its jobs in each state."""
        self.totals = dict.fromkeys(("started", DONE, DEAD, CANCELLED, FAILED, LOST, TIMED_OUT), 0)
        self.takers: dict[Any, tuple[int, Taker]] = {}
        """The calls of `take` that wait, each with its timer."""
        self.is_reminding = False
        self.planners: set[int] = set()
        """The sessions that have called `permit_rule`."""

    def __concoord_migrate__(self) -> None:
        """Convert a queue that an earlier release has stored."""
        _migrations.migrate_queue(self)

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
        per_key: int | None = None,
        encoded: bytes | None = None,
    ) -> str:
        """Start a job, unless one has this id. Return the id.

        Jobs with a greater `priority` run first. At most `per_key` jobs of this task and `key` run
        at once: by default, as many as the workers of the task say.

        `encoded` is `concoord.encode((args, kwargs))`, and replaces those two. `kwargs` may then
        have the `trace` that the job continues, and an `origin`. Jobs with the same origin have the
        same step keys, so one that is started again after a restore repeats no payment.
        """
        return self._start({}, task, args, kwargs, id, delay, priority, key, per_key, encoded)

    @concoord.internal
    @concoord.atomic
    def start_for(
        self, starter: str, clean_up: tuple[Any, ...] | None, task: str, **options: Any
    ) -> str:
        """Do `start` for `concoord.start_job`. No client may choose these attributes of the job."""
        return self._start({"starter": starter, "clean_up": clean_up}, task, **options)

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
        """Run a dead or cancelled job again, with its stored steps. Return False for any other.

        A failed step runs again if no step has begun since. If one has, and the job has died of
        that failure, this method raises `RefusedError`.
        """
        return self._move(_existing(id).retry())

    @concoord.atomic
    def retry_failed_steps(self, id: str) -> bool:
        """Do `retry`, and let all failed steps run again, whatever has followed them."""
        return self._move(_existing(id).retry_failed_steps())

    @concoord.atomic
    def delete(self, id: str) -> bool:
        """Delete a job that is done, dead or cancelled. Return False for any other."""
        return self._move(_existing(id).delete())

    def keep_finished(self, seconds: float) -> None:
        """Delete jobs this long after they are done or cancelled, from now on. Dead ones stay."""
        check_number("seconds", seconds)
        self.keep = seconds

    def pause(self) -> bool:
        """Give no further job to workers. Return False if the queue was paused already."""
        was_paused, self.is_paused = self.is_paused, True
        return not was_paused

    def resume(self) -> bool:
        """End a pause. Return False if there was none."""
        was_paused, self.is_paused = self.is_paused, False
        self._offer_all()
        return was_paused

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
        """Return the numbers of jobs by state and by task, and of all that have ever ended.

        `unserved` has the number of unfinished jobs for each task that no worker has.
        """
        states = {it: sum(counts.get(it, 0) for counts in self.tasks.values()) for it in STATES}
        lines = self.lines.lengths.items()
        firsts = [job for task, lanes in lines for job in self.lines.first(task, list(lanes), 1)]
        summaries = (_job(it.id).summary() for it in firsts)
        since = min((it["changed"] for it in summaries if it["state"]), default=None)
        return {
            "states": states,
            "tasks": self.tasks,
            "unserved": self._unserved(),
            "totals": self.totals,
            "ready_since": since,
            "keep": self.keep,
            "paused": self.is_paused,
        }

    @concoord.readonly
    def workers(self) -> list[dict[str, Any]]:
        """Return the workers, each with its tasks and the number of its jobs."""
        return [
            {"name": name, "since": since, "tasks": list(tasks), "running": len(_jobs_of(name))}
            for name, (_, since, tasks) in self.staff.items()
        ]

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
        budget = limit if task is None else COUNT_MAX
        rows = _find(*([state] if state else []), after=after or None, limit=budget)
        unserved = self._unserved()
        for number, row in enumerate(rows, 1):
            summary = concoord.get(StoredJob, row.name).summary()
            if task in (None, summary["task"]):
                found.append(_marked(summary, unserved))
            if number == budget or len(found) == limit:
                return {"jobs": found, "next": row.cursor}
        return {"jobs": found, "next": None}

    @concoord.readonly
    def contents(self, state: str, after: str | None = None) -> dict[str, Any]:
        """For upgrades: return a page of jobs as `find` does, but with their encoded values."""
        found: list[dict[str, Any]] = []
        for row in _find(state, after=after, limit=TAKEN_MAX):
            found.append(concoord.get(StoredJob, row.name).contents())
            if len(found) == TAKEN_MAX or sum(it["size"] for it in found) > TAKEN_BYTES_MAX:
                return {"jobs": found, "next": row.cursor}
        return {"jobs": found, "next": None}

    @concoord.readonly
    def show(self, id: str) -> dict[str, Any] | None:
        """Return a job with its steps and attempts, or None if there is none."""
        place = _job(id).place()
        if place is None:
            return None
        details = _marked(_job(id).details(), self._unserved())
        if details["state"] == READY and (self.is_paused or not details["waits_for"]):
            details["waits_for"] = self._obstacle(Place(*place))
        if details["unserved"] and not self.is_paused:
            details["waits_for"] = f"a worker: none of this queue has the task {details['task']!r}"
        return details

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
        for task, limit in limits.items():
            check_name("the name of a task", task)
            check_concurrency(limit)
            check_number("per_key", tasks[task].get("per_key", 1), 1, COUNT_MAX)
        if worker not in self.staff:
            lost = concoord.call_when_lost(concoord.caller().session, "_forget_worker", worker)
            self.staff[worker] = lost, time.time(), tuple(tasks)
            self._look_for_missing_jobs()
        # Workers of one program share the dict, which is then pickled once.
        limits = next((it for _, (_, it) in self.takers.values() if it == limits), limits)
        taker = worker, limits
        if not seconds or any(self._lanes(taker, it) for it in limits):
            return self._give(taker, tasks, min(count, TAKEN_MAX))
        timer = concoord.call_later(min(seconds, WAIT_SECONDS_MAX), "_end_take", _concoord_command)
        self.takers[_concoord_command] = timer, taker
        raise BlockingReturn(None)

    @concoord.readonly
    def tokens(self, worker: str) -> list[int]:
        """For workers: return the tokens of the jobs that they still hold."""
        return list(_jobs_of(worker))

    def admit_worker(self) -> None:
        """For workers: do nothing.

        The call fails if the access token allows only single methods, or if the stored class is
        still from release 2.x, which lacks this method.
        """

    @concoord.atomic
    def store(self, id: str, token: int, steps: list[Any], warnings: list[str]) -> bool:
        """For workers: store how steps have ended. Return False if the token is no longer valid."""
        if warnings:
            if not (job := _held(id, token)):
                return False
            job.warn(warnings)
        return self._store(id, token, steps)

    @concoord.atomic
    def store_all(self, jobs: list[Any]) -> list[bool]:
        """For workers: do `store` or `finish` for several jobs.

        Each has its id, its token, and either a list of steps or its result.
        """
        check_number("the number of jobs", len(jobs), 0, COUNT_MAX)
        return [(self._finish if isinstance(it[2], bytes) else self._store)(*it) for it in jobs]

    @concoord.atomic
    def poll(
        self, id: str, token: int, waits: list[Any], number: int, may_suspend: bool
    ) -> tuple[bool, Any]:
        """For workers: begin these waits, and end the first in the list if its turn has come.

        If none can end, the job may be suspended until one can. Return whether the worker still
        holds it, and the outcome of that wait, which gets this number.
        """
        check_number("the number of waits", len(waits), 1, STEPS_MAX)
        check_number("number", number, 0, 1 << 53)
        if job := _held(id, token):
            move, outcome = job.poll(waits, number, may_suspend)
            return not self._move(move), outcome
        return False, None

    @concoord.atomic
    def follow(self, id: str, token: int, wait: str, children: list[str]) -> list[Outcome]:
        """For workers: let a wait last until these jobs end. Return the outcomes of the first ones.

        The others need another call. There are none if the token is no longer valid.
        """
        check_name("the name of a step", wait)
        outcomes: list[Outcome] = []
        if job := _held(id, token):
            size, unfinished = 0, []
            for child in children[:TAKEN_MAX]:
                outcome: Outcome = None, None, None
                if concoord.exists(_job(child)):
                    outcome = _job(child).add_parent(_name_of(id), wait)
                outcomes.append(outcome)
                unfinished += [] if outcome[0] in (None, *FINISHED) else [child]
                if (size := size + len(outcome[1] or b"")) > TAKEN_BYTES_MAX:
                    break
            job.add_children(wait, unfinished)
        return outcomes

    @concoord.atomic
    def finish(self, id: str, token: int, result: bytes) -> bool:
        """For workers: store the result of a job. Return False if the token is no longer valid."""
        return self._finish(id, token, result)

    @concoord.atomic
    def fail(
        self,
        id: str,
        token: int,
        error: str,
        traceback: str,
        is_fatal: bool,
        retried: list[Any] | None = None,
        culprits: list[Any] | None = None,
    ) -> bool:
        """For workers: end an attempt with an error. Return False as `finish` does.

        Both lists have keys of outcomes. `retried` has cancelled steps that must run again, and
        `culprits` has the final failures that have caused the error.
        """
        if not isinstance(error, str) or not isinstance(traceback, str):
            message = "an error and its traceback must be texts"
            raise TypeError(message)
        job = _held(id, token)
        keys = retried or (), culprits or ()
        move = job.fail(FAILED, error, traceback, is_fatal, *keys) if job else None
        return self._move(move, FAILED)

    @concoord.atomic
    def decline(self, id: str, token: int, objection: str) -> bool:
        """For workers: leave a job to those with other code. Return False as `finish` does."""
        job = _held(id, token)
        return job is not None and self._move(job.decline(str(objection)))

    @concoord.atomic
    def hand_back(self, worker: str, kept: list[int] | None = None) -> int:
        """For workers: make their jobs ready again, except those with these tokens. Count them.

        Without `kept`, the worker has stopped.
        """
        check_name("the name of a worker", worker)
        if kept is None:
            self._forget_worker(worker)
        tokens = set(kept or ())
        names = [name for token, name in _jobs_of(worker).items() if token not in tokens]
        return sum(self._move(concoord.get(StoredJob, it).hand_back()) for it in names)

    @concoord.internal
    def moved(self, move: Move, outcome: str | None) -> None:
        """Follow a job that a timer or another job has changed."""
        self._move(move, outcome)

    @concoord.internal
    def end_waits(self, commands: list[Any], outcome: Outcome | Exception) -> None:
        """End calls of `wait`. They are parked here, but their job keeps them and their timers."""
        for command in commands:
            concoord.wake(command, outcome)

    @concoord.internal
    def clean_up(self, fields: tuple[str, str, str], id: str) -> str | None:
        """Let a starter call its `on_failure`. If that must wait, return why.

        The queue has the timer for the next try, because the job may be deleted meanwhile.
        """
        try:
            starters.clean_up(fields, id)
        except Exception as error:  # the job must end even if the starter can't be called
            concoord.call_later(CLEAN_UP_SECONDS, "_clean_up", fields, id)
            return str(error)
        return None

    def __concoord_cancelled__(self, command: Any) -> None:
        """Forget a `take` that no longer waits."""
        if command in self.takers:
            self._end_take(command)

    @concoord.atomic
    def __concoord_removing__(self) -> None:
        """Refuse the removal while there are jobs. No worker would find them again."""
        if (self.tasks and _find(limit=1)) or self.conversion:
            message = (
                "the queue still has jobs: first delete them, or remove the objects of StoredJob "
                f"whose names begin with {_name_of('')!r}"
            )
            raise RefusedError(message)

    def _start(
        self,
        links: dict[str, Any],
        task: str,
        args: list[Any] | None = None,
        kwargs: dict[str, Any] | None = None,
        id: str | None = None,
        delay: float = 0,
        priority: int = 0,
        key: str | None = None,
        per_key: int | None = None,
        encoded: bytes | None = None,
    ) -> str:
        id = uuid.uuid4().hex if id is None else id
        _check_start(task, delay, priority, key, per_key)
        limit = per_key or (1 if key is None else OF_TASK)
        if task not in self.tasks and len(self.tasks) >= TASKS_MAX:
            message = f"a queue may have jobs of at most {TASKS_MAX} tasks"
            raise ValueError(message)
        if not isinstance(args, list | tuple | None) or not isinstance(kwargs, dict | None):
            message = "args must be a list, and kwargs a dict"
            raise TypeError(message)
        fields = {"id": id, "task": task, "priority": priority, "key": key, "per_key": limit}
        fields["arguments"] = _encoded(encoded, (args or (), kwargs or {}))
        fields["queue_name"] = concoord.object_name()
        if encoded is not None and kwargs and isinstance(kwargs.get("trace"), str):
            fields["trace"] = kwargs["trace"][:TRACE_CHARS_MAX]
        if encoded is not None and kwargs and isinstance(kwargs.get("origin"), str):
            fields["origin"] = kwargs["origin"][:ORIGIN_CHARS_MAX]
        queue = concoord.get(type(self), concoord.object_name())
        self._move(_job(id).start(queue, self.totals["started"], delay, fields | links), "started")
        return id

    def _store(self, id: str, token: int, steps: list[Any]) -> bool:
        # This is the most frequent call, so it saves the inner call of `_held`.
        try:
            for step in steps:
                if not _job(id).store(token, *step):
                    return False
                if step[1] == RETRY:
                    self.totals[FAILED] += 1
        except QuotaError:  # the job was deleted, and can't be created
            return False
        return True

    def _finish(self, id: str, token: int, result: bytes) -> bool:
        job = _held(id, token)
        return job is not None and self._move(job.finish(_encoded(result), self.keep))

    def _forget_planner(self, session: int) -> None:
        self.planners.discard(session)

    def _forget_worker(self, worker: str) -> None:
        if worker in self.staff:
            concoord.cancel_later(self.staff.pop(worker)[0])

    @concoord.atomic
    def _convert(self) -> None:
        if self.conversion and self.conversion.advance(StoredJob.by_state, self.lines, JobPage):
            concoord.call_later(0, "_convert")
        else:
            self.conversion = None
        # This also replaces the calls from before the upgrade, which have not named their workers.
        for command in list(self.takers):
            self._end_take(command)

    @concoord.atomic
    def _clean_up(self, fields: tuple[str, str, str], id: str) -> None:
        self.clean_up(fields, id)

    def _look_for_missing_jobs(self) -> None:
        """Begin to forget the jobs that a restored backup lacks, if there are any."""
        if self.recount or not (state := wrong_state(StoredJob.by_state, self.tasks)):
            return
        self.recount = Recount(state)
        concoord.call_later(0, "_recount")
        if state in (READY, RUNNING) and not self.conversion:
            # Such jobs stand in lines, and hold the slots of their keys.
            self.lines, self.conversion = Lines(), _migrations.Conversion()
            concoord.call_later(0, "_convert")

    @concoord.atomic
    def _recount(self) -> None:
        if self.recount and self.recount.advance(StoredJob.by_state, self.tasks):
            concoord.call_later(0, "_recount")
            return
        self.recount = None
        self._look_for_missing_jobs()
        self._offer_all()

    def _count(self, job: Place, change: int) -> None:
        count(self.tasks, job.task, job.state, change)
        if self.recount:
            self.recount.follow(job, change)

    def _give(self, taker: Taker, policies: dict[str, Any], most: int) -> list[dict[str, Any]]:
        """Begin the first jobs that a worker may take."""
        worker, limits = taker
        jobs: list[Place] = []
        for task, limit in limits.items():
            room = min(most, self._room(task, limit))
            jobs += self.lines.first(task, self._lanes(taker, task), room)
        taken, size = [], 0
        for job in sorted(jobs, key=lambda it: it.order[1:])[:most]:
            if size > TAKEN_BYTES_MAX or not self.lines.admits(worker, job.lane):
                continue
            policy = check_policy(policies[job.task])
            if job.has_limit_of_task:
                policy["per_key"] = policies[job.task].get("per_key", 1)
            begun = _job(job.id).begin(worker, policy)
            self._move(begun[0] if begun else (job, None))
            if begun and job.has_limit_of_task and self.lines.set_limit(job, policy["per_key"]):
                self._offer(job.task)
            if begun:
                taken.append(begun[1])
                size += begun[1]["size"]
        return taken

    def _unserved(self) -> dict[str, int]:
        """Count the unfinished jobs of each task that no worker has."""
        served = {task for _, _, tasks in self.staff.values() for task in tasks}
        served.update(task for _, (_, tasks) in self.takers.values() for task in tasks)
        unfinished = {
            task: sum(count for state, count in counts.items() if state not in FINISHED)
            for task, counts in self.tasks.items()
            if task not in served
        }
        return {task: count for task, count in unfinished.items() if count}

    def _obstacle(self, job: Place) -> str:
        """Say what a ready job waits for."""
        if self.is_paused:
            return "the end of the queue's pause"
        if self.conversion and self.conversion.will_reach(job):
            return "the conversion of the queue"
        if not self.lines.has_slot(job):
            holders = [repr(it.id) for it in self.lines.holders(job, HOLDERS_SHOWN + 1)]
            holders[HOLDERS_SHOWN:] = ["others"] if holders[HOLDERS_SHOWN:] else []
            return f"a slot of the key {job.key!r}, held by {', '.join(holders)}"
        idle = [it for _, it in self.takers.values() if job.task in it[1]]
        if not idle:
            return f"a worker: no idle one has the task {job.task!r}"
        if any(job.lane in self._lanes(it, job.task) for it in idle):
            return "its turn"
        limits = [it[job.task] for _, it in idle]
        if not any(self._room(job.task, it) for it in limits):
            limit = max(it or 0 for it in limits)
            return f"the limit of the task {job.task!r}: concurrency={limit}"
        return "a worker without another job whose worker has died"

    def _move(self, move: Move | None, event: str | None = None) -> bool:
        """Update the lines and the counters, and wake calls. Return whether there is a move."""
        if move is None:
            return False
        old, new = move
        if old is not None:
            self._leave(Place(*old), keeps_slot=new is not None and new[0] in (READY, RUNNING))
        if new is not None:
            self._arrive(Place(*new))
        if event is not None:
            self.totals[event] += 1
        return True

    def _leave(self, job: Place, *, keeps_slot: bool) -> None:
        self._count(job, -1)
        if job.state == READY:
            self.lines.remove_ready(job)
        elif job.state == RUNNING:
            self.lines.remove_running(job)
        else:
            return
        if not keeps_slot:
            self.lines.free_slot(job)
            self._offer(job.task)
        if job.state == RUNNING and job.lane[0] != TRUSTED:
            self._offer_all()

    def _arrive(self, job: Place) -> None:
        self._count(job, 1)
        if job.state == RUNNING:
            self.lines.add_running(job)
        elif job.state in FINISHED:
            self.totals[job.state] += 1
        elif job.state == READY and not (self.conversion and self.conversion.will_reach(job)):
            self.lines.add_ready(job)
            self._offer(job.task)

    def _room(self, task: str, limit: int | None) -> int:
        """Return how many further jobs of a task its limit allows to begin."""
        running = self.tasks.get(task, {}).get(RUNNING, 0)
        return COUNT_MAX if limit is None else max(0, limit - running)

    def _lanes(self, taker: Taker, task: str) -> list[Lane]:
        """Return the lanes of a task from which a worker can take a job now."""
        worker, limits = taker
        if self.is_paused or task not in limits or not self._room(task, limits[task]):
            return []
        lanes = self.lines.lengths.get(task, ())
        return [it for it in lanes if self.lines.admits(worker, it)]

    def _offer(self, task: str) -> None:
        """Wake the first worker that may take a job of this task."""
        for command, (_, taker) in list(self.takers.items()):
            if self._lanes(taker, task) and self._end_take(command):
                if self.takers and not self.is_reminding:
                    self.is_reminding = True
                    concoord.call_later(REMIND_SECONDS, "_remind")
                return

    def _offer_all(self) -> None:
        for command, (_, taker) in list(self.takers.items()):
            if any(self._lanes(taker, task) for task in self.lines.lengths):
                self._end_take(command)

    def _remind(self) -> None:
        self.is_reminding = False
        self._offer_all()

    def _end_take(self, command: Any) -> bool:
        """End a call of `take` that waits. Return False if its client had gone."""
        concoord.cancel_later(self.takers.pop(command)[0])
        return concoord.wake(command, [])


def _check_start(
    task: str, delay: float, priority: int, key: str | None, per_key: int | None
) -> None:
    check_name("the name of a task", task)
    check_name("the name of a queue", concoord.object_name() or "default")
    check_number("delay", delay)
    check_number("priority", priority, -PRIORITY_MAX, PRIORITY_MAX)
    if per_key is not None:
        check_number("per_key", per_key, 1, COUNT_MAX)
    if key is not None:
        check_name("the key of a job", key)


def _marked(job: dict[str, Any], unserved: dict[str, int]) -> dict[str, Any]:
    """Add to the description of a job whether it is unfinished, and no worker has its task."""
    return {**job, "unserved": job["task"] in unserved and job["state"] not in FINISHED}


def _find(*values: str, **options: Any) -> list[concoord.Row]:
    return concoord.find(StoredJob.by_state, concoord.object_name(), *values, **options)


def _jobs_of(worker: str) -> dict[int, str]:
    """Return the token and the object of each job that a worker holds."""
    found: dict[int, str] = {}
    after = None
    while rows := _find(
        RUNNING, start=(worker,), stop=(worker, LAST), after=after, limit=COUNT_MAX
    ):
        found.update((it.key[2][1], it.name) for it in rows)
        after = rows[-1].cursor
    return found


def _name_of(part: str) -> str:
    """Return the name of the object of a job. No other queue can form it."""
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
