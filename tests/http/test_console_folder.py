"""`concoord console` with a folder, as a new user meets it, in Chromium."""

import collections
import contextlib
import datetime
import decimal
import pathlib
import re
import uuid
from types import SimpleNamespace

import console_sales
import pytest
from console_sales import Address, Box, Customer, Order, Plan, Right
from playwright.sync_api import expect
from support.browser import (
    PHONE_WIDTH,
    chromium,
    console_link,
    form_of,
    object_address,
    panel,
    rows,
    tab_of,
)
from support.waiting import until

import concoord
from concoord.exception import FatalJobError
from concoord.proxy import Jobs

pytestmark = pytest.mark.cluster

ORDERS = 60

WORDS_OF_CLUSTERS = re.compile(
    r"cluster|leader|members?\b|replica|gateway|token|Serving|100::", re.IGNORECASE
)

ODD_NAMES = [
    'O\'Neil "Ted"',
    "back\\new",
    "Anne\xa0Marie",
    "\U0001f469\u200d\U0001f4bb",
    "x" * 101,
    "two\nlines",
    "None",
    str(uuid.UUID(int=7)),
]

VALUES = [
    ["gift", "it's", 'a "b"\\\n\u202e'],
    False,
    "",
    "False",
    "[draft] 42",
    1.0,
    2**70,
    (1,),
    {"a": [decimal.Decimal("1.10"), {2.5}], "$b": frozenset({1}), 3: None},
    [datetime.datetime(2027, 1, 31, 10, 0, 1, 2, datetime.UTC), datetime.date(2027, 1, 31)],
    [datetime.time(10), uuid.UUID(int=7), b"\xff'", 1 + 2j, float("-inf")],
    datetime.timedelta(1, 2, 3),
    decimal.Decimal(12),
    datetime.time(10),
    uuid.UUID(int=7),
    collections.defaultdict(None, a=1),
    pathlib.PosixPath("a/b"),
    Right.READ | Right.WRITE,
    Plan.GOLD,
    [Address("Ulm", 2)],
]

CONTAINERS = [
    collections.deque([["ann", 1], ["bob", 2]]),
    collections.deque([[1], [2]]),
    collections.deque([[1]]),
    collections.deque([{1}]),
    collections.deque(),
    collections.Counter(a=1),
    collections.Counter(),
    collections.OrderedDict(items={"a": 1}),
    frozenset({frozenset({1})}),
    range(1, 9, 2),
    Address("Ulm"),
]


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """A folder in which Zoë has many orders. Each test has its own other objects."""
    folder = tmp_path_factory.mktemp("shop") / "data"
    with contextlib.closing(concoord.open(folder, console_sales)) as db:
        customer = db.get(Customer, "Zoë", email="zoe@example.org")
        for number in range(ORDERS):
            customer.order(f"o{number:02}", number, ["bulk", "sample"])
        with console_link(folder) as link:
            yield SimpleNamespace(db=db, folder=folder, link=link, url=link.split("/#")[0])


@pytest.fixture
def page(browser, shop):
    with tab_of(browser, shop.url) as page:
        page.goto(shop.link)
        expect(page.locator("#health")).to_have_text("Folder open")
        yield page


def names_in(page):
    return rows(page.locator("#page")).locator("td:first-child")


def node(page, key):
    return panel(page, "State").locator(".node").filter(has=page.get_by_text(key, exact=True))


def search(page, label, text):
    page.get_by_label(label, exact=True).fill(text)
    page.keyboard.press("Enter")


def test_form_shows_the_call_before_it_is_sent_and_refuses_a_broken_list(shop, page):
    shop.db.get(Customer, "ada", email="ada@example.org")
    page.goto(object_address("Customer", "ada"))
    form = form_of(page, "order(")
    form.get_by_label("number").fill("a1")
    form.get_by_label("cents").fill("500")
    mistakes = {
        "['gift', 'tea'": "tags: Expected a comma or ] at the end.",
        "[gift, tea]": "needs quotes, as in 'gift'",
        "[__import__('os')]": "No hosted module has the class __import__.",
        "Plan.SILVER": "Plan has the members BASIC, GOLD.",
        "1.10": "Write 1.1 for a float, Decimal(1.10), or '1.10' for a text.",
    }
    for text, message in mistakes.items():
        search(form.page, "tags", text)
        expect(form.get_by_role("alert")).to_contain_text(message)
        expect(form.locator("output")).to_have_text("Nothing was sent.")
    form.get_by_label("tags").fill("['gift', 'tea']")
    expect(form.locator(".call")).to_have_text(
        "order(number='a1', cents=500, tags=['gift', 'tea'])"
    )
    assert not concoord.exists(shop.db.get(Order, "a1"))
    page.keyboard.press("Enter")
    expect(form.locator("output")).to_have_text("→ None")
    assert shop.db.get(Order, "a1").tags == {"gift", "tea"}
    concoord.remove(shop.db.get(Order, "a1"))


