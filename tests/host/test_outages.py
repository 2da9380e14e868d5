"""Time passes while a folder is closed or a cluster is down.

The tests move the replicas' clock by hours while no replica runs, so real time does not matter.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import time
from typing import TYPE_CHECKING

import expiring
import pytest
from expiring import Desk, Link
from support.cluster import DURABLE, NEVER_ALONE, Cluster

import concoord
from concoord.proxy import DelayQueue, Map, RateLimiter

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from support.folders import Project

CLASSES = "expiring.Desk", "expiring.Link", "concoord.object.ratelimiter.RateLimiter"
HOUR = 3600

LINKS = 200
"""Far more timers than the first entries fire in a running cluster."""


class Place:
    """A folder or three replicas. They run only during `Place.running`."""

    def __init__(self, folder: Path, cluster: Cluster | None) -> None:
        self.folder, self.cluster = folder, cluster

    @contextlib.contextmanager
    def running(self, hour: int) -> Iterator[concoord.Session]:
        (self.folder / "clock").write_text(str(hour * HOUR * 1000))
        if self.cluster is None:
            with concoord.open(self.folder / "data", expiring) as db:
                yield db
            return
        self.cluster.serve(range(3), *(f"--objectname={name}" for name in CLASSES))
        with concoord.open(self.cluster.bootstrap) as db:
            yield db
        for n in range(3):
            self.cluster.kill(n)


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Place:
    monkeypatch.setenv("CONCOORD_TEST_CLOCK", str(tmp_path / "clock"))
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    return Place(tmp_path, None)


@pytest.fixture(params=["folder", "three replicas"])
def place(request: pytest.FixtureRequest, folder: Place, tmp_path: Path) -> Iterator[Place]:
    if request.param == "folder":
        yield folder
        return
    shutil.copy(expiring.__file__, tmp_path)
    with Cluster(tmp_path, DURABLE, NEVER_ALONE, size=3) as cluster:
        yield Place(tmp_path, cluster)


@pytest.mark.long_after(1)
def test_what_is_due_happens_before_the_first_call(place: Place) -> None:
    with place.running(hour=0) as db:
        db.get(Desk).open(LINKS, HOUR)
        db.get(Link, "long").issue(9 * HOUR)
        codes = Map(session=db)
        codes.put("short", 1, ttl=HOUR)
        codes.put("long", 2, ttl=9 * HOUR)
        DelayQueue(session=db).put("mail", HOUR)
        limiter = RateLimiter(session=db, rate=1, per=HOUR)
        limiter.acquire()
        assert limiter.remaining() == 0

    with place.running(hour=5) as db:
        assert db.count(Link.by_state, "expired") == LINKS
        assert db.get(Link, "long").look() == "valid"
        assert db.get(Desk).rounds == 1
        assert 5 * HOUR <= db.get(Desk).seconds_open() < 6 * HOUR
        assert Map(session=db).keys() == ["long"]
        assert DelayQueue(session=db).get(block=False) == "mail"
        assert RateLimiter(session=db, rate=1, per=HOUR).remaining() == 1
        db.get(Desk).open(LINKS, HOUR)

    with place.running(hour=10) as db:
        assert db.get(Desk).ask(str(LINKS - 1)) == "expired"
        assert db.get(Link, "long").look() == "expired"
        assert Map(session=db).keys() == []


def test_clock_that_has_gone_back_expires_nothing(folder: Place) -> None:
    with folder.running(hour=0) as db:
        db.get(Desk).open(1, HOUR)
    for hour in -24, 0:
        with folder.running(hour) as db:
            assert 0 <= db.get(Desk).seconds_open() < HOUR
            assert db.get(Link, "0").look() == "valid"
    with folder.running(hour=2) as db:
        assert db.get(Link, "0").look() == "expired"


@pytest.mark.long
def test_time_between_a_backup_and_its_restore_does_not_count(
    folder: Place, project: Project
) -> None:
    # The commands use the real clock, at which the folder has been closed for five hours.
    with folder.running(hour=-5) as db:
        db.get(Desk).open(1, 7 * HOUR)
    assert project.command("snapshot", "save", "backup", "-b", "./data").returncode == 0
    (project.folder / "clock").write_text(str(24 * HOUR * 1000))
    shutil.copy(expiring.__file__, project.folder)
    done = project.command("restore", "backup", "-b", "./data", "--replace", "--trust")
    assert done.returncode == 0, done.stderr
    with folder.running(hour=24) as db:
        assert 5 * HOUR <= db.get(Desk).seconds_open() < 6 * HOUR
    with folder.running(hour=27) as db:
        assert db.get(Link, "0").look() == "expired"


@pytest.mark.parametrize("kind", ["call_later", "call_at", "ttl"])
def test_export_of_a_closed_folder_fires_the_due_timers(
    folder: Place, project: Project, kind: str
) -> None:
    with folder.running(hour=-5) as db:
        if kind == "ttl":
            Map(session=db).put("code", "valid", ttl=HOUR)
        elif kind == "call_at":
            db.get(Link, "0").issue_until(time.time() - HOUR)
        else:
            db.get(Link, "0").issue(HOUR)
    (project.folder / "clock").write_text("0")

    def has_valid(*options: str) -> bool:
        done = project.command("export", "-b", "./data", *options)
        assert done.returncode == 0, done.stderr
        return json.dumps("valid") in done.stdout

    assert has_valid("--last-checkpoint")
    assert not has_valid()
