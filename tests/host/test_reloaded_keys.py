"""Indexes and `SortedDict` keys stay correct if loading an object changes its values.

That happens with a snapshot hook that omits an attribute, or with changed time zone data.
"""

import copy
import io
import itertools
import struct
from datetime import datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest
import version4
from support import frames
from support.frames import CallInfo, Raised, WorkerProcess

from concoord._host.runtime import zoned_keys
from concoord.exception import DuplicateError
from concoord.testing import LocalObjects

VISITOR, DIARY = "version4.Visitor", "version4.Diary"


def call(name, method, *arguments):
    return method, arguments, CallInfo(name=name)


def zone_file(hours_until_2016, hours):
    """Return a time zone file (RFC 8536, version 1) whose UTC offset changes once, in 2016."""
    header = b"TZif" + bytes(16) + struct.pack(">6I", 0, 0, 0, 1, 2, 4)
    offsets = (struct.pack(">iBB", int(it * 3600), 0, 0) for it in (hours_until_2016, hours))
    return header + struct.pack(">iB", 1_451_606_400, 1) + b"".join(offsets) + b"TST\0"


@pytest.fixture
def visitors():
    with WorkerProcess(VISITOR) as worker:
        assert worker.apply(call("ann", "arrive", 1), call("bob", "arrive", 2)) == [None, None]
        yield worker


@pytest.fixture
def diary(tmp_path, monkeypatch):
    """Return a function that starts a worker for which `Test/Town` has a given UTC offset."""

    def start(hours, tables=None, until_2016=None):
        folder = tmp_path / str(hours)
        (folder / "Test").mkdir(parents=True, exist_ok=True)
        (folder / "Test/Town").write_bytes(zone_file(until_2016 or hours, hours))
        monkeypatch.setenv("PYTHONTZPATH", str(folder))
        worker = WorkerProcess(DIARY)
        if tables:
            assert worker.ask(frames.restore(tables)) == ("restored", None)
        return worker

    return start


@pytest.fixture(scope="module")
def booked_tables():
    """A cache of the tables that `booked` has made, keyed by UTC offset."""
    return {}


@pytest.fixture
def booked(diary, booked_tables):
    """Return a function that returns the tables of a diary, written under a given UTC offset.

    The diary has a `SortedDict` key and an index key at 10:00 local time.
    """

    def tables(hours):
        if hours not in booked_tables:
            with diary(hours) as old:
                old.call("book", 10)
                old.apply(call("ann", "begin", 10))
                booked_tables[hours] = old.snapshot()
        return copy.deepcopy(booked_tables[hours])

    return tables


@pytest.mark.parametrize("cls", [version4.Member, version4.OpaqueMember])
def test_taken_key_of_an_object_that_cannot_be_pickled_is_undone(cls):
    objects = LocalObjects(cls)
    objects.get(cls, "ann").rename("a@")
    bob = objects.get(cls, "bob")
    bob.rename("b@")
    bob.spoil()
    with pytest.raises(DuplicateError):
        bob.rename("a@")
    assert bob.show() == ("b@", ["b@"])
    assert [row.key for row in objects.find(cls.by_email)] == [("a@",), ("b@",)]


def test_index_follows_the_copy_that_a_checkpoint_loads(visitors):
    assert visitors.read("listed") == [("ann", True, True), ("bob", True, True)]
    tables = visitors.snapshot()
    offline = [("ann", False, False), ("bob", False, False)]
    assert visitors.read("listed") == offline
    # The saved record must list the new index entry. Otherwise the next call could not delete it.
    assert visitors.ask(frames.restore(tables)) == ("restored", None)
    visitors.apply(call("ann", "arrive", 1))
    assert visitors.read("listed") == [("bob", False, False), ("ann", True, True)]


def test_index_of_version_3_keeps_its_entry(visitors):
    visitors.version = 3
    visitors.snapshot()
    assert visitors.read("listed") == [("ann", True, False), ("bob", True, False)]


def test_index_follows_the_copy_of_a_large_object(visitors):
    visitors.apply(call("ann", "arrive", 1, 2 << 20))
    visitors.snapshot()
    visitors.apply(call("ann", "arrive", 1))
    assert visitors.checkpoint() is None, "the replica must ask again"
    assert visitors.ask(frames.restore(visitors.snapshot())) == ("restored", None)
    assert visitors.read("listed") == [("ann", False, False), ("bob", False, False)]


@pytest.mark.parametrize(
    "undone",
    [call("ann", "arrive", 2), ("transaction", [("fail", CallInfo(of=VISITOR, name="ann"))])],
    ids=["taken key", "transaction"],
)
def test_index_follows_the_copy_that_an_undo_loads(visitors, undone):
    (outcome,) = visitors.apply(undone)
    assert isinstance(outcome, Raised)
    assert visitors.read("listed") == [("ann", False, False), ("bob", True, True)]


