"""Calls that wait for other calls, for timers, and until their session ends."""

from __future__ import annotations

import pickle
from typing import TYPE_CHECKING

import pytest
from support import frames
from support.frames import (
    CANCELLED,
    CallInfo,
    Parked,
    Raised,
    Refused,
    Woken,
    WorkerProcess,
    restore,
)

from concoord.exception import ObjectRemovedError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

FRAME_BYTES_MAX = 16 << 20
"""Limit for a frame from a worker, in bytes."""

LOST, CANCEL, REMOVE, WAKE, SKIPPED = (
    f"__concoord{what}__" for what in ("lost", "cancel", "remove", "wake", "skipped")
)


@pytest.fixture
def locks() -> Iterator[WorkerProcess]:
    with WorkerProcess("waiting.Locks", "waiting.Buffer") as worker:
        yield worker


def by(session: int, method: str, *args: object, sequence: int = 0, **of: str):
    return method, args, {}, CallInfo(session, sequence, **of)


def test_interface_does_not_contain_the_command_parameter(locks: WorkerProcess) -> None:
    _, [(_, _, methods), _], *_ = locks.loaded
    parameters = {method[0]: [each[0] for each in method[2]] for method in methods}
    assert parameters["acquire"] == ["which"]
    assert parameters["meet"] == []
    assert locks.apply(("who", (), {}, CallInfo(7, 3, 2))) == [([7, 2], "who")]


@pytest.mark.parametrize("which", ["lock", "rlock", "bounded", "condition"])
def test_waiters_acquire_in_order_of_arrival(locks: WorkerProcess, which: str) -> None:
    taken = locks.apply(by(1, "acquire", which), by(2, "acquire", which), by(3, "acquire", which))
    assert taken == [True, Parked(), Parked()]
    assert locks.apply(by(1, "release", which)) == [Woken(2, 2, True), None]
    assert locks.apply(by(2, "release", which)) == [Woken(3, 3, True), None]
    assert locks.apply(by(3, "release", which)) == [None]


@pytest.mark.parametrize("version", [5, 6])
@pytest.mark.parametrize(
    ("planned", "how", "results"),
    [
        (None, "wake", {5: None, 6: True}),
        ("planned", "wake", {5: "planned", 6: True}),
        ("planned", "omit", {5: "planned", 6: "planned"}),
        (None, "raise", {5: None, 6: True}),
        ("planned", "raise", {5: "planned", 6: "planned"}),
    ],
)
def test_true_arrives_as_the_result_from_version_6_on(version, planned, how, results) -> None:
    with WorkerProcess("waiting.Approval", version=version) as worker:
        assert worker.apply(by(1, "wait", planned)) == [Parked()]
        assert worker.apply(by(2, "approve", how)) == [Woken(1, 1, results[version]), None]


def test_errors_have_the_messages_of_the_first_concoord(locks: WorkerProcess) -> None:
    for which, error, words in [
        ("lock", RuntimeError, "cannot release un-acquired lock"),
        ("rlock", RuntimeError, "cannot release un-acquired lock"),
        ("bounded", ValueError, "Semaphore released too many times"),
        ("condition", RuntimeError, "cannot release un-acquired lock"),
    ]:
        (outcome,) = locks.apply(by(1, "release", which))
        assert (type(outcome.error), str(outcome.error)) == (error, words)
    (outcome,) = locks.apply(by(1, "wait"))
    assert str(outcome.error) == "cannot wait on un-acquired lock"


def test_only_the_holder_releases_an_rlock_but_anyone_releases_a_lock(locks: WorkerProcess) -> None:
    assert locks.apply(by(1, "acquire", "rlock"), by(1, "acquire", "rlock")) == [True, True]
    (outcome,) = locks.apply(("release", ("rlock",), {}, CallInfo(1, 50, thread=1)))
    assert isinstance(outcome, Raised)
    assert locks.apply(by(2, "acquire", "rlock"), by(1, "release", "rlock")) == [Parked(), None]
    assert locks.apply(by(1, "release", "rlock")) == [Woken(2, 4, True), None]
    assert locks.apply(by(1, "acquire", "lock"), by(2, "release", "lock")) == [True, None]


def test_repr_of_a_semaphore_contains_the_free_permits(locks: WorkerProcess) -> None:
    taken = [by(session, "acquire", "semaphore") for session in (1, 2, 3)]
    assert locks.apply(*taken) == [True, True, Parked()]
    assert locks.call("__repr__") == "<DLock unlocked> <DSemaphore count=0>"


