"""The hosted classes of jobs, without a cluster: against a model, and with bad input."""

from __future__ import annotations

import collections
import dataclasses
import random
from unittest.mock import Mock

import pytest
from support.frames import CallInfo, WorkerProcess

import concoord
from concoord import Caller, decode, encode
from concoord._base import rules
from concoord._host import findings, waits
from concoord._host.runtime import functions, origins
from concoord._host.waits import Client, Command
from concoord._jobs.client import start
from concoord.exception import (
    AccessDeniedError,
    BlockingReturn,
    NoSuchJobError,
    QuotaError,
    RefusedError,
    TooLargeError,
)
from concoord.object import _migrations
from concoord.object._joblines import Lines
from concoord.object._jobterms import Step, Wait
from concoord.object.jobs import Jobs
from concoord.object.storedjob import FINISHED, STATES, StoredJob
from concoord.testing import LocalObjects

POLICY = {
    "max_attempts": 3,
    "backoff": 0,
    "max_backoff": 0,
    "time_limit": None,
    "concurrency": None,
}
TASKS = {
    "free": POLICY,
    "limited": {**POLICY, "concurrency": 2},
    "timed": {**POLICY, "time_limit": 10, "max_attempts": 2},
}
KEEP, PER_KEY = 50, 2


@dataclasses.dataclass
class Expected:
    """What a job must be."""

    task: str
    rank: tuple[int, int]
    key: str | None
    state: str = "ready"
    due: int | None = None
    token: int = 0
    worker: str = ""
    used: int = 0
    losses: int = 0
    awaited: str | None = None
    result: bytes | None = None
    steps: dict = dataclasses.field(default_factory=dict)
    signals: dict = dataclasses.field(default_factory=dict)

    @property
    def is_apart(self):
        is_last = self.used + 1 == TASKS[self.task]["max_attempts"]
        return self.losses > 1 or (self.losses == 1 and is_last)

    def enter(self, state, due=None):
        if self.state == "running" and state != "ready":
            self.losses = 0
        self.state, self.due, self.token = state, due, 0

    def fail(self, *, is_lost=False):
        self.used, losses = self.used + 1, self.losses
        self.enter("dead" if self.used == TASKS[self.task]["max_attempts"] else "ready")
        self.losses = losses + 1 if is_lost else 0

    def resume(self, value):
        if self.awaited:
            self.steps[self.awaited], self.awaited = value, None
        self.enter("ready")


def store(queue, job, token, step, value):
    return queue.store(job, token, [(step, "step", value, 0)], [])


def suspend(queue, job, token, step, kind, seconds):
    """Let a job sleep or wait. Return the signal instead, if that has come."""
    wait = Wait.of_one(step, "signal" if kind == "wait" else kind, seconds)
    _, outcome = queue.poll(job, token, [tuple(wait)], 0, True)
    return outcome and Step(*outcome).result


