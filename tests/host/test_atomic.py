"""Atomic methods and `concoord.get`: in real workers, in a cluster, and without either."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import os
import pickle
import random
import threading

import pytest
import teller
from support.frames import CallInfo, Parked, Raised, Woken, WorkerProcess
from teller import Account, Overdrawn
from test_stored_objects import WAKE, continued

import concoord
from concoord._base.interface import callables_of
from concoord._host.runtime.copies import detached
from concoord.exception import ConcoordWarning, QuotaError, TooLargeError, UnblockingReturn
from concoord.testing import Cluster, LocalObjects

ACCOUNT = "teller.Account"
NAMES = "abcdef"
SEEDS = int(os.environ.get("WORKER_SEEDS", "2"))


def call(name: str, method: str, *args: object, session: int = 1):
    return (method, args, {}, CallInfo(session=session, of=ACCOUNT, name=name))


class Model:
    """Runs the programs of `Account.run`. An atomic method begins with a copy of everything."""

    def __init__(self) -> None:
        self.objects = {}
        self.running = []

    def call(self, name, method, program):
        is_new = name not in self.objects
        self.objects.setdefault(name, {"notes": [], "timers": [], "is_removed": False})
        self.running.append(name)
        try:
            getattr(self, method)(name, program)
        except Overdrawn:
            self.objects[name]["is_removed"] |= is_new and method == "run_atomic"
            raise
        finally:
            self.running.pop()
            if self.objects[name]["is_removed"] and name not in self.running:
                del self.objects[name]

    def run_atomic(self, name, program):
        before = copy.deepcopy(self.objects)
        try:
            self.run(name, program)
        except Overdrawn:
            self.objects = before
            raise

    def run(self, name, program):
        for instruction in program:
            match instruction:
                case "note", note:
                    self.objects[name]["notes"].append(note)
                case "later", note:
                    self.objects[name]["timers"].append(note)
                case "call", other, method, inner:
                    self.call(other, method, inner)
                case "own", inner:
                    self.run_atomic(name, inner)
                case "catch", inner:
                    try:
                        self.run(name, inner)
                    except Overdrawn:
                        self.objects[name]["notes"].append("caught")
                case "remove_other", other:
                    existed = other in self.objects
                    if other in self.running:
                        self.objects[other]["is_removed"] = True
                    elif existed:
                        del self.objects[other]
                    self.objects[name]["notes"] += [existed, existed, other in self.objects]
                case ("remove",):
                    self.objects[name]["is_removed"] = True
                case _:
                    raise Overdrawn

    def fire_timers(self):
        for each in self.objects.values():
            each["notes"] += each["timers"]
            each["timers"] = []


def random_program(chance: random.Random, depth: int, *, is_atomic: bool) -> list:
    program = []
    for _ in range(chance.randrange(5)):
        kinds = {"note": 8, "later": 3, "fail": 2, "remove": 1, "remove_other": 2 * is_atomic}
        kinds |= {"call": 8 * is_atomic, "own": 3, "catch": 4} if depth else {}
        (kind,) = chance.choices(list(kinds), list(kinds.values()))
        if kind in {"note", "later"}:
            program.append([kind, chance.randrange(1000)])
        elif kind in {"fail", "remove"}:
            program.append([kind])
        elif kind == "remove_other":
            program.append([kind, chance.choice(NAMES)])
        else:
            target = [chance.choice(NAMES), chance.choice(["run", "run_atomic"])] * (kind == "call")
            inner = random_program(chance, depth - 1, is_atomic=is_atomic or kind == "own")
            program.append([kind, *target, inner])
    return program


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.long
def test_failing_methods_leave_what_a_model_with_copies_leaves(seed: int) -> None:
    chance, model, clock_ms = random.Random(seed), Model(), 0
    with contextlib.ExitStack() as stack:
        workers = [
            stack.enter_context(WorkerProcess(ACCOUNT, cached_objects=size)) for size in (1, 100)
        ]

        def apply(*steps):
            first, second = (worker.apply(*steps, clock_ms=clock_ms) for worker in workers)
            assert repr(first) == repr(second)
            return first

        for _ in range(300):
            name, method = chance.choice(NAMES), chance.choice(["run", "run_atomic"])
            program = random_program(chance, 4, is_atomic=method == "run_atomic")
            (outcome,) = apply(call(name, method, program))
            with (
                pytest.raises(Overdrawn)
                if isinstance(outcome, Raised)
                else contextlib.nullcontext()
            ):
                model.call(name, method, program)
            if chance.random() < 0.1:
                clock_ms += 1000
                apply((WAKE,))
                model.fire_timers()
            if chance.random() < 0.1:
                for worker in workers:
                    worker.checkpoint()
                stored = {
                    key[1:].decode()
                    for key in workers[0].store.tables[ACCOUNT]
                    if key[0] == ord("o")
                }
                assert stored - {""} == model.objects.keys()
            if chance.random() < 0.01:
                for worker in workers:
                    worker.checkpoint()
                workers[0] = stack.enter_context(continued(workers[0], ACCOUNT, cached_objects=1))
            for name, (own_name, _, notes, _) in zip(
                NAMES, apply(*(call(name, "look") for name in NAMES)), strict=True
            ):
                assert (own_name, notes) == (name, model.objects.get(name, {}).get("notes", []))


class Order:
    def __init__(self):
        concoord.call_later(1, "expire")

    @concoord.atomic
    def expire(self):
        concoord.get(Account, "expired").deposit(1)

    @concoord.atomic
    def pay(self):
        raise Overdrawn

    @functools.wraps(expire)
    def expire_and_fail(self):
        self.expire()
        raise Overdrawn


def test_failing_atomic_method_leaves_neither_its_new_object_nor_its_timers() -> None:
    objects = LocalObjects(Order, Account)
    with pytest.raises(Overdrawn):
        objects.get(Order, "unknown").pay()
    assert objects._driver.wake_at() is None
    assert objects.names(Order) == []
    # Here a decorator fails, after the atomic method has changed another object.
    with pytest.raises(Overdrawn):
        objects.get(Order, "known").expire_and_fail()
    assert (objects.names(Order), objects.names(Account)) == (["known"], ["expired"])


def test_failure_wakes_no_call_and_waiting_is_no_failure() -> None:
    with WorkerProcess(ACCOUNT) as worker:
        assert worker.apply(call("a", "wait", session=2)) == [Parked()]
        parked, wake = worker.number, ["call", "a", "run", [["wake"]]]
        (outcome,) = worker.apply(call("b", "run_atomic", [wake, ["fail"]]))
        assert isinstance(outcome, Raised)
        assert worker.apply(call("b", "run_atomic", [wake])) == [Woken(2, parked, "woken"), []]


def test_woken_call_gets_no_change_that_was_undone_later() -> None:
    with WorkerProcess(ACCOUNT) as worker:
        worker.apply(call("a", "wait", session=2))
        parked = worker.number
        assert worker.apply(call("a", "wake_with_notes")) == [Woken(2, parked, []), None]


@pytest.mark.parametrize(
    ("how", "words"),
    [
        ("recursion", "too deep"),
        ("exception", "shared"),
        ("wait", "would wait"),
        ("result", "cannot encode"),
        ("size", "4 MiB"),
    ],
)
def test_call_that_ends_in_any_error_has_changed_nothing(how: str, words: str) -> None:
    with WorkerProcess(ACCOUNT) as worker:
        worker.apply(call("third", "deposit", 0))
        (outcome,) = worker.apply(call("a", "misbehave", how))
        assert words in repr(outcome.error)
        other, third = worker.apply(call("other", "look"), call("third", "look"))
        assert (other[1], third[2]) == (0, [])


def test_inner_call_takes_a_free_lock_and_never_waits_for_one() -> None:
    with WorkerProcess(ACCOUNT) as worker:
        worker.apply(call("a", "run_atomic", [["acquire", "b"], ["fail"]]))
        assert worker.apply(call("a", "try_to_acquire", "b", session=2)) == [True]
        (refusal,) = worker.apply(call("a", "try_to_acquire", "b", session=3))
        assert "teller.Account.acquire would wait" in refusal
        worker.apply(call("b", "release", session=2))
        assert worker.apply(call("b", "acquire", session=4)) == [True]


def test_removed_object_ends_its_waiting_calls() -> None:
    with WorkerProcess(ACCOUNT) as worker:
        worker.apply(call("a", "wait", session=2))
        woken, _ = worker.apply(call("a", "run", [["later", 1], ["remove"]]))
        assert "'a' was removed" in repr(woken)
        assert worker.wake_at is None


def test_removal_of_another_object_ends_its_waiting_calls_unless_it_is_undone() -> None:
    with WorkerProcess(ACCOUNT) as worker:
        worker.apply(call("a", "wait", session=2))
        (outcome,) = worker.apply(call("b", "run_atomic", [["remove_other", "a"], ["fail"]]))
        assert isinstance(outcome, Raised)
        assert "can't remove" in repr(worker.apply(call("b", "ask", "remove", "a"))[0].error)
        assert worker.apply(call("b", "ask", "exists", "a")) == [True]
        woken, notes = worker.apply(call("b", "run_atomic", [["remove_other", "a"]]))
        assert "'a' was removed" in repr(woken)
        assert notes == [True, True, False]
        assert worker.apply(call("b", "ask", "exists", "a")) == [False]


def test_frozen_exception_is_no_argument_in_version_1() -> None:
    with WorkerProcess(ACCOUNT, version=1) as worker:
        assert "field 'args'" in str(worker.call("run", [["note", teller.Closed([])]]).error)


def test_atomic_method_is_refused_in_version_1() -> None:
    with WorkerProcess(ACCOUNT, version=1) as worker:
        assert "2.1 or later" in str(worker.call("transfer", "b", 0).error)


@pytest.mark.parametrize("cls", ["WithSlots", "WithHooks", "WithReduce", "WithBase", "WithCycle"])
def test_calling_method_sees_its_object_restored(cls: str) -> None:
    cls = getattr(teller, cls)
    assert LocalObjects(cls).get(cls).survive() == ([1], None)


def test_local_objects_have_rollback_timers_and_names() -> None:
    objects = LocalObjects(Account)
    alice = objects.get(Account, "alice", balance=10)
    alice.transfer("bob", 4)
    with pytest.raises(Overdrawn, match="alice"):
        alice.transfer("carol", 7)
    assert alice.total(["alice", "bob", "dave"]) == 10
    assert objects.names(Account) == ["alice", "bob"]
    alice.run([["later", "due"]])
    objects.advance(0.999)
    assert alice.look()[2] == []
    objects.advance(milliseconds=1)
    assert alice.look()[2] == ["due"]
    alice.acquire()
    objects.end_session()
    assert alice.acquire()


@pytest.mark.parametrize(
    ("method", "argument", "error", "words"),
    [
        ("run", [["call", "b", "run", []]], RuntimeError, "@concoord.atomic"),
        ("run_atomic", [["call", "b", "_do_fail", []]], AttributeError, "no public method"),
        ("run_atomic", [["call", "b", "missing", []]], AttributeError, "no attribute 'missing'"),
        ("run_atomic", [["call", 0.7, "run", []]], TypeError, "a str, not float"),
        ("run_atomic", [["call", "b" * 1025, "run", []]], ValueError, "at most 1024 bytes"),
        ("get_by_name", "Account", TypeError, "the class itself, not a str"),
        ("descend", 33, RecursionError, "at most 32 deep"),
        ("total", [str(it) for it in range(10_001)], RuntimeError, "at most 10,000 objects"),
    ],
    ids=lambda it: str(it)[:20],
)
def test_mistake_is_named_and_changes_no_other_object(method, argument, error, words) -> None:
    objects = LocalObjects(Account)
    with pytest.raises(error, match=words):
        getattr(objects.get(Account, "a"), method)(argument)
    assert set(objects.names(Account)) <= {"a"}


def test_functions_say_where_they_work() -> None:
    account = LocalObjects(Account).get(Account)
    with pytest.raises(RuntimeError, match="which is not read-only"):
        account.cheat()
    with pytest.raises(teller.Closed):
        account.pass_refusal_on()
    with pytest.raises(RuntimeError, match="LocalObjects"):
        Account().transfer("b", 0)
    with pytest.raises((AttributeError, pickle.PicklingError), match="local object"):
        account.run([["spoil"]])
    with pytest.raises(TypeError, match="can't be pickled"):
        account.transfer("b", 0)


@pytest.mark.long
def test_every_read_has_the_same_total_while_leaders_die() -> None:
    names, is_over = [str(it) for it in range(20)], threading.Event()
    with (
        Cluster(3, Account, durable=True, options=["--cache", "16kB"]) as cluster,
        contextlib.closing(concoord.Session(cluster.address)) as session,
    ):
        proxy = concoord.proxy_for(Account)
        accounts = [proxy(session=session, name=name, balance=10) for name in names]
        for account in accounts:
            account.deposit(0)
        moved = []

        def transfer(chance: random.Random) -> None:
            while not is_over.is_set():
                with contextlib.suppress(Overdrawn):
                    chance.choice(accounts).transfer(chance.choice(names), chance.randrange(15))
                    moved.append(1)

        threads = [threading.Thread(target=transfer, args=[random.Random(it)]) for it in range(4)]
        for thread in threads:
            thread.start()
        try:
            for _ in range(2):
                assert {accounts[0].total(names) for _ in range(50)} == {200}
                leader = cluster.leader
                leader.kill()
                assert {accounts[0].total(names) for _ in range(50)} == {200}
                leader.restart()
        finally:
            is_over.set()
            for thread in threads:
                thread.join()
        assert moved
        assert min(account.look()[1] for account in accounts) >= 0


def test_quota_refuses_the_creation_of_an_object_by_an_inner_call() -> None:
    with (
        Cluster(1, Account, durable=True, options=["--quota", "1MiB"]) as cluster,
        contextlib.closing(concoord.Session(cluster.address)) as session,
    ):
        account = concoord.proxy_for(Account)(session=session, name="a")
        with pytest.raises(QuotaError, match="is not created"):  # noqa: PT012 - until the refusal
            for number in range(1000):
                account.run_atomic([["call", str(number), "run", [["note", "x" * 5000]]]])
        account.transfer("0", 0)


@dataclasses.dataclass(slots=True)
class ShortError(Exception):
    missing: list
    note: str | None = None


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    missing: list


class NamedError(Exception):
    def __new__(cls, *, part):
        return super().__new__(cls, part)

    def __init__(self, *, part):
        super().__init__(part)


class GoneError(OSError):
    def __init__(self, what):
        super().__init__(what)


@pytest.mark.parametrize(
    "create",
    [
        lambda part: ShortError(missing=part),
        PermissionError,
        GoneError,
        lambda part: FileNotFoundError(2, "no file", part),
        FrozenError,
        lambda part: NamedError(part=part),
        lambda part: ValueError(NamedError(part=part)),
    ],
)
def test_exception_of_an_inner_call_is_an_equal_copy(create) -> None:
    part = ["a"]
    error = create(part)
    copied, text = detached(error), str(error)
    part.append("later")
    assert type(copied) is type(error)
    assert "later" not in repr(copied)
    assert str(copied) == text


def test_part_of_an_exception_without_a_copy_becomes_the_same_text_on_all_replicas() -> None:
    part = ["a"]
    copied = detached(ValueError(part, (each for each in part)))
    part.append("later")
    assert copied.args == (["a"], "<generator>")


def test_exception_with_a_cycle_and_a_cause_is_copied() -> None:
    part = ["a"]
    inner = KeyError(part)
    outer = ValueError(inner)
    outer.inner = outer.__cause__ = inner
    inner.outer = outer.itself = outer
    copied = detached(outer)
    part.append("later")
    assert copied.args[0] is copied.inner is copied.__cause__
    assert copied.inner.args == (["a"],)
    assert copied.itself is copied is not outer


def noted(method):
    @functools.wraps(method)
    def run(self, *args):
        method(self, *args)
        self.note()

    return run


class Purse:
    def __init__(self):
        self.reset()

    @concoord.atomic
    def reset(self):
        self.balance = 0

    @concoord.atomic
    def add(self, amount):
        self.balance += amount
        return self.balance

    @concoord.atomic
    def fail(self):
        raise KeyError

    @concoord.atomic
    def note(self):
        concoord.get(Purse, "log").fail()

    @noted
    @concoord.atomic
    def pay(self, to):
        self.balance -= concoord.get(Purse, to).add(5)


def test_new_object_stays_exactly_if_its_atomic_method_has_kept_its_changes() -> None:
    objects = LocalObjects(Purse)
    with pytest.raises(KeyError):
        objects.get(Purse, "alice").fail()
    assert objects.names(Purse) == []
    with pytest.raises(KeyError):
        objects.get(Purse, "alice").pay("bob")
    balances = {name: objects.get(Purse, name).add(0) for name in objects.names(Purse)}
    assert balances == {"alice": -5, "bob": 5}


class Keeper:
    def __init__(self) -> None:
        self.items, self.seen = [], []

    def plan(self, shares_items: bool) -> None:
        self.timer = concoord.call_later(1, "_note", self.items if shares_items else "plain")

    def add(self, item: str) -> list:
        self.items.append(item)
        return self.seen

    @concoord.atomic
    def spoil(self) -> None:
        self.items.append("undone")
        concoord.cancel_later(self.timer)
        concoord.call_later(1, "_note", "undone")
        raise LookupError

    @concoord.atomic
    def spoil_twice(self) -> None:
        with contextlib.suppress(LookupError):
            concoord.get(Keeper, "other").spoil()
        concoord.get(Keeper, "other").plan(False)
        raise LookupError

    def _note(self, value: object) -> None:
        self.seen.append(value)


@pytest.mark.parametrize(("shares_items", "seen"), [(False, "plain"), (True, ["kept", "last"])])
def test_undo_restores_timers_and_what_they_share_with_their_object(shares_items, seen) -> None:
    objects = LocalObjects(Keeper)
    keeper = objects.get(Keeper, "other")
    keeper.plan(shares_items)
    for method in keeper.spoil, objects.get(Keeper).spoil_twice:
        with pytest.raises(LookupError):
            method()
    keeper.add("kept")
    objects.advance(1)
    assert keeper.add("last") == [seen]


class Broken:
    def touch(self) -> None:
        pass

    def __concoord_removing__(self) -> None:
        concoord.emit("going")
        raise LookupError


def test_hook_that_fails_does_not_stop_a_forced_removal() -> None:
    objects = LocalObjects(Broken)
    assert not objects.remove(Broken)
    objects.get(Broken).touch()
    with pytest.warns(ConcoordWarning):
        concoord.remove(objects.get(Broken), force=True)
    assert objects.names(Broken) == objects.emitted(Broken) == []


def test_forced_removal_does_not_undo_a_transaction() -> None:
    objects = LocalObjects(Broken)
    objects.get(Broken).touch()
    with pytest.warns(ConcoordWarning), objects.transaction():  # noqa: PT031 - it ends with the block
        objects.get(Broken, "other").touch()
        concoord.remove(objects.get(Broken), force=True)
    assert objects.names(Broken) == ["other"]
    with pytest.raises(LookupError):
        objects.advance()


class Twin:
    @concoord.atomic
    def pair(self, other: str) -> None:
        self.other = other

    @concoord.atomic
    def drop(self, name: str) -> bool:
        return concoord.remove(concoord.get(Twin, name))

    @concoord.atomic
    def __concoord_removing__(self) -> None:
        concoord.emit(self.drop(self.other))


def test_hooks_that_remove_each_other_run_once() -> None:
    objects = LocalObjects(Twin)
    for name, other in ("a", "b"), ("b", "a"):
        objects.get(Twin, name).pair(other)
    assert objects.get(Twin).drop("a")
    assert objects.names(Twin) == [""]
    assert objects.emitted(Twin, "a") == objects.emitted(Twin, "b") == [True]


def test_reset_leaves_an_object_although_its_hook_removes_the_old_one() -> None:
    objects = LocalObjects(Twin)
    for name, other in ("a", "b"), ("b", "a"):
        objects.get(Twin, name).pair(other)
    objects._call(objects._key(Twin, "a"), None, "__concoordinit__")
    assert objects.names(Twin) == ["a"]


def test_hook_that_fails_keeps_its_object_from_a_method_and_from_a_reset() -> None:
    objects = LocalObjects(Twin)
    objects._call(objects._key(Twin, "single"), None, "__concoordinit__")
    with pytest.raises(AttributeError, match="other"):
        objects.get(Twin).drop("single")
    with pytest.raises(AttributeError, match="other"):
        objects._call(objects._key(Twin, "single"), None, "__concoordinit__")
    assert objects.names(Twin) == ["single"]


class Talkative(Broken):
    def __concoord_removing__(self) -> None:
        concoord.emit(bytes(5 << 20))


def test_hook_that_exceeds_a_limit_keeps_its_object() -> None:
    objects = LocalObjects(Talkative)
    objects.get(Talkative).touch()
    with pytest.raises(TooLargeError):
        objects.remove(Talkative)
    assert objects.names(Talkative) == [""]


class Closing(Broken):
    @concoord.atomic
    def __concoord_removing__(self) -> None:
        concoord.emit("closed")
        raise UnblockingReturn(None, {})


def test_removing_hook_may_end_by_waking_calls() -> None:
    objects = LocalObjects(Closing)
    objects.get(Closing).touch()
    assert objects.remove(Closing)
    assert objects.emitted(Closing) == ["closed"]


class Parts:
    @concoord.internal
    def overridden(self) -> None:
        pass

    @concoord.internal
    @staticmethod
    def static() -> None:
        pass

    @(lambda method: lambda self: method(self))
    @concoord.internal
    def wrapped(self) -> None:
        pass


class MoreParts(Parts):
    def overridden(self) -> None:
        pass

    def public(self) -> None:
        pass


def test_method_stays_internal_under_decorators_and_in_subclasses() -> None:
    assert list(callables_of(MoreParts)) == ["public"]
    assert list(callables_of(MoreParts, internal=True)) == ["overridden", "static", "wrapped"]


def test_needed_class_in_another_folder_must_be_named(tmp_path) -> None:
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib" / "pages.py").write_text("class Page: pass\n")
    (tmp_path / "book.py").write_text("import pages\nclass Book: __concoord_needs__ = [pages.Page]")
    folders = f"{tmp_path}{os.pathsep}{tmp_path / 'lib'}"
    with WorkerProcess("book.Book", folder=folders) as worker:
        assert "pages.Page is needed, and is in another folder" in str(worker.loaded)


class Courier:
    """Its methods call a test's own proxies, as a debugger or a patched function may."""

    proxies = None

    def __init__(self) -> None:
        self.count = 0

    def add(self) -> int:
        self.count += 1
        return self.count

    @concoord.atomic
    def add_here_and_there_and_fail(self) -> None:
        self.add()
        self.proxies.get(Courier, "there").add()
        raise ValueError


def test_call_from_a_method_through_local_objects_is_a_step_of_its_own(monkeypatch) -> None:
    objects = LocalObjects(Courier)
    monkeypatch.setattr(Courier, "proxies", objects)
    with pytest.raises(ValueError):  # noqa: PT011 - it has no text
        objects.get(Courier, "here").add_here_and_there_and_fail()
    assert objects.get(Courier, "here").add() == 1
    assert objects.get(Courier, "there").add() == 2
