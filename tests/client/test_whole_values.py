"""A value arrives whole, or is refused: in a folder, and on three replicas."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import datetime as dt
import pickle
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple
from zoneinfo import ZoneInfo

import attrs
import front_desk
import pydantic
import pytest
from dateutil import tz
from front_desk import Desk
from support.frames import WorkerProcess
from support.waiting import until

import concoord
from concoord._concoord import JSON_MARK
from concoord.proxy import Map, Queue
from concoord.proxy.jobs import Jobs
from concoord.proxy.schedule import Schedule
from concoord.standin import DATACLASS, Origin, Record
from concoord.testing import Cluster

pytestmark = pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")

PARIS = ZoneInfo("Europe/Paris")
MORNING = dt.datetime(2030, 3, 28, 9, tzinfo=PARIS)
WEEK_LATER = dt.datetime(2030, 4, 4, 9, tzinfo=PARIS)
AS_JSON = {JSON_MARK: (True, {}, JSON_MARK)}


@pytest.fixture(
    scope="module",
    params=[pytest.param(it, marks=pytest.mark.cluster) for it in ("folder", "three")],
)
def db(request, tmp_path_factory):
    with contextlib.ExitStack() as stack:
        if request.param == "folder":
            opened = concoord.open(tmp_path_factory.mktemp("values") / "data", Desk)
        else:
            opened = concoord.open(stack.enter_context(Cluster(3, [Desk, Jobs, Schedule])).address)
        yield stack.enter_context(opened)


@pytest.fixture
def name():
    return str(uuid.uuid4())


@pytest.fixture
def desk(db, name):
    return db.get(Desk, name)


@pytest.fixture
def redefine(monkeypatch):
    """Give this program another version of a class than the cluster has."""

    def replace(cls):
        cls.__module__, cls.__qualname__ = "front_desk", cls.__name__
        monkeypatch.setattr(front_desk, cls.__name__, cls)
        return cls

    return replace


def model(name, /, **fields):
    return pydantic.create_model(name, **fields)


def record(name, fields, others):
    return Record(Origin(DATACLASS, False, False, "front_desk", name), fields, others)


@pytest.mark.parametrize("by_copy", [False, True])
def test_old_program_keeps_a_new_field_of_a_model(desk, redefine, by_copy):
    desk.save(front_desk.Profile(name="ann", phone="123"))
    old = redefine(model("Profile", name=str))
    profile = copy.deepcopy(desk.value) if by_copy else desk.kept()
    assert (profile, profile.model_dump()) == (old(name="ann"), {"name": "ann"})
    if by_copy:
        profile = profile.model_copy(update={"name": "bob"})
    else:
        profile.name = "bob"
    desk.save(profile)
    assert desk.shown() == "Profile(name='bob', phone='123', homes=[], initial='b')"


@pytest.mark.parametrize(
    "old",
    [
        dataclasses.make_dataclass("Card", ["name"]),
        dataclasses.make_dataclass("Slip", ["name"], slots=True),
        attrs.make_class("Badge", ["name"], slots=True),
        attrs.make_class("Label", ["name"], slots=True),
    ],
)
def test_old_program_keeps_a_new_field_of_other_classes(desk, redefine, old):
    desk.keep(getattr(front_desk, old.__name__)("ann", "123"))
    redefine(old)
    value = desk.kept()
    value.name = "bob"
    desk.keep(value)
    assert desk.shown() == f"{old.__name__}(name='bob', phone='123')"


def test_old_program_keeps_a_new_field_of_a_named_tuple(desk, redefine):
    desk.keep(front_desk.Entry("ann", "123"))

    @redefine
    class Entry(NamedTuple):
        name: str

    with pytest.raises(AttributeError, match="no longer fits"):
        desk.kept()._replace(name="bob")
    desk.keep([desk.kept()])
    assert desk.shown() == "[Entry(name='ann', phone='123')]"


def test_old_program_compares_and_sets_a_model_in_a_map(db, name, redefine):
    profiles = db.get(Map, name)
    new = redefine(model("Profile", tags=(list, []), name=str, age=(int, 0)))
    stored = new(name="ann")
    stored.tags.append("vip")
    profiles.put("ann", stored)
    redefine(model("Profile", name=str, age=(int, 0)))
    read = profiles.get("ann")
    assert profiles.compare_and_set("ann", read, read.model_copy(update={"name": "bob"}))
    redefine(new)
    assert profiles.get("ann").model_dump() == {"tags": ["vip"], "name": "bob", "age": 0}


def test_stored_field_that_no_class_has_is_dropped(db, desk, name):
    profiles = db.get(Map, name)
    others = {"_seen": 3, "__unset__": []}
    profiles.put("ann", record("Profile", {"name": "ann", "note": "x"}, others))
    desk.save(profiles.get("ann"))
    assert concoord.encode(desk.kept()) == concoord.encode(front_desk.Profile(name="ann"))


def test_model_with_a_field_that_the_cluster_lacks_is_refused(desk, redefine):
    new = redefine(model("Profile", name=str, email=(str, ""), tags=(list, [])))
    changed = new(name="ann")
    changed.tags.append("vip")
    for profile, field in (new(name="ann", email="a@b"), "email"), (changed, "tags"):
        with pytest.raises(TypeError, match=f"lacks the field '{field}'.*upgrade the class"):
            desk.save(profile)
    assert desk.kept() is None
    desk.save(new(name="ann"))
    assert desk.kept() == new(name="ann")


@pytest.mark.parametrize("is_compared", [True, False])
def test_attrs_class_with_a_field_that_the_cluster_lacks_is_refused(desk, redefine, is_compared):
    fields = {"name": attrs.field(), "email": attrs.field(eq=is_compared)}
    with pytest.raises(TypeError, match=r"lacks.* 'email'"):
        desk.keep(redefine(attrs.make_class("Badge", fields))("ann", "a@b"))


@pytest.mark.parametrize("cls", ["Card", "Slip"])
def test_dataclass_with_a_field_that_the_cluster_lacks_stays_whole(desk, redefine, cls):
    email = "email", str, dataclasses.field(compare=cls == "Card")
    new = redefine(dataclasses.make_dataclass(cls, ["name", email]))
    with pytest.warns(concoord.exception.ConcoordWarning, match="stand-in"):
        desk.keep(new("ann", "a@b"))
    assert desk.kept().email == "a@b"


def test_private_attribute_that_the_class_lacks_is_sent_on():
    sent = record("Address", {"city": "Rome"}, {"_seen": 3, "__unset__": []})
    address = pickle.loads(pickle.dumps(concoord.decode(concoord.encode(sent))))
    assert address == front_desk.Address(city="Rome")
    others = {"__passed_on__": ["_seen"], "_seen": 3, "__unset__": []}
    assert concoord.encode(address) == concoord.encode(record("Address", {"city": "Rome"}, others))


def test_model_from_another_language_keeps_its_unknown_keys():
    outer = concoord.decode(concoord.encode(record("Profile", {"name": "a", "fax": "7"}, {})))
    assert isinstance(outer, front_desk.Profile)
    assert b"fax" in concoord.encode(outer)
    fields = {"name": "a", "homes": [{"city": "Rome", "zip": 1}]}
    inner = concoord.decode(concoord.encode(record("Profile", fields, {})))
    assert (type(inner), inner.homes) == (Record, fields["homes"])


@pytest.mark.heavy
def test_json_with_an_unknown_key_is_refused_from_version_6_on():
    unknown = [
        ({"name": "ann", "email": "a@b"}, "email"),
        ({"name": "ann", "initial": "a", "homes": [{"city": "Rome", "zip": 1}]}, "zip"),
        (record("Profile", {"name": "ann", "email": "a@b"}, {}), "email"),
    ]
    with WorkerProcess("front_desk.Desk", version=5) as worker:
        for profile, _ in unknown:
            assert worker.call("save", profile, **AS_JSON) is None
        worker.version = 6
        for profile, key in unknown:
            assert key in str(worker.call("save", profile, **AS_JSON).error)
        assert "email" in str(worker.call("file", unknown[0][0], **AS_JSON).error)
        assert worker.call("receive", {"kind": "paid", "id": 7}, **AS_JSON) is None
        assert worker.call("save", {"name": "bob", "initial": "a"}, **AS_JSON) is None
        assert worker.call("shown") == "Profile(name='bob', phone='', homes=[], initial='b')"


def test_argument_that_would_lose_its_subclass_is_refused(desk):
    class Refund(front_desk.Notice):
        pass

    with pytest.raises(TypeError, match="loses its class"):
        desk.note(Refund("sorry"))
    assert desk.kept() is None


def test_wake_delivers_true(db, desk, name):
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(db.get(Desk, name).wait)
        until(desk.approve)
        assert waiting.result() is True


def next_week(job, time):
    stepped = job.step("add", lambda: time + dt.timedelta(days=7))
    return repr(time), repr(stepped), stepped


def test_job_keeps_the_zones_of_its_arguments_steps_and_result(db, desk, name):
    jobs = db.jobs(name)
    task = jobs.task(name="next_week")(next_week)
    handles = [task.start(MORNING), jobs.handle(desk.delegate(name, MORNING))]
    with jobs.worker():
        results = [repr(it.result()) for it in handles]
    assert results == [repr((repr(MORNING), repr(WEEK_LATER), WEEK_LATER))] * 2


def test_schedule_keeps_the_zone_of_its_argument(db, name):
    task = db.jobs(name).task(name="next_week")(next_week)
    Schedule(session=db, name=name).set_rule(cron="0 9 1 1 *", task=task, args=[MORNING])
    (rule,) = (it for it in Schedule.rules(db) if it.name == name)
    assert repr(list(rule.args)) == repr([MORNING])


def test_event_and_timer_keep_the_zone(desk):
    desk.keep(None)
    with contextlib.closing(concoord.events(desk)) as events:
        desk.announce(MORNING)
        assert repr(next(events).value) == repr(MORNING)
    desk.keep_later(MORNING)
    until(desk.kept)
    assert desk.shown() == repr(MORNING)


def test_built_in_objects_keep_the_zones_of_keys_and_values(db, name):
    fixed = dt.datetime.fromisoformat(MORNING.isoformat())
    slots = db.get(Map, name)
    with contextlib.closing(concoord.events(slots, key=fixed)) as events:
        slots.put(MORNING, WEEK_LATER)
        assert repr(next(events).value) == repr(("put", MORNING, WEEK_LATER))
    slots.update({fixed: MORNING})
    assert repr(list(slots.items())) == repr([(MORNING, MORNING)])
    queue = db.get(Queue, name)
    queue.put(MORNING)
    assert repr(queue.get()) == repr(MORNING)


def test_zone_of_pytz_arrives_by_its_name(desk):
    desk.keep(MORNING.astimezone(pytest.importorskip("pytz").timezone(MORNING.tzinfo.key)))
    assert repr(desk.kept()) == repr(MORNING)


def test_zone_of_dateutil_is_refused(db, desk, name):
    time = MORNING.astimezone(tz.gettz("Europe/Paris"))
    task = db.jobs(name).task(name="next_week")(next_week)
    for send in desk.keep, db.get(Queue, name).put, task.start, concoord.encode:
        with pytest.raises(TypeError, match=r"would lose that zone.*astimezone"):
            send([time])
    assert desk.kept() is None
    desk.keep(MORNING.astimezone(tz.gettz("UTC")))
    assert desk.kept() == MORNING


def test_result_that_would_lose_its_zone_undoes_its_method(desk):
    with pytest.raises(TypeError, match="a time without a date"):
        desk.opening(MORNING)
    assert desk.kept() is None


def test_next_reads_a_long_iterator(desk):
    numbers = desk.numbers(30_000)
    assert [next(numbers) for _ in range(15_000)] == list(range(15_000))
    desk.keep(numbers)
    assert desk.kept() == numbers == list(range(15_000, 30_000))
