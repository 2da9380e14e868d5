"""Our own classes learn of the end of a session in both cluster versions, and at little cost."""

from __future__ import annotations

import shutil
import struct
from typing import TYPE_CHECKING, NamedTuple

import pytest
from support.frames import CallInfo, Parked, Woken, WorkerProcess
from support.paths import CLASSES, ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

LOST, CANCEL, WAKE = "__concoordlost__", "__concoordcancel__", "__concoordwake__"
BOX_OFFICE = ROOT / "examples/box_office"
SCHEDULE = "concoord.object.schedule.Schedule"
LIMITER = "concoord.object.ratelimiter.RateLimiter"
MESH = "concoord.object.meshmembership.MeshMembership"
OFFICE = "box_office.BoxOffice"


class Case(NamedTuple):
    """Session 1 makes the calls of `prepare`. `wait` is then parked, until it calls `free`."""

    prepare: list[tuple]
    wait: tuple
    free: tuple


CASES = {
    SCHEDULE: Case([("define", {}, 1), ("take", 1, None)], ("take", 2, None), ("cancel", 1)),
    LIMITER: Case([("acquire", "key", 1)], ("acquire", "key", 1), ("reset", "key")),
    MESH: Case([("add_group", "web", 1)], ("wait", "web"), ("approve_join", "web", "a", 0)),
    OFFICE: Case(
        [("__concoordinit__", 1, 1), ("hold", "ada", 1)], ("hold", "bob", 1, 60), ("cancel", "ada")
    ),
}


def by(session: int, method: str, *args: object, sequence: int = 0, name: str = ""):
    return method, args, {}, CallInfo(session, sequence, name=name)


def prepared(of: str, *sessions: int, version: int = 2, folder: Path = BOX_OFFICE) -> WorkerProcess:
    """Start a worker in which these sessions wait, with the sequence numbers 100, 101 and so on."""
    worker, case = WorkerProcess(of, folder=folder, version=version), CASES[of]
    worker.apply(*(by(1, *call) for call in case.prepare))
    for sequence, session in enumerate(sessions, 100):
        assert worker.apply(by(session, *case.wait, sequence=sequence)) == [Parked()]
    return worker


def woken_by_free(worker: WorkerProcess) -> list[int]:
    outcomes = worker.apply(by(1, *CASES[worker.of].free))
    return [each.session for each in outcomes if isinstance(each, Woken)]


def watched(worker: WorkerProcess) -> set[int]:
    """Return the sessions for which `call_when_lost` has a pending call."""
    keys = [key for key in worker.snapshot()[worker.of] if key.startswith(b"s")]
    return {
        session
        for _, session, sequence in map(struct.Struct(">cQQ").unpack_from, keys)
        if not sequence
    }


@pytest.mark.parametrize("of", CASES)
def test_waiters_of_a_lost_session_are_forgotten(of):
    with prepared(of, 2, 2, 3) as worker:
        worker.snapshot()
        worker.apply(by(2, LOST))
        assert watched(worker) - {1} == {3}
        assert woken_by_free(worker) == [3]


@pytest.mark.parametrize("of", CASES)
def test_calls_that_have_ended_leave_no_registration(of):
    with prepared(of, 2, 3) as worker:
        worker.apply(by(2, CANCEL, sequence=100))
        assert woken_by_free(worker) == [3]
        if of == SCHEDULE:
            assert watched(worker) == {3}
            worker.apply(by(3, "cancel", 2))
        assert watched(worker) == set()


@pytest.mark.parametrize("of", CASES)
def test_end_of_another_session_changes_no_record(of):
    with prepared(of, 2) as worker:
        worker.snapshot()
        worker.apply(by(9, LOST))
        assert not any(worker.checkpoint().values())


def test_early_cancellation_is_kept_until_its_take_or_the_end_of_its_session():
    with prepared(SCHEDULE) as worker:
        worker.apply(by(2, "cancel", 7), by(3, "cancel", 8))
        assert watched(worker) == {1, 2, 3}
        assert worker.apply(by(2, "take", 7, None), by(3, LOST)) == [None, None]
        assert watched(worker) == {1}
        assert worker.apply(by(4, "take", 8, None)) == [Parked()]


@pytest.mark.parametrize("of", [SCHEDULE, LIMITER, MESH])
def test_waiters_of_a_lost_session_are_passed_over_in_version_1(of):
    with prepared(of, 2, 2, 3, version=1) as worker:
        worker.apply(by(2, LOST))
        assert woken_by_free(worker) == [3]


