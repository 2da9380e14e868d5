"""Gives a worker random requests, and writes down all that it answers and stores.

Workers that must agree get the same seed. A second seed decides what may differ between replicas:
how entries are divided, further reads, when the store has a checkpoint, and restarts.
"""

import contextlib
import enum
import io
import pickle
import re
import subprocess
import sys
from random import Random
from typing import NamedTuple

from concoord._concoord import JSON_MARK, encode
from concoord._host.old_versions import shared_waits  # noqa: F401 - blocks name its class
from support import frames
from support.frames import Block, CallInfo, Skip, WorkerProcess
from support.paths import ROOT

PUPPETS = "Puppet", "Hooked", "Formatted"
SMALL, JOBS = "puppets.Small", "concoord.object.jobs.Jobs"
CLASSES = *(f"puppets.{it}" for it in PUPPETS), SMALL, JOBS
INDEXED, EXPLICIT = "puppets.Indexed", "puppets.Explicit"
"""These need cluster version 3."""
KINDS = "line", "model", "moment", "points", "deque", "groups", "packed", "wrapped"
MISUSES = "date", "exception", "model", "sentinel", "size"
POLICY = {"max_attempts": 2, "backoff": 0.1, "max_backoff": 1, "time_limit": 1, "concurrency": 2}
ENTRIES = 40

QUERIES = "query describe", "query names", "query state", "query waits", "query held"
LIST_FAILED, LIST_LATER_FAILED = "query failed timers", "query later failed timers"
RETRY, DISCARD = "__concoordretrytimers__", "__concoorddeletetimers__"
FIND, RESTORE, SET_BLOCKS = "__concoordfind__", "__concoordrestore__", "set blocks"

CALLS = "run", "run_atomic", "wait", "read"
TIMERS = "_later", "_later_atomic"
HOOKS = "__concoord_lost__", "__concoord_cancelled__", "__concoord_removing__"
BLOCKABLE = *CALLS, *TIMERS, *HOOKS, "inner", "summary", "__load__"
POSTPONED_MS = 30_000
"""After this time, the timer of a blocked method is tried again."""

WORKER = """
import importlib, pathlib, concoord
from concoord._host.worker import main
package = pathlib.Path(concoord.__file__).parent
(file,) = package.rglob("*traceback*.py")
module = ".".join(file.relative_to(package.parent).with_suffix("").parts)
importlib.import_module(module).text = lambda _: ""
main()
"""
"""A worker of any release, without tracebacks. They are slow, and replicas don't compare them.

The place of the module that formats tracebacks depends on the release.
"""


def choose(rng, *weighted):
    """Call one of the functions, each of which follows its weight."""
    return rng.choices(weighted[1::2], weighted[::2])[0]()


class FailedTimers(NamedTuple):
    """Those of one object."""

    of: str
    name: str
    numbers: list[int]


