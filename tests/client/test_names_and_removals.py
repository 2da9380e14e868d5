"""The keyword `name` of `get`, numpy's numbers as names and keys, and `remove(wait=True)`."""

import asyncio
import itertools
import subprocess

import numpy as np
import pytest
from members import Diary, Gauge, Member, Note, Remark
from support.frames import WorkerProcess
from support.tokens import key_client

import concoord
from concoord import aio
from concoord._base.interface import HAS_CASCADE
from concoord.exception import AccessDeniedError, TransactionError
from concoord.proxy import Counter
from concoord.testing import Cluster, LocalObjects

CLASSES = [Gauge, Member, Note, Remark, Diary]
NUMBERS = itertools.count(1)
MORE_THAN_ONE_STEP = 600


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, CLASSES) as cluster:
        yield cluster


@pytest.fixture
def session(cluster):
    with concoord.Session(cluster.address) as session:
        yield session


@pytest.fixture(params=[pytest.param("cluster", marks=pytest.mark.cluster), "local"])
def db(request):
    is_local = request.param == "local"
    return LocalObjects(*CLASSES) if is_local else request.getfixturevalue("session")


def test_keyword_name_goes_to_the_constructor_after_a_positional_name(db):
    number = next(NUMBERS)
    ada = db.get(Member, number, name="Ada")
    assert ada.name == "Ada"
    assert ada.invite(next(NUMBERS), "Bob") == "Bob"


def test_keyword_name_alone_names_the_object(db):
    number = next(NUMBERS)
    ada = db.get(Member, number, name="Ada")
    assert db.get(Member, name=number) == ada
    assert ada.by_keywords(number) == "Ada"
    assert db.get(Member) == db.get(Member, "")


@pytest.mark.parametrize("cls", [Member, Counter])
def test_longer_names_match_a_prefix_but_do_not_make_an_object_exist(session, cls):
    for name in "p", "pa-1", "pa-2", "pb":
        if cls is Member:
            session.get(Member, name, name="Ada")
        else:
            session.get(Counter, name).increment()
    assert list(session.objects(cls, "pa")) == ["pa-1", "pa-2"]
    assert list(session.objects(cls, "pa", after="a")) == ["pa-1", "pa-2"]
    assert list(session.objects(cls, "pa", after="pa-1")) == ["pa-2"]
    assert list(session.objects(cls, "p", limit=2)) == ["p", "pa-1"]
    assert concoord.exists(session.get(cls, "p"))
    assert not concoord.exists(session.get(cls, "pa"))


def test_asyncio_takes_both_meanings_of_the_keyword(cluster):
    async def main():
        with aio.open(cluster.address) as db:
            number = next(NUMBERS)
            assert await db.get(Member, number, name="Ada").name == "Ada"
            assert await db.get(Member, name=np.int64(number)).name == "Ada"

    asyncio.run(main())


def test_proxy_class_refuses_a_second_name_with_advice(session):
    assert "'a'" in repr(session.get(Counter, name="a"))
    with pytest.raises(TypeError, match=r"concoord\.create\(proxy, name=\.\.\.\)"):
        session.get(concoord.proxy_for(Member), "a", name="Ada")


def test_integers_of_numpy_are_names(db):
    number = next(NUMBERS)
    ada = db.get(Member, np.uint32(number), name="Ada")
    assert ada == db.get(Member, number)
    assert ada.name_of(number) == "Ada"
    for other in np.float64(1), np.True_, np.timedelta64(1, "s"):
        with pytest.raises(TypeError):
            db.get(Member, other)


def test_numbers_of_numpy_are_the_same_keys_as_those_of_python(db):
    number = next(NUMBERS)
    member = db.get(Member, number, name="Ada")
    scores = [np.False_, np.float32(0.5), 1, np.uint64(2**64 - 1)]
    for score in reversed(scores):
        concoord.create(db.get(Note, next(NUMBERS)), np.int64(number), score)
    for value in number, np.int32(number), concoord.any_of(np.array([number, 0])):
        assert [row.key[1] for row in db.find(Note.by_member, value)] == scores
    assert db.count(Note.by_member, number, start=np.int8(1)) == 2
    with pytest.raises(ValueError, match="NaN"):
        concoord.create(db.get(Note, "nan"), number, np.float32("nan"))
    with pytest.raises(TypeError, match="complex64"):
        concoord.create(db.get(Note, "complex"), number, np.complex64(1))
    concoord.remove(member)
    assert db.count(Note.by_member, number) == 0


