"""Writes data together with the answers that its clients got. Run it with the Python of a release.

    PYTHONPATH=tests:tests/classes python -m released.write_replayed FOLDER NAME...

Each name is a key of `WRITERS`, and gets a subfolder of `FOLDER`. Releases before 2.4 have only
`killed-1` and `killed-3`. Write `python-3.10` with that version of Python. On a busy machine, a
checkpoint may come too soon. An assertion then fails, and you run the command again.
"""

from __future__ import annotations

import functools
import itertools
import json
import os
import re
import shutil
import signal
import sys
import tempfile
import threading
import time
import traceback
from pathlib import Path

from notepad import AT_WRITING
from released import scenarios
from released.replayed import LOAD, OPEN_FOLDER, TAIL, object_at
from released.scenarios import Recorder
from released.write_data import ADDRESSES, pack
from released.write_hanging import save_state
from support.cluster import DURABLE, NEVER_ALONE, Cluster
from support.folders import Project
from support.paths import CLASSES

import concoord

FILES = ["[012]", "data", "archive", "backup", "key", "*.py"]
FIRST_VERSIONS = {
    "notepad.Notepad": 1,
    "desk.Desk": 2,
    "concoord.object.jobs.Jobs": 2,
    "card.Card": 3,
    "card.Deck": 3,
}


def write_folder(replicas: Cluster, chosen: list, *, is_killed: bool = True) -> dict:
    """Run the scenarios in a folder of `concoord.open`. A closed folder comes with its backup."""
    project, notes = Project(replicas.folder), replicas.folder / "recorded.json"
    (project.folder / "shop.py").unlink()
    save = functools.partial(replicas.output, "snapshot", "save", "backup", "-b", "./data")

    def record() -> None:
        session = concoord.open(project.data)
        recorded = Recorder(session, release_version(), project.data).run(chosen, save)
        if is_killed:
            # A program restarts a replica that has died. So the kill comes after the programs end.
            os.kill(project.replica(), signal.SIGSTOP)
        else:
            save()
            session.close()
        notes.write_text(json.dumps(recorded))

    with project.running(OPEN_FOLDER) as program:
        program.ask("db")
        in_new_process(record)
    if is_killed:
        project.kill_replica()
    replicas.until(lambda: not project.processes())
    if is_killed:
        check_tail_is_only_in_log(project.data)
        (project.folder / "backup").unlink()
    else:
        replicas.output("export", "-b", "./data")  # fails if calls follow the last checkpoint
    # This file of messages names the temporary folder.
    (project.data / "concoord-open/log").write_text("")
    return json.loads(notes.read_text())


def write_replicas(replicas: Cluster, size: int, how: signal.Signals) -> dict:
    """Run the scenarios in a cluster. Three replicas end one after the other, under load."""
    recorder = start(replicas, size)
    members = sorted(member["id"] for member in replicas.compare()["members"])
    leader = replicas.leader()
    chosen = scenarios.usual(recorder.version)
    chosen += [scenarios.undo] * (recorder.version >= 2)
    recorded = recorder.run(chosen, lambda: save_state(replicas, "notepad.Notepad"))
    if size == 1:
        replicas.stop(0, how)
    else:
        order = [*sorted(replicas.running - {leader}), leader]
        recorded["answers"] |= end_under_load(replicas, order, how)
        recorded["shortest_log_first"] = order
    if how == signal.SIGKILL:
        for n in range(size):
            check_tail_is_only_in_log(replicas.folder / str(n))
    return recorded | {"members": members}


def write_archive(replicas: Cluster) -> dict:
    """Keep only the archive. Its last point is an increment."""

    def await_point() -> None:
        time.sleep(0.5)  # a replica notices an entry at its next tick
        replicas.until(
            lambda: all(it["lag_seconds"] == 0 for it in replicas.status()["archive"].values())
        )

    archive = "--archive", str(replicas.folder / "archive"), "--archive-interval=2"
    recorder = start(replicas, 1, *archive)
    recorded = recorder.run([*scenarios.usual(recorder.version), scenarios.undo], await_point)
    await_point()
    replicas.kill(0)
    shutil.rmtree(replicas.folder / "0")
    return recorded


def start(replicas: Cluster, size: int, *options: str) -> Recorder:
    replicas.addresses += ADDRESSES[:size]
    hosted = [f"-o{cls}" for cls, first in FIRST_VERSIONS.items() if first <= release_version()]
    replicas.serve(range(size), *hosted, "--session-timeout=600", *options)
    replicas.until(lambda: replicas.status()["version"] == release_version())
    return Recorder(concoord.Session(replicas.bootstrap), release_version(), replicas.folder / "0")


