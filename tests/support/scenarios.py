"""Gives a worker random requests, and writes down all that it answers and stores.

Workers that must agree get the same seed. A second seed decides what may differ between replicas:
how entries are divided, further reads, when the store has a checkpoint, and restarts.
"""

import contextlib
import pickle
import subprocess
import sys
from random import Random

from concoord._concoord import JSON_MARK, encode
from concoord._host.legacy import shared_waits  # noqa: F401 - blocks name its class
from support import frames
from support.frames import CallInfo, WorkerProcess
from support.paths import ROOT

PUPPETS = "Puppet", "Hooked", "Formatted"
SMALL, JOBS = "puppets.Small", "concoord.object.jobs.Jobs"
CLASSES = *(f"puppets.{it}" for it in PUPPETS), SMALL, JOBS
KINDS = "line", "model", "moment", "points", "deque", "groups", "packed", "wrapped"
MISUSES = "date", "exception", "model", "sentinel", "size"
POLICY = {"max_attempts": 2, "backoff": 0.1, "max_backoff": 1, "time_limit": 1, "concurrency": 2}
ENTRIES = 40

WORKER = """
from concoord import _traceback
from concoord._host.worker import main
_traceback.text = lambda _: ""  # replicas don't compare tracebacks, and they are slow
main()
"""


def choose(rng, *weighted):
    """Call one of the functions, each of which follows its weight."""
    return rng.choices(weighted[1::2], weighted[::2])[0]()


