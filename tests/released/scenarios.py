"""The calls that `write_replayed.py` records. Each scenario shows one rule of the replay.

A scenario is a generator. The replicas save their state at its `yield`, and are killed after its
end. Where it can, a scenario asserts that its rule has changed an answer.
"""

from __future__ import annotations

import contextlib

from released.readings import DAY
from released.replayed import TAIL, errands, object_at
from support.waiting import until

import concoord
from concoord.exception import ObjectCrashedError


class Recorder:
    """Makes calls, and notes what the release has answered."""

    def __init__(self, session: concoord.Session, version: int, data) -> None:
        self.session, self.version, self.data = session, version, data
        self.stage = "head"
        self.recorded = {"version": version, "answers": {}, "timers": [], "events": {}, "jobs": {}}

    def call(self, place: str, method: str, *arguments) -> str:
        """Return the value in the answer. The object must have stored that answer."""
        try:
            answer = getattr(self.get(place), method)(f"{self.stage} {method}", *arguments)
        except ValueError as error:
            answer = str(error)
        assert answer in self.read(place), answer
        return answer.partition(" = ")[2]

    def get(self, place: str):
        return object_at(self.session, place)

    def read(self, place: str) -> list[str]:
        self.recorded["answers"][place] = list(self.get(place).read())
        return self.recorded["answers"][place]

    def run(self, scenarios, save_state) -> dict:
        running = [scenario(self) for scenario in scenarios]
        for scenario in running:
            next(scenario)
        save_state()
        self.stage = TAIL
        for scenario in running:
            next(scenario, None)
        for place in self.recorded["answers"]:
            self.read(place)
        return self.recorded


def everyday(it: Recorder):
    """Time, random numbers, sets, timers, refusals, and a plain method that raises half way."""
    place = "notepad.Notepad/everyday"
    before = it.call(place, "thin_out")
    it.call(place, "draw")
    yield
    assert it.call(place, "list_sets") != before
    for method in "draw", "take", "fail_half_way", "try_forbidden", "thin_out", "take", "draw":
        it.call(place, method)
    it.call(place, "draw_later", 0)
    until(lambda: "fired" in it.read(place)[-1])
    it.call(place, "draw_later", DAY)
    it.recorded["timers"].append(place)
    it.call("notepad.Notepad/created in the log", "draw")


def events(it: Recorder):
    place = "desk.Desk/events"
    with contextlib.closing(concoord.events(it.get(place))) as reader:
        position = reader.position
    it.call(place, "publish")
    yield
    it.call(place, "publish")
    it.call(place, "list_stamps")
    note_events(it, place, position, 2)


def note_events(it: Recorder, place: str, position: int, count: int) -> None:
    with contextlib.closing(concoord.events(it.get(place), after=position)) as reader:
        found = [next(reader) for _ in range(count)]
    it.recorded["events"][place] = [position, [[each.position, each.value] for each in found]]


def job(it: Recorder):
    """A method starts a job, whose first step is stored."""
    place = "desk.Desk/job"
    it.call(place, "draw")
    yield
    jobs = errands(it.session, "by the release")
    handle = jobs.handle(it.call(place, "start_job"))
    with jobs.worker():
        until(lambda: handle.status() == "waiting")
    it.recorded["jobs"][handle.id] = it.read(place)[-2]


def indexes(it: Recorder):
    place = "card.Deck/indexes"
    it.call(place, "deal")
    yield
    for _ in range(4):
        it.call(place, "deal")
    it.recorded["ranking"] = it.get(place).ranking()


def early_save(it: Recorder):
    """The worker saves after 1,000 changed objects, and then after 32. No log entry says so."""
    deck, place = "card.Deck/early save", "notepad.Notepad/early save"
    for start in range(0, 1000, 250):
        it.call(deck, "turn_cards", start, start + 250)
    yield
    for first, last in (900, 1000), (20, 40):
        before = it.call(place, "thin_out")
        it.call(deck, "turn_cards", 0, first)
        assert it.call(place, "list_sets") == before
        it.call(deck, "turn_cards", first, last)
        assert it.call(place, "list_sets") != before


def undo(it: Recorder):
    """An undo gives a set another order. From version 3 on, it keeps the identity of a list."""
    place = "desk.Desk/undo"
    with contextlib.closing(concoord.events(it.get(place))) as reader:
        position = reader.position
    it.call(place, "draw")
    yield
    before = it.call(place, "thin_out")
    with contextlib.suppress(ValueError):
        it.get(place).change_and_fail(f"{it.stage} undone")
    assert it.call(place, "list_sets") != before
    assert ("count=-1" in it.call(place, "catch_undo", "undo")) == (it.version >= 3)
    for method in "take", "publish":
        it.call(place, method)
    it.call(place, "draw_later", DAY)
    it.recorded["timers"].append(place)
    note_events(it, place, position, 1)


def skipped_call(it: Recorder):
    """Only the verdict in the log keeps a replay from running the call, which would succeed."""
    place = "notepad.Notepad/skipped call"
    it.call(place, "thin_out")
    yield
    before = it.call(place, "list_sets")
    with contextlib.suppress(ObjectCrashedError):
        it.get(place).crash_at_writing(f"{it.stage} skipped")
    assert it.call(place, "list_sets") == before
    it.call(place, "draw")


def partial_checkpoint(it: Recorder):
    """Only the file `partial` has the answer that came from the environment."""
    place = "notepad.Notepad/partial"
    it.call(place, "draw")
    yield
    it.call("notepad.Notepad/unpicklable", "attach_unpicklable")
    assert it.call(place, "read_environment") != "None"
    until((it.data / "partial").exists, 120)
    it.call(place, "draw")


def edited_value(it: Recorder):
    """A checkpoint fails, but reloads the other objects. An edit then replaces the faulty value."""
    faulty, other = "notepad.Notepad/edited", "notepad.Notepad/beside the edited"
    it.call(faulty, "draw")
    yield
    it.call(faulty, "attach_unpicklable")
    before = it.call(other, "thin_out")
    until(lambda: it.call(other, "list_sets") != before)
    it.call(faulty, "thin_out")
    concoord.edit(it.get(faulty), {"attachment": "replaced"})
    assert it.call(faulty, "describe_attachment") == "'replaced'"
    it.call(faulty, "take")


def usual(version: int) -> list:
    """Return the scenarios for the usual features that a cluster version has."""
    first_versions = {everyday: 1, events: 2, job: 2, indexes: 3}
    return [scenario for scenario, first in first_versions.items() if first <= version]
