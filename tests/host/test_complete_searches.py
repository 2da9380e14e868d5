"""A search finds every row once or raises, and equal keys are one key."""

import asyncio
import collections
import contextlib
import datetime as dt
import json
import subprocess
import uuid
from decimal import Decimal

import pytest
from consignments import Depot, Parcel, Sender
from support.browser import gateway
from support.paths import CONCOORD

import concoord
from concoord import aio, any_of
from concoord._client import search_pages
from concoord._host.code import inherited_indexes
from concoord._host.code.installed import Installed
from concoord._host.code.load import LoadError
from concoord.exception import DuplicateError
from concoord.proxy.map import Map
from concoord.testing import Cluster, LocalObjects

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning"),
]


@pytest.fixture(scope="module")
def replicas():
    with Cluster(3, Depot) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    with concoord.open(tmp_path_factory.mktemp("parcels") / "data", Depot) as session:
        yield session


@contextlib.contextmanager
def emptied(session):
    yield session
    with session.batch():
        for name in list(session.objects(Parcel)):
            concoord.remove(session.get(Parcel, name))


@pytest.fixture
def session(replicas):
    with concoord.Session(replicas.address) as session, emptied(session):
        yield session


@pytest.fixture(params=["local", "folder", "replicas"])
def db(request):
    if request.param == "local":
        yield LocalObjects(Depot)
    elif request.param == "folder":
        with emptied(request.getfixturevalue("folder")) as session:
            yield session
    else:
        yield request.getfixturevalue("session")


@pytest.fixture
def small_pages(monkeypatch):
    monkeypatch.setattr(search_pages, "PAGE_ROWS_MAX", 7)


def names(rows):
    return "".join(row.name for row in rows)


def send(db, name, sender, **fields):
    db.get(Sender, sender).touch()
    db.get(Parcel, name).set(sender=sender, **fields)


def test_none_in_a_later_attribute_hides_no_object(db):
    send(db, "a", "ada", shipped=5)
    send(db, "b", "ada")
    send(db, "c", "ada")
    db.get(Parcel, "d").set(shipped=1)
    assert names(db.find(Parcel.by_sender)) == names(db.find(Parcel.by_sender, "ada")) == "bca"
    assert names(db.find(Parcel.by_sender, "ada", None)) == "bc"
    assert names(db.find(Parcel.by_sender, "ada", stop=9)) == "a"
    assert names(db.find(Parcel.by_shipped, "ada")) == "a"
    assert db.get(Depot).count_of("ada") == db.count(Parcel.by_label, "ada", None) == 3
    for index, values in (Parcel.by_sender, [None]), (Parcel.by_shipped, ["ada", None]):
        with pytest.raises(TypeError, match="leaves out the objects with None"):
            db.count(index, *values)


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("parent", [7, -7, uuid.UUID(int=7)])
def test_reference_finds_the_children_however_they_spell_their_parent(db, parent):
    text = str(parent)
    send(db, "a", parent, shipped=2, label="x", days=1)
    assert names(db.find(Parcel.by_sender, text)) == "a"
    assert db.count(Parcel.by_sender, "ada") == db.count(Parcel.by_sender, "8", 2) == 0
    send(db, "b", text, shipped=1, days=1)
    send(db, "c", 8, shipped=3, days=1)
    for given in parent, text:
        assert [it.name for it in db.find(Parcel.by_sender, given)] == ["b", "a"]
        assert names(db.find(Parcel.by_sender, any_of([8, given]), start=2)) == "ac"
        assert names(db.find(Parcel.by_days, where=[(Parcel.by_sender, given)])) == "ab"
        assert db.get(Depot).count_of(given) == 2
        with pytest.raises(TypeError, match="a str where stored keys have a number"):
            db.count(Parcel.by_sender, given, "2")
    with pytest.raises(DuplicateError):
        db.get(Parcel, "b").set(label="x")

    (first,) = db.find(Parcel.by_sender, parent, limit=1)
    concoord.remove(db.get(Parcel, "b"))
    assert names(db.find(Parcel.by_sender, parent, after=first.cursor)) == "a"
    db.get(Parcel, "a").set(sender=text)


def test_key_of_another_kind_is_refused(db):
    db.get(Parcel, "a").set(code=7)
    db.get(Parcel, "b").set(code=8)
    for use in (
        lambda: db.get(Parcel, "b").set(code="7"),
        lambda: db.get(Parcel, "c").set(code="7"),
        lambda: db.one(Parcel.by_code, "7"),
        lambda: list(db.find(Parcel.by_code, any_of([8, "7"]))),
    ):
        with pytest.raises(TypeError, match="a str where stored keys have a number"):
            use()
    assert [(it.name, *it.key) for it in db.find(Parcel.by_code)] == [("a", 7), ("b", 8)]
    db.get(Parcel, "b").set(code=9)
    assert db.distinct(Parcel.by_code) == [7, 9]


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize(
    ("search", "limit", "rows"),
    [
        ([Parcel.by_days], None, 30),
        ([Parcel.by_tag, any_of(["a", "b"])], None, 30),
        ([Parcel.by_tag], None, 45),
        ([Parcel.by_tag], 40, 40),
    ],
)
def test_loop_that_moves_its_rows_ahead_meets_each_once(db, search, limit, rows):
    db.get(Depot).fill(30)
    met = []
    for row in db.find(*search, limit=limit):
        met.append((row.name, *row.key[:-1]))
        db.get(Parcel, row.name).delay()
        assert len(met) <= rows
    assert len(set(met)) == rows