@pytest.mark.parametrize(("hours", "zone"), [(-8, "ZoneInfo"), (-7, "timezone")])
def test_keys_of_a_mapping_stay_the_same_moments_with_other_zone_data(diary, hours, zone):
    with diary(-8) as old:
        old.call("book", 10)
        tables = old.snapshot()
    with diary(hours, tables) as new:
        plain, nested = new.call("drain")
    assert plain == "2027-01-15 10:00:00-08:00"
    assert nested.count(f".{zone}(") == 2


def test_upgrade_accepts_keys_whose_zone_has_changed(diary):
    with diary(-8) as first:
        first.call("book", 10)
        tables = first.snapshot()
    items = [key for key in tables[DIARY] if key.startswith(b"m")]
    with diary(-7, tables) as old, diary(-7, tables) as new:
        page = old.snapshot(lambda number: frames.export_page(number, DIARY, items))
        assert new.ask(frames.migrate_page(page)) == ("restored", None)


def test_keys_of_an_index_are_found_with_other_zone_data(diary):
    with diary(-8) as old:
        old.apply(call("ann", "begin", 10))
        tables = old.snapshot()
    with diary(-7, tables) as new:
        assert new.read("found_again") == [["ann"]]
        # Ann's stored index entry now means 11:00 local time, but her attribute still says 10:00.
        # So 10:00 must count as taken.
        (taken,) = new.apply(call("bob", "begin", 10))
        assert isinstance(taken.error, DuplicateError)
        assert new.apply(call("bob", "begin", 9), call("ann", "annotate", "x")) == [None, None]
        (taken,) = new.apply(call("cem", "begin", 10))
        assert isinstance(taken.error, DuplicateError)


@pytest.mark.parametrize(
    ("hours", "hour", "is_found"), [(-8, 10, True), (-7, 10, False), (-7, 11, True)]
)
def test_lookup_finds_a_key_by_its_stored_moment(diary, booked, hours, hour, is_found):
    with diary(hours, booked(-8)) as new:
        assert new.call("has_slot", hour) is is_found
        assert new.call("count_at", hour) == int(is_found)


@pytest.mark.parametrize(("before", "now"), [(-4.5, -4), (8, 11), (-11, 13)])
def test_unique_index_refuses_a_local_time_long_after_a_large_change(diary, booked, before, now):
    with diary(now, booked(before), until_2016=before) as new:
        (taken,) = new.apply(call("bob", "begin", 10))
    assert isinstance(taken.error, DuplicateError)


@pytest.mark.parametrize("hours", [-7, -9.5, 3])
def test_each_range_has_the_same_keys_under_any_rules(diary, capfd, hours):
    first = datetime.fromisoformat("2027-01-15T00:00-08:00").timestamp()
    bounds = [first + 1800 * it for it in range(-6, 54, 3)]
    ranges = list(itertools.combinations(bounds, 2))
    with diary(-8) as old:
        for hour in range(23):
            old.call("book", hour)
            old.apply(call(f"at {hour}", "begin", hour))
        expected = [old.read("between", *it) for it in ranges]
        tables = old.snapshot()
    assert [len(it) for it in expected[len(bounds) - 2]] == [23, 23]
    assert "other rules" not in capfd.readouterr().err
    with diary(hours, tables) as new:
        assert [new.read("between", *it) for it in ranges] == expected
    assert "by_start has a key that was stored under other rules" in capfd.readouterr().err


def test_unique_index_probes_each_hour_where_the_database_has_no_local_time():
    vostok = ZoneInfo.from_file(io.BytesIO(zone_file(0, 0).replace(b"TST", b"-00")))
    now, old = (datetime(1994, 7, 1, tzinfo=it) for it in (vostok, timezone(timedelta(hours=6))))
    assert zoned_keys.joined((old,)) in zoned_keys.earlier_sort_keys((now,))


def midnight(year, hours):
    return datetime(year, 7, 1, tzinfo=ZoneInfo.from_file(io.BytesIO(zone_file(hours, hours))))


@pytest.mark.parametrize(
    ("year", "before", "now"),
    [
        (1975, [-11.5], [-11]),
        (1990, [1], [3]),
        (2027, [1, 9], [2, 9]),
        (2027, [1, 9], [1, 8]),
        (1999, [-11, 14], [-12, 14]),
        (2027, [1, 1, 1, 1], [2, 2, 2, 2]),
    ],
)
def test_each_time_in_a_key_may_have_moved_on_its_own(year, before, now):
    old, new = (tuple(midnight(year, it) for it in offsets) for offsets in (before, now))
    assert zoned_keys.joined(old) in zoned_keys.earlier_sort_keys(new)


def test_entry_that_moves_onto_a_taken_key_warns_its_caller(diary, capfd):
    with diary(-8) as old:
        old.apply(call("ann", "begin", 10))
        tables = old.snapshot()
    # The zone has never had an offset near the old one, so nothing looks there.
    with diary(-3, tables) as new:
        new.apply(call("bob", "begin", 10))
        assert "share a key" not in capfd.readouterr().err
        new.apply(call("ann", "annotate", "x"))
    assert "two objects now share a key in the unique index" in capfd.readouterr().err
