"""What all kinds of batch guarantee, in a folder and on three replicas."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import itertools
import subprocess

import pytest
from support.paths import CONCOORD
from warehouse import Book, Shelf

import concoord
from concoord import aio
from concoord._base.batch_block import OPEN_PIECES_MAX, PIECE_CALLS_MAX
from concoord.exception import SessionExpiredError, TooLargeError, TransactionError
from concoord.proxy import Counter, Map
from concoord.testing import Cluster, LocalObjects

pytestmark = pytest.mark.cluster

NAMES = map("n{:06}".format, itertools.count())
MANY = (OPEN_PIECES_MAX + 1) * PIECE_CALLS_MAX + 10


@pytest.fixture(scope="module", params=["folder", "three replicas"])
def address(request, tmp_path_factory):
    if request.param == "folder":
        folder = str(tmp_path_factory.mktemp("batches") / "data")
        with contextlib.closing(concoord.open(folder, Book, Shelf)):
            yield folder
    else:
        with Cluster(3, [Book, Shelf]) as cluster:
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


# An open folder refuses a restore.
@pytest.mark.parametrize("address", ["three replicas"], indirect=True)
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


READS = {
    "attribute": lambda book: book.lost,
    "property": lambda book: book.loss,
    "item": lambda book: book["lost"],
    "method": lambda book: book.lost_since(),
}


def flag_lost_books(db, read):
    books = [db.get(Book, next(NAMES)) for _ in range(3)]
    with db.batch() as batch:
        books[1].lose()
        for book in books:
            if read(book) is not None:
                book.flag()
    assert [book.flags for book in books] == [[], ["lost"], []]
    assert batch.results == [None, None, "today", None, None]


@pytest.mark.parametrize("read", READS)
def test_read_returns_its_value(db, read):
    flag_lost_books(db, READS[read])


@pytest.mark.parametrize("read", READS)
def test_read_of_local_objects_returns_its_value(read):
    flag_lost_books(LocalObjects(Book), READS[read])


@pytest.mark.parametrize("read", READS)
def test_awaited_read_returns_its_value(address, read):
    async def main():
        with contextlib.closing(aio.open(address)) as db:
            books = [db.get(Book, next(NAMES)) for _ in range(3)]
            async with db.batch() as batch:
                await books[1].lose()
                for book in books:
                    if await READS[read](book) is not None:
                        await book.flag()
            assert [await book.flags for book in books] == [[], ["lost"], []]
            assert batch.results == [None, None, "today", None, None]

    asyncio.run(main())


def test_text_of_an_object_takes_no_place_in_the_results(db):
    book = db.get(Book, next(NAMES))
    with db.batch() as batch:
        book.lose()
        assert str(book) == "lost today"
        book.flag()
    assert batch.results == [None, None]


def test_hidden_reads_take_no_place_in_the_results(db):
    book, values = db.get(Book, next(NAMES)), db.get(Map, next(NAMES))
    for batch in db.batch(), values.batch():
        with batch:
            values.put("key", 1)
            assert (list(values), "key" in values, bool(values)) == (["key"], True, True)
            assert not hasattr(book, "missing")
            values.get("key")
        assert batch.results == [None, 1]
        values.clear()


def test_awaited_loop_takes_no_place_in_the_results(address):
    async def main():
        with contextlib.closing(aio.open(address)) as db:
            values = db.get(aio.Map, next(NAMES))
            async with db.batch() as batch:
                await values.put("key", 1)
                assert [it async for it in values] == ["key"]
                with pytest.raises(AttributeError):
                    await db.get(Book, next(NAMES)).missing
            assert batch.results == [None]

    asyncio.run(main())


def test_read_that_is_not_awaited_at_once_keeps_its_place(address):
    async def main():
        with contextlib.closing(aio.open(address)) as db:
            counter = db.get(aio.Counter, next(NAMES))
            async with db.batch() as batch:
                early = counter.get()
                counter.increment()
                assert (await early, await counter.get()) == (0, 1)
                with pytest.raises(TransactionError, match="in the block itself"):
                    await asyncio.gather(counter.get())
                counter.increment()
            assert batch.results == [0, None, 1, 1, None]

    asyncio.run(main())


def test_each_kind_of_proxy_knows_its_reads(db):
    name = next(NAMES)
    values = db.get(Map, name)
    known = concoord.proxy_for(Book)(session=db, name=name)
    with db.batch():
        assert (values.get("key"), known.lost_since()) == (None, None)
        values.put("key", 1)
        assert (list(values), len(values), "key" in values) == (["key"], 1, True)
    with concoord.connect(db._client.bootstrap, cls="warehouse.Book", name=name) as described:
        for block in described.session.batch(), described.batch():
            with block:
                described.lose()
                assert described.lost_since() == "today"


def test_read_raises_at_once_and_has_one_place_in_the_results(db):
    book = db.get(Book, next(NAMES))
    with db.batch() as batch:
        with pytest.raises(KeyError) as caught:
            book["missing"]
        # The proxy needs a second call for a constant of the class.
        assert book.shelf == "main"
        book.flag()
        with pytest.raises(TypeError, match="would be lost"):
            book.flags.clear()
        assert concoord.fields(book)["lost"] is None
    assert batch.results == [caught.value, "main", None, ["lost"], concoord.fields(book)]


def refuse_lookups(db):
    book = db.get(Book, next(NAMES))
    for read in "attribute", "property", "item":
        with pytest.raises(TransactionError, match=r"@concoord\.atomic"), db.transaction():  # noqa: PT012
            if READS[read](book) is not None:
                book.flag()
    with db.transaction() as transaction:
        book.lose()
        book.lost_since()
        concoord.fields(book)
    assert transaction.results == [None, "today", {"lost": "today", "flags": [], "shelf": "main"}]


def test_transaction_refuses_attributes_and_items(db):
    refuse_lookups(db)


def test_transaction_of_local_objects_refuses_attributes_and_items():
    refuse_lookups(LocalObjects(Book))


TOO_LARGE = bytes(65 << 20)


@pytest.mark.parametrize("has_one_proxy", [False, True])
def test_call_that_is_too_large_fails_alone(db, has_one_proxy):
    shelf = db.get(Shelf, next(NAMES))
    batch = concoord.batch(shelf) if has_one_proxy else db.batch()
    items = ["before", TOO_LARGE, *range(PIECE_CALLS_MAX - 2), TOO_LARGE, TOO_LARGE, "after"]
    with pytest.raises(TooLargeError) as caught, batch:  # noqa: PT012
        for item in items:
            shelf.put(item)
    assert caught.value is batch.results[1]
    failed = [type(result) is TooLargeError for result in batch.results]
    assert failed == [item is TOO_LARGE for item in items]
    assert shelf.items == [item for item in items if item is not TOO_LARGE]


def test_awaited_call_that_is_too_large_fails_alone(address):
    async def main():
        with contextlib.closing(aio.open(address)) as db:
            shelf = db.get(Shelf, next(NAMES))
            with pytest.raises(TooLargeError) as caught:  # noqa: PT012
                async with db.batch() as batch:
                    await shelf.put("before")
                    assert await shelf.count() == 1
                    await shelf.put(TOO_LARGE)
            assert batch.results == [1, 1, caught.value]

    asyncio.run(main())