class World:
    """Clients and workers that act at random. Workers keep using each token that they ever had."""

    def __init__(self, seed):
        self.rng, self.objects = random.Random(seed), LocalObjects(Jobs)
        self.queue = self.objects.get(Jobs, "q")
        self.queue.keep_finished(KEEP)
        self.jobs: dict[str, Expected] = {}
        self.sessions, self.tokens = {"a": 2, "b": 3, "c": 4}, [("none", 0)]
        self.now = self.count = 0

    def start(self):
        rng, self.count = self.rng, self.count + 1
        name, task = f"job {rng.randrange(80)}", rng.choice([*TASKS, "unknown"])
        task = self.jobs[name].task if name in self.jobs else task
        priority, delay = rng.choice([0, 0, 5, -5]), rng.choice([0, 0, 0, 7])
        key = rng.choice([None, "x", "xy"])
        options = {"delay": delay, "priority": priority, "key": key, "per_key": PER_KEY}
        assert self.queue.start(task, [name], id=name, **options) == name
        if name not in self.jobs:
            self.jobs[name] = Expected(task, (-priority, self.count), key)
            if delay:
                self.jobs[name].enter("sleeping", self.now + delay)

    def may_run(self, job, worker):
        suspects = [it for it in self.held_by(worker) if it.losses]
        if job.losses and any(job.is_apart or it.is_apart for it in suspects):
            return False
        running = [it for it in self.jobs.values() if it.state == "running" and it.task == job.task]
        if job.state != "ready" or len(running) == TASKS[job.task]["concurrency"]:
            return False
        return job.key is None or sum(it.key == job.key for it in running) < PER_KEY

    def take(self):
        worker, count = self.rng.choice(list(self.sessions)), self.rng.randint(1, 4)
        known = {it: TASKS[it] for it in self.rng.sample(list(TASKS), self.rng.randint(1, 3))}
        self.objects.caller = Caller(session=self.sessions[worker])
        taken = self.queue.take(worker, known, count, 0)
        # A job whose worker has died may exclude others that the call has chosen already.
        has_suspect = False
        for each in taken:
            job = self.jobs[each["id"]]
            assert job.task in known
            assert self.may_run(job, worker)
            # A job with a key may also wait for one that got the key's slot before it.
            others = [it for it in self.jobs.values() if it.task in known and it.key is None]
            overtaken = [it for it in others if self.may_run(it, worker) and it.rank < job.rank]
            assert has_suspect or not overtaken
            has_suspect |= job.losses > 0
            assert each["token"] > self.tokens[-1][1]
            assert {name: value for name, _, value, *_ in each["outcomes"]} == job.steps
            assert decode(each["arguments"]) == ([each["id"]], {})
            limit = TASKS[job.task]["time_limit"]
            job.enter("running", limit and self.now + limit)
            job.token, job.worker = each["token"], worker
            self.tokens.append((each["id"], each["token"]))
        if len(taken) < count and not has_suspect:
            ready = [it for it in self.jobs.values() if it.task in known and it.state == "ready"]
            # A job that waits for another worker keeps the slot of its key.
            kept = {(it.task, it.key) for it in ready if it.key and it.losses}
            left = [it for it in ready if it.losses or (it.task, it.key) not in kept]
            assert not [it for it in left if self.may_run(it, worker)]

    def report(self):
        name, token = self.rng.choice(self.tokens[-12:])
        job = self.jobs.get(name)
        is_held = job is not None and job.token == token
        step, value = self.rng.choice("pqrs"), encode(self.rng.random())
        match self.rng.choice(["step", "step", "finish", "fail", "sleep", "wait"]):
            case "step":
                assert store(self.queue, name, token, step, value) == is_held
                if is_held:
                    job.steps.setdefault(step, value)
            case "finish":
                assert self.queue.finish(name, token, value) == is_held
                if is_held:
                    job.enter("done", self.now + KEEP)
                    job.result = value
            case "fail":
                assert self.queue.fail(name, token, "error", "", False) == is_held
                if is_held:
                    job.fail()
            case kind if not is_held or step not in job.steps:
                seconds = 5 if kind == "sleep" else self.rng.choice([None, 20])
                signal = suspend(self.queue, name, token, step, kind, seconds)
                assert signal == (job.signals.get(step) if is_held and kind == "wait" else None)
                if is_held:
                    job.steps[step] = signal
                if is_held and signal is None:
                    job.awaited = step
                    state = "sleeping" if kind == "sleep" else "waiting"
                    job.enter(state, seconds and self.now + seconds)

    def held_by(self, worker):
        return [it for it in self.jobs.values() if it.state == "running" and it.worker == worker]

    def crash(self):
        worker = self.rng.choice(list(self.sessions))
        self.objects.caller = Caller(session=self.sessions[worker])
        self.objects.end_session()
        self.sessions[worker] = max(self.sessions.values()) + 1
        for job in self.held_by(worker):
            job.fail(is_lost=True)

    def hand_back(self):
        worker = self.rng.choice(list(self.sessions))
        kept = [it.token for it in self.held_by(worker) if self.rng.random() < 0.3]
        returned = [it for it in self.held_by(worker) if it.token not in kept]
        assert self.queue.hand_back(worker, kept) == len(returned)
        for job in returned:
            job.enter("ready")

    def manage(self):
        name = f"job {self.rng.randrange(80)}"
        job, method = self.jobs.get(name), self.rng.choice(["cancel", "retry", "delete", "signal"])
        arguments = [self.rng.choice("pqrs"), self.count] if method == "signal" else []
        if job is None:
            with pytest.raises(NoSuchJobError):
                getattr(self.queue, method)(name, *arguments)
            return
        is_awaited = job.state == "waiting" and job.awaited in arguments
        known = (job.steps.keys() - {job.awaited}) | job.signals.keys()
        is_known = not arguments or arguments[0] in known
        is_allowed = {
            "cancel": job.state not in FINISHED,
            "retry": job.state in ("dead", "cancelled"),
            "delete": job.state in FINISHED,
            "signal": is_awaited or not (is_known or job.state in ("done", "cancelled")),
        }[method]
        assert getattr(self.queue, method)(name, *arguments) == is_allowed
        match method if is_allowed else None:
            case "cancel":
                job.steps.pop(job.awaited, None)
                job.awaited = None
                job.enter("cancelled", self.now + KEEP)
            case "retry":
                job.used = 0
                job.enter("ready")
            case "delete":
                del self.jobs[name]
            case "signal":
                job.signals[arguments[0]] = encode(self.count)
                if is_awaited:
                    job.resume(encode(self.count))

    def remove(self):
        name = f"job {self.rng.randrange(80)}"
        existed = self.jobs.pop(name, None) is not None
        assert self.objects.remove(StoredJob, f"q/{name}") == existed

    def advance(self):
        seconds = self.rng.randint(1, 4)
        self.objects.advance(seconds)
        self.now += seconds
        for name, job in list(self.jobs.items()):
            if job.due is None or job.due > self.now:
                continue
            if job.state in FINISHED:
                del self.jobs[name]
            elif job.state == "running":
                job.fail()
            else:
                job.resume(None)

    def check(self):
        listed, page = [], {"next": ""}
        state, task = self.rng.choice([None, *STATES]), self.rng.choice([None, *TASKS])
        while page["next"] is not None:
            page = self.queue.find(state, task, page["next"] or None, self.rng.randint(1, 30))
            listed += [(it["id"], it["state"]) for it in page["jobs"]]
        wanted = [(name, it) for name, it in self.jobs.items() if state in (None, it.state)]
        assert sorted(listed) == sorted(
            (n, it.state) for n, it in wanted if task in (None, it.task)
        )
        counts = self.queue.counts()["tasks"]
        found = {(task, state): n for task, each in counts.items() for state, n in each.items()}
        assert found == collections.Counter((it.task, it.state) for it in self.jobs.values())
        for name, job in self.jobs.items():
            assert self.queue.outcome(name)[:2] == (job.state, job.result)
        assert len(self.objects.names(StoredJob)) == len(self.jobs)


