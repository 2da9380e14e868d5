from __future__ import annotations

import os
import signal
import struct
import subprocess
import sys

import pytest
from support import frames
from support.frames import CallInfo, Raised, Refused, WorkerProcess
from support.paths import CLASSES

from concoord._concoord import IS_PORTABLE
from concoord.exception import NonDeterministicError, PartlyRunError, RemoteError


def test_worker_returns_the_interface_of_the_class(worker: WorkerProcess) -> None:
    kind, [(name, doc, methods)], code, _ = worker.loaded
    assert (kind, name) == ("loaded", "tencounter.TenCounter")
    assert doc == "Counts in tens.\n\nThe tutorial describes a similar class."
    assert list(code) == ["Python", "recorded in tencounter.TenCounter", "tencounter.py"]
    offered = {method[0]: method for method in methods}
    assert list(offered)[:4] == ["__concoordinit__", "inherited", "increment", "getvalue"]
    assert not offered.keys() & {"_private", "made", "tens", "helper", "__init__", "__str__"}
    assert {"double", "close", "__len__", "__contains__", "__getitem__"} < offered.keys()
    assert [name for name, method in offered.items() if method[4]] == ["getvalue"]
    assert offered["increment"] == (
        "increment",
        "Add `by` and return the value.",
        [("by", 1, "10", "int"), ("note", 3, "None", "str | None")],
        "int",
        False,
    )
    assert offered["keep"][2] == [
        ("key", 0, None, ""),
        ("value", 1, None, ""),
        ("at", 3, "...", "datetime.date"),
        ("limit", 3, "1000", ""),
    ]


def test_calls_are_executed_in_order_and_answered_by_number(worker: WorkerProcess) -> None:
    outcomes = worker.apply(
        ("increment",),
        ("increment", (5,)),
        ("increment", (), {"by": 1, "note": "x"}),
        ("getvalue",),
    )
    assert outcomes == [10, 15, 16, 16]
    assert worker.call("echo", 1, (2,), a={"b": None}) == [(1, (2,)), {"a": {"b": None}}]
    assert worker.read("getvalue") == 16
    assert [worker.call("__len__"), worker.call("double", 4)] == [16, 8]


def test_frames_that_arrive_together_are_answered_in_order(worker: WorkerProcess) -> None:
    calls = [frames.apply(index, 0, [(index, ("increment", (1,)))]) for index in range(1, 51)]
    answers = worker.ask(*calls, frames.read([(51, ("getvalue",))]))
    expected = [("done", [(index, index)], None) for index in range(1, 51)]
    assert answers == [*expected, ("done", [(51, 50)], None)]


@pytest.mark.parametrize("entries", [1, 2])
def test_results_are_sent_before_a_long_call(entries: int) -> None:
    long, endless = (1, ("spin", (1_000_000,))), (2, ("halt",))
    slow = "tencounter.Slow"
    frame = frames.apply(1, 0, [long, endless], of=slow)
    both = frames.apply(1, 0, [long], of=slow) + frames.apply(2, 0, [endless], of=slow)
    with WorkerProcess(slow, start=frames.start_as_a_replica_does) as worker:
        worker.socket.sendall(frame if entries == 1 else both)
        assert worker.answer() == ("done", [(1, 1_000_000)], None)
        resume(worker)
        assert worker.answer() == ("done", [(2, None)], None)


def test_time_of_the_next_timer_is_sent_with_each_result() -> None:
    calls = [(1, ("spin_later", (5, 1))), (2, ("spin", (1_000_000,))), (3, ("halt",))]
    with WorkerProcess("tencounter.Slow", start=frames.start_as_a_replica_does) as worker:
        worker.socket.sendall(frames.apply(1, 0, calls, 1000, of=worker.of))
        done, wakes = [], set()
        while len(done) < 2:
            _, part, wake_at = worker.answer()
            done += part
            wakes.add(wake_at)
        resume(worker)
        _, _, wake_at = worker.answer()
        assert (done, wakes | {wake_at}) == ([(1, None), (2, 1_000_000)], {6000})


def resume(worker: WorkerProcess) -> None:
    _, status = os.waitpid(worker.process.pid, os.WUNTRACED)
    assert os.WIFSTOPPED(status)
    os.kill(worker.process.pid, signal.SIGCONT)


def test_frame_may_arrive_byte_by_byte(worker: WorkerProcess) -> None:
    for byte in frames.apply(1, 0, [(1, ("increment",))]):
        worker.socket.sendall(bytes([byte]))
    assert worker.answer() == ("done", [(1, 10)], None)