class Author:
    """Writes random steps, and the programs of `classes/puppets.py`."""

    def __init__(self, seed, version):
        self.rng, self.version = Random(seed), version
        self.crowds = 1.5 if seed % 25 == 0 else 0
        self.sessions, self.sequence = [1, 2, 3], 0
        self.parked, self.taken = [(1, 1)], [("none", 0)]

    def target(self):
        return self.rng.choice(("Puppet", *PUPPETS)), self.rng.choice(["", "a", "é"])

    def invocation(self, depth, *more):
        atomic = ["run_atomic"] * (3 if self.version > 1 else 0)
        method = self.rng.choice(["run", *atomic, *more])
        write = self.reading if method == "read" else self.changing
        return method, [write(depth) for _ in range(self.rng.randrange(5 - min(depth, 4)))]

    def any_invocation(self, depth):
        rare = self.rng.choice(["decorated", "hidden", "unsendable", "lazy", "absent"])
        return self.invocation(depth, "wait", "wait", "wait", "wait_atomic", "read", rare)

    def reading(self, depth):
        rng, inner = self.rng, lambda: [self.reading(depth + 1)]
        asked = "object_name", "caller", "log_time", "fencing_token", "remove_self"
        return choose(
            rng,
            *(4, lambda: ("look",)),
            *(1, lambda: ("catch", [("ask", rng.choice(asked))])),
            *(1, lambda: ("other", *self.target(), rng.choice(["read", "read", "run"]), inner())),
            *(1, lambda: ("manage", rng.choice(["exists", "exists", "remove"]), *self.target())),
        )

    def changing(self, depth):
        rng, number = self.rng, self.rng.randrange(99)
        inner, delay = lambda: self.invocation(depth + 1), rng.choice([0, 0.05, 0.3, 2])
        undone = [("append", number), ("fail", False)]
        instruction = choose(
            rng,
            *(5, lambda: self.reading(depth)),
            *(6, lambda: (rng.choice(["draw", "emit", "token", "cancel"]),)),
            *(5, lambda: (rng.choice(["append", "edit"]), number)),
            *(3, lambda: ("tag", [8 * rng.randrange(12) for _ in range(4)])),
            *(2, lambda: ("store", rng.choice(KINDS), number)),
            *(3, lambda: (rng.choice(["later", "later", "at"]), delay, *inner())),
            *(1, lambda: ("when_lost", rng.choice(self.sessions), *inner())),
            *(2, lambda: ("hook", rng.choice(["lost", "cancelled", "removing"]), *inner())),
            *(1 if depth else 4, lambda: (rng.choice(["park"] * 5 + ["unblock", "misspell"]),)),
            *(4, lambda: ("wake", number % 3)),
            *(2, lambda: ("catch", [("wake", 1), ("own", "run_atomic", undone)])),
            *(1, lambda: ("catch", [("own", "run_atomic", [("wake", 1), *undone])])),
            *(4, lambda: ("lock", rng.choice(["acquire", "acquire", "release"]))),
            *(2, lambda: ("fail", number < 30)),
            *(0.5, lambda: ("ask", "remove_self")),
            *(4, lambda: ("own", *inner())),
            *(6, lambda: ("other", *self.target(), *self.any_invocation(depth + 1))),
            *(0.5, lambda: ("misuse", rng.choice(MISUSES))),
            *(0.5, lambda: ("job", str(number % 6))),
        )
        may_fail = instruction[0] in {"own", "other", "manage", "job"}
        return ("catch", [instruction]) if may_fail and rng.random() < 0.7 else instruction

    def info(self, **fields):
        self.sequence += 1
        (cls, name), session = self.target(), self.rng.choice(self.sessions)
        return CallInfo(session, self.sequence, 0, f"puppets.{cls}", name)._replace(**fields)

    def call(self):
        rng, info, keywords = self.rng, self.info(), {}
        method, program = self.any_invocation(0)
        if rng.random() < 0.08:
            method = rng.choice(["__concoordinit__", "__concoordcreate__"])
            program += rng.choice([[], [], [("later", 0.05, "run", []), ("fail", False)]])
        if self.version > 1:
            cls, name = self.target()
            guard = (f"puppets.{cls}", name, rng.randrange(3)) if rng.random() < 0.1 else None
            info = info._replace(guard=guard, may_create=rng.random() > 0.08)
            if rng.random() < 0.15:
                keywords = {JSON_MARK: (rng.random() < 0.7, {}, JSON_MARK)}
        return method, (program,), keywords, info

    def job_call(self):
        rng, name = self.rng, str(self.rng.randrange(6))
        held = rng.choice(self.taken[-2:])
        call = choose(
            rng,
            *(3, lambda: ("start", ("task", [name]), {"id": name, "delay": rng.choice([0, 0.2])})),
            *(3, lambda: ("take", (name, {"task": POLICY}, 2, rng.choice([0, 1])))),
            *(2, lambda: ("store_step", (*held, name, encode(name), 0.1))),
            *(1, lambda: ("suspend", (*held, name, False, 0.2))),
            *(1, lambda: ("finish", (*held, encode(name)))),
            *(1, lambda: ("fail", (*held, "error", "", False))),
            *(1, lambda: ("wait", (name, 1))),
            *(1, lambda: (rng.choice(["cancel", "retry", "delete", "show"]), (name,))),
        )
        return *call, self.info(of=JOBS, name="queue")

    def crowd(self):
        rng = self.rng
        arguments = 1100, rng.choice([None, 0.1]), rng.choice([None, *self.sessions])
        return "touch_all", arguments, self.info(of=SMALL)

    def transaction(self):
        delete = lambda: ("delete object", self.info())  # noqa: E731
        parts = [choose(self.rng, 8, self.call, 1, delete) for _ in range(self.rng.randint(1, 3))]
        return "transaction", parts, self.info()

    def end_session(self):
        self.sessions.append(max(self.sessions) + 1)
        method = self.rng.choice(["__concoordlost__", "__concoordlost__", "skipped end of session"])
        return method, CallInfo(self.sessions.pop(self.rng.randrange(3)))

    def query(self):
        return self.rng.choice(
            list(frames.QUERIES) if self.version > 1 else ["query state"]
        ), self.info()

    def step(self):
        rng, new = self.rng, self.version > 1
        idle = "__concoordwake__", "__concoordwake__", "__concoordskipped__", "skipped wake"
        if self.version > 2:
            idle = "turn of 100", *idle[1:]
        return choose(
            rng,
            *(60, self.call),
            *(3, self.end_session),
            *(3, lambda: ("__concoordcancel__", CallInfo(*rng.choice(self.parked[-3:])))),
            *(6, lambda: (rng.choice(idle), CallInfo())),
            *(1, lambda: ("__concoordremove__", self.info(name="a"))),
            *(2 * new, lambda: ("delete object", self.info())),
            *(8 * new, self.transaction),
            *(12 * new, self.job_call),
            *(2 * new, self.query),
            *(self.crowds * new, self.crowd),
        )

    def entry(self):
        return [self.step() for _ in range(self.rng.randint(1, 5))]

    def read(self):
        read = lambda: ("read", ([self.reading(0), ("look",)],), self.info())  # noqa: E731
        return choose(self.rng, 2, read, 1, self.query)

    def learn(self, steps, answers):
        """Remember the parked calls and the running jobs, for later steps."""
        outcomes = [it for it in answers if not isinstance(it, frames.Woken | frames.Emitted)]
        for (method, *_, info), outcome in zip(steps, outcomes, strict=True):
            if isinstance(outcome, frames.Parked):
                self.parked.append(info[:2])
            elif method == "take" and isinstance(outcome, list):
                self.taken += [(job["id"], job["token"]) for job in outcome]