def test_constructor_may_set_a_key_of_numpy(session):
    concoord.create(session.get(Gauge))
    assert [row.name for row in session.find(Gauge.by_level, 3)] == [""]


def test_integer_of_numpy_is_a_key_of_a_sorted_dict(db):
    diary = db.get(Diary, next(NUMBERS))
    diary.put(7)
    diary.put_numpy(7)
    diary.append("next")
    assert diary.items() == [(7, "put"), (8, "next")]


@pytest.mark.long
@pytest.mark.heavy
def test_cluster_of_version_4_keeps_its_errors():
    with WorkerProcess("members.Member", version=4) as worker:
        error = worker.call("invite", 1, "Bob").error
        assert error.args == ("get() got multiple values for argument 'name'",)
        assert worker.read("by_keywords", "") == "nobody"
        assert type(worker.read("name_of", 1).error) is TypeError
        error = worker.call("remove_and_wait").error
        assert error.args == ("remove() got an unexpected keyword argument 'wait'",)
    with WorkerProcess("members.Diary", version=4) as worker:
        assert "a key can't be of type int64" in str(worker.call("put_numpy", 1).error)


def family(db):
    """Create a member with one note, which has many remarks. Return the name of both."""
    name = next(NUMBERS)
    with db.batch():
        concoord.create(db.get(Member, name))
        concoord.create(db.get(Note, name), name)
        for _ in range(MORE_THAN_ONE_STEP):
            concoord.create(db.get(Remark, next(NUMBERS)), name)
    return name


@pytest.mark.filterwarnings("ignore:.*removed earlier without an erasure")
@pytest.mark.parametrize("erase", [False, True])
def test_waiting_removal_returns_when_all_descendants_are_gone(db, erase):
    name = family(db)
    member = db.get(Member, name)
    assert concoord.remove(member, erase=erase, wait=True)
    assert db.count(Remark.by_note, name) == 0
    assert concoord.create(member)


def test_second_removal_waits_for_the_cascade_of_the_first():
    objects = LocalObjects(*CLASSES)
    name = family(objects)
    assert concoord.remove(objects.get(Member, name))
    assert objects.count(Remark.by_note, name) > 0
    assert not concoord.remove(objects.get(Member, name), wait=True)
    assert objects.count(Remark.by_note, name) == 0


def test_asyncio_awaits_the_cascade_and_a_built_in_object_has_none(cluster, session):
    name = family(session)

    async def main():
        with aio.open(cluster.address) as db:
            assert await concoord.remove(db.get(Member, name), wait=True)
            assert await db.count(Remark.by_note, name) == 0

    asyncio.run(main())
    counter = session.get(Counter, name)
    counter.increment()
    assert concoord.remove(counter, wait=True)


def test_only_a_token_that_may_remove_the_object_may_wait_for_its_cascade(cluster, tmp_path):
    token = tmp_path / "token"
    rights = "--admin", "Member/own", "--call", "Member/*"
    subprocess.run([*key_client(), "web", *rights, "-o", token], check=True)
    with concoord.Session(f"{cluster.address}?key={token}") as limited:
        assert concoord.remove(limited.get(Member, "own", name="Ada"), wait=True)
        with pytest.raises(AccessDeniedError):
            limited.get(Member, "foreign")._client.call(HAS_CASCADE)


def test_method_and_transaction_cannot_wait(db):
    member = db.get(Member, next(NUMBERS))
    with pytest.raises(RuntimeError, match="omit wait"):
        member.remove_and_wait()
    with pytest.raises(TransactionError, match="wait=True"), db.transaction():
        concoord.remove(member, wait=True)