def test_only_public_methods_can_be_called(worker: WorkerProcess) -> None:
    no_such_method = 4
    for method in [
        *("_private", "__init__", "__class__", "__dict__", "made", "tens", "helper", "seen"),
        *("value", "__str__", "__reduce__", "nothing", ""),
    ]:
        outcome = worker.call(method)
        assert isinstance(outcome, Refused), method
        assert outcome.kind == no_such_method, method


def test_exception_is_the_outcome_of_its_call_only(
    worker: WorkerProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    # As in a program that has only imported the proxy.
    monkeypatch.delitem(sys.modules, "tencounter", raising=False)
    outcomes = worker.apply(
        ("increment", (5000,)), ("leave",), ("increment", (1, 2)), ("increment",)
    )
    overflowed, left, wrong, value = outcomes
    assert isinstance(overflowed.error, RemoteError)
    assert (overflowed.error.module, overflowed.error.name) == ("tencounter", "OverflowedError")
    assert overflowed.error.args == ("no room", 1000)
    assert str(overflowed.error) == "tencounter.OverflowedError: ('no room', 1000)"
    assert 'File "tencounter.py"' in overflowed.error.traceback
    assert "raise OverflowedError" in overflowed.error.traceback
    assert str(CLASSES) not in overflowed.error.traceback
    assert left.error.name == "SystemExit"
    assert str(wrong.error).startswith("TenCounter.increment() takes from 1 to 2 positional")
    assert value == 10


def test_exception_argument_without_encoding_is_sent_as_text(worker: WorkerProcess) -> None:
    error = worker.call("chained").error
    assert type(error) is ValueError
    assert error.args[0] == "while looking"
    assert error.args[1].startswith("<object object at")


def test_result_without_encoding_is_an_error_of_its_call(worker: WorkerProcess) -> None:
    outcomes = worker.apply(("unencodable",), ("huge",), ("increment",))
    assert type(outcomes[0].error).__bases__ == (TypeError, PartlyRunError)
    assert str(outcomes[0].error) == "the result, value of 'job', item 1: cannot encode object"
    assert "4194304 is the most" in str(outcomes[1].error)
    assert outcomes[2] == 10


def test_malformed_arguments_are_refused(worker: WorkerProcess) -> None:
    message = frames.varint(1) * 2 + frames.varint(0) * 2 + bytes([frames.VERSION, 1])
    message += bytes([1, 1, 0, 0, 1, 1, 0]) + frames.text(frames.COUNTER) + frames.text("")
    message += frames.text("increment") + frames.text(b"\xff\xff") + bytes([0, 0, 0, 0])
    malformed = 9
    kind, [(_, outcome)], _ = worker.ask(frames.frame(message))
    assert kind == "done"
    assert outcome.kind == malformed


def test_concoordinit_takes_the_arguments_of_the_class(worker: WorkerProcess) -> None:
    assert worker.apply(("increment",), ("__concoordinit__", (3,)), ("getvalue",)) == [10, None, 3]
    failed, value = worker.apply(("__concoordinit__", (1, 2, 3)), ("getvalue",))
    assert type(failed.error) is TypeError
    assert value == 3, "the old object stays if the constructor fails"


def test_workers_get_the_same_random_numbers_and_times(worker: WorkerProcess) -> None:
    with WorkerProcess() as other:
        for each in (worker, other):
            each.apply(("increment",))
        drawn = worker.call("drawn")
        assert not isinstance(drawn, Raised), drawn.error
        assert drawn == other.call("drawn")
        again = worker.call("drawn")
        for name in ("time", "random", "seeded", "gauss", "uuid", "secrets", "dates"):
            assert again[name] != drawn[name], name
        assert other.call("drawn") == again
        assert worker.snapshot() == other.snapshot()


def test_time_is_the_time_of_the_entry(worker: WorkerProcess) -> None:
    (drawn,) = worker.apply(("drawn",), index=5, time_ms=86_400_123)
    assert drawn["time"] == (
        86_400.123, 86_400.123, 86_400_123_000_000, 86_400.123, "Fri Jan  2 00:00:00 1970",
    )  # fmt: skip
    assert [str(date) for date in drawn["dates"]] == [
        "1970-01-02 00:00:00.123000",
        "1970-01-02 00:00:00.123000+00:00",
        "1970-01-02 00:00:00.123000",
        "1970-01-02",
    ]
    assert drawn["uuid"][1].time == 0x01B21DD213814000 + 86_400_123 * 10_000


def test_random_numbers_depend_only_on_the_entry_and_the_call(worker: WorkerProcess) -> None:
    def drawn(sequence: int):
        return "drawn", (), {}, CallInfo(1, sequence)

    worker.apply(*map(drawn, (1, 2, 3)), index=1)
    one, two = worker.apply(drawn(4), drawn(5), index=2)
    assert one["random"] != two["random"]
    with WorkerProcess() as fresh:
        # In two parts with a read between them, as if a new worker continued here.
        assert fresh.apply(drawn(4), index=2) == [one]
        fresh.read("drawn")
        assert fresh.apply(drawn(5), index=2) == [two]
    with WorkerProcess() as without:
        assert without.apply(drawn(5), index=2) == [two], "also if the other call is skipped"


@pytest.mark.parametrize("how", ["file", "remove", "socket", "process", "fork", "thread", "sleep"])
def test_non_deterministic_operations_are_refused(worker: WorkerProcess, how: str) -> None:
    error = worker.call("reach_out", how).error
    assert type(error).__bases__ == (NonDeterministicError, PartlyRunError)
    assert worker.call("increment") == 10


@pytest.mark.parametrize(
    ("name", "words"),
    [
        (
            "nowhere.Thing",
            "no module named 'nowhere' for nowhere.Thing: run the command in the folder",
        ),
        ("tencounter.Nothing", "module 'tencounter' has no class 'Nothing'; it has"),
        ("tencounter.LIMIT", "module 'tencounter' has no class 'LIMIT'"),
        ("Thing", "'Thing' is not the name of a class: write it as module.Class"),
        ("tencounter.Needy", "tencounter.Needy() can't be created without arguments: TypeError"),
        (
            "tencounter.Locked",
            "tencounter.Locked can't be replicated: self.guard can't be pickled: TypeError",
        ),
        (
            "tencounter.Nested",
            "tencounter.Nested can't be replicated: self.inner['lock'] can't be pickled",
        ),
        (
            "tencounter.HalfHooked",
            "HalfHooked defines __concoord_snapshot__ but no __concoord_restore__",
        ),
        (
            "tencounter.Leaver",
            "tencounter.Leaver() can't be created without arguments: SystemExit: 3",
        ),
        ("broken.Thing", "module 'broken' can't be imported:"),
        ("lacking.Thing", "No module named 'not_installed'"),
    ],
)
def test_error_says_why_a_class_cannot_be_loaded(name: str, words: str, tmp_path) -> None:
    (tmp_path / "broken.py").write_text("class Thing:\n    x = 1 / 0\n")
    (tmp_path / "lacking.py").write_text("import not_installed\n")
    (tmp_path / "tencounter.py").write_bytes((CLASSES / "tencounter.py").read_bytes())
    with WorkerProcess(name, folder=tmp_path) as worker:
        kind, sentence = worker.loaded
        assert kind == "not loaded"
        assert words in sentence


@pytest.mark.long
def test_worker_starts_with_a_deterministic_environment(tmp_path) -> None:
    (tmp_path / "looks.py").write_text(
        "import os, sys\n"
        "class Looks:\n"
        "    def at(self):\n"
        "        return [hash('a'), os.environ['TZ'], open('/proc/self/personality').read(),\n"
        "                'CONCOORD_WORKER' in os.environ, sys.stdin.read()]\n"
    )
    with WorkerProcess("looks.Looks", folder=tmp_path, start=subprocess.Popen) as worker:
        hashed, zone, personality, marked, typed = worker.call("at")
        assert zone == "UTC"
        assert bool(int(personality, 16) & 0x0040000) != IS_PORTABLE, "no address randomization"
        assert not marked
        assert typed == ""
        with WorkerProcess("looks.Looks", folder=tmp_path) as other:
            assert other.call("at")[0] == hashed


def test_worker_ignores_ctrl_c(worker: WorkerProcess) -> None:
    worker.process.send_signal(signal.SIGINT)
    assert worker.call("increment") == 10


@pytest.mark.long
def test_damaged_frame_ends_the_worker() -> None:
    worker = WorkerProcess()
    worker.socket.sendall(struct.pack("<III", 1, 0, 0) + b"x")
    try:
        assert worker.process.wait(timeout=30) == 1
    finally:
        worker.socket.close()
        worker.process.kill()
        worker.process.wait()


@pytest.mark.long
@pytest.mark.heavy
def test_fingerprint_contains_further_classes_in_any_order() -> None:
    def code(*names: str) -> dict[str, str]:
        with WorkerProcess(*names) as worker:
            return worker.loaded[2]

    first = "waiting.Timed"
    assert code(first, "waiting.Buffer") != code(first, "waiting.Locks")
    assert code(first, "waiting.Buffer") != code("waiting.Buffer", first)
    several = code(first, "waiting.Buffer", "waiting.Locks")
    assert several == code(first, "waiting.Locks", "waiting.Buffer")
