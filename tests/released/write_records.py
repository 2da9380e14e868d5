"""Writes the records of hosted objects, jobs and schedules, as this build stores them.

    PYTHONPATH=tests:tests/classes python -m released.write_records FOLDER

Like `write_data.py`, but for one replica. `export.jsonl` gets the export of the backup.
`data.tar.xz` also gets `folder`, a closed folder of `concoord.open`.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import shutil
import sys
import tempfile
import time
from datetime import datetime
from pathlib import Path
from unittest.mock import Mock
from zoneinfo import ZoneInfo

from dispatch import Dispatch
from filing import Folder, Owner
from raffle import Raffle
from released.readings import DAY, Gateway, text
from released.write_data import ADDRESSES, VALUES, pack
from stockroom import KEYS, Shelf
from support.cluster import DURABLE, NEVER_ALONE, Cluster
from support.folders import Project
from support.paths import CLASSES

import concoord
from concoord.proxy.jobs import Jobs
from concoord.proxy.keyspace import Keyspace
from concoord.proxy.map import Map
from concoord.proxy.schedule import Schedule

HOSTED = [
    "dispatch.Dispatch",
    "filing",
    "raffle.Raffle",
    "stockroom.Shelf",
    "concoord.object.jobs.Jobs",
    "concoord.object.schedule.Schedule",
]
NAMES = ["in-store", "in-log"]
"""The name of an object, job or schedule says where the data folder has its state."""

MIGRATION = """
    @concoord.migration(1)
    def count_migration(self):
        self.migrations += 1
