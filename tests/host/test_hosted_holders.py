"""Operators see which processes hold an object of a Python class."""

from __future__ import annotations

import asyncio
import json
import os
import re
import subprocess
import time

import pytest
from support import frames
from support.dev import CONCOORD
from support.frames import WorkerProcess
from test_stored_objects import call, continued, look

import concoord
from concoord.aio.schedule import Schedule as AwaitedSchedule
from concoord.proxy.schedule import Schedule
from concoord.testing import Cluster

SOURCE = """
import concoord
from concoord.threadingobject.dlock import DLock

class Room:
    def __init__(self):
        self.lock, self.guests = DLock(), {}

    def lock_up(self, _concoord_command):
        self.lock.acquire(_concoord_command)

    def enter(self, since):
        self.guests[concoord.caller().session] = since
        concoord.call_when_lost(concoord.caller().session, "leave")

    def leave(self):
        self.guests.clear()

    def __concoord_holders__(self):
        return self.guests
"""


def test_holders_of_hosted_objects_are_named_and_listed_in_pages(tmp_path, monkeypatch):
    def run(*words: str) -> str:
        return subprocess.check_output([*CONCOORD, *words, "-b", cluster.address], text=True)

    def held() -> list[tuple[str, list[int]]]:
        listed = json.loads(run("locks", "--json"))
        return [(it["name"], [holder["process"] for holder in it["holders"]]) for it in listed]

    (tmp_path / "held_rooms.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    room, own = concoord.proxy_for(__import__("held_rooms").Room), [os.getpid()]
    with (
        Cluster(1, [Schedule, "held_rooms.Room"], durable=True) as cluster,
        Schedule(cluster.address, name="nightly", every=0.01) as schedule,
    ):
        assert (schedule.holders(), held()) == ([], [])
        rooms = {f"{it:02}": room(session=schedule.session, name=f"{it:02}") for it in range(60)}
        for each in rooms.values():
            each.enter(1000)
        # A backup makes a checkpoint, so some of the objects are only in the store.
        run("snapshot", "save", str(tmp_path / "backup"))
        rooms.pop("07").leave()
        rooms.pop("08").enter("no time")
        (locked := room(session=schedule.session, name="locked")).lock_up()
        assert 0 <= time.time() - locked.holders()[0].since < 60
        with schedule.take():
            (holder,) = schedule.holders()
            assert (holder.process, holder.session) == (os.getpid(), schedule.session.number)
            assert 0 <= time.time() - holder.since < 60
            awaited = AwaitedSchedule(session=schedule.session, name="nightly")
            assert asyncio.run(awaited.holders()) == [holder]
            assert held() == [(name, own) for name in ("nightly", *rooms, "locked")]
            for words in ["locks"], ["objects", "show", "Schedule", "nightly"]:
                assert re.search(rf"holds +\S+ +{os.getpid()} ", run(*words))
        assert schedule.holders() == []
        assert "must return a dict of sessions and times" in cluster.replicas[0].log


@pytest.mark.heavy
def test_page_of_held_objects_reads_little_more_than_it_shows(monkeypatch) -> None:
    door, names = "noted.Door", [f"{it:04}" for it in range(1000)]
    with WorkerProcess(door) as old:
        old.apply(*(call(name, "acquire", session=2, of=door) for name in names[1::2]))
        old.apply(*(call(name, "await_end", 3, of=door) for name in names[::2]))
        old.snapshot()
    step, listed = frames._step, []

    def held_after(*call) -> bytes:
        """Encode a `HostedStep::Query` with a `Query::Held`."""
        return b"\x09" + step(*call)[1:] + b"\x06\x01" + frames.text(door) + frames.text("0499")

    with continued(old, door) as worker:
        answer = worker.store._answer
        monkeypatch.setattr(frames, "_step", held_after)
        monkeypatch.setattr(
            worker.store, "_answer", lambda it: listed.append(answer(it)) or listed[-1]
        )
        shown = [it["name"] for it in look(worker, "", of=door)]
    assert shown == names[501::2][:50]
    assert [key[1:].decode() for key in worker.store.read if key[:1] == b"o"] == shown
    assert len(re.findall(rb"l\d{4}", b"".join(listed))) < 3 * len(shown)