class Author:
    """Writes random steps, and the programs of `classes/puppets.py`."""

    def __init__(self, seed, version):
        self.rng, self.version = Random(seed), version
        self.has_blocks = Random(f"blocks {seed}").random() < 0.5
        self.blocks, self.failed_timers = [], []
        self.crowds = 1.5 if seed % 25 == 0 else 0
        self.sessions, self.sequence = [1, 2, 3], 0
        self.parked, self.taken = [(1, 1)], [("none", 0)]

    @property
    def from_3(self):
        """The factor for the weight of what needs cluster version 3."""
        return int(self.version > 2)

    def target(self):
        classes = ["Puppet", *PUPPETS] + ["Indexed", "Indexed", "Explicit"] * self.from_3
        return self.rng.choice(classes), self.rng.choice(["", "a", "é"])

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
            *(2 * self.from_3, lambda: ("page", self.span(4))),
            *(1.5 * self.from_3, lambda: ("catch", [("find", *self.search())])),
            *(0.5 * self.from_3, lambda: ("catch", [("count", *self.search()[:2])])),
        )

    def span(self, end):
        """Return the options for a part of the keys, which are numbers below `end`."""
        rng = self.rng
        options = {
            "start": rng.randrange(end // 2),
            "stop": rng.randrange(end // 2, end + 1),
            "reverse": True,
            "limit": rng.randint(1, 2),
        }
        return {name: value for name, value in options.items() if rng.random() < 0.3}

    def search(self):
        index, values = self.rng.choice([("by_code", ()), ("by_place", ("hall",))])
        return index, values, self.span(4) | {"call": self.rng.choice([None, "summary"])}

    def label(self):
        code = self.rng.choice([None, 1, 1.0, 2, 2, 3, 3, []])
        room = self.rng.choice(["hall", "hall", "attic"])
        return "label", code, room, self.rng.choice([None, 0, 0.5, 2, 3])

    def item_change(self):
        rng, key, number = self.rng, self.rng.randrange(5), self.rng.randrange(99)
        return choose(
            rng,
            *(8, lambda: ("put", key, rng.choice([None, rng.choice(KINDS)]), number)),
            *(4, lambda: ("extend", key, number)),
            *(2, lambda: ("pop", key)),
            *(2, lambda: (rng.choice(["clear", "swap"]),)),
            *(0.3, lambda: ("put_unpicklable", key)),
        )

    def inner_call(self, depth):
        return "other", *self.target(), "inner", self.invocation(depth)[1]

    def atomic_timer(self, delay, depth):
        """Its inner call may be blocked, and then it is postponed."""
        return "later_atomic", delay, [self.changing(depth), self.inner_call(depth)]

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
            *(6 * self.from_3, self.label),
            *(9 * self.from_3, self.item_change),
            *(2 * self.from_3, lambda: self.inner_call(depth + 1)),
            *(self.from_3 * (depth < 2), lambda: self.atomic_timer(delay, depth + 1)),
            *(self.from_3, lambda: ("later", delay, "run", undone)),
            *(self.from_3, lambda: ("create", *self.target(), inner()[1])),
        )
        may_fail = instruction[0] in {"own", "other", "manage", "job", "create"}
        return ("catch", [instruction]) if may_fail and rng.random() < 0.7 else instruction

    def info(self, **fields):
        self.sequence += 1
        (cls, name), session = self.target(), self.rng.choice(self.sessions)
        return CallInfo(session, self.sequence, 0, f"puppets.{cls}", name)._replace(**fields)

    def call(self):
        rng, info, keywords = self.rng, self.info(), {}
        method, program = self.any_invocation(0)
        if rng.random() < (0.4 if info.of == EXPLICIT else 0.08):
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
            # The `Jobs` of release 2.1 has only the first two of these four methods, and the
            # present one only the others.
            *(2, lambda: ("store_step", (*held, name, encode(name), 0.1))),
            *(1, lambda: ("suspend", (*held, name, False, 0.2))),
            *(2, lambda: ("store", (*held, [(name, "step", encode(name), int(name), 0.1)], []))),
            *(1, lambda: ("poll", (*held, [(name, "sleep", 0.2)], int(name), True))),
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
        known = QUERIES if self.version > 1 else ["query state"]
        return self.rng.choice(known), self.info()

    def list_failed_timers(self):
        return self.rng.choice([LIST_FAILED, LIST_LATER_FAILED]), self.info()

    def end_failed_timers(self):
        failed = self.rng.choice(self.failed_timers)
        numbers = [it for it in failed.numbers if self.rng.random() < 0.8]
        info = self.info(of=failed.of, name=failed.name)
        return self.rng.choice([RETRY, DISCARD]), numbers, info

    def change_blocks(self):
        """End some blocks, and begin others. Return all."""
        rng = self.rng
        self.blocks = [it for it in self.blocks if rng.random() < 0.6]
        for _ in range(rng.randrange(8) * self.has_blocks):
            cls, name = self.target()
            blocked = Block(f"puppets.{cls}", rng.choice(BLOCKABLE), rng.choice([None, None, name]))
            self.blocks.append(blocked)
        return self.blocks

    def set_blocks(self):
        return SET_BLOCKS, self.change_blocks(), CallInfo()

    def skips(self, step):
        """Return the units of a step that the log skips."""
        places = [it for it in (1, 2, 3) if self.rng.random() < 0.1]
        if step[0].startswith(("skipped", "__concoordskipped__")):
            places.append(None)
        return [
            Skip(place, self.change_blocks() if self.rng.random() < 0.2 else self.blocks)
            for place in places
        ]

    def step(self):
        rng, new = self.rng, self.version > 1
        idle = "__concoordwake__", "__concoordwake__", "__concoordskipped__", "skipped wake"
        if self.version > 2:
            idle = "turn of 100", "turn of 1", *idle[1:]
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
            *(4 * self.from_3 * self.has_blocks, self.set_blocks),
            *(4 * self.from_3, self.list_failed_timers),
            *(5 * bool(self.failed_timers), self.end_failed_timers),
            *(self.from_3, lambda: (RESTORE, self.info())),
        )

    def entry(self):
        return [self.step() for _ in range(self.rng.randint(1, 5))]

    def read(self):
        read = lambda: ("read", ([self.reading(0), ("look",)],), self.info())  # noqa: E731
        new = self.from_3
        return choose(self.rng, 2, read, 1, self.query, 2 * new, self.find, new, self.read_items)

    def read_items(self):
        return "read", ([("page", {})],), self.info()

    def find(self):
        index, values, options = self.search()
        options |= {"index_name": index, "values": values, "counts": self.rng.random() < 0.2}
        return FIND, (), options, self.info(of=INDEXED, name="")

    def learn(self, steps, answers):
        """Remember the parked calls, the running jobs and the failed timers, for later steps."""
        outcomes = [it for it in answers if not isinstance(it, frames.Woken | frames.Emitted)]
        for (method, *_, info), outcome in zip(steps, outcomes, strict=True):
            if isinstance(outcome, frames.Parked):
                self.parked.append(info[:2])
            elif method == "take" and isinstance(outcome, list):
                self.taken += [(job["id"], job["token"]) for job in outcome]
            elif method in {LIST_FAILED, LIST_LATER_FAILED} and outcome:
                self.failed_timers = [
                    FailedTimers(of, name, [number for number, *_ in timers])
                    for of, name, timers in outcome
                ]


