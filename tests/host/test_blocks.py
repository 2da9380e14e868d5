"""A worker in cluster version 1, which saves all objects as one block."""

from __future__ import annotations

import datetime
import os
import socket
from typing import TYPE_CHECKING

import pytest
from support import frames
from support.frames import Raised, Refused, WorkerProcess

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture
def worker() -> Iterator[WorkerProcess]:
    with WorkerProcess(version=1) as worker:
        yield worker


def test_snapshot_contains_exactly_the_calls_before_it(worker: WorkerProcess) -> None:
    worker.apply(("increment",), ("keep", ("k", "v")), ("keep_dates",))
    answers = worker.ask(frames.snapshot(1), frames.apply(9, 0, [(90, ("increment",))], version=1))
    states = [answer for answer in answers if answer[0] == "snapshot"]
    [(_, number, state)] = states
    assert number == 1
    with WorkerProcess(version=1) as other:
        assert other.ask(frames.restore(state)) == ("restored", None)
        assert other.call("getvalue") == 10
        assert other.call("__getitem__", "k")[0] == "v"
        assert str(other.call("__getitem__", "at")).startswith("2023-11-14 22:13:20")


def test_restored_and_original_worker_write_the_same_snapshot(worker: WorkerProcess) -> None:
    # These strings are the same objects as the names of attributes here, but not after a restore.
    day = {"at": datetime.date(2026, 1, 1)}
    worker.apply(("keep", ("value", "value"), day), ("keep", ("seen", ["value"]), day))
    with WorkerProcess(version=1) as other:
        other.ask(frames.restore(worker.snapshot()))
        for each in (worker, other):
            each.apply(("increment",), ("keep", ("more", "value"), day), index=10)
        assert worker.snapshot() == other.snapshot()


@pytest.mark.heavy
def test_state_of_several_megabytes_can_be_saved_and_restored(worker: WorkerProcess) -> None:
    for key in range(8):
        worker.call("keep", key, os.urandom(1 << 20))
    state = worker.snapshot()
    assert len(state) > 8 << 20
    with WorkerProcess(version=1) as other:
        assert other.ask(frames.restore(state)) == ("restored", None)
        assert other.snapshot() == state


@pytest.mark.heavy
def test_calls_continue_while_a_large_snapshot_is_written(worker: WorkerProcess) -> None:
    worker.call("keep", "large", os.urandom(8 << 20))
    from_, to = os.pipe()
    # Calls are executed although no one reads the state.
    socket.send_fds(worker.socket, [frames.snapshot(1)], [to])
    os.close(to)
    assert worker.apply(("increment",), ("increment",)) == [10, 20]
    with open(from_, "rb") as pipe:
        state = pipe.read()
    kind, number, written = worker.answer_without_state()
    assert (kind, number, written.size) == ("snapshot", 1, len(state))


def test_class_can_define_its_own_snapshot_format() -> None:
    name = "tencounter.Hooked"
    with WorkerProcess(name, version=1) as worker, WorkerProcess(name, version=1) as other:
        assert worker.apply(("add",), ("add",)) == [1, 2]
        assert other.ask(frames.restore(worker.snapshot())) == ("restored", None)
        assert other.apply(("add",), ("times_restored",)) == [3, 1]
        assert worker.call("times_restored") == 0
        assert isinstance(worker.call("__concoord_snapshot__"), Refused)


def test_normalized_sets_have_the_same_order_on_all_replicas() -> None:
    name = "tencounter.Bag"
    words = [f"word {number}" for number in range(300)]
    with (
        WorkerProcess(name, version=1) as lived,
        WorkerProcess(name, version=1) as joined,
        WorkerProcess(name, version=1) as late,
    ):
        for each in range(0, 300, 7):
            lived.call("put", *words[each:], *words[:each])
        lived.call("pop", 200)
        late.ask(frames.restore(lived.snapshot()))
        assert lived.has_sets
        assert late.call("all") != lived.call("all"), "restoring changes the order of a set"
        state = lived.normalize()
        joined.ask(frames.restore(state))
        for each in (lived, joined):
            each.call("put", *words[:40])
        assert lived.call("pop", 90) == joined.call("pop", 90)
        assert lived.call("all") == joined.call("all")


def test_snapshot_reports_whether_the_state_contains_sets(worker: WorkerProcess) -> None:
    worker.call("keep", "k", [1, {"a": (2, 3)}])
    worker.snapshot()
    assert not worker.has_sets


def test_malformed_state_changes_nothing(worker: WorkerProcess) -> None:
    worker.call("increment")
    kind, outcome = worker.ask(frames.restore(b"nonsense"))
    assert kind == "restored"
    assert isinstance(outcome, Raised)
    assert worker.call("getvalue") == 10