def with_jobs_of_2_1(folder):
    """Return a prelude that hosts the `Jobs` which clusters below version 3 have stored."""
    for name in "jobs.py", "storedjob.py", "jobpage.py":
        show = ["git", "show", f"3f7954e:crates/concoord-python/python/concoord/object/{name}"]
        (folder / name).write_bytes(subprocess.check_output(show, cwd=ROOT))
    return f"import concoord.object; concoord.object.__path__.insert(0, {str(folder)!r})"


class Workers(contextlib.ExitStack):
    """The workers of one replica. Scenarios reuse their processes, which are slow to start."""

    def __init__(self, python=sys.executable, cached_objects=1000, prelude=""):
        """`prelude` is code that each worker runs first."""
        super().__init__()
        self._python, self._cached_objects, self._prelude = python, cached_objects, prelude
        self._idle = {}

    def start(self, version, *, is_edited=False):
        def start(_command, env, **options):
            code = f"{self._prelude}\n{WORKER}"
            env |= {"PUPPETS_EDITED": "1"} if is_edited else {}
            command, quiet = [self._python, "-c", code], {"stderr": options["stdout"]}
            return frames.start_as_a_replica_does(command, env, **options, **quiet)

        cache = self._cached_objects
        worker = WorkerProcess(*CLASSES, version=version, cached_objects=cache, start=start)
        worker.is_of_2_1 = self._python != sys.executable
        return worker

    def reuse(self, version, *, is_edited=False):
        """Return a worker in its first state."""
        if (version, is_edited) not in self._idle:
            worker = self.enter_context(self.start(version, is_edited=is_edited))
            self._idle[version, is_edited] = worker, worker.snapshot()
        worker, state = self._idle[version, is_edited]
        assert worker.ask(frames.restore(state)) == ("restored", None)
        return worker