def test_annotations_decide_what_a_bare_input_is(page):
    page.goto(object_address("Box", "typed"))
    form = form_of(page, "typed(")
    for label, text in {"text": "[1.10", "amounts": "[1.10]", "ratio": "1.10"}.items():
        form.get_by_label(label).fill(text)
    page.keyboard.press("Enter")
    expect(form.locator("output")).to_have_text("""→ "('[1.10', [Decimal('1.10')], 1.1)\"""")


@pytest.mark.long
def test_what_the_history_and_the_table_show_can_be_typed_into_a_form(shop, page):
    for number, value in enumerate(VALUES):
        shop.db.get(Box, f"shown-{number:02}").put(value)
    page.goto("/#/objects?class=Box&prefix=shown-")
    expect(rows(page).locator("td:nth-child(3)")).to_have_text(["1"] * len(VALUES))
    in_table = rows(page).locator("td:nth-child(2)").all_text_contents()
    page.goto("/#/history?class=Box")
    calls = rows(page).filter(has_text="shown-").locator(".act > div:first-child code")
    expect(calls).to_have_count(len(VALUES))
    in_history = [it.removeprefix("put(content=")[:-1] for it in calls.all_text_contents()[::-1]]

    page.goto(object_address("Box", "copy"))
    form = form_of(page, "put(")
    typed = zip(in_table + in_history, VALUES * 2, strict=True)
    for puts, (text, value) in enumerate(typed, 1):
        search(page, "content", text)
        expect(form.locator("output")).to_have_text(f"→ {puts}")
        # A proxy returns a read-only copy, which has the `repr` of the stored value.
        assert repr(shop.db.get(Box, "copy").content) == repr(value), text


def test_folder_has_its_path_and_no_word_of_clusters(shop, page):
    expect(page.locator("#members h2")).to_have_text(str(shop.folder))
    loaded = {
        "/#/": "Latest calls",
        "/#/jobs": "queue",
        "/#/worker": "This folder has no archive.",
        "/#/history?class=Lock": "No calls.",
        "/#/objects?class=Lock": "There are no objects.",
        object_address("Nothing", ""): "no such class",
        object_address("Order", "o00"): "created",
    }
    for address, text in loaded.items():
        page.goto(address)
        expect(page.locator("#page")).to_contain_text(re.compile(text, re.IGNORECASE))
        expect(page.get_by_text("Loading…").filter(visible=True)).to_have_count(0)
        assert not WORDS_OF_CLUSTERS.findall(page.locator("body").inner_text()), address
    rows(panel(page, "History")).first.get_by_role("button").click()
    expect(page.locator("tr.more")).not_to_contain_text(WORDS_OF_CLUSTERS)

    page.goto("/#token=wrong")
    expect(page.locator("#sign-in")).to_contain_text("This link is not valid")
    assert not WORDS_OF_CLUSTERS.findall(page.locator("body").inner_text())


def test_folder_has_no_counter_that_nobody_made(page):
    classes = panel(page, "Classes")
    expect(classes.get_by_role("link", name="Order")).to_be_visible()
    expect(classes.get_by_role("link", name="Counter")).to_have_count(0)