def with_jobs_of(commit, folder):
    """Return a prelude that hosts the `Jobs` which the clusters of that commit have stored."""

    def git(*words):
        return subprocess.check_output(["git", *words], cwd=ROOT)

    for path in git("ls-tree", "-r", "--name-only", commit).decode().splitlines():
        if re.search(r"python/concoord/object/(_job.*|jobs|jobpage|storedjob)\.py$", path):
            (folder / path.rpartition("/")[2]).write_bytes(git("show", f"{commit}:{path}"))
    return f"import concoord.object; concoord.object.__path__.insert(0, {str(folder)!r})"


class Workers(contextlib.ExitStack):
    """The workers of one replica. Scenarios reuse their processes, which are slow to start.

    Args:
        python: has the release of the workers.
        cached_objects: the size of their cache.
        prelude: code that each worker runs first.
        is_of_2_1: whether they speak the protocol of that release.
        rewrite: gets each step, read and `Skip`, and returns the one that the workers get instead.
    """

    def __init__(
        self,
        python=sys.executable,
        *,
        cached_objects=1000,
        prelude="",
        is_of_2_1=False,
        rewrite=lambda request: request,
    ):
        super().__init__()
        self._python, self._cached_objects, self._prelude = python, cached_objects, prelude
        self._is_of_2_1 = is_of_2_1
        self.rewrite = rewrite
        self._idle = {}

    def start(self, first, last, *, is_edited=False):
        """Start a worker at the version `first`, with all classes that it needs until `last`."""

        def start(_command, env, **options):
            code = f"{self._prelude}\n{WORKER}"
            env |= {"PUPPETS_EDITED": "1"} if is_edited else {}
            command, quiet = [self._python, "-c", code], {"stderr": options["stdout"]}
            return frames.start_as_a_replica_does(command, env, **options, **quiet)

        classes = (*CLASSES, INDEXED, EXPLICIT) if last > 2 else CLASSES
        worker = WorkerProcess(
            *classes, version=first, cached_objects=self._cached_objects, start=start
        )
        assert worker.loaded[0] == "loaded", worker.loaded
        worker.is_of_2_1 = self._is_of_2_1
        return worker

    def reuse(self, version, *, is_edited=False):
        """Return a worker in its first state."""
        if (version, is_edited) not in self._idle:
            worker = self.enter_context(self.start(version, version, is_edited=is_edited))
            self._idle[version, is_edited] = worker, worker.snapshot()
        worker, state = self._idle[version, is_edited]
        assert worker.ask(frames.restore(state)) == ("restored", None)
        return worker


class Aspect(enum.Enum):
    """What an observation shows."""

    RESULTS = "the outcomes of calls and reads, the reported skips, and the time of the next timer"
    EVENTS = "the events, and their places between the outcomes"
    RECORDS = "what a checkpoint stores"


class Observation(NamedTuple):
    aspect: Aspect
    subject: object
    """The request, or the key of a record."""
    value: object


