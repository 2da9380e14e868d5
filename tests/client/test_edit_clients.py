"""Edits in a cluster: by threads, asyncio, the command, HTTP and the console, and their rights."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import datetime
import decimal
import itertools
import json
import subprocess
import threading

import pydantic
import pytest
from edited import Customer, Invoice, Login, Price, Settings, Status
from playwright.sync_api import expect
from support import browser
from support.dev import CONCOORD, Api
from support.waiting import until

import concoord
import concoord.aio
from concoord.exception import AccessDeniedError, ConflictError, DuplicateError
from concoord.proxy import Jobs, Map
from concoord.testing import Cluster

EDIT = "__concoordedit__"

ALL_RIGHTS_OF_2_3 = "--read", "*", "--call", "*", "--admin", "*", "--attributes", "*"

numbers = itertools.count(1)


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, [Settings, Invoice, Customer, Login, Jobs]) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def db(cluster):
    with contextlib.closing(concoord.Session(cluster.address)) as db:
        yield db


@pytest.fixture(scope="module")
def gateway(cluster):
    with browser.gateway(cluster.address) as api:
        yield api.url


@pytest.fixture(scope="module")
def editor_token():
    return browser.token("editor", "--edit", "Invoice/*", "--admin", "*")


@pytest.fixture(scope="module")
def old_token():
    return browser.token("old", *ALL_RIGHTS_OF_2_3)


@pytest.fixture
def name(db):
    """Return the name of a new invoice, which is also its number."""
    number = next(numbers)
    concoord.create(db.get(Invoice, number), number)
    return str(number)


def session_with(cluster, token, folder):
    path = folder / "token"
    path.touch(0o600)
    path.write_text(token)
    return contextlib.closing(concoord.Session(f"{cluster.address}?key={path}"))


def command(cluster, *words):
    whole = [*CONCOORD, "objects", "edit", "-b", cluster.address, *words]
    return subprocess.run(whole, capture_output=True, text=True, check=False)


def test_each_kind_of_proxy_edits_alone_and_in_transactions(cluster, db, name):
    invoice = db.get(Invoice, name)
    for proxy in invoice, concoord.proxy_for(Invoice)(session=db, name=name):
        assert concoord.edit(proxy, {"note": "a"}) is None
        with db.transaction() as transaction:
            concoord.edit(proxy, {"note": "b"}, expect={"note": "a"})
            proxy.secret()
        assert transaction.results == [None, "hidden"]
        with concoord.batch(proxy):
            concoord.edit(proxy, {"note": "c"}, expect={"note": "b"})
        assert invoice.note == "c"

    async def edit_with_asyncio():
        with contextlib.closing(concoord.aio.Session(cluster.address)) as session:
            usual = concoord.aio.proxy_for(Invoice)(session=session, name=name)
            for proxy in session.get(Invoice, name), usual:
                await concoord.edit(proxy, {"price": Price(1)})
                with pytest.raises(ConflictError):
                    await concoord.edit(proxy, {"price.cents": 9}, expect={"price.cents": 0})
                async with session.transaction():
                    concoord.edit(proxy, {"price.cents": 2}, expect={"price.cents": 1})
                    await concoord.edit(proxy, {"price.cents": 3}, expect={"price.cents": 2})
                assert await session.get(Invoice, name).price == Price(3)
            await concoord.edit(usual, {"note": 5}, delete=["lines.tea"], change_types=True)
            assert (invoice.note, invoice.all_lines()) == (5, (0, {}))

    asyncio.run(edit_with_asyncio())


@dataclasses.dataclass
class PriceOfClient:
    cents: int
    currency: str


def test_value_that_would_lose_its_class_is_refused(db, name):
    invoice = db.get(Invoice, name)
    before = invoice.price
    with pytest.raises(TypeError, match="'price' could get only an instance of Price in place of"):
        concoord.edit(invoice, {"price": PriceOfClient(1, "USD")})
    assert invoice.price == before


def test_built_in_and_ready_made_objects_are_refused(db):
    with pytest.raises(TypeError, match="Map is no Python class"):
        concoord.edit(Map(session=db, name="a"), {"a": 1})
    with pytest.raises(TypeError, match="Jobs is a ready-made class"):
        concoord.edit(Jobs(session=db, name="a"), {"a": 1})


def test_path_does_not_reach_other_objects(db):
    first, second = (db.get(Settings, it, owner=it) for it in "ab")
    concoord.edit(first, {"limits.daily.cents": 5})
    assert first.limits == {"daily": {"cents": 5}}
    assert second.limits == second.defaults() == {"daily": {"cents": 100}}


def test_history_has_change_and_caller_but_watch_has_no_values(
    cluster, db, name, editor_token, tmp_path
):
    changes = concoord.proxy_for(Invoice)(session=db, name=name).watch()
    with session_with(cluster, editor_token, tmp_path) as editor:
        concoord.edit(editor.get(Invoice, name), {"_secret": "a"}, expect={"note": "new"})
        with editor.transaction():
            concoord.edit(editor.get(Invoice, name), {"_secret": "b"})
    assert next(changes) == (EDIT, (), {})
    changes.close()
    second, first = itertools.islice(concoord.history(db.get(Invoice, name)), 2)
    assert first.kwargs == {"changes": {"_secret": "a"}, "expect": {"note": "new"}}
    assert second.kwargs == {"changes": {"_secret": "b"}}
    assert first.value == [{"path": "_secret", "old": "'hidden'", "new": "'a'"}]
    assert second.value == [{"path": "_secret", "old": "'a'", "new": "'b'"}]
    assert {(it.method, it.caller.token) for it in (first, second)} == {(EDIT, "editor")}
    assert cluster.replicas[0].log.count('"event":"edit"') >= 1


def test_history_hides_values_of_unrecorded_class(cluster, db):
    login = db.get(Login, "ada", password="first")
    assert command(cluster, "Login", "ada", "password=second").returncode == 0
    record = next(iter(concoord.history(login)))
    assert record.method == EDIT
    assert "first" not in repr(record)
    assert "second" not in repr(record)
    assert (record.value, record.unrecorded) == ([{"path": "password"}], True)


def history_lines(cluster, *words):
    whole = [*CONCOORD, "objects", "history", "-b", cluster.address, *words]
    return subprocess.run(whole, capture_output=True, text=True, check=True).stdout


@pytest.mark.filterwarnings("ignore:.*gets a stand-in")
def test_history_names_edited_paths_and_has_keys_only_if_recorded(cluster, db, name):
    settings = db.get(Settings, name, owner="ada")
    concoord.edit(settings, {"owner": "bob", "limits.daily.cents": 77})
    with pytest.raises(LookupError):
        concoord.edit(settings, {"limits.weekly": 77})
    with db.transaction():
        concoord.edit(settings, delete=["limits.daily"])
    shown = history_lines(cluster, "Settings", name)
    for words in "edited owner, edited limits.*.*  ", "edit(…)", "↳ deleted limits.*  ":
        assert words in shown
    assert not any(
        it in repr(list(concoord.history(settings))) for it in ("daily", "weekly", "bob")
    )

    invoice = db.get(Invoice, name)
    concoord.edit(invoice, {"price.cents": 164}, delete=["lines.tea"])
    concoord.edit(invoice, {"known": {"pin": pydantic.SecretStr("hunter2")}})
    shown = history_lines(cluster, "Invoice", name)
    assert "edited price.cents: 500 → 164, deleted lines.tea: {'count': 1}  done" in shown
    assert "edited known" in shown
    assert "hunter2" not in repr(list(concoord.history(invoice)))


def test_token_with_all_rights_of_2_3_cannot_edit(cluster, db, gateway, name, old_token, tmp_path):
    with session_with(cluster, old_token, tmp_path) as old:
        invoice = old.get(Invoice, name)
        with pytest.raises(AccessDeniedError, match=rf"--edit '\S+\.Invoice/{name}"):
            concoord.edit(invoice, {"note": "a"})
        with pytest.raises(AccessDeniedError), old.transaction():  # noqa: PT012
            invoice.renumber(-1)
            concoord.edit(invoice, {"note": "a"})
        with pytest.raises(AttributeError):
            invoice._call(f"_write:{EDIT}()", changes={"note": "a"})
    assert command(cluster, "Invoice", name, "note=a", "--key", tmp_path / "token").returncode == 8
    api, body = Api(gateway, old_token), {"changes": {"note": "a"}}
    assert api.ask("POST", f"objects/Invoice/edit?name={name}", body) == "403 missing-right"
    assert api.ask("POST", f"call/Invoice/{EDIT}?name={name}", body) == "404 not-found"
    inner = {"class": "Invoice", "name": name, "method": EDIT, "args": body}
    assert api.ask("POST", "transaction", {"calls": [inner]}) == "403 missing-right"
    assert (db.get(Invoice, name).note, db.get(Invoice, name).number) == ("new", int(name))


def test_right_to_edit_covers_only_edits_of_its_pattern(cluster, db, name, tmp_path):
    db.get(Settings, name, owner="ada")
    token = browser.token("narrow", "--edit", f"Invoice/{name}")
    with session_with(cluster, token, tmp_path) as narrow:
        concoord.edit(narrow.get(Invoice, name), {"note": "a"})
        for denied in [
            lambda: concoord.edit(narrow.get(Invoice, "other"), {"note": "a"}),
            lambda: concoord.edit(narrow.get(Settings, name), {"owner": "bob"}),
            lambda: narrow.get(Invoice, name).secret(),
            lambda: concoord.remove(narrow.get(Invoice, name)),
        ]:
            with pytest.raises(AccessDeniedError):
                denied()


def test_command_converts_texts_and_shows_old_and_new_values(cluster, db, name):
    changes = "status=paid", "price.cents=7", "rate=0.070", "note=a=\x1b[1m", 'tags:=["c"]'
    dated = 'known:={"$date": "2030-06-01"}'
    done = command(cluster, "Invoice", name, *changes, dated, "--expect", "status=OPEN")
    assert [line.split() for line in done.stdout.splitlines()] == [
        ["PATH", "OLD", "NEW"],
        ["tags", "set('a',", "'b')", "set('c')"],
        ["known", "None", "(NoneType)", "2030-06-01", "(date)"],
        ["status", "Status.OPEN", "Status.PAID"],
        ["price.cents", "500", "7"],
        ["rate", "0.19", "0.070"],
        ["note", "'new'", r"'a=\x1b[1m'"],
    ]
    invoice = db.get(Invoice, name)
    assert (invoice.status, invoice.price) == (Status.PAID, Price(7))
    assert (invoice.rate, invoice.known) == (decimal.Decimal("0.07"), datetime.date(2030, 6, 1))
    (change,) = json.loads(command(cluster, "Invoice", name, "weight=2", "--json").stdout)[
        "changes"
    ]
    assert (change["path"], change["old"], change["new"]) == ("weight", "1.5", "2.0")


def test_command_deletes_items_and_changes_types(cluster, db, name):
    done = command(cluster, "Invoice", name, "--delete", "lines.tea")
    assert done.stdout.splitlines()[1].split() == ["lines.tea", "{'count':", "1}", "(deleted)"]
    assert (
        command(cluster, "Invoice", name, "note:=5", "weight=a", "--change-types").returncode == 0
    )
    invoice = db.get(Invoice, name)
    assert (invoice.note, invoice.weight, invoice.all_lines()) == (5, "a", (0, {}))


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (["number=one"], 7, "'number': expected an integer such as 42\n"),
        (["note:=5"], 7, "To store another type, pass --change-types"),
        ([], 2, "PATH=TEXT"),
        (["note=a", "--expect", "known=5"], 7, "ConflictError: 'known' of Invoice"),
        (["note"], 2, "write PATH=TEXT or PATH:=JSON"),
        (["note:=1, 2"], 2, "after := write JSON"),
        (["note=a", "note=b"], 2, "given twice"),
    ],
)
def test_command_explains_mistakes(cluster, db, name, words, code, message):
    done = command(cluster, "Invoice", name, *words)
    assert (done.returncode, message in done.stderr) == (code, True), done.stderr
    assert db.get(Invoice, name).note == "new"


def test_command_reports_missing_object(cluster):
    assert command(cluster, "Invoice", "absent", "note=a").returncode == 15


def test_http_edits_once_for_each_key(db, gateway, name, editor_token):
    api, path = Api(gateway, editor_token), f"objects/Invoice/edit?name={name}"
    body = {"texts": {"price.cents": "7"}, "expect": {"price.cents": 500}}
    change = {"path": "price.cents", "old": "500", "old_type": "int", "new": "7", "new_type": "int"}
    for _ in range(2):
        assert api.ask("POST", path, body, Idempotency_Key="edit") == [change]
    assert api.ask("POST", path, body) == "422 raised"
    for mistaken in {}, [{"note": "a"}], {"note": "a"}, {"changes": [1]}, {"delete": "note"}, b"{":
        assert api.ask("POST", path, mistaken) == "400 bad-request"
    arguments = {"changes": {"rate": {"$decimal": "0.5"}}}
    inner = {"class": "Invoice", "name": name, "method": EDIT, "args": arguments}
    assert api.ask("POST", "transaction", {"calls": [inner]}) == {"results": [None]}
    assert db.get(Invoice, name).rate == decimal.Decimal("0.5")
    assert api.ask("POST", path, {"changes": {"note": 5}}) == "422 raised"
    body = {"changes": {"note": 5}, "delete": ["lines.tea"], "change_types": True}
    changed, deleted = api.ask("POST", path, body)
    assert (changed["new_type"], deleted["path"], deleted["deleted"]) == ("int", "lines.tea", True)
    assert "/v1/objects/{class}/edit" in api.ask("GET", "openapi.json")["paths"]


@pytest.mark.long
def test_console_edits_only_with_the_right(db, gateway, name, editor_token, old_token):
    def replace(path, text):
        form.get_by_label("Path").fill(path)
        form.get_by_label("Replace by").fill(text)
        form.get_by_role("button", name="Replace", exact=True).click()
        return form.locator("output")

    with browser.console(gateway) as page:
        page.goto(f"/#token={editor_token}")
        page.goto(browser.object_address("edited.Invoice", name))
        form = browser.panel(page, "Edit")
        form.get_by_text("Replace a value").click()
        expect(replace("note", "<b>7</b>")).to_have_text("note: 'new' → '<b>7</b>'")
        expect(browser.panel(page, "State")).to_contain_text("<b>7</b>")
        expect(replace("weight", "heavy")).to_contain_text("expected a number")
        expect(replace("known", str(2**60 + 1))).to_contain_text(f"→ {2**60 + 1} (int)")
        form.get_by_label("Only if it is now").fill("other")
        expect(replace("note", "lost")).to_contain_text("ConflictError")
        browser.check_phone(page)
        form.get_by_label("Only if it is now").fill("")
        page.goto(f"/#token={old_token}")
        page.goto(browser.object_address("edited.Invoice", name))
        form.get_by_text("Replace a value").click()
        expect(replace("note", "lost")).to_have_text("Editing needs a token with --edit.")
        page.goto(browser.object_address("Map", "a"))
        expect(browser.panel(page, "State")).to_be_visible()
        expect(form).to_be_hidden()
    assert db.get(Invoice, name).note == "<b>7</b>"


@pytest.mark.long
def test_each_edit_takes_effect_once_through_failover_and_restart():
    """A repeated edit would fail, because its first run has replaced the expected value."""
    classes = [Settings, Invoice, Customer]
    with (
        Cluster(3, classes, durable=True, timeout=120) as cluster,
        contextlib.closing(concoord.Session(cluster.address, timeout=120)) as db,
    ):
        invoices = [db.get(Invoice, it) for it in range(4)]
        counts = [500] * len(invoices)
        errors = []
        is_done = threading.Event()

        def count_up(at):
            try:
                while not is_done.is_set():
                    expected = {"price.cents": counts[at]}
                    concoord.edit(invoices[at], {"price.cents": counts[at] + 1}, expect=expected)
                    counts[at] += 1
            except Exception as error:
                errors.append(error)

        def await_progress():
            before = list(counts)
            until(
                lambda: (
                    errors or all(now > old + 5 for now, old in zip(counts, before, strict=True))
                )
            )

        for number, invoice in enumerate(invoices):
            concoord.create(invoice, number)
        threads = [threading.Thread(target=count_up, args=[at]) for at in range(len(invoices))]
        for thread in threads:
            thread.start()
        try:
            await_progress()
            leader = cluster.leader
            leader.kill()
            await_progress()
            leader.restart()
        finally:
            is_done.set()
            for thread in threads:
                thread.join()
        assert errors == []
        cluster.restart()
        assert [it.price.cents for it in invoices] == counts
        assert sorted(row.key[0] for row in db.find(Invoice.by_cents)) == sorted(counts)
        with pytest.raises(DuplicateError):
            concoord.edit(invoices[0], {"number": 1})
        assert not cluster.status()["diverged"]
