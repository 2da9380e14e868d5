"""A worker makes few requests to the store, since all calls wait during each request."""

import pytest
from support.frames import CallInfo, WorkerProcess
from test_stored_objects import continued

ACCOUNT = "frugal.Account"


def call(name, method, *arguments):
    return method, arguments, CallInfo(name=str(name))


@pytest.fixture
def worker():
    with WorkerProcess(ACCOUNT) as first:
        first.call("open_all", 100, 400)
        first.call("note", *range(0, 2000, 100))
        first.snapshot()
        with continued(first, ACCOUNT, cached_objects=5000) as restarted:
            yield restarted


def test_repeated_search_needs_no_request_and_sees_changes(worker):
    assert worker.read("richest") == ["399", "398", "397"]
    worker.apply(call(397, "deposit", 100))
    worker.store.requests = 0
    assert worker.read("richest") == ["397", "399", "398"]
    assert worker.store.requests == 0


def test_new_keys_among_known_ones_need_no_request(worker):
    worker.call("note", 1)
    worker.call("open_all", 5000, 5001)
    worker.store.requests = 0
    worker.call("note", *range(2, 1900, 2)[::50])
    worker.call("open_all", 5001, 5100)
    assert worker.store.requests <= 2


@pytest.mark.parametrize("form", [str, int, lambda it: [it, it + 100]])
def test_objects_that_arguments_name_are_read_together(worker, form):
    worker.apply(call(100, "pay", 0, form(200)))
    worker.store.requests = 0
    assert (
        worker.apply(*(call(it, "pay", 0, form(it + 100)) for it in range(101, 150))) == [None] * 49
    )
    assert worker.store.requests == 1
