"""Indexes and explicit creation, in `LocalObjects` and in a cluster."""

import asyncio
import functools

import pytest
from forum import Profile, Role, Topic, User
from support.cluster import Cluster

import concoord
from concoord import Index, aio
from concoord._base.interface import interface_of
from concoord._host.code.load import LoadError
from concoord._tools.check import check
from concoord._tools.generate import sources
from concoord.exception import DuplicateError, EventsLostError, NoSuchObjectError, RefusedError
from concoord.testing import LocalObjects


@pytest.fixture(scope="module")
def forum():
    with Cluster() as cluster:
        cluster.start("forum.Topic")
        yield cluster


class Remote(concoord.Session):
    def get(self, cls, name="", **arguments):
        return concoord.proxy_for(cls)(name=name, session=self, **arguments)


@pytest.fixture
def session(forum):
    session = Remote(forum.bootstrap)
    yield session
    for name in session.objects(User):
        concoord.remove(session.get(User, name))
    session.close()


@pytest.fixture(params=["local", pytest.param("cluster", marks=pytest.mark.cluster)])
def users(request):
    objects = (
        LocalObjects(Topic) if request.param == "local" else request.getfixturevalue("session")
    )
    for name, age in {"ann": 30, "bob": 20, "cy": 30, "di": None}.items():
        assert concoord.create(objects.get(User, name), f"{name}@x", age=age) is True
    return objects


def names(rows):
    return " ".join(row.name for row in rows)


def test_search_selects_orders_and_continues(users):
    guests = functools.partial(users.find, User.by_role, Role.GUEST)
    assert [names(it) for it in (guests(), guests(30), guests(stop=30))] == [
        "di bob ann cy",
        "ann cy",
        "bob",
    ]
    (last,) = guests(reverse=True, limit=1, call="summary")
    assert last[:3] == ("cy", (Role.GUEST, 30), ("cy@x", 0))
    concoord.remove(users.get(User, "cy"))
    with pytest.raises(ValueError, match="no cursor"):
        list(users.find(User.by_email, after=last.cursor))
    assert names(guests(reverse=True, after=last.cursor)) == "ann bob di"
    assert (users.count(User.by_email), users.count(User.by_email, start="b", stop="d")) == (3, 1)


@pytest.mark.parametrize(
    ("values", "options", "error"),
    [
        (["a", "b"], {}, "has only the attributes email"),
        (["a"], {"start": "b"}, "has only the attributes email"),
        ([None], {}, "leaves out the objects with None"),
        ([[]], {}, "can't be of type list"),
        ([], {"start": 7}, "7 can't be compared with keys such as 'ann@x'"),
        ([], {"stop": 7}, "7 can't be compared with keys such as 'ann@x'"),
        ([], {"after": "ann"}, "no cursor of this search"),
        ([], {"call": "set_email"}, "no read-only method"),
        ([], {"call": "secret"}, "no read-only method"),
        ([], {"limit": -1}, "limit must be"),
    ],
)
def test_wrong_search_is_an_error(users, values, options, error):
    with pytest.raises((TypeError, ValueError), match=error):
        list(users.find(User.by_email, *values, **options))


def test_taken_or_invalid_key_undoes_a_plain_method_and_a_creation(users):
    bob, new = users.get(User, "bob"), users.get(User, "new")
    for change in bob.set_email, functools.partial(concoord.create, new):
        with pytest.raises(DuplicateError) as raised:
            change("ann@x")
        assert raised.value.index == "by_email"
        assert "ann" not in str(raised.value)
        with pytest.raises(TypeError, match=r"the index User\.by_email"):
            change(["a list"])
    assert (bob.summary(), concoord.exists(new)) == (("bob@x", 0), False)


def test_transaction_undoes_keys(users):
    def swap(email):
        with users.transaction():
            concoord.remove(users.get(User, "ann"))
            concoord.create(users.get(User, "new"), "ann@x")
            users.get(User, "bob").set_email(email)

    with pytest.raises(DuplicateError):
        swap("ann@x")
    assert names(users.find(User.by_email)) == "ann bob cy di"
    swap("z")
    assert names(users.find(User.by_email)) == "new cy di bob"


def test_timer_with_a_taken_key_is_undone():
    objects = LocalObjects(User)
    for name in "ab":
        concoord.create(objects.get(User, name), name)
        objects.get(User, name).set_email_later("same")
    with pytest.raises(DuplicateError):
        objects.advance(1)
    assert [it.result for it in objects.find(User.by_email, call="summary")] == [
        ("b", 0),
        ("same", 1),
    ]
    assert objects.emitted(User, "b") == []


