"""The notes that a worker takes for the history: none is missing, and they stay few and small."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support import frames
from support.frames import WorkerProcess
from test_stored_objects import WAKE, call, lost

if TYPE_CHECKING:
    from collections.abc import Iterator

DOOR, MOURNER = "noted.Door", "noted.Mourner"


@pytest.fixture
def worker() -> Iterator[WorkerProcess]:
    with WorkerProcess(DOOR, MOURNER) as worker:
        worker.notes = []
        yield worker


def notes_of(worker: WorkerProcess, *steps) -> bytes:
    """Return the encoded notes of these steps. Each is an entry."""
    worker.notes = []
    for step in steps:
        worker.apply(step)
    return b"".join(noted.notes for _, noted in worker.notes)


def test_lost_hook_is_noted_only_if_it_shows_an_effect(worker: WorkerProcess) -> None:
    reactions = ["call", "ignore", "raise", "return"]
    worker.apply(*(call(f"<{it}>", "react", it, of=MOURNER) for it in reactions))
    notes = notes_of(worker, lost(2))
    assert re.findall(rb"<(\w+)>", notes) == [b"call", b"raise", b"return"]
    assert b"take" in notes


def test_end_of_a_session_is_noted_if_an_inner_call_overtakes_the_sweep(worker) -> None:
    names = [f"<{number:04}>" for number in range(501)]  # more than one step sweeps
    worker.apply(*(call(name, "acquire", session=2, of=DOOR) for name in names))
    overtaking = call("first", "pass_to", names[-1], None, of=DOOR)
    notes = notes_of(worker, lost(2), overtaking, overtaking, (WAKE,), (WAKE,))
    # Each object has one end of the session, and the last one also has two inner calls.
    assert re.findall(r"<\d+>", notes.decode("latin-1")) == [*names, names[-1], names[-1]]


def test_refusal_of_an_unrecorded_call_is_hidden_in_its_transaction(worker, monkeypatch) -> None:
    step = frames._step

    def transaction(method, info, given) -> bytes:
        """Encode a `HostedStep::Transaction` with this one call."""
        return b"\x0c" + step("whole", info, given)[1:] + b"\x01" + step(method, info, given)

    monkeypatch.setattr(frames, "_step", transaction)
    # The refusal quotes this text, which has the tag of a time.
    monkeypatch.setattr(frames, "arguments", lambda *_: b"\x82\x81\xc0\x66s3cret\xa0")
    for method, is_hidden in (("take", False), ("take_secret", True)):
        notes = notes_of(worker, call("first", method, of=DOOR))
        assert (b"s3cret" not in notes) is is_hidden
        # The first note is `Note::Own`, after its length. It ends with `hides_outcome`.
        assert notes[2:5] == bytes([1, False, is_hidden])


def test_removals_count_towards_the_limit_of_inner_calls(worker: WorkerProcess) -> None:
    notes = notes_of(worker, call("first", "churn", 5_100, of=DOOR))
    assert (notes.count(b"<churned>"), notes.count(b"take")) == (10_000, 5_000)


def test_notes_keep_no_python_objects(worker: WorkerProcess) -> None:
    assert worker.apply(call("first", "leaks", of=DOOR)) == [False]


def peak_kib(worker: WorkerProcess) -> int:
    status = Path(f"/proc/{worker.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0])


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs /proc")
@pytest.mark.parametrize(("method", "count"), [("pass_texts", 100), ("pass_objects", 300)])
def test_notes_of_large_inner_calls_take_little_memory(worker, method: str, count: int) -> None:
    before = peak_kib(worker)
    notes = notes_of(worker, call("first", method, count, of=DOOR))
    assert notes.count(b"take") == count
    # The arguments of each call have more than 200 kB.
    assert peak_kib(worker) - before < 30_000