def test_barrier_can_be_passed_repeatedly(locks: WorkerProcess) -> None:
    for start in (0, 3):
        arrived = locks.apply(by(1, "meet"), by(2, "meet"), by(3, "meet"))
        woken = [Woken(session, start + session, True) for session in (1, 2)]
        assert arrived == [Parked(), Parked(), *woken, True]


def test_notified_call_returns_with_the_lock(locks: WorkerProcess) -> None:
    waits = [step for session in (1, 2) for step in (
        by(session, "acquire", "condition"), by(session, "wait"),
    )]  # fmt: skip
    assert locks.apply(*waits) == [True, Parked(), True, Parked()]
    outcomes = locks.apply(by(3, "acquire", "condition"), by(3, "notifyAll"), by(3, "notify"))
    assert outcomes == [True, None, None]
    assert locks.apply(by(3, "release", "condition")) == [Woken(1, 2, True), None]
    assert locks.apply(by(1, "release", "condition")) == [Woken(2, 4, True), None]


def test_ended_session_releases_its_locks_and_acquires_none(locks: WorkerProcess) -> None:
    for which in ("lock", "rlock", "bounded", "semaphore"):
        locks.apply(*(by(session, "acquire", which) for session in (1, 1, 2, 3, 4)))
    lost = locks.apply(by(2, LOST), by(1, LOST))
    woken = [each.session for each in lost if isinstance(each, Woken)]
    # The first session held the reentrant lock and both permits of the semaphore.
    assert sorted(woken) == [3, 3, 3, 3, 4]
    assert locks.read("who_was_lost") == [2, 1]
    assert locks.apply(by(3, "release", "lock"))[0] == Woken(4, 5, True)


def test_cancelled_call_never_acquires(locks: WorkerProcess) -> None:
    locks.apply(*(by(session, "acquire", "lock") for session in (1, 2, 3)))
    refused = Refused(CANCELLED, b"")
    assert locks.apply(by(2, CANCEL, sequence=2)) == [Woken(2, 2, refused), None]
    assert locks.apply(by(2, CANCEL, sequence=2)) == [None]
    assert locks.apply(by(1, "release", "lock")) == [Woken(3, 3, True), None]


def test_parked_call_of_any_thread_can_be_cancelled(locks: WorkerProcess) -> None:
    locks.apply(by(1, "acquire", "lock"))
    waits = ("acquire", ("lock",), {}, CallInfo(2, 9, thread=4))
    assert locks.apply(waits, by(3, "acquire", "lock")) == [Parked(), Parked()]
    refused = Refused(CANCELLED, b"")
    assert locks.apply(by(2, CANCEL, sequence=9)) == [Woken(2, 9, refused), None]
    assert locks.apply(by(1, "release", "lock")) == [Woken(3, 3, True), None]


def test_call_that_caught_blocking_return_or_was_woken_never_acquires(locks: WorkerProcess) -> None:
    locks.apply(by(1, "acquire", "lock"))
    assert locks.apply(by(2, "catch_and_continue"), by(3, "acquire_within", 1)) == [
        "continued",
        Parked(),
    ]
    assert locks.apply(by(4, "acquire", "lock")) == [Parked()]
    late, _ = locks.apply(by(0, WAKE), clock_ms=1000)
    assert (late.session, type(late.outcome.error)) == (3, TimeoutError)
    assert locks.apply(by(1, "release", "lock")) == [Woken(4, 4, True), None]
    assert locks.apply(by(4, "release", "lock")) == [None]
    assert locks.call("__repr__") == "<DLock unlocked> <DSemaphore count=2>"


def test_notified_call_holds_a_reentrant_lock_as_many_times_as_before(locks: WorkerProcess) -> None:
    takes = [by(1, "acquire", "condition")] * 3
    assert locks.apply(*takes, by(1, "wait")) == [True, True, True, Parked()]
    outcomes = locks.apply(
        by(2, "acquire", "condition"), by(2, "notify"), by(3, "acquire", "condition")
    )
    assert outcomes == [True, None, Parked()]
    assert locks.apply(by(2, "release", "condition")) == [Woken(1, 4, True), None]
    release = by(1, "release", "condition")
    assert locks.apply(release, release) == [None, None], "the caller still holds it once"
    assert locks.apply(release) == [Woken(3, 7, True), None]


