"""A `datetime` keeps its time zone when it is sent. Older clients get only its UTC offset."""

import contextlib
import datetime as dt
import json
import warnings
from zoneinfo import ZoneInfo

import pytest
from blog import Post
from dateutil import tz
from support.cluster import Cluster
from support.frames import WorkerProcess

import concoord
from concoord import standin
from concoord.exception import ConcoordWarning
from concoord.proxy import AtomicReference, Map, PriorityQueue, Queue

BERLIN = ZoneInfo("Europe/Berlin")
NOON = dt.datetime(2027, 3, 27, 12, tzinfo=BERLIN)
FIXED = dt.datetime.fromisoformat(NOON.isoformat())


def spelled(text):
    """Return a value that is sent as a `datetime` with exactly this text, as other clients may."""
    return standin.Unreadable("datetime", "", b"\xc0\x78" + bytes([len(text)]) + text.encode())


@pytest.fixture(scope="module")
def site():
    with Cluster() as cluster:
        cluster.start("blog.Post")
        yield cluster


@pytest.fixture
def session(site):
    with contextlib.closing(concoord.Session(site.bootstrap)) as session:
        yield session


@pytest.fixture
def post(session, request):
    return concoord.proxy_for(Post)(session=session, name=request.node.name)


def test_method_computes_in_the_zone_of_its_argument(post):
    assert repr(post.next_day(NOON)) == repr(dt.datetime(2027, 3, 28, 12, tzinfo=BERLIN))
    with post.session.transaction() as block:
        post.next_day(NOON)
    assert block.results[0].tzinfo is BERLIN


@pytest.mark.parametrize("fold", [0, 1])
@pytest.mark.parametrize("day", [dt.date(2026, 10, 25), dt.date(2027, 3, 28)])
def test_repeated_or_skipped_hour_arrives_with_its_offset(post, day, fold):
    time = dt.datetime.combine(day, dt.time(2, 30, fold=fold), BERLIN)
    with pytest.warns(ConcoordWarning, match="repeated or skipped hour keeps its moment"):
        post.keep(time)
    assert post.shown() == repr(dt.datetime.fromisoformat(time.isoformat())) == repr(post.kept())


def test_zone_that_would_be_lost_is_refused(post):
    zone = tz.gettz("Europe/Berlin")
    post.keep("before")
    for send in post.keep, concoord.encode:
        with pytest.raises(TypeError, match=r"would lose that zone.*astimezone"):
            send([NOON.astimezone(zone)])
    assert post.kept() == "before"


def test_zone_of_pytz_is_sent_by_its_name_if_the_offset_is_right(post):
    pytz = pytest.importorskip("pytz")
    time = pytz.timezone("Europe/Berlin").localize(NOON.replace(tzinfo=None))
    post.keep(time)
    assert post.shown() == repr(NOON)
    with pytest.raises(TypeError, match=r"would lose that zone.*@concoord\.migration"):
        post.keep(time + dt.timedelta(days=2))


@pytest.mark.parametrize("zone", [tz.UTC, tz.tzoffset(None, 7200)])
def test_fixed_offset_of_a_library_is_sent(post, zone):
    post.keep(NOON.astimezone(zone))
    assert post.kept().isoformat() == NOON.astimezone(zone).isoformat()


def test_time_of_day_warns_that_it_loses_its_zone(post):
    with pytest.warns(ConcoordWarning, match="time without a date loses its time zone"):
        post.keep(dt.time(9, tzinfo=BERLIN))
    assert post.kept().tzinfo is None


def test_result_in_a_repeated_hour_warns_its_caller(post):
    with pytest.warns(ConcoordWarning, match="repeated or skipped hour"):
        time = post.next_day(dt.datetime(2026, 10, 24, 2, 30, tzinfo=BERLIN))
    assert time.isoformat() == "2026-10-25T02:30:00+02:00"


@pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")
def test_zone_that_the_client_loses_is_no_error(monkeypatch):
    shown = []
    monkeypatch.setattr(warnings, "showwarning", lambda warning, *_: shown.append(warning))
    assert concoord.decode(concoord.encode(NOON)) == NOON
    assert len(shown) == 1


def test_exception_keeps_the_zone(post):
    with pytest.raises(ValueError, match="2027") as raised:
        post.refuse(NOON)
    assert raised.value.args[0].tzinfo is BERLIN


def test_event_warns_of_a_lost_zone_unless_that_is_utc(post, recwarn):
    post.announce(NOON.astimezone(ZoneInfo("UTC")))
    post.announce(FIXED)
    assert not recwarn
    with pytest.warns(ConcoordWarning, match="an event or concoord.encode keeps its moment"):
        post.announce(NOON)


@pytest.mark.parametrize("zone", ["Asia/Tokyo", "Mars/Olympus", "Europe", "localtime", "../UTC"])
def test_offset_wins_over_a_zone_that_is_unknown_or_disagrees(post, zone):
    with pytest.warns(ConcoordWarning, match="zone is unknown here, or has other rules"):
        post.keep(spelled(f"{NOON.isoformat()}[{zone}]"))
    assert post.shown() == repr(FIXED)


def test_built_in_objects_keep_zones_and_compare_without_them(session):
    queue = Queue(session=session)
    queue.put([NOON])
    assert queue.get()[0].tzinfo is BERLIN
    reference = AtomicReference(session=session)
    reference.set(NOON)
    assert reference.compare_and_set(FIXED, FIXED)
    assert reference.compare_and_set(NOON, None)
    times = Map(session=session)
    times.put(FIXED, NOON)
    assert times.get(NOON).tzinfo is BERLIN
    with pytest.warns(ConcoordWarning, match="key of a Map keeps its moment"):
        Map(session=session, name="new").put((NOON, 1), None)
    with pytest.warns(ConcoordWarning, match="key of a Map keeps its moment"):
        times.update({NOON: None})
    earlier = dt.datetime(2027, 3, 27, 19, tzinfo=ZoneInfo("Asia/Tokyo"))
    by_time = PriorityQueue(session=session)
    for each in NOON, earlier:
        by_time.put((each, "task"))
    assert repr(by_time.get()) == repr((earlier, "task"))


def test_commands_history_and_events_have_the_offset(site, session, post, request):
    times = Map(session=session, name="published")
    with contextlib.closing(concoord.events(times)) as events:
        times.put("noon", NOON)
        assert repr(next(events).value) == repr(("put", "noon", FIXED))
    post.keep(NOON)
    printed = site.ask("call", "kept", "--name", request.node.name)
    assert json.loads(printed) == {"$datetime": NOON.isoformat()}
    (record,) = concoord.history(post)
    assert repr(record.args) == repr((FIXED,))
    with pytest.warns(ConcoordWarning, match="concoord.encode keeps its moment"):
        assert concoord.encode(NOON) == concoord.encode(FIXED)


@pytest.mark.heavy
def test_version_3_takes_and_returns_no_zone():
    with WorkerProcess("blog.Post", version=3) as worker:
        refusal = worker.call("keep", spelled(f"{NOON.isoformat()}[Europe/Berlin]")).error
        assert isinstance(refusal, ValueError)
        assert worker.call("queued") == "UTC+01:00"
