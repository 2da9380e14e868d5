"""Runs the generated tasks of `generated_worker.py` while job workers and leaders are killed.

`test_one_way.py` makes many more such runs without a cluster.
"""

import contextlib
import random
import subprocess
import sys
from pathlib import Path

import pytest
from support.waiting import until

from concoord.proxy.jobs import Jobs
from concoord.testing import Cluster

JOBS, KILLS, NOTES_PER_KILL = 8, 6, 25


def faults_in(lines):
    """Yield each note that contradicts an earlier one.

    A worker that has lost its job may not know that yet, so its notes don't count against those of
    its successors.
    """
    failed, undone, seen = {}, {}, {}
    for line in lines:
        word, job, name, token = line.split()
        parts = name.split(".")
        enclosing = [(job, ".".join(parts[: at + 1])) for at in range(len(parts))]
        if word == "early":
            yield line
        elif word == "ran" and name.endswith("-undo"):
            undone.setdefault((job, name.removesuffix("-undo")), int(token))
        elif word == "ran":
            # The loser of a race may just have begun its step. The next step waits for that one.
            is_late = any(int(token) > failed.get(it, 1e99) for it in enclosing)
            if is_late or any(int(token) >= undone.get(it, 1e99) for it in enclosing):
                yield line
            if int(token) >= failed.get((job, name), 1e99):
                yield line
        elif seen.setdefault((job, name), word) != word:
            yield line
        elif word == "failed":
            failed.setdefault((job, name), int(token))


@pytest.mark.heavy
@pytest.mark.timeout(600)
@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_no_step_runs_after_its_task_has_seen_its_failure(tmp_path, seed):
    def start_worker():
        program = Path(__file__).with_name("generated_worker.py")
        command = [sys.executable, program, cluster.address, notes]
        worker = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
        stack.callback(worker.kill)
        return worker

    def lines():
        return notes.read_text().splitlines()

    def have_ended():
        for dead in jobs.find("dead")["jobs"]:
            assert dead["error"].startswith("the worker has died")
            ended.add(dead["id"])
        return jobs.counts()["states"]["done"] + len(ended) == JOBS

    rng, notes, ended = random.Random(seed), tmp_path / "notes", set()
    notes.touch()
    with contextlib.ExitStack() as stack:
        options = ["--session-timeout", "2"]
        cluster = stack.enter_context(Cluster(3, Jobs, durable=True, options=options))
        jobs = stack.enter_context(Jobs(cluster.address, name="generated"))
        for number in range(JOBS):
            jobs.start(["threads", "asyncio"][number % 2], id=f"{seed}-{number}")
        workers = [start_worker(), start_worker()]
        for kill in range(KILLS):
            goal = len(lines()) + rng.randint(1, NOTES_PER_KILL)
            until(lambda goal=goal: len(lines()) >= goal or have_ended(), 120)
            if kill % 3 == 1:
                leader = cluster.leader
                leader.kill()
                leader.restart()
            else:
                workers.pop(rng.randrange(2)).kill()
                workers.append(start_worker())
        until(have_ended, 400)
    assert {it.split()[0] for it in lines()} == {"ran", "worked", "failed"}
    assert list(faults_in(lines())) == []


@pytest.mark.parametrize(
    "lines",
    [
        ["failed j a.0 1", "ran j a.0 1"],
        ["failed j a.0 1", "ran j a.0.in 2"],
        ["ran j a.0-undo 1", "ran j a.0.ina.last 1"],
        ["failed j a.0 1", "worked j a.0 2"],
    ],
)
def test_contradiction_is_found(lines):
    assert lines[1] in faults_in(lines)