@pytest.mark.long
def test_reference_links_to_any_name_and_shows_it_as_it_is(shop, page):
    for number, name in enumerate(ODD_NAMES):
        shop.db.get(Customer, name, email=f"{name}@odd").order(f"odd-{number}", 1)
    page.goto("/#/objects?class=Order&prefix=odd-")
    links = rows(page).locator("td:nth-child(2) a")
    expect(links).to_have_count(len(ODD_NAMES))
    assert links.all_text_contents() == ODD_NAMES
    for number, name in enumerate(ODD_NAMES):
        page.goto(object_address("Order", f"odd-{number}"))
        panel(page, "State").get_by_role("link").click()
        email = node(page, "email").locator(".verbatim")
        assert email.text_content() == (f"'{name[:100]}'…" if len(name) > 100 else f"{name}@odd")
        if "\n" in name:
            assert (
                email.bounding_box()["height"] > 1.9 * node(page, "closed").bounding_box()["height"]
            )
        panel(page, "Named by").get_by_role("link").click()
        expect(names_in(page)).to_have_text([f"odd-{number}"])


def test_page_of_a_job_offers_to_repeat_a_final_failure(shop, page):
    jobs = Jobs(session=shop.db, name="shipping")
    calls = []

    def ship():
        calls.append("ship")
        if len(calls) == 1:
            raise FatalJobError("no parcel")

    @jobs.task(name="deliver", max_attempts=1)
    def deliver(job):
        try:
            job.step("ship", ship)
        except Exception:
            job.step("refund", lambda: calls.append("refund"))
            raise

    with jobs.worker():
        handle = deliver.start(id="parcel")
        page.goto("/#/jobs?queue=shipping&state=dead")
        page.get_by_role("button", name="Retry").click()
        notice = page.locator("#page").get_by_role("alert")
        expect(notice).to_contain_text("the failure of 'ship' is final")
        expect(notice).not_to_contain_text("failed_steps")
        notice.get_by_role("link").click()
        expect(page.locator("#page")).to_contain_text("repeats ship in any case")
        page.once("dialog", lambda dialog: dialog.accept())
        page.get_by_role("button", name="Run failed steps again").click()
        expect(page.locator("#page .title .badge")).to_have_text("done")
    assert handle.status() == "done"
    assert calls == ["ship", "refund", "ship"]


def test_history_says_what_was_edited(shop, page):
    concoord.edit(shop.db.get(Order, "o01"), {"cents": 164})
    page.goto(object_address("Order", "o01"))
    expect(rows(panel(page, "History")).first.locator(".act")).to_have_text("edited cents")

    shop.db.get(Box, "edited").put(120)
    page.goto(object_address("Box", "edited"))
    node(page, "content").locator("code").click()
    page.keyboard.type("164\n")
    newest = rows(panel(page, "History")).first
    expect(newest.locator(".act")).to_have_text("edited content: 120 → 164")
    expect(page.locator(".lead")).to_contain_text("edited content: 120 → 164")


def test_click_on_a_value_fills_the_edit_which_keeps_the_type(shop, page):
    page.goto(object_address("Order", "o02"))
    form = panel(page, "Edit")
    output = form.locator("output")
    node(page, "cents").locator("code").click()
    expect(form.get_by_label("Path")).to_have_value("cents")
    page.keyboard.type("abc\n")
    expect(output).to_contain_text("expected an integer")
    expect(output).not_to_contain_text(re.compile("enum|date|command|JSON"))

    panel(page, "State").get_by_text("bulk").click()
    expect(form.get_by_label("Path")).to_have_value("tags")
    page.keyboard.type('["bulk", "sample", "gift"]\n')
    expect(output).to_contain_text("→")
    assert repr(shop.db.get(Order, "o02").tags).startswith("{")
    search(page, "Replace by", "{'bulk', 'sample'}")
    until(lambda: shop.db.get(Order, "o02").tags == {"bulk", "sample"})


def replace(page, path, text, *, allows_type=False):
    """Send the form of an edit, and return its output."""
    form = panel(page, "Edit")
    form.get_by_label("Path").fill(path)
    if allows_type:
        form.get_by_label("Allow another type").check()
    search(page, "Replace by", text)
    expect(form.locator("output")).not_to_have_text("waiting…")
    return form.locator("output").text_content()


def begin_edits(shop, page, name, content):
    """Put a dict into a new box, and open that dict and the form. Return the box."""
    box = shop.db.get(Box, name)
    box.put(content)
    page.goto(object_address("Box", name))
    toggle = panel(page, "State").get_by_role("button", name="content")
    if toggle.get_attribute("aria-expanded") != "true":
        toggle.click()
    node(page, repr(list(content)[-1])).locator(".type").click()
    expect(panel(page, "Edit").get_by_label("Path")).to_be_visible()
    return box


