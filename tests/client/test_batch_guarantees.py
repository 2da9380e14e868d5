"""What all kinds of batch guarantee, in a folder and on three replicas."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import itertools
import subprocess

import pytest
from support.paths import CONCOORD
from warehouse import Shelf

import concoord
from concoord import aio
from concoord._base.batch_block import OPEN_PIECES_MAX, PIECE_CALLS_MAX
from concoord.exception import SessionExpiredError, TransactionError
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


def test_no_kind_of_batch_goes_on_after_a_restore(address, db, tmp_path):
    def run(*words):
        subprocess.run([*CONCOORD, *words, "-b", address], check=True, cwd=tmp_path)

    prefix = next(NAMES)

    def begin(name):
        """Send a piece, and wait for it, so that no call is under way during the restore."""
        shelf = db.get(Shelf, f"{prefix}-{name}")
        shelf.put("undone")
        assert concoord.exists(shelf)
        return shelf

    def with_many_calls():
        with db.batch() as batch:
            shelf = begin("many")
            yield
            for number in range(MANY):
                with contextlib.suppress(SessionExpiredError):
                    shelf.put(number)
            assert {type(it) for it in batch.results[1:]} == {SessionExpiredError}

    def with_no_further_call():
        with db.batch():
            begin("none")
            yield

    def with_one_proxy():
        shelf = db.get(Shelf, f"{prefix}-proxy")
        with concoord.batch(shelf):
            shelf.put("undone")
            assert concoord.exists(shelf)
            yield
            shelf.put("later")

    async def with_asyncio():
        with contextlib.closing(aio.open(address)) as awaited:
            shelf = awaited.get(Shelf, f"{prefix}-asyncio")
            async with awaited.batch():
                await shelf.put("undone")
                assert await concoord.exists(shelf)
                run("restore", "empty.backup", "--replace")
                for number in range(MANY):
                    await shelf.put(number)

    run("snapshot", "save", "empty.backup")
    # Each batch has its own context, so that all of them are open during one restore.
    blocks = with_many_calls(), with_no_further_call(), with_one_proxy()
    contexts = {block: contextvars.Context() for block in blocks}
    for block, context in contexts.items():
        context.run(next, block)
    with pytest.raises(SessionExpiredError):
        asyncio.run(with_asyncio())
    # The client notices the end of its session, and opens the next one.
    with contextlib.suppress(SessionExpiredError):
        db.get(Counter, prefix).increment()
    db.get(Counter, prefix).increment()
    for block, context in contexts.items():
        with pytest.raises(SessionExpiredError):
            context.run(next, block)

    with db.batch():
        db.get(Shelf, f"{prefix}-new").put(1)
    assert list(db.objects(Shelf, prefix)) == [f"{prefix}-new"]