class Entry(NamedTuple):
    steps: list[tuple]
    skips: list[list[Skip]]
    """Those of each step. Versions 1 and 2 have none."""
    index: int
    time_ms: int
    clock_ms: int


class Scenario:
    """One run. Its `transcript` must depend only on the seed and the versions."""

    def __init__(self, workers, seed, local_seed):
        self.workers, self.seed, self.local = workers, seed, Random(f"{seed} {local_seed}")
        self.transcript, self.unstored, self.journal = [], [], []
        self.index = self.clock_ms = self.time_ms = 0
        self.backup = {}
        """The tables of the last checkpoint."""

    def run(self, first, last):
        """Halfway, raise the cluster version from `first` to `last`. If they are equal, migrate."""
        self.author = Author(self.seed, first)
        with contextlib.ExitStack() as stack:
            if first == last:
                self.worker = self.workers.reuse(first)
                self.forget_numbers()
            else:
                self.worker = stack.enter_context(self.workers.start(first, last))
            self.run_entries()
            self.author.version = last
            self.worker.version = last
            state = self.checkpoint(is_stored=True)
            if first == last:
                self.migrate(state)
            self.run_entries()
            self.checkpoint(is_stored=True)
        return self.transcript

    def observe(self, aspect, subject, value):
        self.transcript.append(Observation(aspect, subject, value))

    def run_entries(self):
        author, rng = self.author, self.author.rng
        for _ in range(ENTRIES // 2):
            # Only several skips in a row make the worker drop something.
            skipped = [[("skipped wake", CallInfo())]] * (7 if rng.random() < 0.03 else 0)
            for steps in [*skipped, author.entry()]:
                self.run_entry(steps)
            if rng.random() < (0.6 if author.version > 2 else 0.3):
                read = author.read()
                self.observe(Aspect.RESULTS, read, shown(self.read(read)))
            if self.local.random() < 0.3:
                self.read(Author(self.local.random(), author.version).read())
            if rng.random() < 0.15:
                self.checkpoint(is_stored=self.local.random() < 0.5)
            if author.version > 1 and self.worker.store.tables and self.local.random() < 0.05:
                self.restart()

    def run_entry(self, steps):
        author, rng, worker = self.author, self.author.rng, self.worker
        passed = rng.choice([0, 10, 100, 400])
        if author.version > 2 and rng.random() < 0.05:
            passed += POSTPONED_MS
        self.index += 1
        self.clock_ms += passed
        self.time_ms += passed + rng.choice([0, 0, 0, 900])
        skips = [author.skips(step) for step in steps] if author.version > 2 else []
        sent = [self.with_backup(step) if step[0] == RESTORE else step for step in steps]
        entry = Entry(sent, skips, self.index, 1_700_000_000_000 + self.time_ms, self.clock_ms)
        answers = self.apply(entry)
        author.learn(steps, answers)
        self.journal.append(entry)

        results = [it for it in answers if not isinstance(it, frames.Emitted)]
        events = [(at, it) for at, it in enumerate(answers) if isinstance(it, frames.Emitted)]
        subject = steps, skips
        self.observe(Aspect.RESULTS, subject, shown(results))
        self.observe(Aspect.RESULTS, subject, (worker.steps_with_skips, worker.wake_at))
        self.observe(Aspect.EVENTS, subject, shown(events))

    def with_backup(self, step):
        """Give a step that restores an object the records of its last checkpoint."""
        info = step[-1]
        table = self.backup.get(info.of, {})
        _, record = table.get(b"o" + info.name.encode(), (0, b"no pickle"))
        items = sorted((key, value) for key, (_, value) in table.items() if key[:1] == b"m")
        return RESTORE, ("digest", record, items), info

    def apply(self, entry):
        worker, rewrite = self.worker, self.workers.rewrite
        worker.number = 10 * entry.index
        worker.notes = [] if worker.version > 1 else None
        worker.steps_with_skips = []
        for number, skips in enumerate(entry.skips, worker.number + 1):
            worker.send(frames.skip(number, list(map(rewrite, skips))))
        steps = list(map(rewrite, entry.steps))
        cut = self.local.randrange(len(steps))
        parts = filter(None, [steps[:cut], steps[cut:]])
        times = {"index": entry.index, "time_ms": entry.time_ms, "clock_ms": entry.clock_ms}
        return [answer for part in parts for answer in worker.apply(*part, **times)]

    def read(self, call):
        calls = [(0, self.workers.rewrite(call))]
        return self.worker.ask(frames.read(calls, version=self.worker.version))

    def checkpoint(self, *, is_stored):
        self.journal = []
        if self.worker.version == 1:
            state = self.worker.normalize()
            self.observe(Aspect.RECORDS, "block", Record(state))
            return state
        if self.worker.version > 2:
            # Unlike a replica, scenarios reuse numbers: this one may have been a skipped step's.
            self.worker.send(frames.skip(self.worker.number + 1, []))
        self.unstored.append((self.worker.checkpoint(is_stored=False), self.worker.number))
        store = frames.Store()
        store.tables = self.worker.store.tables
        for changes, _ in self.unstored:
            store.write(changes)
        kind = SharedRecord if self.worker.version > 2 else Record
        for name, table in sorted(store.tables.items()):
            for key, (version, record) in sorted(table.items()):
                self.observe(Aspect.RECORDS, (name, key), (version, kind(record)))
        if is_stored:
            self.store()
        self.backup = store.tables
        return store.tables

    def store(self):
        for changes, number in self.unstored:
            self.worker.store.write(changes)
            self.worker.send(frames.stored(number))
        self.unstored = []

    def restart(self):
        self.store()
        assert self.worker.ask(frames.restore(self.worker.store.tables)) == ("restored", None)
        self.forget_numbers()
        for entry in self.journal:
            self.apply(entry)

    def forget_numbers(self):
        """Reset the worker's number of the running step. A real replica never goes back.

        Otherwise it would drop their skips as outdated, or take a step for a part of its last one.
        """
        self.read(("query state", CallInfo(of=SMALL)))

    def migrate(self, state):
        old, new = self.worker, self.workers.reuse(self.author.version, is_edited=True)
        self.worker = new
        if old.version == 1:
            self.observe(Aspect.RESULTS, "migration", shown(new.ask(frames.migrate(state, 1))))
            return
        new.ask(frames.restore({}))
        for request in _exports(old, state):
            page = old.ask(request)[2]
            assert new.ask(frames.migrate_page(page, old.version)) == ("restored", None)
        new.number = old.number
        self.checkpoint(is_stored=True)
        self.restart()


def _exports(worker, tables):
    """Yield the requests for all pages of a migration."""
    for cls, table in sorted(tables.items()):
        names = sorted(key[1:].decode() for key in table if key[:1] == b"o")
        yield frames.export_objects(7, worker, cls, names)
        if items := sorted(key for key in table if key[:1] == b"m"):
            yield frames.export_page(7, cls, items, worker.version)
    if worker.version > 2:
        for cls in sorted(tables):
            yield frames.export_page(7, cls, [], worker.version, is_last=True)


class Record(bytes):
    """Equals another record that loads as the same."""

    def __eq__(self, other):
        return bytes(self) == bytes(other) or repr(self) == repr(other)

    def __repr__(self):
        if self[:1] != b"\x80":
            return repr(bytes(self))
        loader = _Loader(io.BytesIO(self))
        return self._describe(shown(loader.load()), loader.names)

    def _describe(self, value, _names):
        return repr(value)

    __hash__ = None


class SharedRecord(Record):
    """Must also name the same classes, since the previous release may have to read it."""

    def _describe(self, value, names):
        return repr((value, sorted(names)))


class _Loader(pickle.Unpickler):
    """Notes the names in a pickle."""

    def __init__(self, file):
        super().__init__(file)
        self.names = set()

    def find_class(self, module, name):
        self.names.add(f"{module}.{name}")
        return _Mapping if name == "SortedDict" else super().find_class(module, name)


class _Mapping:
    """Stands for a `SortedDict`, whose items only a worker can read."""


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


def first_difference(one, other, seeds, first, last=None, aspects=tuple(Aspect)):
    """Return where the transcripts of two `Workers` differ in these aspects, or `None`."""
    assert seeds, "there is nothing to compare"
    for seed in seeds:
        scenarios = Scenario(one, seed, 0), Scenario(other, seed, 1)
        transcripts = [scenario.run(first, last or first) for scenario in scenarios]
        compared = [[it for it in each if it.aspect in aspects] for each in transcripts]
        for ours, theirs in zip(*([*it, "end"] for it in compared), strict=False):
            if ours != theirs:
                return f"seed {seed}:\n{ours}\n{theirs}"
    return None