class Scenario:
    """One run. Its `transcript` must depend only on the seed and the versions."""

    def __init__(self, workers, seed, local_seed):
        self.workers, self.seed, self.local = workers, seed, Random(f"{seed} {local_seed}")
        self.transcript, self.unstored, self.journal = [], [], []
        self.index = self.clock_ms = self.time_ms = 0

    def run(self, first, last):
        """Halfway, raise the cluster version from `first` to `last`. If they are equal, migrate."""
        self.author = Author(self.seed, first)
        with contextlib.ExitStack() as stack:
            if first == last:
                self.worker = self.workers.reuse(first)
            else:
                self.worker = stack.enter_context(self.workers.start(first))
            self.run_entries()
            self.worker.version = self.author.version = last
            state = self.checkpoint(is_stored=True)
            if first == last:
                self.migrate(state)
            self.run_entries()
            self.checkpoint(is_stored=True)
        return self.transcript

    def run_entries(self):
        author, rng = self.author, self.author.rng
        for _ in range(ENTRIES // 2):
            # Only several skips in a row make the worker drop something.
            skips = [[("skipped wake", CallInfo())]] * (7 if rng.random() < 0.03 else 0)
            for steps in [*skips, author.entry()]:
                self.index, passed = self.index + 1, rng.choice([0, 10, 100, 400])
                self.clock_ms += passed
                self.time_ms += passed + rng.choice([0, 0, 0, 900])
                entry = steps, self.index, 1_700_000_000_000 + self.time_ms, self.clock_ms
                answers, notes = self.apply(*entry)
                author.learn(steps, answers)
                self.journal.append(entry)
                self.transcript.append((steps, shown(answers), notes, self.worker.wake_at))
            if rng.random() < 0.3:
                read = author.read()
                self.transcript.append((read, shown(self.read(read))))
            if self.local.random() < 0.3:
                self.read(Author(self.local.random(), author.version).read())
            if rng.random() < 0.15:
                self.checkpoint(is_stored=self.local.random() < 0.5)
            if author.version > 1 and self.worker.store.tables and self.local.random() < 0.05:
                self.restart()

    def apply(self, steps, index, time_ms, clock_ms):
        worker, cut = self.worker, self.local.randrange(len(steps))
        worker.number, worker.notes = 10 * index, [] if worker.version > 1 else None
        if worker.version > 2:
            rng = Random(f"{self.seed} {index}")
            for number in range(worker.number + 1, worker.number + 1 + len(steps)):
                worker.send(frames.skip(number, [it for it in (1, 2, 3) if rng.random() < 0.1]))
        parts = filter(None, [steps[:cut], steps[cut:]])
        times = {"index": index, "time_ms": time_ms, "clock_ms": clock_ms}
        return [answer for part in parts for answer in worker.apply(*part, **times)], worker.notes

    def read(self, call):
        return self.worker.ask(frames.read([(0, call)], version=self.worker.version))

    def checkpoint(self, *, is_stored):
        self.journal = []
        if self.worker.version == 1:
            state = self.worker.normalize()
            self.transcript.append(("block", Record(state)))
            return state
        if self.worker.version > 2:
            # Unlike a replica, scenarios reuse numbers: this one may have been a skipped step's.
            self.worker.send(frames.skip(self.worker.number + 1, []))
        self.unstored.append((self.worker.checkpoint(is_stored=False), self.worker.number))
        store = frames.Store()
        store.tables = self.worker.store.tables
        for changes, _ in self.unstored:
            store.write(changes)
        for name, table in sorted(store.tables.items()):
            self.transcript += [
                (name, key, it[0], Record(it[1])) for key, it in sorted(table.items())
            ]
        if is_stored:
            self.store()
        return store.tables

    def store(self):
        for changes, number in self.unstored:
            self.worker.store.write(changes)
            self.worker.send(frames.stored(number))
        self.unstored = []

    def restart(self):
        self.store()
        assert self.worker.ask(frames.restore(self.worker.store.tables)) == ("restored", None)
        # The process is the same one, and must not take the first step for a part of its last one.
        self.read(("query state", CallInfo(of=SMALL)))
        for entry in self.journal:
            self.apply(*entry)

    def migrate(self, state):
        old, new = self.worker, self.workers.reuse(self.worker.version, is_edited=True)
        self.worker = new
        if old.version == 1:
            self.transcript.append(("migration", shown(new.ask(frames.migrate(state, 1)))))
            return
        new.ask(frames.restore({}))
        for cls, table in sorted(state.items()):
            names = sorted(key[1:].decode() for key in table if key[:1] == b"o")
            page = old.ask(frames.export_objects(7, old, cls, names))[2]
            assert new.ask(frames.migrate_page(page, old.version)) == ("restored", None)
        new.number = old.number
        self.checkpoint(is_stored=True)
        self.restart()


class Record(bytes):
    """Equals another record that loads as the same."""

    def __eq__(self, other):
        return bytes(self) == bytes(other) or repr(self) == repr(other)

    def __repr__(self):
        return repr(shown(pickle.loads(self)) if self[:1] == b"\x80" else bytes(self))

    __hash__ = None


def shown(value, seen=None):
    """Take a value apart. The result shows the order of sets, and which parts are shared."""
    seen = {} if seen is None else seen
    if value is None or callable(value) or type(value) in {str, bytes, int, float, bool}:
        return value
    if isinstance(value, BaseException):
        return type(value).__name__, shown(value.args)
    if not isinstance(value, tuple):
        if id(value) in seen:
            return f"part {seen[id(value)][0]}"
        seen[id(value)] = len(seen), value
    if isinstance(value, dict):
        parts = value.items()
    else:
        is_iterable = hasattr(value, "__len__") or hasattr(value, "__next__")
        parts = value if is_iterable else value.__reduce_ex__(5)[1:]
    return type(value).__name__, *(shown(part, seen) for part in parts)


def first_difference(one, other, seeds, first, last=None):
    """Return where the transcripts of two `Workers` differ, or `None`."""
    for seed in seeds:
        scenarios = Scenario(one, seed, 0), Scenario(other, seed, 1)
        transcripts = [scenario.run(first, last or first) for scenario in scenarios]
        for ours, theirs in zip(*([*it, "end"] for it in transcripts), strict=False):
            if ours != theirs:
                return f"seed {seed}:\n{ours}\n{theirs}"
    return None