@pytest.mark.long_after(2)
@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(6))
def test_queue_behaves_like_its_model(seed):
    world = World(seed)
    weights = {"start": 5, "take": 4, "report": 9, "manage": 4, "advance": 2}
    weights.update(crash=1, hand_back=1, remove=1)
    for count, action in enumerate(world.rng.choices(list(weights), list(weights.values()), k=700)):
        getattr(world, action)()
        if count % 25 == 0:
            world.check()
    with pytest.raises(RefusedError):
        world.objects.remove(Jobs, "q")
    for name in world.jobs:
        world.queue.cancel(name)
        world.queue.delete(name)
    assert world.objects.names(StoredJob) == []
    assert world.queue.counts()["tasks"] == {}
    assert world.objects.remove(Jobs, "q")


@pytest.mark.parametrize("seed", range(30))
@pytest.mark.long_after(3)
def test_queue_keeps_its_order_and_its_keys_while_it_is_converted(seed, monkeypatch):
    def upgrade(queue):
        queue.lines, queue.conversion = Lines(), _migrations.Conversion()

    monkeypatch.setattr(_migrations, "CONVERTED_MAX", 2)
    monkeypatch.setattr(Jobs, "upgrade", upgrade, raising=False)
    monkeypatch.setattr(Jobs, "convert", Jobs._convert, raising=False)
    monkeypatch.setattr(concoord, "call_later", lambda *_: 0)
    rng, queue = random.Random(seed), LocalObjects(Jobs).get(Jobs)
    unfinished, running = {key: [] for key in "abcde"}, {}
    for number in range(1000):
        if number == 40:
            queue.upgrade()
        if number < 80 and rng.random() < 0.5:
            key = rng.choice("abcde")
            unfinished[key].append(queue.start("task", id=f"{key}{number}", key=key))
        elif rng.random() < 0.3:
            queue.convert()
        elif running and rng.random() < 0.4:
            token = running.pop(name := rng.choice(list(running)))
            if rng.random() < 0.3:
                assert queue.hand_back("worker", list(running.values())) == 1
            else:
                assert queue.finish(unfinished[name[0]].pop(0), token, b"")
        elif taken := take(queue):
            name = taken[0]["id"]
            assert name == unfinished[name[0]][0]
            running[name] = taken[0]["token"]
        elif number > 80 and not any(unfinished.values()):
            break
    assert list(queue.counts()["tasks"]["task"]) == ["done"]


