"""A token needs the right `attributes` for everything that a proxy of 2.2 could not reach.

That includes attributes, properties, operators and generators, which the tests call *facets*. The
name of such a call states its *reach*: `_stored:`, `_read:` or `_write:`.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request

import pytest
from market import Cart, Clerk, Stock
from support.tokens import key_client

import concoord
from concoord.exception import AccessDeniedError, ObjectCrashedError, PartlyRunError
from concoord.testing import Cluster

CONCOORD = sys.executable, "-m", "concoord"

STORED = {"attribute": lambda db: db.get(Cart).items}
READS = {
    "property": lambda db: db.get(Cart).total,
    "constant": lambda db: db.get(Cart).CURRENCY,
    "reader in C": lambda db: db.get(Stock).get(1),
    "iteration": lambda db: list(db.get(Stock)),
}
WRITES = {
    "unmarked property": lambda db: db.get(Cart).ticket,
    "generator": lambda db: db.get(Cart).take_all(),
    "class method": lambda db: db.get(Cart).currency(),
    "stored callable": lambda db: db.get(Cart)._call("_write:round()", 1.0),
    "method in C": lambda db: db.get(Stock).clear(),
    "operator": lambda db: db.get(Stock).__setitem__(1, 2),
}
VALUES = {"attribute", "property", "constant", "iteration", "unmarked property"}
"""A transaction refuses these, whatever the rights."""

numbers = itertools.count()


@pytest.fixture(scope="module")
def address():
    with Cluster(1, [Cart, Clerk, Stock]) as cluster:
        with contextlib.closing(concoord.Session(cluster.address)) as db:
            concoord.create(db.get(Cart, "ada"), "ada")
        yield cluster.address


def token(rights):
    words = [word for right in rights.split(", ") for word in f"--{right}".split()]
    return subprocess.check_output([*key_client(), "web", *words], text=True).strip()


@pytest.fixture
def session_with(address, tmp_path):
    def connect(rights):
        path = tmp_path / f"token{next(numbers)}"
        path.touch(0o600)
        path.write_text(token(rights))
        return stack.enter_context(contextlib.closing(concoord.Session(f"{address}?key={path}")))

    with contextlib.ExitStack() as stack:
        yield connect


@pytest.mark.parametrize(
    ("rights", "allowed"),
    [
        ("read *", {}),
        ("call *", {}),
        ("attributes *", {}),
        ("admin *", STORED),
        ("admin *.items", {}),
        ("call *, attributes other", {}),
        ("call *, attributes *.total", {"property"}),
        ("read *, attributes *", STORED | READS),
        ("call *, attributes *", STORED | READS | WRITES),
    ],
)
def test_facets_need_both_rights(session_with, rights, allowed):
    db = session_with(rights)
    alone = set()
    batched = set()
    together = set()
    for name, use in (STORED | READS | WRITES).items():
        with contextlib.suppress(AccessDeniedError):
            use(db)
            alone.add(name)
        with contextlib.suppress(AccessDeniedError):
            with db.batch():
                use(db)
            batched.add(name)
        if name not in VALUES:
            with contextlib.suppress(AccessDeniedError):
                with db.transaction():
                    use(db)
                together.add(name)
    assert alone == batched == set(allowed)
    assert together == set(allowed) - VALUES


def test_error_names_the_right_and_methods_need_none(session_with):
    db = session_with("call *")
    with pytest.raises(AccessDeniedError, match=r"`attributes \S+\.Cart/\.total`.*--attributes"):
        _ = db.get(Cart).total
    assert len(db.get(Cart, "mine").add("tea")) == 1
    assert db.get(Clerk).attempt("attribute") == []


def test_results_that_could_not_travel_need_the_right(session_with):
    for method in "recent", "keys":
        with pytest.raises(TypeError, match="needs a token with --attributes"):
            getattr(session_with("call *").get(Clerk), method)()
        assert len(getattr(session_with("call *, attributes *").get(Clerk), method)()) == 1


def test_refusal_of_such_a_result_undoes_what_release_2_2_undid(session_with):
    db = session_with("call *")
    clerk = db.get(Clerk, "counting")
    with pytest.raises(TypeError, match="needs a token with --attributes") as atomic:
        clerk.count_atomically()
    with pytest.raises(TypeError, match="needs a token with --attributes"), db.transaction():
        clerk.count_plainly()
    assert clerk.counted() == 0
    assert not isinstance(atomic.value, PartlyRunError)
    with pytest.raises(PartlyRunError):
        clerk.count_plainly()
    assert clerk.counted() == 1


def test_results_that_could_not_travel_need_the_right_as_plain_json(address, tmp_path):
    def call(rights):
        path = tmp_path / f"token{next(numbers)}"
        path.touch(0o600)
        path.write_text(token(rights))
        words = "call", "--class=Clerk", "--plain", "keys", "-b", address, "--key", path
        return subprocess.run([*CONCOORD, *words], capture_output=True, text=True, check=False)

    assert "needs a token with --attributes" in call("call *, admin Scratch").stderr
    assert json.loads(call("call *, attributes *").stdout) == ["a"]


def test_block_of_a_facet_holds_for_each_reach(address, session_with):
    cart = session_with("call *, attributes *").get(Cart, "blocked")
    for name in "take_all", "_write:total":
        words = "calls", "block", f"Cart.{name}", "--name=blocked", "-b", address
        subprocess.run([*CONCOORD, *words], check=True)
    for use in lambda: cart.take_all(), lambda: cart.total:
        with pytest.raises(ObjectCrashedError, match="blocked"):
            use()


def test_right_to_attributes_lists_and_finds_nothing(session_with):
    db = session_with("attributes *")
    assert list(db.objects(Cart)) == []
    with pytest.raises(AccessDeniedError):
        db.count(Cart.by_owner)


@pytest.mark.parametrize(
    "method",
    [
        *(
            "_stored:ticket",
            "_read:ticket",
            "_read:take_all()",
            "_read:round()",
            "_stored:CURRENCY",
        ),
        "_stored:CURRENCY",
        *("_stored:numbers", "_stored:_secret", "_write:__dict__", "_write:__init__()"),
        *("_write:__getattribute__()", "_write:add()", "_write:audit()", "_write:audit"),
        *("_write:shortcut()", "_write:__delitem__()", "take_all", "__iter__", "__setitem__"),
    ],
)
def test_call_does_no_more_than_its_name_allows(address, method):
    with contextlib.closing(concoord.Session(address)) as db:
        with pytest.raises((AttributeError, TypeError), match=r"no public|no stored|would not run"):
            db.get(Cart, "ada")._call(method)
        assert db.get(Cart, "ada").session == 7


@pytest.mark.parametrize("method", ["items", "total", "_stored:items", "_read:total"])
def test_search_calls_no_facet(session_with, method):
    with pytest.raises(TypeError, match="no read-only method"):
        list(session_with("admin *").find(Cart.by_owner, "ada", call=method))


def test_gateway_calls_no_facet(address):
    command = [*CONCOORD, "gateway", "-b", address, "--listen", "127.0.0.1:0"]
    headers = {"Authorization": f"Bearer {token('admin *')}", "Content-Type": "application/json"}

    def post(path, body):
        request = urllib.request.Request(url + path, json.dumps(body).encode(), headers)
        try:
            with urllib.request.urlopen(request) as reply:
                return json.load(reply)["result"]
        except urllib.error.HTTPError as error:
            with error:
                return json.load(error)["detail"]

    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as gateway:
        try:
            url = "http://" + gateway.stdout.readline().strip().rpartition("//")[2]
            assert post("/v1/call/Clerk/recent?plain=true", []) == [1]
            for method in "items", "total", "_stored:items", "_write:currency()":
                assert "public method" in post(f"/v1/call/Cart/{urllib.parse.quote(method)}", [])
                calls = {"calls": [{"class": "Cart", "method": method}]}
                assert "public method" in post("/v1/transaction", calls)
        finally:
            gateway.terminate()