def at_the_condition(locks: WorkerProcess, *sessions: int) -> None:
    for session in sessions:
        locks.apply(by(session, "acquire", "condition"), by(session, "wait"))


@pytest.mark.parametrize("how", [CANCEL, LOST])
@pytest.mark.parametrize("is_notified", [True, False])
def test_notification_of_an_ended_or_cancelled_call_goes_to_the_next_one(
    locks: WorkerProcess, how: str, is_notified: bool
) -> None:
    at_the_condition(locks, 1, 2, 3)
    gone, notify = by(1, how, sequence=2), by(9, "notify")
    steps = [notify, gone] if is_notified else [gone, notify]
    locks.apply(by(9, "acquire", "condition"), *steps)
    woken, ended = locks.apply(by(9, "release", "condition"))
    assert (woken.session, ended) == (2, None)
    # Only one call was notified, so only one returns.
    assert locks.apply(by(2, "release", "condition")) == [None]


def test_notification_of_a_timed_out_call_goes_to_the_next_one(locks: WorkerProcess) -> None:
    locks.apply(by(1, "acquire", "condition"), by(1, "wait_at_most", 1))
    at_the_condition(locks, 2)
    assert locks.apply(by(3, "acquire", "condition"), by(3, "notify")) == [True, None]
    late, _ = locks.apply(by(0, WAKE), clock_ms=1000)
    assert (late.session, type(late.outcome.error)) == (1, TimeoutError)
    woken, _ = locks.apply(by(3, "release", "condition"))
    assert woken.session == 2


def test_reinitializing_an_object_ends_its_parked_calls(locks: WorkerProcess) -> None:
    locks.apply(by(1, "acquire", "lock"), by(2, "acquire", "lock"), by(9, "acquire", "bounded"))
    at_the_condition(locks, 3)
    (broken,) = locks.apply(by(4, "__concoordinit__", "too", "much"))
    assert isinstance(broken, Raised)
    *woken, ended = locks.apply(by(4, "__concoordinit__"))
    assert [each.session for each in woken] == [2, 3]
    assert {str(each.outcome.error) for each in woken} == {
        "it was initialised anew while the call waited"
    }
    assert ended is None
    assert locks.apply(by(5, "acquire", "lock"), by(6, "acquire", "lock")) == [True, Parked()]
    # Sessions that owned locks of the old object do not own those of the new one.
    assert locks.apply(by(1, LOST), by(9, LOST)) == [None, None]
    assert locks.apply(by(5, LOST))[0] == Woken(6, 9, True)
    assert owned(locks) == 1, "only the lock of session 6"


def owned(worker: WorkerProcess) -> int:
    """Return the number of owned locks in the state."""
    records = [
        it for table in worker.snapshot().values() for key, it in table.items() if key[:1] == b"o"
    ]
    return sum(len(waits[2]) for _, record in records if (waits := _waits_in(record)))


def _waits_in(record: bytes):
    return pickle.loads(record)[1]


def test_removing_an_object_removes_its_locks() -> None:
    with WorkerProcess("waiting.Timed", "waiting.Locks") as worker:

        def named(session: int, method: str, *args: object):
            return by(session, method, *args, of="waiting.Locks", name="a")

        worker.apply(named(1, "acquire", "lock"), named(2, "acquire", "lock"))
        assert owned(worker) == 1
        woken, _ = worker.apply(named(3, REMOVE))
        assert isinstance(woken.outcome.error, ObjectRemovedError)
        assert owned(worker) == 0
        assert worker.apply(named(4, "acquire", "lock")) == [True]
        assert worker.apply(by(1, LOST), named(5, "acquire", "lock")) == [None, Parked()]


def test_restored_worker_has_the_same_parked_calls(locks: WorkerProcess) -> None:
    locks.apply(*(by(session, "acquire", "lock") for session in (1, 2, 3)))
    locks.apply(by(4, "get", of="waiting.Buffer", name="b"))
    with WorkerProcess("waiting.Locks", "waiting.Buffer") as other:
        assert other.ask(restore(locks.snapshot())) == ("restored", None)
        assert other.snapshot() == locks.snapshot()
        other.index = locks.index
        for worker in (locks, other):
            assert worker.apply(by(1, LOST)) == [Woken(2, 2, True), None]
            put = by(5, "put", "x", of="waiting.Buffer", name="b")
            assert worker.apply(put) == [Woken(4, 4, "x"), None]
        assert other.snapshot() == locks.snapshot()


