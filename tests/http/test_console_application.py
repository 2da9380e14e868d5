"""The web console shows objects as application data, not as Python values. It runs in Chromium."""

import re

import pytest
from playwright.sync_api import expect
from support.browser import check_phone, console, gateway, object_address, panel, rows
from support.cluster import Cluster

pytestmark = pytest.mark.long

UUID = re.compile(r"^[0-9a-f-]{32,36}$")


@pytest.fixture(scope="module")
def api():
    with Cluster() as cluster:
        cluster.start("magazine.Editor")
        with gateway(cluster.bootstrap) as api:
            api.article = api.ask("POST", "call/Editor/fill", [])
            yield api


@pytest.fixture
def page(api):
    with console(api.url) as page:
        page.goto(f"/#token={api.token}")
        yield page


def test_table_has_short_names_plain_values_and_no_secrets(page):
    page.goto("/#/objects?class=Article&index=by_tag&value0=gin")
    expect(page.locator("#page th")).to_contain_text(["Name", "tags", "created", "title", "author"])
    cells = rows(page).first.locator("td")
    expect(cells).to_contain_text([UUID, re.compile("^gin$"), re.compile(r"^\w+ on gin$")])
    assert cells.first.locator("a").bounding_box()["width"] < 100
    page.goto("/#/objects?class=Article&index=by_tag")
    expect(rows(page)).to_have_count(8)
    page.goto("/#/objects?class=Article")
    expect(page.locator("#page")).to_contain_text("['tea', 'drinks']")
    check_phone(page)
    expect(rows(page).first.locator("td").nth(1)).to_be_in_viewport(ratio=1)
    page.goto("/#/objects?class=User")
    expect(page.locator("#page th")).to_contain_text(["email", "number", "bio", "notes"])
    expect(rows(page).first).to_contain_text("0 items")
    expect(page.locator("#page")).not_to_contain_text(re.compile("scrypt|None|'"))


@pytest.mark.parametrize("text", ["bob@", "42"])
def test_search_box_knows_the_unique_indexes(page, text):
    page.goto("/#/objects?class=User")
    box = page.get_by_placeholder("Start of the name or email or number")
    box.fill(text)
    panel(page, "Unique values").get_by_role("link").click()
    expect(panel(page, "State")).to_contain_text("bob@example.org")


def test_references_lead_to_the_parent_and_back(api, page):
    page.goto(object_address("magazine.Article", api.article))
    expect(panel(page, "State")).to_contain_text('It\'s a "long" story.')
    panel(page, "State").get_by_role("link").click()
    expect(panel(page, "Named by")).to_contain_text("Article.author 2")
    check_phone(page)
    panel(page, "Named by").get_by_role("link").click()
    expect(rows(page)).to_contain_text(["bob on", "bob on"])


def test_long_result_is_folded_until_its_record_is_opened(api, page):
    api.ask("POST", f"call/Article/edit?name={api.article}", ["bob on gin"])
    page.goto(object_address("magazine.Article", api.article))
    newest = rows(panel(page, "History")).first
    expect(newest).to_contain_text("→ 2 fields")
    newest.get_by_role("button").click()
    expect(newest).to_contain_text("story")