LIMITS = {"task": None}


@pytest.mark.parametrize(
    "taker", [LIMITS, ("worker", False, LIMITS), ("worker", LIMITS)], ids=["2.1", "2.2", "3.0"]
)
def test_take_that_waits_keeps_its_tasks_in_a_migration(taker, monkeypatch):
    def upgrade(queue):
        queue.takers[Command(Client(1, 1), 1, "take")] = 0, taker
        queue.__concoord_migrate__()

    monkeypatch.setattr(Jobs, "upgrade", upgrade, raising=False)
    queue = LocalObjects(Jobs).get(Jobs)
    job = queue.start("task")
    queue.upgrade()
    assert queue.show(job)["waits_for"] == "its turn"


@pytest.fixture
def objects():
    return LocalObjects(Jobs, Shop)


def take(queue, **policy):
    return queue.take("worker", {"task": {**POLICY, **policy}}, 1, 0)


def reset(objects, cls, name, *args):
    objects._call(objects._key(cls, name), None, "__concoordinit__", *args)


class Shop:
    @concoord.atomic
    def order(self, item, is_refused):
        started = concoord.start_job("q", "task", item, id=item, delay="1m", express=True)
        if is_refused:
            raise LookupError(item)
        return started

    def order_carelessly(self):
        concoord.start_job("q", "task")

    @concoord.atomic
    def plan(self):
        concoord.get(Jobs, "q").check_planner()

    @concoord.atomic
    def vandalize(self, name, cls="StoredJob"):
        concoord.remove(concoord.get(globals()[cls], name))


def test_atomic_method_starts_a_job_only_if_it_succeeds(objects):
    with pytest.raises(LookupError):
        objects.get(Shop).order("pen", True)
    assert objects.names(Jobs) == objects.names(StoredJob) == []
    assert objects.get(Shop).order("ink", False) == "ink"
    assert objects.get(Jobs, "q").show("ink")["arguments"] == "'ink', express=True"


def test_start_job_names_itself_in_a_method_that_is_not_atomic(objects):
    with pytest.raises(RuntimeError, match=r"^concoord\.start_job needs @concoord\.atomic"):
        objects.get(Shop).order_carelessly()


def test_logged_start_job_keeps_the_error_of_its_release(monkeypatch):
    monkeypatch.setattr(start, "get", Mock(side_effect=RuntimeError("concoord.get needs")))
    monkeypatch.setattr(start, "hosted_class", Mock())
    monkeypatch.setattr(rules, "current", rules.VERSION_5)
    with pytest.raises(RuntimeError, match=r"^concoord\.get needs"):
        concoord.start_job("q", "task")


