"""The notes that a worker takes for the history: none is missing, and they stay few and small."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from frames import WorkerProcess
from test_stored_objects import WAKE, call, lost

from concoord._host.store_host import SWEPT_MAX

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
    names = [f"<{number:04}>" for number in range(SWEPT_MAX + 1)]
    worker.apply(*(call(name, "acquire", session=2, of=DOOR) for name in names))
    overtaking = call("first", "pass_to", names[-1], None, of=DOOR)
    notes = notes_of(worker, lost(2), overtaking, overtaking, (WAKE,), (WAKE,))
    # Each object has one end of the session, and the last one also has two inner calls.
    assert re.findall(r"<\d+>", notes.decode("latin-1")) == [*names, names[-1], names[-1]]


def peak_kib(worker: WorkerProcess) -> int:
    status = Path(f"/proc/{worker.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0])


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs /proc")
def test_notes_of_large_inner_calls_take_little_memory(worker: WorkerProcess) -> None:
    before = peak_kib(worker)
    notes = notes_of(worker, call("first", "pass_texts", 100, of=DOOR))
    assert notes.count(b"take") == 100
    # The arguments of each call have more than 1 MB.
    assert peak_kib(worker) - before < 30_000