def release_version() -> int:
    """Return the highest cluster version of the release that runs this script."""
    return int(concoord.__version__.split(".")[1]) + 1


def end_under_load(replicas: Cluster, order: list[int], how: signal.Signals) -> dict:
    """End the replicas in this order, while clients call them. Return the answers."""
    answers = {f"notepad.Notepad/{LOAD} {n}": [] for n in range(3)}
    # Each client talks to the leader, and so notices the end of no other replica.
    notepads = {
        it: object_at(concoord.Session(replicas.addresses[order[-1]]), it) for it in answers
    }

    def call_for_ever(place: str) -> None:
        for number in itertools.count():
            answers[place].append(notepads[place].draw(f"{TAIL} {place} number {number} "))
            time.sleep(0.02)

    def begin(place: str) -> None:
        threading.Thread(target=call_for_ever, args=[place], daemon=True).start()

    def await_answers() -> None:
        wanted = {it: len(answers[it]) + 5 for it in busy}
        replicas.until(lambda: all(len(answers[it]) >= n for it, n in wanted.items()))

    def logged(n: int) -> int:
        return len(calls_in_log(replicas.folder / str(n)))

    *busy, late = answers
    notepads[late].read()
    for place in busy:
        begin(place)
    for n in order[:2]:
        await_answers()
        replicas.stop(n, how)
    # This call reaches only the leader's log, and is never answered.
    begin(late)
    replicas.until(lambda: logged(order[2]) > logged(order[1]), 10)
    replicas.stop(order[2], how)
    assert logged(order[0]) < logged(order[1]) < logged(order[2])
    return answers


def calls_in_log(data: Path) -> set[bytes]:
    pattern = rf"{LOAD} \d number \d+ ".encode()
    return {it for file in data.glob("log-*") for it in re.findall(pattern, file.read_bytes())}


def check_tail_is_only_in_log(data: Path) -> None:
    """Objects store the labels of their calls, so a checkpoint would have the labels, too."""
    state = b"".join(it.read_bytes() for it in (*data.glob("store-*"), *data.glob("snapshot-*")))
    log = b"".join(it.read_bytes() for it in data.glob("log-*"))
    assert not re.search(rf"{TAIL} [\w/. ]+ = ".encode(), state), "a checkpoint came too soon"
    assert re.search(rb"head \w+ = ", state)
    assert f"{TAIL} ".encode() in log


def in_new_process(function) -> None:
    """Run a function in a child, which ends without closing its sessions and threads."""
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
        return
    try:
        function()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def write(name: str, target: Path) -> None:
    with (
        tempfile.TemporaryDirectory() as work,
        Cluster(Path(work), DURABLE, NEVER_ALONE) as replicas,
    ):
        for source in ["notepad.py", "desk.py", "card.py"][: release_version()]:
            shutil.copy(CLASSES / source, work)
        # The replicas must find the copies of the classes.
        del os.environ["PYTHONPATH"]
        os.environ.update(replicas.environment | {AT_WRITING: "at writing"})
        replicas.output("key", "show")
        # The replica of a folder signs its backups with the default key of the user.
        os.environ["XDG_CONFIG_HOME"] = f"{work}/config"
        Path(work, "config/concoord").mkdir(parents=True)
        shutil.copy(Path(work, "key"), Path(work, "config/concoord/keys"))
        recorded = WRITERS[name](replicas)
        target.mkdir(parents=True, exist_ok=True)
        pack(replicas.folder, recorded, target, FILES)


USUAL = scenarios.usual(5)
WRITERS = {
    "killed-1": lambda it: write_replicas(it, 1, signal.SIGKILL),
    "killed-3": lambda it: write_replicas(it, 3, signal.SIGKILL),
    "stopped-3": lambda it: write_replicas(it, 3, signal.SIGTERM),
    "archive": write_archive,
    "closed-folder": lambda it: write_folder(it, [*USUAL, scenarios.undo], is_killed=False),
    "python-3.10": lambda it: write_folder(it, [*USUAL, scenarios.undo], is_killed=False),
    "killed-folder": lambda it: write_folder(it, USUAL),
    "killed-after-early-save": lambda it: write_folder(it, [scenarios.early_save]),
    "killed-after-undo": lambda it: write_folder(it, [scenarios.undo]),
    "killed-after-skipped-call": lambda it: write_folder(it, [scenarios.skipped_call]),
    "killed-after-partial-checkpoint": lambda it: write_folder(it, [scenarios.partial_checkpoint]),
    "killed-after-edit": lambda it: write_folder(it, [scenarios.edited_value]),
}

if __name__ == "__main__":
    for each in sys.argv[2:]:
        in_new_process(functools.partial(write, each, Path(sys.argv[1], each)))
