"""Keys and searches of another kind than the stored keys, and the truth of a search."""

import asyncio
import contextlib
import datetime as dt
import json
import subprocess

import pytest
from blog import Post
from support.browser import gateway
from support.dev import CONCOORD

import concoord
import concoord.aio
from concoord.exception import ConcoordWarning
from concoord.testing import Cluster, LocalObjects

pytestmark = pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")

NOON = dt.datetime(2030, 1, 2, 12, tzinfo=dt.UTC)

CLASHES = [
    ("42", 42, "a number where stored keys have a str"),
    (42, "42", "a str where stored keys have a number"),
    (NOON, NOON.replace(tzinfo=None), "without a time zone where stored keys have a datetime with"),
    (("a", (1, 2)), ("a", (1, "2")), "a str where stored keys have a number"),
]


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, Post) as cluster:
        yield cluster


@pytest.fixture
def session(cluster):
    with contextlib.closing(concoord.Session(cluster.address)) as session:
        yield session
        for name in list(session.objects(Post)):
            concoord.remove(post(session, name))


def post(session, name):
    return concoord.proxy_for(Post)(session=session, name=name)


def miss(proxy, key):
    with pytest.raises(KeyError):
        proxy.item(key)


@pytest.mark.parametrize(("stored", "other", "text"), CLASHES)
def test_first_key_of_another_kind_warns(stored, other, text):
    objects = LocalObjects(Post)
    first = objects.get(Post, "first")
    first.put(stored)
    first.set(stored)
    for use in (
        lambda: objects.find(Post.by_key, other),
        lambda: first.count(other),
        lambda: miss(first, other),
        lambda: first.put(other),
        lambda: objects.get(Post, "second").set(other),
    ):
        with pytest.warns(ConcoordWarning, match=text):
            use()
    # Both kinds are stored now.
    first.put(other)
    objects.get(Post, "third").set(other)
    assert first.count(other) == 2


@pytest.mark.parametrize(
    "keys", [[1, 2.5, False, -3], [(1, 2), (1, 2, 3), (1,), ()], [("age", 3), ("name", "x")]]
)
def test_keys_that_python_can_compare_cause_no_warning(keys):
    objects = LocalObjects(Post)
    for number, key in enumerate(keys):
        assert not objects.find(Post.by_key, key)
        objects.get(Post).put(key)
        objects.get(Post, str(number)).set(key)


def test_only_object_of_an_index_may_change_its_kind():
    only = LocalObjects(Post).get(Post)
    only.set("42")
    only.set(42)


def test_later_attribute_of_an_index_warns():
    objects = LocalObjects(Post)
    objects.get(Post, "a").set("42", "group")
    with pytest.warns(ConcoordWarning, match="a search in Post.by_pair"):
        assert objects.find(Post.by_pair, "group", 42) == []


def test_warning_reaches_each_kind_of_caller(cluster, session):
    post(session, "a").put("42")
    post(session, "a").set("42")

    def in_transaction():
        with session.transaction() as block:
            post(session, "a").count(42)
        assert block.results == [0]

    async def in_task():
        async with concoord.aio.proxy_for(Post)(cluster.address, name="a") as proxy:
            assert await proxy.count(42) == 0

    for use in (
        lambda: list(session.find(Post.by_key, 42)),
        lambda: session.count(Post.by_key, 42),
        lambda: miss(post(session, "a"), 42),
        in_transaction,
        lambda: asyncio.run(in_task()),
        lambda: post(session, "a").put(42),
        lambda: post(session, "b").set(42),
    ):
        with pytest.warns(ConcoordWarning, match="a number where stored keys have a str"):
            use()
    record, *_ = concoord.history(post(session, "b"))
    assert (record.status, record.value) == ("returned", None)


def test_search_is_true_if_it_finds_anything(session):
    post(session, "a").set("ada")
    assert not session.find(Post.by_key, "bob")
    assert not session.find(Post.by_key, "ada", limit=0)
    rows = session.find(Post.by_key, "ada")
    assert rows
    assert [it.name for it in rows] == ["a"]
    assert rows

    async def names(key):
        rows = session.find(Post.by_key, key)
        return [it.name async for it in rows] if rows else None

    assert [asyncio.run(names(it)) for it in ("ada", "bob")] == [["a"], None]


def test_warning_reaches_the_gateway_and_the_command(cluster, session):
    post(session, "a").put("42")
    post(session, "a").set("42")
    text = "a number where stored keys have a str"

    def reply(api, method, key):
        with contextlib.closing(api.send("POST", f"call/Post/{method}?name=a", [key])) as sent:
            return json.load(sent.getresponse())

    with gateway(cluster.address) as api:
        assert "warnings" not in reply(api, "count", "42")
        assert text in reply(api, "count", 42)["warnings"][0]
        assert text in reply(api, "item", 42)["warnings"][0]
    words = "call", "-b", cluster.address, "--class=Post", "--name=a", "count", "[42]"
    assert (
        text
        in subprocess.run([*CONCOORD, *words], capture_output=True, text=True, check=True).stderr
    )