"""
"""An upgrade appends this to the class `Raffle`."""

OPEN_FOLDER = """
import concoord, raffle
db = concoord.open("./folder", raffle.Raffle)
it = db.get(raffle.Raffle, "spring")
"""
READ_FOLDER = "print(it.prize.label, it.prize.cents, it.drawn())"

DispatchProxy = concoord.proxy_for(Dispatch)
ShelfProxy = concoord.proxy_for(Shelf)


def queue_of(session: concoord.Session, step_result: str) -> Jobs:
    """Return the queue. The result of `deliver` shows which program has run its step."""
    jobs = Jobs(session=session, name="deliveries")
    tries = Mock(side_effect=[OSError(), step_result])

    @jobs.task
    def deliver(job, parcel):
        packed = job.step("pack", lambda: step_result)
        job.sleep("travel", DAY)
        return parcel, packed

    @jobs.task
    def recover(job):
        def fail():
            raise ValueError(step_result)

        try:
            job.step("fail", fail)
        except ValueError as error:
            reason = str(error)
        return reason, job.wait_for("go")

    @jobs.task
    def choose(job):
        second = job.step_with(attempts=2, backoff=0.01)("retried", tries)
        winner = job.race("race", quick=lambda: step_result, slow=lambda: job.sleep("nap", DAY))
        return second, winner, job.timeout("patience", 30 * DAY, job.wait_for, "go")

    @jobs.task
    def report(job, name):
        return name

    return jobs


def add_once(gateway: Gateway, name: str) -> object:
    return gateway.ask("POST", f"call/Counter/add_and_get?name={name}", [2], Idempotency_Key=name)


def read(session: concoord.Session, name: str, position: int) -> dict[str, str]:
    """Return the values of one name that depend neither on the date nor on the readers."""
    dispatch = DispatchProxy(session=session, name=name)
    values = dispatch.contents()
    del values["lost_sessions"]
    with contextlib.closing(concoord.events(dispatch, after=position)) as events:
        values["events"] = [(it.position, it.value) for it in (next(events), next(events))]
    job = Jobs(session=session, name="deliveries").show(name)
    values["job"] = [job[key] for key in ("id", "task", "state")]
    rule = Schedule(session=session, name=name).rule()
    values["rule"] = [rule.every, rule.catch_up, rule.queue, rule.task, rule.args]
    return {key: text(value) for key, value in values.items()}


def fill(replicas: Cluster, session: concoord.Session, name: str) -> dict[str, object]:
    dispatch = DispatchProxy(session=session, name=name)
    with contextlib.closing(concoord.events(dispatch)) as events:
        position = events.position
    parcel = dispatch.accept("first")
    dispatch.accept("second")
    dispatch.remind(DAY, "after a day")

    jobs = queue_of(session, "by the release")
    job = jobs.start("deliver", [parcel], id=name)
    with jobs.worker():
        replicas.until(lambda: job.status() == "sleeping")
    schedule = Schedule(session=session, name=name)
    schedule.set_rule(every=DAY, catch_up=False, task="report", queue="deliveries", args=[name])
    return {
        "position": position,
        "result": text((parcel, "by the release")),
        "scheduled_job": f"{name}@{schedule.next_due():%Y-%m-%dT%H:%M:%SZ}",
        "values": read(session, name, position),
    }


def fill_version_3(replicas: Cluster, session: concoord.Session, name: str) -> dict[str, object]:
    shelf = ShelfProxy(session=session, name=name)
    for number, key in enumerate(KEYS):
        ShelfProxy(session=session, name=f"{name}/{number}").place(name, key)
        shelf.put(key, number)
    shelf.put_at(time.time() + DAY, "timer", "after a day")
    shelf.fail_later()
    replicas.until(lambda: name in replicas.ask("timers", "list"))
    replicas.ask("calls", "block", "Shelf.blocked", "--name", name)
    ShelfProxy(session=session, name=f"{name}/erased").place(name, "erased")
    replicas.ask("objects", "remove", "--erase", "Shelf", f"{name}/erased")

    jobs = queue_of(session, "by the release")
    job = jobs.start("recover", id=f"{name}/failed")
    with jobs.worker():
        replicas.until(lambda: job.status() == "waiting")
    jobs.start("report", [name], id=f"{name}/ready", key="one at a time")
    return {"cursors": [it.cursor for it in session.find(Shelf.by_key, name)]}


def read_version_4(session: concoord.Session, name: str) -> dict[str, str]:
    owner = session.get(Owner, name)
    values = {it: getattr(owner, it) for it in ("password", "latest", "migrations")}
    values["visits"] = owner.counts()
    values["since"] = owner.since.isoformat(), owner.since.tzinfo.key
    labels = concoord.any_of(["red", "blue"])
    rows = session.find(Folder.by_label, labels, where=[(Folder.by_owner, name, None)])
    values["rows"] = [(it.name, it.key, it.cursor) for it in rows]
    return {key: repr(value) for key, value in values.items()}


def fill_version_4(replicas: Cluster, session: concoord.Session, name: str) -> dict[str, object]:
    since = datetime(2024, 2, 29, 12, tzinfo=ZoneInfo("Europe/Berlin"))
    session.get(Owner, name, since=since).visit("home")
    for number, labels in enumerate([["red", "blue"], ["blue"], ["green"], []]):
        session.get(Folder, f"{name}/{number}", owner=name, number=number, labels=labels)

    jobs = queue_of(session, "by the release")
    job = jobs.start("choose", id=f"{name}/chosen")
    with jobs.worker():
        replicas.until(lambda: "'race'" in str(jobs.show(job.id)["steps"]))
        replicas.until(lambda: job.status() in ("waiting", "sleeping"))
    return {"version_4": read_version_4(session, name)}


def read_version_5(session: concoord.Session, name: str, position: int) -> dict[str, str]:
    raffle = session.get(Raffle, name)
    values = {"fields": concoord.fields(raffle), "tickets": raffle.drawn()}
    with contextlib.closing(concoord.events(raffle, after=position)) as events:
        values["events"] = [(it.position, it.value) for it in itertools.islice(events, 3)]
    return {key: repr(value) for key, value in values.items()}


def fill_version_5(replicas: Cluster, session: concoord.Session, name: str) -> dict[str, object]:
    raffle = session.get(Raffle, name)
    with contextlib.closing(concoord.events(raffle)) as events:
        position = events.position
    raffle.draw()
    with contextlib.suppress(ValueError):
        raffle.draw_and_fail()
    # The ticket of a timer depends on the salt, and on the number of the timer.
    raffle.draw_later(0)
    replicas.until(lambda: len(raffle.drawn()) == 2)
    raffle.discard(raffle.draw())
    concoord.edit(raffle, {"prize.cents": 50}, expect={"prize.label": "cup"})
    return {
        "raffle_position": position,
        "timers": [raffle.draw_later(DAY), raffle.draw_later(DAY)],
        "version_5": read_version_5(session, name, position),
    }


def migrate_and_restore(replicas: Cluster) -> None:
    """Make the cluster remember a migration that has run, and a restore."""
    with contextlib.closing(concoord.Session(replicas.bootstrap)) as session:
        session.get(Raffle, "migrated").draw()
    with (replicas.folder / "raffle.py").open("a") as source:
        source.write(MIGRATION)
    replicas.ask("upgrade", "raffle.Raffle")
    replicas.ask("snapshot", "save", "backup")
    replicas.ask("restore", "backup", "--replace")


def write_folder(replicas: Cluster) -> str:
    """Fill `folder` with `concoord restore`, and close it. Return the output of `READ_FOLDER`."""
    (place := replicas.folder / "project").mkdir()
    shutil.copy(CLASSES / "raffle.py", place)
    project = Project(place)
    project.output(f"{OPEN_FOLDER}it.draw(); concoord.edit(it, {{'prize.cents': 50}})")
    replicas.until(lambda: not project.processes())
    (place / "folder").rename(place / "source")
    replicas.output("restore", "./source", "-b", "./folder", folder=place)
    values = project.output(f"{OPEN_FOLDER}it.draw(); {READ_FOLDER}")
    replicas.until(lambda: not project.processes())
    (place / "folder").rename(replicas.folder / "folder")
    return values


def write_archive(replicas: Cluster) -> dict[str, str]:
    """Start the replica with an archive. Return the times of a full point and two increments."""

    def archived() -> str:
        time.sleep(0.5)  # a replica notices an entry at its next tick
        replicas.until(
            lambda: all(it["lag_seconds"] == 0 for it in replicas.status()["archive"].values())
        )
        return json.loads(replicas.output("archive", "list", "archive", "--json"))[-1]["time"]

    replicas.serve([0], "--archive", str(replicas.folder / "archive"), "--archive-interval=0.3")
    times = {"full": archived()}
    with ShelfProxy(replicas.bootstrap, name="large") as shelf:
        shelf.put("small", 1)
        times["small"] = archived()
        # One step, so that one point has all of it and needs parts.
        shelf.fill(6)
        times["large"] = archived()
    replicas.ask("objects", "remove", "Shelf", "large")
    archived()
    return times


def write(replicas: Cluster, target: Path) -> None:
    for source in "depot.py", "dispatch.py", "filing.py", "raffle.py", "stockroom.py":
        shutil.copy(CLASSES / source, replicas.folder)
    replicas.serve([0], *(f"-o{name}" for name in HOSTED))
    migrate_and_restore(replicas)
    # The cluster keeps the earlier code for a rollback.
    with (replicas.folder / "stockroom.py").open("a") as source:
        source.write("# Upgraded.\n")
    replicas.ask("upgrade", "stockroom.Shelf")
    replicas.output("key", "client", "writer", "--call", "*", "-o", "writer.token")
    gateway = Gateway(replicas.gateway(), (replicas.folder / "writer.token").read_text())
    recorded = {}
    with contextlib.closing(concoord.Session(replicas.bootstrap)) as session:
        # For the export.
        Map(session=session, name="values").update(dict(enumerate(VALUES)))
        Map(session=session, name="expiring").put("key", "value", ttl=DAY)
        Keyspace(session=session, name="etcd").put("key", "value")
        for name in NAMES:
            # A backup causes a checkpoint.
            replicas.ask("snapshot", "save", "backup")
            recorded[name] = fill(replicas, session, name)
            recorded[name] |= fill_version_4(replicas, session, name)
            recorded[name] |= fill_version_3(replicas, session, name)
            recorded[name] |= fill_version_5(replicas, session, name)
            add_once(gateway, name)
    replicas.kill(0)

    # The backup and the archive come from a copy, so that the last calls stay only in the log.
    shutil.copytree(replicas.folder / "0", replicas.folder / "killed")
    recorded["points"] = write_archive(replicas)
    replicas.ask("snapshot", "save", "backup")
    replicas.stop(0)
    shutil.rmtree(replicas.folder / "0")
    (replicas.folder / "killed").rename(replicas.folder / "0")
    (target / "export.jsonl").write_text(replicas.output("export", "--backup", "backup"))
    recorded["folder"] = write_folder(replicas)
    pack(replicas.folder, recorded, target)


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory() as work,
        Cluster(Path(work), DURABLE, NEVER_ALONE) as running,
    ):
        running.addresses += ADDRESSES[:1]
        os.environ.update(running.environment)
        write(running, Path(sys.argv[1]))
