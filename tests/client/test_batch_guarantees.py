"""What all kinds of batch guarantee, in a folder and on three replicas."""

from __future__ import annotations

import contextlib
import itertools

import pytest
from warehouse import Shelf

import concoord
from concoord._base.batch_block import OPEN_PIECES_MAX, PIECE_CALLS_MAX
from concoord.exception import TransactionError
from concoord.proxy import Counter
from concoord.testing import Cluster

pytestmark = pytest.mark.cluster

NAMES = map("n{:06}".format, itertools.count())
MANY = (OPEN_PIECES_MAX + 1) * PIECE_CALLS_MAX + 10


@pytest.fixture(scope="module", params=["folder", "three replicas"])
def address(request, tmp_path_factory):
    if request.param == "folder":
        folder = str(tmp_path_factory.mktemp("batches") / "data")
        with contextlib.closing(concoord.open(folder, Shelf)):
            yield folder
    else:
        with Cluster(3, [Shelf]) as cluster:
            yield cluster.address


@pytest.fixture
def db(address):
    with contextlib.closing(concoord.open(address)) as db:
        yield db


def test_read_in_the_batch_of_a_proxy_sees_the_earlier_calls_and_no_later_one(db):
    counter, shelf = db.get(Counter, next(NAMES)), db.get(Shelf, next(NAMES))
    with counter.batch() as counted, concoord.batch(shelf) as stored:
        for number in range(30):
            counter.increment()
            counter.getvalue()
            shelf.put(number)
            shelf.count()
    assert counted.results[1::2] == stored.results[1::2] == list(range(1, 31))


def test_functions_do_not_overtake_the_batch_of_their_proxy(db):
    shelf, counter = db.get(Shelf, next(NAMES)), db.get(Counter, next(NAMES))
    with concoord.batch(shelf) as batch, counter.batch():
        shelf.put("first")
        assert concoord.exists(shelf)
        shelf.put("second")
        assert concoord.remove(shelf)
        shelf.put("third")
        assert not concoord.create(shelf)
        shelf.itself()
        counter.increment()
        assert counter.text() == "The counter value is 1"
    assert (batch.results, shelf.items) == ([1, 2, 1, shelf], ["third"])


def test_batch_of_a_proxy_sends_no_write_if_its_block_raises(db):
    shelf = db.get(Shelf, next(NAMES))
    with pytest.raises(TransactionError, match="no result yet"), concoord.batch(shelf):  # noqa: PT012
        for number in range(MANY):
            shelf.put(number)
        bool(shelf.put("tested"))
    assert not concoord.exists(shelf)