def test_woken_calls_return_the_value_of_unblocking_return(locks: WorkerProcess) -> None:
    def buffer(session: int, method: str, *args: object):
        return by(session, method, *args, of="waiting.Buffer")

    assert locks.apply(buffer(1, "get"), buffer(2, "put", "a")) == [
        Parked(), Woken(1, 1, "a"), None,
    ]  # fmt: skip
    puts = [buffer(3, "put", item) for item in "bcd"]
    assert locks.apply(*puts) == [None, None, Parked()]
    assert locks.apply(buffer(4, "get")) == [Woken(3, 5, True), "b"]
    assert locks.apply(buffer(4, "get"), buffer(4, "get"), buffer(4, "get")) == ["c", "d", Parked()]
    woken, ended = locks.apply(buffer(5, "fail"))
    assert isinstance(woken.outcome.error, KeyError)
    assert ended == 1


def test_objects_are_created_at_the_first_call_and_can_be_removed(locks: WorkerProcess) -> None:
    def named(method: str, name: str, *args: object):
        return by(1, method, *args, of="waiting.Buffer", name=name)

    assert locks.apply(named("put", "a", 1), named("put", "b", 2), named("get", "b")) == [
        None, None, 2,
    ]  # fmt: skip
    parked, woken, nothing = locks.apply(named("get", "b"), named(REMOVE, "b"))
    assert (parked, nothing) == (Parked(), None)
    assert isinstance(woken.outcome.error, ObjectRemovedError)
    assert locks.apply(named("get", "a")) == [1]


def test_timers_fire_by_the_clock_of_entries() -> None:
    with WorkerProcess("waiting.Timed") as worker:
        (number,) = worker.apply(("begin", (2,)), clock_ms=1000)
        assert worker.wake_at == 3000
        assert worker.apply(("count",), clock_ms=2999) == [0]
        assert worker.apply(("count",), clock_ms=3000) == [1]
        assert worker.wake_at == 5000
        # A delayed timer fires once. The next one is set relative to that time.
        assert worker.apply(by(0, WAKE), clock_ms=20_000) == [None]
        assert worker.read("count") == 2
        assert worker.wake_at == 22_000
        assert worker.apply(("stop", (number,)), clock_ms=20_000) == [False]


def test_parked_call_ends_once_by_timer_or_wake() -> None:
    with WorkerProcess("waiting.Timed") as worker:
        waits = [("wait", (seconds,), {}, CallInfo(seconds)) for seconds in (1, 5)]
        assert worker.apply(*waits, clock_ms=0) == [Parked(), Parked()]
        late, nothing = worker.apply(by(0, WAKE), clock_ms=1000)
        assert isinstance(late.outcome.error, TimeoutError)
        assert (late.session, nothing) == (1, None)
        assert worker.apply(("wake_all",), clock_ms=2000) == [Woken(5, 2, "woken"), None]
        assert worker.wake_at is None
        assert worker.apply(by(0, WAKE), clock_ms=9000) == [None]


def test_exception_of_a_timer_does_not_affect_other_calls() -> None:
    with WorkerProcess("waiting.Timed") as worker:
        worker.apply(("broken",), clock_ms=0)
        assert worker.apply(("count",), clock_ms=1000) == [0]


MAILBOX = """
from concoord import atomic, call_later, call_when_lost, caller, cancel_later, wake
from concoord.exception import BlockingReturn


@atomic
class Mailbox:
    def __init__(self):
        self.letters = []
        self.readers = {}

    def put(self, letter):
        if self.readers:
            reader = next(iter(self.readers))
            self._forget(reader)
            wake(reader, letter)  # the waiting `take` returns this letter
        else:
            self.letters.append(letter)

    def take(self, _concoord_command):
        if self.letters:
            return self.letters.pop(0)
        self.readers[_concoord_command] = [
            call_later(10, "_give_up", _concoord_command),
            call_when_lost(caller().session, "_forget", _concoord_command),
        ]
        raise BlockingReturn

    def __concoord_cancelled__(self, command):
        self._forget(command)

    def _give_up(self, command):
        self._forget(command)
        wake(command, TimeoutError("no letter for 10 s"))

    def _forget(self, command):
        for number in self.readers.pop(command):
            cancel_later(number)
"""


