"""The main pages of the console in Firefox."""

import contextlib
from types import SimpleNamespace

import console_sales
import pytest
from console_sales import Box, Customer, Order
from support import firefox
from support.browser import PHONE_WIDTH, console_link, object_address
from support.waiting import until

import concoord
from concoord.exception import FatalJobError
from concoord.proxy import Jobs

pytestmark = [pytest.mark.long, pytest.mark.cluster]


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shop") / "data"
    with contextlib.closing(concoord.open(folder, console_sales)) as db:
        customer = db.get(Customer, "Zoë", email="zoe@example.org")
        for number in range(60):
            customer.order(f"o{number:02}", number, ["bulk"])
        with console_link(folder) as link:
            yield SimpleNamespace(db=db, folder=folder, link=link, url=link.split("/#")[0])


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    with firefox.firefox(tmp_path_factory.mktemp("profile")) as tab:
        yield tab


@pytest.fixture
def tab(browser, shop):
    browser.resize(1280, 800)
    browser.open(shop.link)
    browser.find("#health", "Folder open")
    return browser


def focused(tab):
    """`:focus` matches nothing in a window without a screen."""
    return tab.evaluate("document.activeElement.textContent")


def test_overview_history_and_worker_are_shown(shop, tab):
    shop.db.get(Box, "shown").put([1.0, "a"])
    tab.find("#members h2", str(shop.folder))
    tab.find("#rate svg")
    tab.click("#pages a", "History")
    tab.find("td", "put(content=[1.0, 'a'])")
    tab.click("#pages a", "Worker")
    tab.find("td", "Box.put")


def test_table_keeps_its_page_and_focus_and_finds_a_name(tab):
    tab.click("#classes a", "Order")
    tab.find("td", "{'bulk'}")
    tab.click("a.button", "Next")
    tab.find("td", "o25")
    until(lambda: focused(tab) == "Next")
    tab.type(firefox.ENTER)
    tab.find("td", "o50")
    tab.reload()
    tab.click("a[href]", "Previous")
    tab.click("td a", "o49")
    tab.find("h1", "Order / o49")
    tab.evaluate("history.back()")
    until(lambda: focused(tab) == "o49")

    tab.click("#classes a", "Customer")
    tab.type("/zoë")
    tab.find(".empty a", "Zoë")


def test_index_search_takes_a_typed_value(shop, tab):
    tab.open(f"{shop.url}/#/objects?class=Order&index=by_tag")
    tab.click("input[name=value0]")
    tab.type(f"'bulk'{firefox.ENTER}")
    tab.find(".heading", "60 objects found")


def test_form_calls_once_and_a_click_begins_an_edit(shop, tab):
    tab.open(shop.url + object_address("Box", "form"))
    tab.click("summary", "put(")
    tab.click("textarea[name=content]")
    tab.type(f"['gift', False]{firefox.ENTER}")
    tab.find("output", "→ 1")
    tab.type(firefox.ENTER)
    tab.find(".node", "gift")

    tab.open(shop.url + object_address("Order", "o07"))
    tab.click(".node code", "7")
    tab.type(f"164{firefox.ENTER}")
    tab.find(".act", "edited cents")
    assert shop.db.get(Order, "o07").cents == 164
    assert shop.db.get(Box, "form").puts == 1


def test_dead_job_is_reached_on_a_phone(shop, tab):
    jobs = Jobs(session=shop.db, name="billing")

    @jobs.task(name="charge")
    def charge(job):
        raise FatalJobError("card declined")

    tab.resize(PHONE_WIDTH, 800)
    with jobs.worker():
        charge.start(id="charge-1")
        tab.click("#menu", "1 dead")
    tab.find("nav")
    tab.type(firefox.ESCAPE)
    tab.find("#menu[aria-expanded=false]")
    tab.click("#dead-jobs a")
    tab.find("td", "FatalJobError: card declined")
    assert tab.evaluate("document.documentElement.scrollWidth") <= PHONE_WIDTH
    tab.click("td a", "charge-1")
    tab.find(".timeline", "Attempt 1")