def test_loop_in_a_method_meets_each_row_once(db):
    db.get(Depot).fill(20)
    db.get(Depot).delay_all()
    assert db.distinct(Parcel.by_days) == list(range(30, 50))


@pytest.mark.usefixtures("small_pages")
def test_loop_in_asyncio_meets_each_row_once(replicas, session):
    session.get(Depot).fill(30)

    async def loop():
        met = collections.Counter()
        with contextlib.closing(aio.Session(replicas.address)) as db:
            async for row in db.find("consignments.Parcel.by_tag"):
                met[row.name] += 1
                assert met.total() <= 45
                await db.get(Parcel, row.name).delay()
        return met

    assert asyncio.run(loop()) == {str(it): 1 + it % 2 for it in range(30)}


def command(replicas, *words):
    words = [*CONCOORD, "objects", "find", "-b", replicas.address, *words]
    return subprocess.run(words, capture_output=True, text=True, check=False)


def test_command_lists_each_item_across_pages(replicas, session):
    session.get(Depot).fill(120)
    # A page with `--call` has 100 rows.
    listed = command(replicas, "Parcel.by_tag", "--call", "shown").stdout.splitlines()[1:]
    assert len(set(listed)) == len(listed) == 180


def test_texts_find_their_rows_or_are_refused(replicas, session):
    session.get(Depot).fill(25)
    send(session, "x", "ada")
    with gateway(replicas.address) as api:

        def get(path):
            with contextlib.closing(api.send("GET", f"find/Parcel/{path}")) as sent:
                return json.load(sent.getresponse())

        first = get("by_days?start=10&offset=2&limit=2")
        second = get(f"by_days?start=10&offset=2&limit=2&after={first['next']}")
        assert [it["name"] for it in first["rows"] + second["rows"]] == ["12", "13", "14", "15"]
        assert "a prefix selects only texts" in str(get("by_days?prefix=2"))
        assert len(get("by_tag?prefix=b")["rows"]) == 12
        assert [it["name"] for it in get("by_sender?value=ada&value=null")["rows"]] == ["x"]
    refused = command(replicas, "Parcel.by_tag", "--any-of", '["a","b"]')
    assert refused.returncode == 2
    assert "one value in each word" in refused.stderr


NOON = dt.datetime(2030, 1, 2, 12, tzinfo=dt.UTC)
EQUAL_KEYS = [
    (NOON, NOON.astimezone(dt.timezone(dt.timedelta(hours=1)))),
    (dt.time(13, tzinfo=dt.timezone(dt.timedelta(hours=1))), NOON.timetz()),
    (1, Decimal(1)),
    (Decimal("1.00"), True),
    (("a", Decimal("0.5")), ("a", 0.5)),
]


@pytest.mark.parametrize("place", ["folder", "session"])
def test_equal_keys_are_one_key_of_a_map(request, place):
    slots = request.getfixturevalue(place).get(Map, "slots")
    for first, second in EQUAL_KEYS:
        slots.put(first, "ada")
        assert slots.put_if_absent(second, "bob") == "ada"
        slots.put(second, "cy")
        assert repr(slots.items()) == repr([(first, "cy")])
        assert slots.pop(second) == "cy"
        assert first not in slots
    slots.update({0.1: "float", Decimal("0.1"): "decimal"})
    assert len(slots) == 2


class Named:
    by_email = concoord.Index("email", unique=True)

    def __init__(self, email):
        self.email = email


class User(Named):
    pass


class Company(Named):
    pass


class Admin(User):
    pass


class Guest(User):
    by_email = concoord.Index("email", unique=True)


def test_subclass_of_a_hosted_class_must_not_inherit_a_unique_index():
    with pytest.raises(LoadError, match=r"Admin inherits .* declare by_email again"):
        LocalObjects(User, Admin)
    LocalObjects(User, Company, Guest)

    classes = {"shop.User": User, "shop.Admin": Admin}
    sources = {f"{__name__.replace('.', '/')}.py": b"old"}
    installed = Installed({it: {} for it in classes}, sources, None, {}, keeps_missing=False)
    inherited_indexes.check(classes, sources, installed)
    with pytest.raises(LoadError):
        inherited_indexes.check(classes, dict.fromkeys(sources, b"new"), installed)


def test_open_refuses_an_inherited_unique_index(project):
    project.write(
        "shop.py",
        """
        import concoord

        class User:
            by_email = concoord.Index("email", unique=True)
            def __init__(self, email): self.email = email

        class Admin(User): ...
        """,
    )
    opening = "import concoord, shop; concoord.open('./data', shop.User, shop.Admin)"
    assert "Admin inherits the unique index User.by_email" in project.error(opening)
