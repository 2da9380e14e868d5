"""The pages of the console for classes and objects, in Chromium."""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import pytest
from playwright.sync_api import expect
from support.browser import check_phone, console, gateway, object_address, panel, rows, token
from support.cluster import Cluster
from support.dev import Api
from support.paths import CLASSES
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator

    from playwright.sync_api import Locator, Page

pytestmark = pytest.mark.long

CONSOLE_CLASSES = CLASSES / "console"


@pytest.fixture(scope="module")
def api() -> Iterator[Api]:
    """A cluster with the accounts `page-00` to `page-59`. Each test has its own objects."""
    with Cluster() as cluster:
        cluster.start("bank.Account", 1, "-o", "bank.Branch", folder=CONSOLE_CLASSES)
        with gateway(cluster.bootstrap) as api:
            accounts = [[f"page-{number:02}", "Ada", number] for number in range(60)]
            assert api.ask("POST", "call/Branch/open_accounts", [accounts]) is None
            yield api


@pytest.fixture
def page(api: Api) -> Iterator[Page]:
    with console(api.url) as page:
        page.goto(f"/#token={api.token}")
        yield page


def call(api: Api, name: str, method: str, *arguments: Any) -> Any:
    return api.ask("POST", f"call/Account/{method}?name={quote(name)}", arguments)


def node(page: Page, key: str) -> Locator:
    return panel(page, "State").locator(".node").filter(has=page.get_by_text(key, exact=True))


def test_console_asks_for_a_token_and_then_opens_the_pasted_address(api: Api) -> None:
    with console(api.url) as page:
        response = page.goto(object_address("bank.Account", "page-07"))
        assert "default-src 'none'" in response.headers["content-security-policy"]
        page.keyboard.type("wrong\n")
        expect(page.get_by_role("alert")).to_contain_text("not a token")
        page.keyboard.type(f"{api.token}\n")
        expect(page.locator("main")).to_contain_text("Ada has 7")

        # Another tab gets the token from this one, and signs out of both.
        other = page.context.new_page()
        other.goto(page.url)
        expect(other).to_have_title("page-07 · Account · ConCoord")
        other.get_by_role("button", name="Sign out").click()
        expect(page.get_by_label("Token")).to_be_visible()
        expect(page.locator("body")).not_to_contain_text("Ada has 7")


def test_gateway_under_another_path_of_the_origin_does_not_get_the_token(page: Page) -> None:
    expect(page.locator("#health")).to_contain_text("Serving")
    page.context.route(
        "**/other/**",
        lambda route: route.fulfill(
            response=route.fetch(url=route.request.url.replace("/other/", "/"))
        ),
    )
    other = page.context.new_page()
    other.goto("/other/")
    # Messages on a channel arrive in order. So once a third tab has its token from the first one,
    # any answer to the second one has been sent.
    third = page.context.new_page()
    third.goto("/")
    expect(third.locator("#health")).to_contain_text("Serving")
    page.goto("/other/")
    for tab in (other, page):
        expect(tab.get_by_label("Token")).to_be_focused()
        assert tab.evaluate("Object.keys(sessionStorage)") == ([] if tab is other else ["token /"])


def test_table_shows_a_change_that_has_no_record(api: Api, page: Page) -> None:
    call(api, "unnoticed", "deposit", 1)
    page.route(
        "**/v1/history?*", lambda route: route.fulfill(json=route.fetch().json() | {"records": []})
    )
    panel(page, "Classes").get_by_role("link", name="Account").click()
    page.get_by_role("searchbox").fill("unnoticed")
    expect(rows(page.locator("#page"))).to_have_count(1)
    balance = rows(page).first.locator("td").nth(2)
    expect(balance).to_have_text("1")
    call(api, "unnoticed", "deposit", 1)
    page.evaluate("performance.now = Date.now")
    expect(balance).to_have_text("2")
    page.unroute_all(behavior="ignoreErrors")