def test_wait_ends_by_a_call_a_cancellation_a_lost_session_or_a_timer(tmp_path: Path) -> None:
    (tmp_path / "mailbox.py").write_text(MAILBOX)
    with WorkerProcess("mailbox.Mailbox", folder=tmp_path) as worker:
        takes = [by(session, "take") for session in (1, 2, 3, 4)]
        assert worker.apply(*takes, clock_ms=0) == [Parked()] * 4
        refused = Refused(CANCELLED, b"")
        assert worker.apply(by(1, CANCEL, sequence=1)) == [Woken(1, 1, refused), None]
        assert worker.apply(by(2, LOST)) == [None]
        assert worker.apply(by(5, "put", "a")) == [Woken(3, 3, "a"), None]
        late, _ = worker.apply(by(0, WAKE), clock_ms=10_000)
        assert (late.session, type(late.outcome.error)) == (4, TimeoutError)
        assert worker.apply(by(5, "put", "b"), by(5, "take")) == [None, "b"]
        assert worker.wake_at is None


def test_timers_fire_once_per_entry_however_it_is_divided() -> None:
    def entry(worker: WorkerProcess, *calls: object, clock_ms: int, whole: bool) -> None:
        if whole:
            return worker.apply(*calls, index=worker.index + 1, clock_ms=clock_ms)
        worker.index += 1
        parts = [worker.apply(call, index=worker.index, clock_ms=clock_ms) for call in calls]
        return [outcome for part in parts for outcome in part]

    with WorkerProcess("waiting.Timed") as one, WorkerProcess("waiting.Timed") as other:
        for clock_ms in (0, 0, 0, 7, 7):
            calls = [("at_once",), ("count",), ("count",)]
            cut = entry(other, *calls, clock_ms=clock_ms, whole=False)
            assert entry(one, *calls, clock_ms=clock_ms, whole=True) == cut
        assert one.snapshot() == other.snapshot()
        # The first entry fires one timer, the next one two, and so on. A timer that a timer sets
        # fires with a later entry.
        assert cut[-1] == 1 + 2 + 3 + 4
        assert one.wake_at == other.wake_at == 8


def test_restored_worker_fires_no_timer_twice_within_an_entry() -> None:
    with (
        WorkerProcess("waiting.Timed", version=1) as worker,
        WorkerProcess("waiting.Timed", version=1) as other,
    ):
        worker.apply(("at_once",))
        assert worker.apply(("count",)) == [1]
        assert other.ask(restore(worker.snapshot())) == ("restored", None)
        assert other.apply(("count",), index=worker.index) == [1]


def test_version_2_drops_a_timer_after_three_entries_with_a_skipped_first_step(
    capfd: pytest.CaptureFixture[str],
) -> None:
    with WorkerProcess("waiting.Timed", version=2) as worker:

        def entry(*methods: str):
            return worker.apply(*(by(0, method) for method in methods), clock_ms=1000)

        worker.apply(("broken_later",))
        # Two such entries are not enough, and an entry without a skipped first step resets the
        # count.
        assert entry(SKIPPED, "count") == entry(SKIPPED, "count") == [None, 0]
        assert entry("count", SKIPPED) == [1, None]
        assert worker.wake_at == 101_000
        worker.apply(("broken_later",), clock_ms=1000)
        for _ in range(3):
            assert worker.apply(by(0, SKIPPED), ("count",), clock_ms=2000) == [None, 1]
        assert worker.apply(("count",), clock_ms=2000) == [2], "the other timer fires"
    assert "dropped a call of leave that call_later set" in capfd.readouterr().err


def test_timer_can_stop_another_due_timer() -> None:
    with WorkerProcess("waiting.Timed") as worker:
        worker.apply(("rivals",))
        assert worker.apply(("count",), clock_ms=5000) == [0]
        assert worker.wake_at is None


def test_timer_belongs_to_the_object_that_set_it() -> None:
    with WorkerProcess("waiting.WithoutCommand", "waiting.FailingInit") as worker:
        named = CallInfo(of="", name="other")
        worker.apply(("later", ("named",), {}, named), ("later", ("first",)))
        both = worker.apply(("all", (), {}, named), ("all",), clock_ms=1000)
        assert both == [["named"], ["first"]]
        # A read of a missing object sets no timer, and neither does a constructor that fails.
        asked = ("all", (), {}, CallInfo(name="unmade"))
        assert worker.ask(frames.read([(90, asked)], of=worker.of))[1] == [(90, [])]
        worker.number = 90
        (failed,) = worker.apply(
            by(1, "__concoordinit__", "exit", of="waiting.FailingInit", name="r")
        )
        assert failed.error.name == "SystemExit"
        # The first call had created the object without arguments. Only the timer of that
        # constructor remains.
        count = by(1, "count", of="waiting.FailingInit", name="r")
        assert worker.apply(("all",), count, clock_ms=9000) == [["first", "at creation"], 1]
        assert worker.wake_at is None