@pytest.mark.long
def test_edit_takes_what_the_history_shows(shop, page):
    values = VALUES + CONTAINERS
    texts = []
    for name, part in {"values-": VALUES, "containers-": CONTAINERS}.items():
        for number, value in enumerate(part):
            shop.db.get(Box, f"{name}{number}").put(value)
        page.goto("/#/history?class=Box")
        calls = rows(page).filter(has_text=name).locator(".act > div:first-child code")
        expect(calls).to_have_count(len(part))
        texts += [it.removeprefix("put(content=")[:-1] for it in calls.all_text_contents()[::-1]]
    same = {f"same{number}": value for number, value in enumerate(values)}
    empty = {f"none{number}": None for number in range(len(values))}
    box = begin_edits(shop, page, "pasted", same | empty)
    for key, text, value in zip(same | empty, texts * 2, values * 2, strict=True):
        typed = re.sub(r"^1\.0$|2\.5", r"float(\g<0>)", text) if key in empty else text
        if typed != text:
            assert "or float(" in replace(page, f"content.{key}", text), text
        assert "→" in replace(page, f"content.{key}", typed), typed
        assert repr(box.content[key]) == repr(value), text


@pytest.mark.long
def test_edit_changes_a_type_only_if_the_input_needs_that(shop, page):
    cases = [
        (None, '{"$date": "2027-01-31"}', False, datetime.date(2027, 1, 31)),
        ([], "[Address(city='Ulm')]", False, [Address("Ulm")]),
        (collections.Counter(b=2), "Counter(items={'a': 1})", False, collections.Counter(b=2)),
        ("yes", "['no']", False, "yes"),
        ("yes", "13", False, "13"),
        ("yes", "1.10", True, "yes"),
        ("yes", "13", True, 13),
        (1, "Decimal(13)", True, decimal.Decimal(13)),
        ([1], "(1, 2)", True, (1, 2)),
        (decimal.Decimal("12.5"), "13", True, decimal.Decimal(13)),
        (decimal.Decimal("12.5"), "13.5", True, decimal.Decimal("13.5")),
        (collections.deque([1], 2), "deque([3])", True, collections.deque([3], 2)),
        (collections.deque([0], 2), "deque([Plan.GOLD])", True, collections.deque([Plan.GOLD], 2)),
        (None, "float(19.90)", True, 19.9),
    ]
    box = begin_edits(shop, page, "types", {f"k{at}": it[0] for at, it in enumerate(cases)})
    for at, (_, text, allows_type, expected) in enumerate(cases):
        replace(page, f"content.k{at}", text, allows_type=allows_type)
        assert repr(box.content[f"k{at}"]) == repr(expected), text
    expect(page.get_by_label("Allow another type")).not_to_be_checked()


@pytest.mark.long
def test_edit_takes_what_the_state_shows(shop, page):
    box = shop.db.get(Box, "unchanged")
    content = {f"key.{number}": value for number, value in enumerate(VALUES + CONTAINERS)}
    box.put(content)
    page.goto(object_address("Box", "unchanged"))
    form = panel(page, "Edit")
    panel(page, "State").get_by_role("button", name="content").click()
    for key in content:
        node(page, repr(key)).locator(".type").click()
        expect(form.get_by_label("Path")).to_have_value(f"content.{key!r}")
        page.keyboard.press("Enter")
        expect(form.locator("output")).to_contain_text(re.compile(r"key\.\d+.*→"))
    assert repr(box.content) == repr(content)

    node(page, "'key.1'").locator(".type").click()
    page.keyboard.type("['no']\n")
    expect(form.locator("output")).to_contain_text("expected True or False")
    form.get_by_label("Allow another type").check()
    form.get_by_role("button", name="Replace", exact=True).click()
    until(lambda: box.content["key.1"] == ["no"])
    page.once("dialog", lambda dialog: dialog.accept())
    form.get_by_role("button", name="Delete the item").click()
    expect(form.locator("output")).to_contain_text("deleted ['no']")
    assert "key.1" not in box.content