def test_table_has_a_search_and_pages_that_survive_back_and_reload(api: Api, page: Page) -> None:
    counts = {it["short_name"]: it["objects"] for it in api.ask("GET", "classes")}
    assert counts["Account"] >= 60
    expect(panel(page, "Quotas")).to_contain_text(re.compile(r"Store[\d.]+ \w+ of [\d.]+ \w+"))
    panel(page, "Classes").get_by_role("link", name=f"Account {counts['Account']}").click()
    page.keyboard.type("/page-")
    expect(page).to_have_url(re.compile("prefix=page-$"))
    names = rows(page.locator("#page")).locator("td:first-child")
    expect(names).to_have_text([f"page-{number:02}" for number in range(25)])
    for first in ("page-25", "page-50"):
        page.get_by_role("link", name="Next").click()
        expect(names.first).to_have_text(first)
    expect(names).to_have_count(10)
    expect(page.get_by_role("link", name="Next")).to_have_count(0)
    page.get_by_role("link", name="Previous").click()
    expect(names.first).to_have_text("page-25")
    page.reload()

    # The attributes are columns, and a row follows its object.
    expect(page.locator("th").nth(2)).to_have_text("balance")
    balance = rows(page).first.locator("td").nth(2)
    expect(balance).to_have_text("25")
    call(api, "page-25", "deposit", 100)
    expect(balance).to_have_text("125")
    expect(rows(page).first).to_contain_text(re.compile(r"ago deposit\s*ops"))

    page.get_by_role("searchbox").fill("page-4")
    page.keyboard.press("Enter")
    expect(page.get_by_role("link", name="page-40")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", level=1)).to_have_text("Account / page-40")
    page.go_back()
    expect(page.get_by_role("searchbox")).to_have_value("page-4")
    expect(names).to_have_count(10)
    check_phone(page)


def test_page_of_an_object_tells_who_changed_it_when_and_to_what(api: Api, page: Page) -> None:
    web = Api(api.url, token("web", "--call", "*"))
    call(web, "payer", "deposit", 100)
    page.goto(object_address("bank.Account", "payee"))
    expect(panel(page, "State")).to_contain_text("The object does not exist.")
    history = rows(panel(page, "History"))

    call(web, "payer", "transfer", "payee", 30)
    assert call(web, "payer", "transfer", "payee", 500) == "422 raised"
    assert call(api, "payee", "withdraw", 31) == "422 raised"
    expect(history).to_have_text(
        [
            re.compile(r"ops .*withdraw\(amount=31\) raised .*OverdrawnError.*only 30 available"),
            re.compile(r"web .*deposit\(amount=500\).*undone"),
            re.compile(r"web .*deposit\(amount=30\) → 30in Account payer transfer\("),
        ]
    )
    last = r"Last change \d+ s ago at \d\d:\d\d:\d\d by web .*deposit\(amount=30\) → 30"
    expect(page.locator(".lead")).to_have_text(re.compile(last))
    expect(node(page, "balance").locator("code")).to_have_text("30")

    call(api, "payee", "set_limit", 5, 3)
    expect(panel(page, "Timers")).to_contain_text("set_limit in 3 days")
    with contextlib.closing(web.send("POST", "call/Account/wait?name=payee")):
        expect(panel(page, "Holders and waiters")).to_contain_text("waiter #1 in wait")
    check_phone(page)

    # A token's name leads to all that it has done.
    history.get_by_role("link", name="web").first.click()
    expect(rows(panel(page, "Calls")).last).to_contain_text("payerdeposit(amount=100)")


def test_history_can_be_paused_and_has_addresses_for_the_past(api: Api, page: Page) -> None:
    for _ in range(30):
        call(api, "busy", "deposit", 1)
    page.goto(object_address("bank.Account", "busy"))
    history = panel(page, "History")
    outcomes = history.locator(".outcome")
    expect(outcomes).to_have_text([f"→ {number}" for number in range(30, 5, -1)])
    call(api, "busy", "deposit", 1)
    expect(outcomes).to_have_text([f"→ {number}" for number in range(31, 6, -1)])

    # While a record is open, the state moves on and the history does not.
    rows(history).first.get_by_role("button").press("Enter")
    expect(history.locator("tr.more")).to_contain_text("Tokenops")
    call(api, "busy", "deposit", 1)
    expect(node(page, "balance").locator("code")).to_have_text("32")
    expect(outcomes.first).to_have_text("→ 31")
    expect(rows(history).first.get_by_role("button")).to_be_focused()

    history.get_by_role("button", name="Older").click()
    expect(outcomes).to_have_text([f"→ {number}" for number in range(6, 0, -1)])
    page.reload()
    expect(outcomes.first).to_have_text("→ 6")
    history.get_by_role("button", name="Go to a time").click()
    history.get_by_label("Up to").fill("2020-01-01T03:00:01")
    expect(history).to_contain_text("No calls.")
    history.get_by_role("button", name="Newest").click()
    expect(outcomes.first).to_have_text("→ 32")


def test_tree_opens_the_parts_that_were_left_out(api: Api, page: Page) -> None:
    call(api, "large", "note", "numbers", [f"n{number}" for number in range(250)])
    call(api, "large", "note", "text", "x" * 15_000 + "end")
    page.goto(object_address("bank.Account", "large"))
    state = panel(page, "State")
    state.get_by_role("button", name="'numbers'").press("Enter")
    state.get_by_role("button", name="Show more (150 left)").click()
    state.get_by_role("button", name="Show more (50 left)").click()
    expect(node(page, "249")).to_contain_text("n249")
    state.get_by_role("button", name="Show more").click()
    expect(node(page, "'text'")).to_contain_text("end")

    # What is open stays so when the object changes.
    call(api, "large", "note", "numbers", [f"m{number}" for number in range(250)])
    expect(node(page, "249")).to_contain_text("m249")


def test_key_right_after_a_click_reaches_the_new_page(page: Page) -> None:
    # A busy browser handles keys before the events that the click has queued.
    click_and_type = """link => {
        link.click();
        document.body.dispatchEvent(new KeyboardEvent("keydown", { key: "/", bubbles: true }));
        return [location.hash, document.activeElement.id];
    }"""
    link = panel(page, "Classes").get_by_role("link", name="Account")
    assert link.evaluate(click_and_type) == ["#/objects?class=bank.Account", "search"]
    page.keyboard.type("page-")
    expect(page).to_have_url(re.compile(r"Account&prefix=page-$"))


def test_texts_of_users_stay_text_and_forms_call_the_object_of_the_page(
    api: Api, page: Page
) -> None:
    name = "odd\n<img/src=x/onerror=alert(1)>\u202e\x1b &#?+"
    shown = r"odd\n<img/src=x/onerror=alert(1)>\u202e\u001b &#?+"
    call(api, name, "open", name, 1)
    page.keyboard.press("/")
    page.get_by_role("searchbox").fill("odd")
    with_line_break = shown.replace(r"\n", " ")
    page.get_by_role("link", name=with_line_break).click()
    expect(page).to_have_title(f"{with_line_break} · Account · ConCoord")
    expect(rows(panel(page, "History"))).to_contain_text(f"open(owner='{shown}'")
    assert not re.search("[\u202e\x1b]", page.locator("body").text_content())
    expect(page.locator("main img")).to_have_count(0)

    # The form sends what the annotations need.
    page.get_by_text("subscribe(address, plan, fee, code)").click()
    form = page.locator("details[open]")
    texts = {"address": '{"city": "Ulm", "zip": 2}', "plan": "1", "fee": "1.10", "code": "5"}
    for label, text in texts.items():
        form.get_by_label(label).fill(text)
    form.get_by_role("button", name="Call subscribe").click()
    result = "→ \"Address(city='Ulm', zip=2) Plan.BASIC 1.10 '5'\""
    expect(form.locator("output")).to_have_text(result)
    expect(node(page, "'plan'")).to_contain_text("Plan.BASIC")
    form.get_by_label("address").fill('{"city": "Ulm", "zip": "two"}')
    form.get_by_role("button", name="Call subscribe").click()
    expect(form.locator("output")).to_contain_text("address.zip: expected an integer, not a string")

    # A missing object has a page too. The console opens a session when a call needs one.
    page.goto("/#/objects?class=Lock&prefix=door")
    page.get_by_role("link", name="door").click()
    page.get_by_text("acquire(blocking, timeout)").click()
    page.get_by_role("button", name="Call acquire").click()
    expect(panel(page, "Holders and waiters")).to_contain_text(re.compile("holder.*console"))
    page.get_by_role("button", name="Sign out").click()
    until(lambda: api.ask("GET", "locks") == [])


def test_form_keeps_line_breaks_and_large_integers(api: Api, page: Page) -> None:
    # Older browsers lack this, and `JSON.parse` then rounds.
    page.add_init_script("delete JSON.rawJSON")
    page.goto(object_address("bank.Account", "exact"))
    page.reload()
    page.get_by_text("open(owner, balance)").click()
    form = page.locator("details[open]")
    form.get_by_label("owner").fill("Ada\n")
    page.keyboard.press("Shift+Enter")
    page.keyboard.type("a/b")
    page.keyboard.press("Tab")
    page.keyboard.type(f"{2**63 - 1}\n")
    expect(form.locator("output")).to_have_text("→ None")
    assert api.ask("GET", "call/Account/__str__?name=exact") == f"Ada\n\na/b has {2**63 - 1}"
    call(api, "exact", "deposit", -2)
    expect(rows(panel(page, "History")).first).to_contain_text(f"→ {2**63 - 3}")
    expect(node(page, "balance")).to_contain_text(str(2**63 - 3))


@pytest.mark.long
def test_openapi_document_is_read_again_only_when_a_class_changes(api: Api) -> None:
    with console(api.url) as page:
        page.clock.install()
        urls: list[str] = []
        page.on("request", lambda request: urls.append(request.url))
        page.goto(f"/#token={api.token}")
        page.goto(object_address("bank.Account", "page-01"))
        expect(panel(page, "Methods")).to_contain_text("deposit(amount)")
        for _ in range(3):
            with page.expect_response("**/v1/classes?*"):
                page.clock.run_for(3000)
        assert sum("openapi.json" in url for url in urls) == 1

        classes = [it | {"interface_hash": "new"} for it in api.ask("GET", "classes")]
        page.route("**/v1/classes?*", lambda route: route.fulfill(json=classes))
        with page.expect_request("**/v1/openapi.json?*"):
            page.clock.run_for(3000)


def test_double_click_and_held_key_call_once(api: Api, page: Page) -> None:
    page.goto(object_address("bank.Account", "once"))
    page.get_by_text("deposit(amount)").click()
    form = page.locator("details[open]")
    form.get_by_label("amount").fill("5")
    for _ in range(2):
        page.keyboard.down("Enter")
        expect(form.locator("output")).to_have_text("→ 5")
    page.keyboard.up("Enter")
    form.get_by_role("button", name="Call again").hover()
    for click_count in (1, 2):
        page.mouse.down(click_count=click_count)
        page.mouse.up(click_count=click_count)
        expect(form.locator("output")).to_have_text("→ 10")
    assert call(api, "once", "deposit", 0) == 10


def test_overview_lists_the_holders_of_hosted_objects(api: Api, page: Page) -> None:
    session = api.ask("POST", "sessions", {"ttl": 60, "label": "guard"})["session"]
    for name in ("north", "south"):
        assert api.ask("POST", f"call/Branch/lock_up?name={name}", Concoord_Session=session) is None
    rest = api.ask("GET", "locks/hosted?after_class=bank.Branch&after_name=north")
    assert [it["name"] for it in rest] == ["south"]
    page.reload()
    expect(rows(panel(page, "Held objects"))).to_contain_text(["Branch north", "held by guard"])


def test_token_without_admin_sees_what_it_may_read(api: Api) -> None:
    viewer = Api(api.url, token("viewer", "--read", "Account/page-1*"))
    assert {it["objects"] for it in viewer.ask("GET", "classes")} == {None}
    with console(api.url) as page:
        page.goto(f"/#token={viewer.token}")
        panel(page, "Classes").get_by_role("link", name="Account").click()
        expect(rows(page)).to_have_text([f"page-{it}Ada has {it}" for it in range(10, 20)])
        call(api, "page-13", "deposit", 100)
        expect(rows(page).nth(3)).to_contain_text("Ada has 113")
        page.get_by_role("link", name="page-12").click()
        expect(page.locator("main")).to_contain_text("Ada has 12")
        for title in ("State", "History"):
            expect(panel(page, title)).to_contain_text("needs a token with --admin")
        page.goto(object_address("bank.Account", "page-20"))
        expect(page.locator("main")).to_contain_text("This object needs a token with --read")
        page.goto(object_address("bank.Nothing", "x"))
        expect(panel(page, "Methods")).to_contain_text("no such class")


def test_console_reports_a_history_that_is_off_a_full_store_and_an_outage(cluster: Cluster) -> None:
    cluster.start("bank.Account", 1, "--history", "0", "--quota", "1MiB", folder=CONSOLE_CLASSES)
    with gateway(cluster.bootstrap) as api, console(api.url) as page:
        page.goto(f"/#token={api.token}")
        page.goto(object_address("bank.Account", "alice"))
        expect(panel(page, "History")).to_contain_text("--history")
        call(api, "alice", "deposit", 5)
        expect(node(page, "balance").locator("code")).to_have_text("5")

        call(api, "bob", "note", "text", "x" * 1_100_000)
        expect(page.locator("#full")).to_contain_text("The cluster is above a quota.")
        quotas = api.ask("GET", "quotas")
        assert quotas["stored"]["used"] > quotas["stored"]["quota"] == 2**20

        cluster.replicas[0].kill()
        expect(page.locator("#outage")).to_contain_text("This page shows the data of")
        expect(node(page, "balance").locator("code")).to_have_text("5")