def test_object_whose_constructor_failed_can_be_created_with_other_arguments() -> None:
    with WorkerProcess("waiting.Timed", "waiting.FailingInit") as worker:

        def make(*args: object) -> object:
            made = by(1, "__concoordcreate__", *args, of="waiting.FailingInit", name="r")
            return worker.apply(made)[0]

        assert make("exit").error.name == "SystemExit"
        assert worker.wake_at is None
        assert [make("well"), make("exit")] == [None, False]
        count = by(1, "count", of="waiting.FailingInit", name="r")
        assert worker.apply(count, clock_ms=9000) == [1]


def test_system_exit_in_hooks_and_timers_does_not_end_the_worker(
    capfd: pytest.CaptureFixture[str],
) -> None:
    with WorkerProcess("waiting.Timed", "waiting.FailingHooks") as worker:
        worker.apply(("broken_later",), clock_ms=0)
        assert worker.apply(("count",), clock_ms=1000) == [1]
        (outcome,) = worker.apply(("leave",))
        assert outcome.error.name == "SystemExit"
        assert isinstance(worker.apply(("wake_nothing",))[0], Raised)
        failing = {"of": "waiting.FailingHooks", "name": "g"}
        assert worker.apply(by(1, "wait", **failing)) == [Parked()]
        number = worker.number
        woken, nothing = worker.apply(by(1, CANCEL, sequence=number))
        assert (woken.outcome, nothing) == (Refused(CANCELLED, b""), None)
        assert worker.apply(by(1, LOST), ("count",)) == [None, 1]
    assert capfd.readouterr().err.count("\nSystemExit\n") == 2


def test_internal_steps_are_deterministic() -> None:
    def drawn(worker: WorkerProcess, *others: object):
        failing = {"of": "waiting.FailingHooks", "name": "g"}
        worker.apply(by(1, "wait", sequence=50, **failing), by(1, "later", **failing), index=1)
        steps = [by(1, CANCEL, sequence=50), by(1, LOST, sequence=51)]
        worker.apply(*others, *steps, index=2, time_ms=5000)
        (all_,) = worker.apply(by(2, "draws", sequence=1, **failing), index=3)
        return all_

    with WorkerProcess("waiting.Timed", "waiting.FailingHooks") as one:
        numbers = drawn(one)
    with WorkerProcess("waiting.Timed", "waiting.FailingHooks") as other:
        assert drawn(other, ("count",), ("count",)) == numbers, (
            "other calls in the entry change nothing"
        )
    assert len({number for number, _ in numbers}) == 3
    assert {time for _, time in numbers} == {5.0}


@pytest.mark.long
def test_many_woken_calls_are_reported_in_parts() -> None:
    count, size = 50_000, 500
    with WorkerProcess("waiting.Buffer") as worker:
        waits = [by(session, "get", sequence=1) for session in range(1, count + 1)]
        for start in range(0, count, 10_000):
            worker.apply(*waits[start : start + 10_000])
        # Together, the results exceed the limit of a frame.
        assert count * size > FRAME_BYTES_MAX
        worker.send(
            frames.apply(
                9, 0, [(count + 1, by(1, "give_all", "x" * size, sequence=2))], of=worker.of
            )
        )
        counts = []
        while sum(counts) < count + 1:
            body = worker.receive_frame()
            if len(body) == 1:
                continue  # the worker has grown, and asks for a checkpoint
            assert len(body) < FRAME_BYTES_MAX / 4
            reader = frames.Reader(body[:16])
            assert reader.varint() == 2, "the message is `Done`"
            counts.append(reader.varint())
        assert sum(counts) == count + 1


def test_timer_in_the_far_future_fits_into_the_message_to_the_replica() -> None:
    with WorkerProcess("stored.Account") as worker:
        worker.call("later", 1e30)
        assert worker.wake_at == 2**63 - 1
