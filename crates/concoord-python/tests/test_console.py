"""The console in Chromium. `SCREENSHOTS=docs/images` saves the pictures of the README."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote

import pytest
from dev import Dev
from needs import require
from playwright.sync_api import expect, sync_playwright

if TYPE_CHECKING:
    from collections.abc import Iterator

    from playwright.sync_api import Locator, Page

expect.set_options(timeout=20_000)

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
def dev(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Dev]:
    """A cluster. A parameter is the source of a class `Notes` for it."""
    source = getattr(request, "param", "")
    (tmp_path / "notes.py").write_text(source)
    with Dev(tmp_path, *(["notes.Notes"] if source else [])) as dev:
        yield dev


@pytest.fixture
def page(dev: Dev) -> Iterator[Page]:
    """A page that must raise no exception, violate no policy, and ask no other host."""
    require("chromium")
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=shutil.which("chromium")) as it,
    ):
        page = it.new_page(viewport={"width": 1180, "height": 800})
        errors, urls, messages = [], [], []
        page.on("pageerror", lambda error: errors.append(error))
        page.on("request", lambda request: urls.append(request.url))
        page.on("console", lambda message: messages.append(message.text))
        yield page
    assert errors == []
    assert [url for url in urls if not url.startswith(dev.url)] == []
    assert [text for text in messages if "Failed to load resource" not in text] == []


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


def screenshot(page: Page, name: str, **options: bool) -> None:
    if folder := os.environ.get("SCREENSHOTS"):
        page.screenshot(path=Path(folder) / f"{name}.png", **options)


def test_count_continues_after_the_leader_is_killed_in_the_console(dev: Dev, page: Page) -> None:
    # Paste the three lines into Python, and open the printed address.
    lines = dev.output.split("\n\n")[1]
    pasted = subprocess.run(
        [sys.executable, "-i"], input=f"{lines}\n".encode(), capture_output=True
    )
    assert pasted.stdout == b"1\n"
    page.goto(re.search(r"Console: +(\S+)", dev.output)[1])
    expect(page.get_by_role("status").first).to_have_text("Serving: 3 of 3 members ready")
    expect(card(page, "Counter").locator("code")).to_have_text("The counter value is 1")
    assert "token" not in page.url

    # Call a method with the keyboard alone.
    page.get_by_text("add_and_get(delta)").press("Enter")
    page.keyboard.press("Tab")
    page.keyboard.type("10\n")
    expect(page.locator("details[open] output")).to_have_text("→ 11")

    leader = dev.leader()
    page.get_by_role("button", name=f"Kill {leader}").click()
    expect(card(page, leader)).to_contain_text("no answer")
    page.get_by_role("button", name="Call add_and_get").click()
    expect(card(page, "Counter").locator("code")).to_have_text("The counter value is 21")
    expect(card(page, leader)).to_contain_text("Up to date")


@pytest.mark.timeout(180)
def test_console_shows_holder_waiter_load_and_lag(dev: Dev, page: Page) -> None:
    page.goto(f"{dev.url}/#token={dev.token}")
    lock = card(page, 'Lock "deploy"')
    with contextlib.ExitStack() as programs:
        programs.enter_context(program(dev, "release.py"))
        expect(lock).to_contain_text(re.compile(r"held by\s*release.py on .*since"))
        programs.enter_context(program(dev, "hotfix.py"))
        expect(lock).to_contain_text(re.compile(r"waiting #1\s*hotfix.py"))
        expect(page.locator("#rate strong")).to_have_text(re.compile("^[1-9]"))
        expect(page.locator("#latency strong")).to_contain_text("median")
        page.wait_for_timeout(55_000 if "SCREENSHOTS" in os.environ else 0)

        follower = next(it for it in dev.bootstrap.split(",")[::-1] if it != dev.leader())
        page.get_by_role("button", name=f"Pause {follower}").click()
        expect(card(page, follower)).to_contain_text(re.compile(r"Lags: [\d,]+ log entr"))
        screenshot(page, "console")
        page.emulate_media(color_scheme="dark")
        page.set_viewport_size({"width": 360, "height": 1480})
        screenshot(page, "console-phone")
        assert page.evaluate("document.documentElement.scrollWidth") <= 360
        expect(page.locator("body")).to_have_css("background-color", "rgb(18, 21, 27)")


def test_console_asks_for_a_token_and_shows_names_as_text(dev: Dev, page: Page) -> None:
    name = "<img/src=x/onerror=alert(1)>"
    dev.ask("POST", f"call/Counter/increment?name={quote(name)}")
    assert "default-src 'none'" in page.goto(dev.url).headers["content-security-policy"]
    page.keyboard.type("wrong\n")
    expect(page.get_by_role("alert")).to_contain_text("not a token")
    page.keyboard.type(f"{dev.token}\n")
    expect(card(page, f'Counter "{name}"')).to_be_visible()

    # The console opens a session when a call needs one.
    page.get_by_label("Class").select_option("Lock")
    page.get_by_text("acquire(blocking, timeout)").click()
    page.get_by_role("button", name="Call acquire").click()
    expect(card(page, "Lock")).to_contain_text(re.compile(r"held by\s*console"))


NOTES = """
import dataclasses, decimal, enum

class Floor(enum.Enum):
    FIRST = "1"

@dataclasses.dataclass
class Size:
    width: int

class Notes:
    def add(self, size: Size, floor: Floor, price: decimal.Decimal, note: str | None = None) -> str:
        return f"{size} {floor} {price} {note!r}"
"""


@pytest.mark.parametrize("dev", [NOTES], ids=["notes"], indirect=True)
def test_form_sends_what_the_annotations_need(dev: Dev, page: Page) -> None:
    page.goto(f"{dev.url}/#token={dev.token}")
    page.get_by_text("add(size, floor, price, note)").click()
    form = page.locator("details[open]")
    for name, text in {"size": '{"width": 2}', "floor": "1", "price": "1.10", "note": "5"}.items():
        form.get_by_label(name).fill(text)
    form.get_by_role("button", name="Call add").click()
    expect(form.locator("output")).to_have_text("→ \"Size(width=2) Floor.FIRST 1.10 '5'\"")
    form.get_by_label("size").fill('{"width": "wide"}')
    form.get_by_role("button", name="Call add").click()
    expect(form.locator("output")).to_contain_text("size.width: expected an integer, not a string")