@pytest.mark.parametrize("of", [SCHEDULE, LIMITER, MESH])
def test_waiters_of_version_1_are_passed_over_after_the_version_is_raised(of):
    with prepared(of, 2, 2, 3, version=1) as worker:
        worker.version = 2
        worker.snapshot()
        worker.apply(by(2, LOST))
        assert woken_by_free(worker) == [3]


def test_holder_of_version_1_loses_its_run_after_the_version_is_raised():
    with prepared(SCHEDULE, 2, version=1) as worker:
        worker.version = 2
        worker.snapshot()
        woken, _ = worker.apply(by(1, LOST))
        assert (woken.session, woken.outcome["attempt"]) == (2, 2)


def test_subclass_with_its_own_hook_still_sees_every_session_end(tmp_path):
    (tmp_path / "limits.py").write_text(
        "from concoord.object.ratelimiter import RateLimiter\n"
        "class Limiter(RateLimiter):\n"
        "    def __concoord_lost__(self, session):\n"
        "        super().__concoord_lost__(session)\n"
        "        self.last = session\n"
        "    def last_lost(self): return self.last\n"
    )
    with WorkerProcess("limits.Limiter", folder=tmp_path) as worker:
        assert worker.apply(by(1, "now"), by(9, LOST), by(1, "last_lost"))[-1] == 9


@pytest.fixture
def limiter_of_2_0(tmp_path) -> Iterator[WorkerProcess]:
    shutil.copy(CLASSES / "ratelimiter-2.0.txt", tmp_path / "ratelimiter.py")
    (tmp_path / "sitecustomize.py").write_text(
        f"import concoord.object\nconcoord.object.__path__.insert(0, {str(tmp_path)!r})\n"
    )
    with prepared(LIMITER, 2, 3, folder=tmp_path) as worker:
        yield worker


def test_upgrade_finishes_the_calls_of_the_hook_that_were_pending(limiter_of_2_0):
    old = limiter_of_2_0
    # One step calls the hook of 500 objects, so it does not reach the last one.
    old.apply(*(by(1, "now", name=f"a{number}") for number in range(500)))
    old.apply(*(by(session, "acquire", "key", 1, name="z") for session in (1, 2, 3)))
    old.apply(by(2, LOST))
    with WorkerProcess(LIMITER) as new:
        assert new.migrate_from(old, ["z"]) is None
        assert 2 in watched(new)
        new.apply(by(0, WAKE))
        assert watched(new) == {3}
        woken, _ = new.apply(by(1, "reset", "key", name="z"))
        assert woken.session == 3


@pytest.mark.parametrize("of", CASES)
def test_further_upgrade_adds_no_registration(of):
    with prepared(of, 2) as old, WorkerProcess(of, folder=BOX_OFFICE) as new:
        assert new.migrate_from(old) is None
        new.apply(by(2, CANCEL, sequence=100))
        assert watched(new) - {1} == set()


@pytest.mark.parametrize(
    ("of", "file", "edits"),
    [
        (
            MESH,
            "meshmembership.py",
            {
                "group.waiting[_concoord_command] = _forget_when_lost(_concoord_command)": (
                    "group.waiting = [*group.waiting, _concoord_command]"
                )
            },
        ),
        (
            OFFICE,
            "box_office/box_office.py",
            {
                "    lost_call: int\n": "",
                ", lost_call)": ")",
                "self._watch(_concoord_command.client.session)": "0",
            },
        ),
    ],
)
def test_examples_migrate_the_waiters_of_their_last_version(of, file, edits, tmp_path):
    path = BOX_OFFICE.parent / file
    source = path.read_text()
    for new, old in edits.items():
        assert new in source
        source = source.replace(new, old)
    (tmp_path / path.name).write_text(source)
    (tmp_path / "sitecustomize.py").write_text(
        f"import concoord.object\nconcoord.object.__path__.insert(0, {str(tmp_path)!r})\n"
    )
    with prepared(of, 2, 3, folder=tmp_path) as old, WorkerProcess(of, folder=BOX_OFFICE) as new:
        assert new.migrate_from(old) is None
        assert watched(new) == {2, 3}
        new.apply(by(2, LOST))
        assert woken_by_free(new) == [3]
        assert watched(new) == set()