def test_start_job_names_the_command_that_adds_its_class():
    with pytest.raises(RuntimeError, match=r"concoord upgrade concoord\.object\.jobs\.Jobs"):
        LocalObjects(Shop).get(Shop).order("pen", False)


def test_backoff_doubles_up_to_its_limit_with_jitter(objects):
    queue, parts = objects.get(Jobs), set()
    queue.start("task", id="job")
    for longest in 10, 20, 40, 50, 50:
        (job,) = take(queue, max_attempts=9, backoff=10, max_backoff=50)
        queue.fail("job", job["token"], "error", "", False)
        shown = queue.show("job")
        parts.add(part := (shown["due"] - shown["changed"]) / longest)
        assert 0.499 < part < 1.001
        objects.advance(longest * part - 0.1)
        assert take(queue) == []
        objects.advance(0.2)
    assert len(parts) == 5


@pytest.mark.parametrize("has_gone_on", [False, True])
def test_retry_waits_again_for_a_signal_only_if_the_job_died_of_its_time_out(objects, has_gone_on):
    queue = objects.get(Jobs)
    queue.start("task", id="job")
    suspend(queue, "job", take(queue)[0]["token"], "approval", "wait", 1)
    objects.advance(2)
    token = take(queue)[0]["token"]
    missed = "TimeoutError: the signal 'approval' has not come in time"
    queue.fail("job", token, "OSError: the bank is down" if has_gone_on else missed, "", True)
    assert queue.retry("job")
    assert queue.signal("job", "approval", 1) is not has_gone_on
    assert ("approval" in [name for name, *_ in take(queue)[0]["outcomes"]]) is has_gone_on


def test_job_of_a_dead_worker_needs_no_backoff(objects):
    queue = objects.get(Jobs)
    queue.start("task")
    take(queue, backoff=100, max_backoff=100)
    objects.end_session()
    objects.caller = Caller(session=2)
    assert take(queue)[0]["attempt"] == 2
    assert queue.counts()["totals"]["lost"] == 1


@pytest.mark.heavy
def test_jobs_that_must_wait_are_not_read_by_take(objects, monkeypatch):
    queue = objects.get(Jobs)
    for _ in range(600):
        queue.start("task", key="busy")
        queue.start("unknown")
    queue.start("task", id="last")
    take(queue)
    used, refer = set(), functions.Reference.__getattr__
    monkeypatch.setattr(
        functions.Reference, "__getattr__", lambda it, name: used.add(it) or refer(it, name)
    )
    assert take(queue)[0]["id"] == "last"
    assert take(queue) == []
    assert len(used) <= 5


def test_key_with_a_greater_limit_uses_all_its_slots_after_older_jobs(objects):
    queue = objects.get(Jobs)
    for name, per_key in zip("abcdef", [3, 3, 3, 1, 3, 3], strict=True):
        queue.start("task", id=name, key="key", per_key=per_key)
    for job in queue.take("worker", {"task": POLICY}, 9, 0):
        queue.finish(job["id"], job["token"], b"")
    assert [it["id"] for it in queue.take("worker", {"task": POLICY}, 9, 0)] == ["d", "e", "f"]


class Exports:
    @concoord.atomic
    def request(self, name, **options):
        concoord.start_job("", "task", id=name, key="key", **options)


@pytest.mark.parametrize(
    ("given", "of_task", "limit"),
    [({}, {"per_key": 5}, 5), ({"per_key": 1}, {"per_key": 5}, 1), ({}, {}, 1)],
)
def test_job_that_is_started_by_name_has_the_limit_of_its_task(given, of_task, limit):
    objects = LocalObjects(Jobs, Exports)
    queue = objects.get(Jobs)
    for name in "abcdefghijkl":
        objects.get(Exports).request(name, **given)
    order = []
    while len(order) < 12:
        running = []
        while taken := queue.take("worker", {"task": POLICY | of_task}, 9, 0):
            running += taken
        assert len(running) == min(limit, 12 - len(order))
        assert queue.show(running[0]["id"])["per_key"] == limit
        for job in running:
            queue.finish(job["id"], job["token"], b"")
            order.append(job["id"])
    assert "".join(order) == "abcdefghijkl"


