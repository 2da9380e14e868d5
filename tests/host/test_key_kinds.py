"""Keys and searches of another kind than the stored keys, and the truth of a search."""

import asyncio
import contextlib
import datetime as dt

import pytest
from blog import Post

import concoord
import concoord.aio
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
def test_key_of_another_kind_is_refused(stored, other, text):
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
        with pytest.raises(TypeError, match=text):
            use()
    assert objects.distinct(Post.by_key) == [stored]


@pytest.mark.parametrize(
    "keys", [[1, 2.5, False, -3], [(1, 2), (1, 2, 3), (1,), ()], [("age", 3), ("name", "x")]]
)
def test_keys_that_python_can_compare_are_accepted(keys):
    objects = LocalObjects(Post)
    for number, key in enumerate(keys):
        assert not objects.find(Post.by_key, key)
        objects.get(Post).put(key)
        objects.get(Post, str(number)).set(key)


def test_only_object_of_an_index_may_change_its_kind():
    only = LocalObjects(Post).get(Post)
    only.set("42")
    only.set(42)


def test_later_attribute_of_an_index_is_checked():
    objects = LocalObjects(Post)
    objects.get(Post, "a").set("42", "group")
    with pytest.raises(TypeError, match=r"a search in Post\.by_pair"):
        objects.find(Post.by_pair, "group", 42)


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
