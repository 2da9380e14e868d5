"""Limits apply before memory is taken, and work grows no faster than the data."""

import hashlib

import pytest
from costly_calls import Holder
from support import frames
from support.frames import CallInfo, WorkerProcess
from test_stored_objects import continued

import concoord
from concoord._host.json import results
from concoord._host.runtime.determinism import Draws

SOURCE, TICKET = "costly_calls.Source", "costly_calls.Ticket"


@pytest.fixture
def source():
    with WorkerProcess(SOURCE) as worker:
        yield worker


def test_any_of_in_a_method_stops_reading_at_its_limit(source):
    assert source.call("values_read_by_any_of", 100_000) == 10_001


def test_iterator_of_ordinary_instances_ends_at_a_limit_of_their_size(source):
    error = source.call("blobs", 100, 1 << 20)
    assert "ResultTooLargeError" in repr(error)
    assert "at most 64 MiB" in repr(error)
    assert source.call("count_made") == 64


def test_version_4_reads_ordinary_instances_of_any_size(source):
    source.version = 4
    assert "TypeError" in repr(source.call("blobs", 100, 1 << 20))
    assert source.call("count_made") == 100


def test_another_object_still_gets_ordinary_instances_and_shared_parts_count_once(source):
    assert source.call("count_of_other", "blobs", 10, 1 << 20) == 10
    assert source.call("count_of_other", "sharing_blobs", 1000, 1 << 20) == 1000


def test_random_bytes_are_one_stream_whatever_the_sizes_of_the_draws():
    key = hashlib.blake2b(b"seed", key=b"secret").digest()
    blocks = (hashlib.blake2b(it.to_bytes(8, "little"), key=key).digest() for it in range(100))
    draws = Draws()
    draws.secret = b"secret"
    draws.reset(b"seed")
    drawn = [draws.take(size) for size in (0, 1, 63, 64, 65, 7, 6000, 200)]
    assert {type(it) for it in drawn} == {bytes}
    assert b"".join(drawn) == b"".join(blocks)


def test_large_draw_does_not_copy_its_buffer_for_each_block():
    copied = []

    class Counting(Draws):
        def __setattr__(self, name, value):
            if name == "_buffer":
                copied.append(len(value))
            super().__setattr__(name, value)

    assert len(Counting().take(1 << 16)) == 1 << 16
    assert sum(copied) <= 2 << 16


def test_negative_size_of_a_draw_is_an_error_from_version_5_on(source):
    assert "negative argument" in repr(source.call("draw", -1))
    assert "negative argument" in repr(source.call("draw_shared", -1))
    source.version = 4
    assert [len(it) for it in source.call("draw", 4, -1)] == [4, 59]


def test_plain_json_of_an_array_does_not_visit_its_rows(monkeypatch):
    numpy = pytest.importorskip("numpy")
    visited, convert = [], results._plain
    monkeypatch.setattr(results, "_plain", lambda *it: visited.append(it[0]) or convert(*it))
    array = numpy.arange(3000).reshape(1000, 3)
    assert results.plain(array).value.data == array.tolist()
    assert len(visited) == 1


@pytest.fixture(scope="module")
def stored_tickets():
    with WorkerProcess(TICKET) as worker:
        assert worker.call("open_all", 3000) is None
        worker.snapshot()
        yield worker


@pytest.fixture
def tickets(stored_tickets):
    # The cache can hold the names of all tickets, but not their long keys in `by_state`.
    with continued(stored_tickets, TICKET, cached_objects=2000) as worker:
        yield worker


@pytest.mark.heavy
def test_pages_of_a_search_list_a_broad_condition_once(tickets):
    found, after = [], None
    while (page := tickets.read("page", "open", after))[0]:
        found += page[0]
        after = page[1]
    assert found == list(range(3000))
    assert tickets.store.listed_keys < 5 * 3000


@pytest.mark.heavy
def test_broad_condition_follows_writes_undos_and_restores(tickets):
    def first(state="open"):
        return tickets.read("page", state)[0][:1]

    assert (first(), first("closed")) == ([0], [])
    tickets.apply(("set", (0, "closed"), CallInfo(name="0")))
    assert (first(), first("closed")) == ([1], [0])
    error = tickets.call("close_and_fail", 1)
    assert error.error.args == (2,)
    assert first() == [1]
    assert tickets.ask(frames.restore(tickets.store.tables)) == ("restored", None)
    assert first() == [0]


def test_only_a_large_object_gets_the_advice_to_split_it(cluster, tmp_path, capfd):
    cluster.start("costly_calls.Holder", 1, "--slow-call", "100ms")
    with concoord.Session(cluster.bootstrap) as db:
        db.get(Holder, "small").fill(150, 0.2)
        db.get(Holder, "large").fill(200 << 10, 0.2)
    cluster.ask("snapshot", "save", tmp_path / "backup")
    lines = []

    def line_about(name):
        lines.extend(capfd.readouterr().err.splitlines())
        return next((it for it in lines if f'saving the object "{name}"' in it), None)

    assert "split" not in cluster.until(lambda: line_about("small"))
    assert "KiB: split it into smaller objects" in cluster.until(lambda: line_about("large"))


def test_failed_backup_escapes_the_name_of_an_attribute(cluster, tmp_path):
    cluster.start("costly_calls.Holder")
    with concoord.Session(cluster.bootstrap) as db:
        db.get(Holder, "a").spoil("first\nsecond")
    done = cluster.run("snapshot", "save", tmp_path / "backup", "-b", cluster.bootstrap)
    assert done.returncode != 0
    assert "self.first\\nsecond" in done.stderr
    assert "\nsecond" not in done.stderr