@pytest.mark.parametrize(
    ("version", "given", "passed"),
    [
        (rules.VERSION_3, {}, {"per_key": 1}),
        (rules.VERSION_3, {"per_key": None}, {"per_key": None}),
        (rules.LATEST, {"per_key": None}, {}),
    ],
)
def test_logged_start_passes_the_limit_as_its_release_did(monkeypatch, version, given, passed):
    queue = Mock()
    monkeypatch.setattr(start, "get", lambda *_: queue)
    monkeypatch.setattr(start, "hosted_class", Mock())
    monkeypatch.setattr(rules, "current", version)
    concoord.start_job("", "task", key="key", **given)
    options = (queue.start_for if version.links_jobs else queue.start).call_args.kwargs
    assert {name: it for name, it in options.items() if name == "per_key"} == passed


def test_timer_that_fires_again_with_other_arguments_starts_another_job(monkeypatch):
    def origin(cls, arguments):
        monkeypatch.setattr(origins, "timer", origins.Timer(cls, "bob", 7))
        return origins.of_job("q", "pay", "pay-bob", arguments)

    assert origin("Fees", b"10") == origin("Fees", b"10")
    assert len({origin("Fees", b"10"), origin("Fees", b"20"), origin("Rents", b"10")}) == 3


def test_job_with_a_smaller_limit_is_not_overtaken_and_blocks_none_once_cancelled(objects):
    def taken():
        return [it["id"] for it in queue.take("worker", {"task": POLICY}, 9, 0)]

    queue = objects.get(Jobs)
    for name, per_key in zip("abcd", [1, 1, 3, 3], strict=True):
        queue.start("task", id=name, key="key", per_key=per_key)
    assert taken() == ["a"]
    queue.cancel("b")
    assert taken() == ["c", "d"]


def test_call_that_parks_is_checked_alone_for_the_undo(monkeypatch):
    def park(number, value):
        own.park(Command(Client(1, 0), number, "wait"), BlockingReturn(value), wants_json=False)
        return not own.copy_state().has_mutable_parts

    own, checked, check = waits.ObjectWaits(), [], waits._is_immutable
    monkeypatch.setattr(waits, "_is_immutable", lambda it: checked.append(it) or check(it))
    assert all(park(number, None) for number in range(100))
    assert len(checked) <= 101
    assert (park(100, []), park(101, None)) == (False, False)


def test_jobs_end_above_a_quota():
    def call(method, *arguments):
        return worker.apply((method, arguments, CallInfo(may_create=False)))[-1]

    count = 5
    with WorkerProcess("concoord.object.jobs.Jobs") as worker:
        worker.apply(*[("start", ["task"])] * count)
        assert isinstance(call("start", "task").error, QuotaError)
        assert not call("store", "deleted", 1, [("step", "step", b"", 0)], [])
        while taken := call("take", "worker", {"task": POLICY}, 1, 0):
            assert call("finish", taken[0]["id"], taken[0]["token"], b"") is True
        assert len(call("find", "done", None, None, count)["jobs"]) == count


def test_queue_remembers_a_planner_until_its_session_ends(objects):
    queue = objects.get(Jobs, "q")
    for _ in range(2):
        queue.permit_rule()
    objects.get(Shop).plan()
    objects.end_session()
    with pytest.raises(AccessDeniedError):
        objects.get(Shop).plan()