@pytest.mark.long
def test_edit_loses_nothing_that_the_state_omits(shop, page):
    box = shop.db.get(Box, "omitted")
    box.fill()
    page.goto(object_address("Box", "omitted"))
    form = panel(page, "Edit")
    for key in "content", "times":
        node(page, key).locator(".type").click()
        page.keyboard.press("Enter")
        expect(form.locator("output")).to_contain_text(f"{key}: ")
    assert "→" in replace(page, "times.0", "2027-01-31T11:00:00+01:00", allows_type=True)
    assert box.content.maxlen == 2
    assert str(box.times[0].tzinfo) == "Europe/Berlin"

    box.put(collections.defaultdict(int, {Plan.GOLD: 3}))
    expect(node(page, "content").locator(".type").first).to_contain_text("defaultdict")
    node(page, "content").locator(".type").first.click()
    page.keyboard.press("Enter")
    expect(form.locator("output")).to_contain_text("content: defaultdict")
    assert box.content.default_factory is int

    box.put("x" * 300)
    shown = node(page, "content").locator(".verbatim")
    shown.click()
    expect(form.get_by_label("Replace by")).to_have_value("x" * 300)
    search(page, "Replace by", shown.text_content())
    expect(form.locator("output")).to_contain_text("shortened")


def test_click_on_an_item_without_a_path_chooses_its_container(shop, page):
    shop.db.get(Box, "twins").put({1: "number", "1": "text", "tags": {"gift"}})
    page.goto(object_address("Box", "twins"))
    form = panel(page, "Edit")
    delete = form.get_by_role("button", name="Delete the item")
    node(page, "number").locator(".type").click()
    expect(form.get_by_label("Path")).to_have_value("content")
    expect(delete).to_be_hidden()
    node(page, "text").locator(".type").click()
    expect(form.get_by_label("Path")).to_have_value("content.'1'")
    expect(delete).to_be_visible()
    panel(page, "State").get_by_role("button", name="'tags'").click()
    node(page, "gift").locator(".type").click()
    expect(form.get_by_label("Path")).to_have_value("content.tags")
    expect(delete).to_be_hidden()


@pytest.mark.long
def test_dead_jobs_are_announced_with_their_reason(shop, page):
    jobs = Jobs(session=shop.db, name="billing")

    @jobs.task(name="charge")
    def charge(job):
        raise FatalJobError("card declined by the bank")

    for number in range(33):
        charge.start(id=f"charge-{number}")
    # These queues fill the first page of the list of queues.
    for number in range(50):
        Jobs(session=shop.db, name=f"aside-{number}").pause()
    shop.db.get(Box, "before-the-worker").put(1)
    with jobs.worker():
        until(lambda: jobs.counts()["states"]["dead"] == 33)
    page.reload()
    expect(page.locator("#pages").get_by_role("link", name="Jobs")).to_have_text("Jobs 33 dead")
    latest = rows(panel(page, "Latest calls"))
    expect(latest.filter(has_text="before-the-worker")).to_have_count(1)
    expect(latest).to_have_count(10)
    expect(latest.filter(has_text=re.compile("StoredJob|take|fail"))).to_have_count(0)

    page.set_viewport_size({"width": PHONE_WIDTH, "height": 800})
    expect(page.get_by_role("button", name="Menu")).to_have_text("Menu 33 dead")
    page.get_by_role("link", name="33 dead jobs in billing").click()
    reason = rows(page).first.locator("code")
    expect(reason).to_have_text("FatalJobError: card declined by the bank")
    expect(reason).to_be_in_viewport(ratio=1)
    for number in range(50):
        concoord.remove(Jobs(session=shop.db, name=f"aside-{number}"))
    page.goto("/#/jobs")
    expect(rows(page).get_by_role("link", name="33 dead")).to_be_in_viewport(ratio=1)
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE_WIDTH


