"""The console of `concoord dev` in Chromium: signing in, and the health of the cluster."""

from __future__ import annotations

import contextlib
import re
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest
from playwright.sync_api import expect
from support.browser import check_phone, console, object_address, panel, rows
from support.dev import Dev

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from playwright.sync_api import Locator, Page

# A program that waits for a lock, and counts while it holds it.
PROGRAM = """
import sys, time
from concoord.proxy.counter import Counter
from concoord.proxy.lock import Lock

with Lock(sys.argv[1], name="deploy"):
    counter = Counter(sys.argv[1])
    while True:
        counter.increment()
        time.sleep(0.002)
"""


@pytest.fixture
def dev(tmp_path: Path) -> Iterator[Dev]:
    with Dev(tmp_path) as dev:
        yield dev


@pytest.fixture
def page(dev: Dev) -> Iterator[Page]:
    with console(dev.url) as page:
        yield page


@contextlib.contextmanager
def program(dev: Dev, name: str) -> Iterator[None]:
    (dev.folder / name).write_text(PROGRAM)
    with subprocess.Popen([sys.executable, name, dev.bootstrap], cwd=dev.folder) as process:
        try:
            yield
        finally:
            process.kill()


def card(page: Page, title: str) -> Locator:
    return page.locator("li.card").filter(has=page.get_by_role("heading", name=title, exact=True))


@pytest.mark.long
def test_count_continues_after_the_leader_is_killed_in_the_console(dev: Dev, page: Page) -> None:
    # Paste the lines into Python, and open the printed address.
    lines = dev.output.split("\n\n")[1]
    pasted = subprocess.run(
        [sys.executable, "-i"], input=f"{lines}\n".encode(), capture_output=True
    )
    assert pasted.stdout == b"1\n"
    page.goto(re.search(r"Console: +(\S+)", dev.output)[1])
    expect(page.locator("#health")).to_have_text("Serving: 3 of 3 members ready")
    assert "token" not in page.url
    latest = rows(panel(page, "Latest calls")).first
    expect(latest).to_contain_text(re.compile(r"Counter no nameincrement_and_get\(by=1\) → 1"))

    # Open the object and call a method, with the keyboard alone.
    latest.get_by_role("link", name="no name").press("Enter")
    page.locator("summary", has_text="add_and_get(delta)").press("Enter")
    page.keyboard.press("Tab")
    page.keyboard.type("10\n")
    expect(page.locator("details[open] output")).to_have_text("→ 11")

    page.go_back()
    leader = dev.leader()
    page.get_by_role("button", name=f"Kill {leader}").click()
    expect(card(page, leader)).to_contain_text("no answer")
    assert dev.ask("POST", "call/Counter/add_and_get", [10]) == 21
    expect(latest).to_contain_text("→ 21")
    expect(card(page, leader)).to_contain_text("Up to date")


def test_console_shows_holder_waiter_load_and_lag(dev: Dev, page: Page) -> None:
    page.goto(f"/#token={dev.token}")
    lock = rows(panel(page, "Held objects"))
    with contextlib.ExitStack() as programs:
        programs.enter_context(program(dev, "release.py"))
        expect(lock).to_contain_text(re.compile(r"Lock deploy\s*held by release.py on "))
        programs.enter_context(program(dev, "hotfix.py"))
        expect(lock).to_contain_text("waiting: hotfix.py")
        expect(page.locator("#rate strong")).to_have_text(re.compile("^[1-9]"))
        expect(page.locator("#latency strong")).to_contain_text("median")

        follower = next(it for it in dev.bootstrap.split(",")[::-1] if it != dev.leader())
        page.get_by_role("button", name=f"Pause {follower}").click()
        expect(card(page, follower)).to_contain_text(re.compile(r"Lags: [\d,]+ log entr"))
        check_phone(page)

        page.goto(object_address("Lock", "deploy"))
        parties = panel(page, "Holders and waiters").locator("li")
        expect(parties).to_have_text(
            [re.compile("holder since .*release.py"), re.compile("waiter #1.*hotfix.py")]
        )