def test_queue_reaches_no_job_of_another(objects):
    objects.get(Jobs, "a/b").start("task", id="c")
    for name, job in ("a", "b/c"), ("a%2Fb", "c"):
        assert objects.get(Jobs, name).show(job) is None
    with pytest.raises(AttributeError, match="no public method 'cancel'"):
        objects.get(StoredJob, *objects.names(StoredJob)).cancel(0)
    with pytest.raises(AttributeError, match="no public method 'moved'"):
        objects.get(Jobs, "a/b").moved((None, None), None)


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("how", ["method", "reset"])
def test_job_that_is_removed_or_reset_frees_the_slot_of_its_key(objects, how, is_running):
    queue = objects.get(Jobs, "q")
    for name in "ab":
        queue.start("task", id=name, key="key")
    if is_running:
        take(queue)
    if how == "method":
        objects.get(Shop).vandalize("q/a")
    else:
        reset(objects, StoredJob, "q/a")
    with pytest.raises(NoSuchJobError):
        queue.cancel("a")
    assert [it["id"] for it in take(queue)] == ["b"]
    assert queue.counts()["tasks"] == {"task": {"running": 1}}


def test_reset_that_fails_or_is_refused_keeps_the_job(objects):
    queue = objects.get(Jobs, "q")
    queue.start("task", id="a")
    with pytest.raises(TypeError):
        reset(objects, StoredJob, "q/a", "wrong")
    with pytest.raises(RefusedError, match="still has jobs"):
        reset(objects, Jobs, "q")
    with pytest.raises(RefusedError, match="still has jobs"):
        objects.get(Shop).vandalize("q", Jobs.__name__)
    assert [it["id"] for it in take(queue)] == ["a"]


@pytest.mark.parametrize(
    "options",
    [
        {"id": ""},
        {"id": "a\tb"},
        {"id": "a\u2028b"},
        {"id": 7},
        {"key": "k" * 256},
        {"delay": float("nan")},
        {"delay": -1},
        {"priority": 0.5},
        {"per_key": 0},
        {"args": "text"},
        {"encoded": "text"},
        {"encoded": bytes(3 << 20) + b"x"},
    ],
    ids=lambda it: next(iter(it)),
)
def test_bad_start_changes_nothing(objects, options):
    with pytest.raises((TypeError, ValueError)):
        objects.get(Jobs).start("task", **options)
    assert objects.names(Jobs) == objects.names(StoredJob) == []


def test_id_with_a_lone_surrogate_is_refused_and_could_not_be_sent(objects, monkeypatch):
    monkeypatch.setattr(findings, "collectors", [collector := findings.Collector()])
    with pytest.raises(ValueError, match="must have 1 to 255 bytes"):
        objects.get(Jobs).start("task", id="\ud83d")
    assert objects.names(Jobs) == objects.names(StoredJob) == []
    (finding,) = collector.findings
    assert "Jobs.start would fail in a cluster" in finding


def test_ids_and_keys_may_have_any_spaces_and_emoji(objects):
    text, jobs = "a\u3000\xa0\U0001f469\u200d\U0001f4bb", objects.get(Jobs)
    assert jobs.start("task", id=text, key=text) == text
    assert [it["id"] for it in jobs.find()["jobs"]] == [text]


@pytest.mark.parametrize("name", list(POLICY))
def test_bad_policy_takes_no_job(objects, name):
    objects.get(Jobs).start("task", id="job")
    with pytest.raises(TypeError, match=name):
        take(objects.get(Jobs), **{name: "1"})
    assert objects.get(Jobs).outcome("job")[0] == "ready"


def test_id_of_another_task_is_refused(objects):
    objects.get(Jobs).start("task", id="job")
    with pytest.raises(ValueError, match="exists already, with the task 'task'"):
        objects.get(Jobs).start("other", id="job")


def test_large_jobs_fit_into_the_reply_of_take(objects):
    queue = objects.get(Jobs)
    for name in "ab":
        queue.start("task", [bytes(2_500_000)], id=name)
    (job,) = queue.take("worker", {"task": POLICY}, 2, 0)
    with pytest.raises(TooLargeError, match="the result of the step 'more' can't be stored"):
        store(queue, "a", job["token"], "more", bytes(1 << 20))
    assert queue.show("a")["arguments"].endswith(" bytes>")