@pytest.mark.long
def test_search_takes_a_time_as_the_table_shows_it_and_none(shop, page):
    shop.db.get(Customer, "gone", email="gone@example.org").close_account()
    page.goto("/#/objects?class=Customer&prefix=gone")
    closed = rows(page).locator("td:nth-child(3)")
    expect(closed).to_have_text(re.compile(r"^[\d-]+ \d\d:\d\d UTC$"))
    shown = closed.text_content()
    page.goto("/#/objects?class=Customer&index=by_closed")
    search(page, "closed is", shown)
    expect(names_in(page)).to_have_text(["gone"])
    exact = rows(page).locator("td:nth-child(2)").text_content()
    search(page, "email is", "gone@example.org")
    expect(page.locator("#page")).to_contain_text("Write the exact time.")
    search(page, "closed is", exact)
    expect(names_in(page)).to_have_text(["gone"])
    page.get_by_label("email is").fill("")
    search(page, "closed is", "None")
    expect(names_in(page).filter(has_text="Zoë")).to_have_count(1)
    expect(names_in(page).filter(has_text="gone")).to_have_count(0)
    page.get_by_label("closed is").fill("")
    search(page, "or from", shown)
    expect(names_in(page)).to_have_text(["gone"])
    search(page, "or from", "(1, ")
    expect(page.locator("#page")).to_contain_text("Expected a value at the end.")


@pytest.mark.long
def test_counts_say_whether_they_count_entries_or_objects(page):
    page.goto("/#/objects?class=Order&index=by_tag")
    amount = page.locator("#page .panel .heading").last
    expect(amount).to_contain_text(f"25 entries on this page · {2 * ORDERS} entries found")
    search(page, "tags is", "bulk")
    expect(amount).to_contain_text(f"25 objects on this page · {ORDERS} objects found")


def test_search_offers_to_create_only_if_nothing_matches(page):
    page.goto("/#/objects?class=Customer")
    answers = {
        "zoë": "No name starts like this. In another case or spelling: Zoë",
        "nobody": "No name starts like this. You can open nobody and create it.",
        "zoe@": "No name starts like this.",
    }
    for text, answer in answers.items():
        page.get_by_role("searchbox").fill(text)
        expect(page.locator("#page .empty").last).to_have_text(answer)
    expect(panel(page, "Unique values")).to_contain_text("Zoë")


@pytest.mark.long
def test_pages_keep_the_focus_and_the_position(page):
    page.set_viewport_size({"width": 1280, "height": 400})
    page.goto("/#/objects?class=Order&index=by_tag&value0=bulk")
    page.get_by_role("link", name="Next").press("Enter")
    expect(names_in(page).first).to_have_text("o25")
    expect(page.get_by_role("link", name="Next")).to_be_focused()
    page.keyboard.press("Enter")
    expect(names_in(page).first).to_have_text("o50")
    page.reload()
    page.get_by_role("link", name="Previous").press("Enter")
    expect(names_in(page).first).to_have_text("o25")
    expect(page.get_by_role("link", name="Previous")).to_be_focused()

    last = page.get_by_role("link", name="o49")
    last.press("Enter")
    expect(page.get_by_role("heading", level=1)).to_have_text("Order / o49")
    page.evaluate("history.back()")
    expect(last).to_be_focused()
    expect(last).to_be_in_viewport()

    page.get_by_role("searchbox").fill("o07")
    expect(names_in(page)).to_have_text(["o07"])
    page.evaluate("history.back()")
    expect(page.get_by_label("tags is")).to_have_value("bulk")
    expect(names_in(page).first).to_have_text("o25")


def test_form_sends_once_however_often_enter_is_pressed(shop, page):
    page.goto(object_address("Box", "once"))
    form = form_of(page, "put(")
    search(page, "content", "5")
    expect(form.locator("output")).to_have_text("→ 1")
    page.keyboard.press("Enter")
    form.get_by_role("button", name="Call again").press("Enter")
    expect(form.locator("output")).to_have_text("→ 2")
    page.keyboard.press("Enter")
    search(page, "content", "6")
    until(lambda: shop.db.get(Box, "once").content == 6)
    assert shop.db.get(Box, "once").puts == 3


def test_escape_closes_the_menu_of_a_phone(page):
    page.set_viewport_size({"width": PHONE_WIDTH, "height": 800})
    page.get_by_role("button", name="Menu").click()
    page.get_by_role("link", name="History").focus()
    page.keyboard.press("Escape")
    expect(page.get_by_role("navigation")).to_be_hidden()
    expect(page.get_by_role("button", name="Menu")).to_be_focused()
