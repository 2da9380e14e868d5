"""Objects neither appear nor vanish by themselves, in a folder and on three replicas."""

import asyncio
import contextlib

import pytest
from tills import AuditError, Till

import concoord
from concoord import aio
from concoord.exception import ConcoordWarning
from concoord.testing import Cluster, LocalObjects

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module", params=["folder", "three replicas"])
def address(request, tmp_path_factory):
    if request.param == "folder":
        folder = str(tmp_path_factory.mktemp("tills") / "data")
        with contextlib.closing(concoord.open(folder, Till)):
            yield folder
    else:
        with Cluster(3, Till) as cluster:
            yield cluster.address


@pytest.fixture
def db(address):
    with contextlib.closing(concoord.open(address)) as db:
        yield db


@pytest.fixture
def till(db, request):
    till = db.get(Till, request.node.originalname)
    till.pay(5)
    return till


def test_object_without_a_name_is_created_by_its_first_write(db):
    before = db.count(Till)
    assert db.get(Till).cents == 0
    assert not concoord.exists(db.get(Till))
    assert "" not in [row.name for row in db.find(Till)]
    db.get(Till).pay(1)
    assert db.count(Till) == before + 1


@pytest.mark.parametrize("options", [{}, {"erase": True}, {"wait": True}])
def test_any_exception_of_the_hook_keeps_the_object(till, options):
    cents = till.cents
    with pytest.raises(ValueError, match=r"(?s)not empty.*force=True"):
        concoord.remove(till, **options)
    assert till.cents == cents
    with pytest.warns(ConcoordWarning, match="ValueError"):
        assert concoord.remove(till, force=True, **options)
    assert not concoord.exists(till)


def test_forced_removal_obeys_a_refusal(till):
    till.audit()
    with pytest.raises(AuditError):
        concoord.remove(till, force=True)
    assert till.cents == 5


def test_failed_hook_undoes_its_transaction(db, till):
    def pay_and_remove(**options):
        with db.transaction():
            db.get(Till, "beside").pay(1)
            concoord.remove(till, **options)

    with pytest.raises(ValueError, match="not empty"):
        pay_and_remove()
    assert (till.cents, db.get(Till, "beside").cents) == (5, 0)
    with pytest.warns(ConcoordWarning, match="ValueError"):
        pay_and_remove(force=True)
    assert (till.cents, db.get(Till, "beside").cents) == (0, 1)


def test_method_can_not_force_a_removal(db, till, request):
    with pytest.raises(ValueError, match="not empty"):
        db.get(Till, "other").remove(request.node.originalname)
    with pytest.raises(TypeError, match="can't force"):
        db.get(Till, "other").remove(request.node.originalname, force=True)
    assert till.cents == 5


def test_failed_hook_keeps_the_object_with_asyncio(address):
    async def main():
        with contextlib.closing(aio.open(address)) as db:
            till = db.get(Till, "awaited")
            await till.pay(5)
            with pytest.raises(ValueError, match="not empty"):
                await concoord.remove(till)
            with pytest.warns(ConcoordWarning, match="ValueError"):
                assert await concoord.remove(till, force=True)

    asyncio.run(main())


def test_failed_hook_keeps_the_object_in_a_unit_test():
    objects = LocalObjects(Till)
    till = objects.get(Till, "a")
    till.pay(5)
    with pytest.raises(ValueError, match="not empty"):
        objects.remove(Till, "a")
    assert till.cents == 5
    with pytest.warns(ConcoordWarning, match="ValueError"):
        assert concoord.remove(till, force=True)
