"""Indexes, models, items and explicit creation in the console, in Chromium."""

import re

import pytest
from playwright.sync_api import expect
from support.browser import check_phone, console, gateway, object_address, panel, rows, token
from support.cluster import Cluster

pytestmark = pytest.mark.long

MARKUP = "<img/src=x> &#?+"


@pytest.fixture(scope="module")
def api():
    """A cluster with the users `u1` to `u30`, whose numbers are their ages."""
    with Cluster() as cluster:
        cluster.start("forum.Topic", 1)
        with gateway(cluster.bootstrap) as api:
            for age in range(1, 31):
                user = [f"{age}{MARKUP}", age]
                assert api.ask("POST", f"call/User/__concoordcreate__?name=u{age}", user) is True
            yield api


@pytest.fixture(scope="module")
def tab(api):
    with console(api.url) as tab:
        yield tab


@pytest.fixture
def page(api, tab):
    tab.set_viewport_size({"width": 1280, "height": 800})
    tab.goto(f"/#token={api.token}")
    return tab


def expect_users(page, ages):
    names = rows(page.locator("#page")).locator("td:first-child")
    expect(names).to_have_text([f"u{age}" for age in ages])


def test_search_in_an_index_has_pages_that_survive_back_and_reload(page):
    page.goto("/#/objects?class=User&prefix=u30")
    titles = ["Name", "email", "profile.role", "profile.age", "changes", "Last change", "By"]
    expect(page.locator("#page th")).to_have_text(titles)
    expect(rows(page).locator("td")).to_contain_text([f"30{MARKUP}", "Role.GUEST", "30"])
    page.get_by_label("Order by").select_option("by_role")
    expect_users(page, range(1, 26))
    expect(page.get_by_label("profile.age is")).to_be_hidden()
    for label, text in {"profile.role is": "GUEST", "from": "2", "below": "30"}.items():
        page.get_by_role("textbox", name=label).fill(text)
    page.get_by_label("descending").check()
    expect_users(page, range(29, 4, -1))
    page.get_by_role("link", name="Next").click()
    expect(page.get_by_role("link", name="Previous")).to_be_visible()
    page.reload()
    expect_users(page, [4, 3, 2])
    expect(page.locator("#page")).to_contain_text("3 objects on this page · 28 objects found")
    expect(page.get_by_label("descending")).to_be_checked()

    page.get_by_label("profile.age is").fill("7")
    page.keyboard.press("Enter")
    expect_users(page, [7])
    page.go_back()
    expect(page.get_by_label("below")).to_have_value("30")
    check_phone(page)
    page.get_by_role("link", name="First").click()
    expect_users(page, range(29, 4, -1))

    page.get_by_role("searchbox").fill("u3")
    expect_users(page, [3, 30])
    expect(page.get_by_label("Order by")).to_have_value("")


def test_errors_of_a_search_are_shown_as_text(page):
    page.goto("/#/objects?class=User&index=gone")
    expect(page.locator("#page")).to_contain_text("it has by_email, by_role")
    page.get_by_label("Order by").select_option("by_role")
    answers = {MARKUP: f"one of GUEST, ADMIN, not '{MARKUP}'", "ADMIN": "no such objects"}
    for text, answer in answers.items():
        page.get_by_label("profile.role is").fill(text)
        page.keyboard.press("Enter")
        expect(page.locator("#page")).to_contain_text(answer)


@pytest.mark.parametrize(
    ("pattern", "shown"),
    [("User/*", "u7Role.GUEST7"), ("User/u*", "with --read 'User/*'")],
)
def test_reader_of_the_whole_class_sees_the_keys(page, pattern, shown):
    page.goto(f"/#token={token('viewer', '--read', pattern)}")
    page.goto("/#/objects?class=User&index=by_role&value0=GUEST&value1=7")
    expect(page.locator("#page")).to_contain_text(shown)


def test_tree_has_one_page_of_a_sorted_dict_and_follows_its_end(api, page):
    api.ask("POST", "call/Topic/post?name=news", ["hello", 249])
    page.goto(object_address("forum.Topic", "news"))
    state = panel(page, "State")
    keys = state.locator("ul ul .toggle")
    for button, first in ("messages", 0), ("Next", 20), ("Last", 230), ("Previous", 210):
        state.get_by_role("button", name=button).click()
        expect(keys).to_have_text([str(it) for it in range(first, first + 20)])
    api.ask("POST", "call/Topic/post?name=news", [MARKUP])
    state.get_by_role("button", name="Last").click()
    state.get_by_role("button", name="250").click()
    expect(state.locator("ul ul ul")).to_contain_text(MARKUP)
    api.ask("POST", "call/Topic/post?name=news", ["bye"])
    expect(state).to_contain_text(re.compile(r"233.252 of 252.*bye"))
    check_phone(page)
    state.get_by_role("button", name="First").click()
    expect(state).to_contain_text("welcome")


def test_form_creates_an_object_of_an_explicit_class(page):
    page.goto("/#/objects?class=User&prefix=new")
    expect(page.locator("#page")).to_contain_text("You can open new and create it.")
    page.get_by_role("link", name="new").click()
    expect(panel(page, "State")).to_contain_text("The object does not exist.")
    page.get_by_text("Create User(email, age)").click()
    form = page.locator("details[open]")
    for email, answer in (f"1{MARKUP}", "by_email"), ("new@x", "created"), ("b@x", "unchanged"):
        form.get_by_label("email").fill(email)
        form.get_by_role("button", name="Create").click()
        expect(form.locator("output")).to_contain_text(answer)
    expect(panel(page, "State")).to_contain_text("new@x")
    expect(rows(panel(page, "History")).last).to_contain_text("not created User(email=")