def test_no_call_revives_an_explicit_object(users):
    ann = users.get(User, "ann")
    assert concoord.create(ann, "other") is False
    concoord.remove(ann)
    for call in ann.summary, lambda: ann.set_email("x"), users.get(User).summary:
        with pytest.raises(NoSuchObjectError):
            call()
    with pytest.raises(TypeError, match=r"concoord\.create"):
        users.get(User, "ann", email="x")
    assert [users.get(Topic).invite("ann", "ann@x") for _ in "12"] == [(True, 4), (False, 4)]


def test_reset_replaces_keys_and_items(session):
    topic = session.get(Topic, "reset")
    topic.set("reset")
    topic.post("x")
    topic.__concoordinit__()
    assert (session.count(Topic.by_value, "reset"), topic.latest()) == (0, [("welcome", False)])


def test_asyncio_finds_counts_and_reads_events(forum, session):
    async def main():
        own = aio.Session(forum.bootstrap)
        users = [aio.proxy_for(User)(name=f"{it:04}", session=own) for it in range(250)]
        assert all(await asyncio.gather(*(concoord.create(it, n) for n, it in enumerate(users))))
        rows = own.find("forum.User.by_email", call="summary")
        assert [row.result[0] async for row in rows] == list(range(250))
        assert await own.count(User.by_email, start=50) == 200
        assert await aio.Session.of(users[0]).count(User.by_email) == 250
        events = await own.events(User)
        await users[7].set_email(250)
        assert (await anext(events)).name == "0007"
        own.close()

    asyncio.run(main())
    assert session.count(User.by_email) == 250


def test_events_of_a_class_outlast_those_of_busy_classes(forum, session):
    forum.ask("quota", "--events", "64KiB")
    start = session.events(User).position
    for _ in range(20):
        session.get(Topic, "busy").post("x" * 10_000)
    for name in "aba":
        concoord.create(session.get(User, name), None)
        session.get(User, name).set_email(name * 2)
    events = session.events(User, after=start)
    assert [(it.name, it.value) for it in iter(lambda: events.next(0), None)] == [
        ("a", "aa"),
        ("b", "bb"),
        ("a", "aa"),
    ]
    with pytest.raises(EventsLostError):
        session.events(Topic, after=start)
    with pytest.raises(TypeError, match="no hosted class"):
        session.events("concoord.object.map.Map")


class Misspelt(User):
    wrong = Index("e_mail")


class Computed(User):
    wrong = Index("domain")
    domain = property(lambda self: self.email)


class Nested(User):
    profile: "Profile | None"
    wrong = Index("profile.rol")


class NoKey(Topic):
    wrong = Index("messages")


@pytest.mark.parametrize(
    ("cls", "error"),
    [
        (Misspelt, "did you mean 'email'"),
        (Computed, "is computed"),
        (Nested, "did you mean 'role'"),
    ],
)
def test_wrong_index_is_reported_when_its_class_is_loaded_or_checked(cls, error):
    with pytest.raises(LoadError, match=error):
        LocalObjects(cls)
    assert [error in it.problem for it in check(cls)] == [True]


def test_check_tries_the_keys_of_a_new_object():
    assert [it.rule for it in check(NoKey)] == ["index"]
    assert check(Topic) == check(User) == []


def test_creation_has_a_result_in_a_transaction(users):
    with users.transaction() as transaction:
        concoord.create(users.get(User, "ann"), "other")
        concoord.create(users.get(Topic, "created"))
    assert transaction.results == [False, True]


def test_arguments_of_a_generated_proxy_create_no_explicit_object(forum):
    module = {}
    exec(sources({User: interface_of(User)}, with_aio=False)[0], module)
    with pytest.raises(TypeError, match=r"concoord\.create"):
        module["User"](forum.bootstrap, name="new", email="x")


class Stubborn(Topic):
    def spoil(self, is_spoilt):
        self.extra = (it for it in ()) if is_spoilt else None

    def __concoord_removing__(self):
        self.value = []
        raise RefusedError


def test_index_prevents_neither_a_repair_nor_the_refusal_of_a_removal():
    topic = LocalObjects(Stubborn).get(Stubborn)
    topic.spoil(is_spoilt=True)
    topic.spoil(is_spoilt=False)
    with pytest.raises(RefusedError):
        concoord.remove(topic)
    assert concoord.exists(topic)
