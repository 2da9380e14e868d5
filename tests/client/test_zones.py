"""A `datetime` keeps its time zone when it is sent. JSON has only its UTC offset."""

import contextlib
import datetime as dt
import json
from zoneinfo import ZoneInfo

import pytest
from blog import Post
from dateutil import tz
from support.cluster import Cluster
from support.frames import WorkerProcess

import concoord
from concoord import standin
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
def test_repeated_or_skipped_hour_keeps_its_zone(post, day, fold):
    time = dt.datetime.combine(day, dt.time(2, 30, fold=fold), BERLIN)
    post.keep(time)
    assert post.shown() == repr(time) == repr(post.kept())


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


def test_time_of_day_is_refused_unless_its_offset_is_fixed(post):
    with pytest.raises(TypeError, match="a time without a date can't be sent"):
        post.keep(dt.time(9, tzinfo=BERLIN))
    post.keep(dt.time(9, tzinfo=ZoneInfo("UTC")))
    assert post.kept() == dt.time(9, tzinfo=dt.UTC)


def test_exception_keeps_the_zone(post):
    with pytest.raises(ValueError, match="2027") as raised:
        post.refuse(NOON)
    assert raised.value.args[0].tzinfo is BERLIN


def test_zone_with_other_rules_keeps_the_moment(post):
    post.keep(spelled(f"{NOON.isoformat()}[Asia/Tokyo]"))
    assert post.shown() == repr(NOON.astimezone(ZoneInfo("Asia/Tokyo")))


@pytest.mark.parametrize("zone", ["Mars/Olympus", "Europe", "localtime", "../UTC"])
def test_zone_that_the_receiver_lacks_is_refused(post, session, zone):
    time = spelled(f"{NOON.isoformat()}[{zone}]")
    with pytest.raises(ValueError, match="is unknown on the host"):
        post.keep(time)
    queue = Queue(session=session, name=zone)
    queue.put(time)
    assert queue.get() == time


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
    earlier = dt.datetime(2027, 3, 27, 19, tzinfo=ZoneInfo("Asia/Tokyo"))
    by_time = PriorityQueue(session=session)
    for each in NOON, earlier:
        by_time.put((each, "task"))
    assert repr(by_time.get()) == repr((earlier, "task"))


def test_history_and_events_have_the_zone_and_json_has_the_offset(site, session, post, request):
    times = Map(session=session, name="published")
    with contextlib.closing(concoord.events(times)) as events:
        times.put("noon", NOON)
        assert repr(next(events).value) == repr(("put", "noon", NOON))
    post.keep(NOON)
    printed = site.ask("call", "kept", "--name", request.node.name)
    assert json.loads(printed) == {"$datetime": NOON.isoformat()}
    (record,) = concoord.history(post)
    assert repr(record.args) == repr((NOON,))


@pytest.mark.heavy
def test_version_5_loses_zones_with_a_warning(capfd):
    with WorkerProcess("blog.Post", version=5) as worker:
        repeated = worker.call("next_day", dt.datetime(2026, 10, 24, 2, 30, tzinfo=BERLIN))
        assert repr(repeated) == repr(dt.datetime.fromisoformat("2026-10-25T02:30+02:00"))
        assert worker.call("encoded", NOON) == concoord.encode(FIXED)
        worker.call("keep", spelled(f"{NOON.isoformat()}[Mars/Olympus]"))
        assert worker.call("shown") == repr(FIXED)
    # A worker logs each warning that it adds to a reply.
    assert capfd.readouterr().err.count("keeps its moment") == 3


@pytest.mark.heavy
def test_version_3_takes_and_returns_no_zone():
    with WorkerProcess("blog.Post", version=3) as worker:
        refusal = worker.call("keep", spelled(f"{NOON.isoformat()}[Europe/Berlin]")).error
        assert isinstance(refusal, ValueError)
        assert worker.call("queued") == "UTC+01:00"
