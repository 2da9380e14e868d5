"""Opens the console in Chromium."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from typing import TYPE_CHECKING
from urllib.parse import urlencode

from playwright.sync_api import expect, sync_playwright

from support.dev import CONCOORD, Api
from support.needs import require
from support.tokens import key_client

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from playwright.sync_api import Browser, Locator, Page

expect.set_options(timeout=60_000)

PHONE_WIDTH = 360


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    require("chromium")
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=shutil.which("chromium")) as browser,
    ):
        yield browser


@contextlib.contextmanager
def tab_of(browser: Browser, url: str, **options: object) -> Iterator[Page]:
    """Yield a page that must raise no exception, violate no policy, and ask no other host."""
    size = {"width": 1280, "height": 800}
    with browser.new_context(viewport=size, base_url=url, **options) as context:
        context.set_default_timeout(60_000)
        errors, urls, messages = [], [], []
        context.on("weberror", lambda error: errors.append(error.error))
        context.on("request", lambda request: urls.append(request.url))
        context.on("console", lambda message: messages.append(message.text))
        yield context.new_page()
    errors += [it for it in urls if not it.startswith(url)]
    errors += [text for text in messages if "Failed to load resource" not in text]
    assert not errors, errors


@contextlib.contextmanager
def console(url: str, **options: object) -> Iterator[Page]:
    """Yield such a page in a new Chromium."""
    with chromium() as browser, tab_of(browser, url, **options) as page:
        yield page


def token(name: str, *rights: str) -> str:
    """Create a token with the default key."""
    return subprocess.check_output([*key_client(), name, *rights], text=True).strip()


@contextlib.contextmanager
def gateway(bootstrap: str) -> Iterator[Api]:
    """Start a gateway for a cluster with the default key. The token `ops` has all rights."""
    command = [*CONCOORD, "gateway", "-b", bootstrap, "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Api(process.stdout.readline().split()[-1], token("ops", "--admin", "*"))
        finally:
            process.kill()


@contextlib.contextmanager
def console_link(folder: Path) -> Iterator[str]:
    """Run `concoord console` for a folder, and yield the link that it prints."""
    command = [*CONCOORD, "console", "-b", str(folder), "--port=0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline().split()[-1]
        finally:
            process.terminate()


def object_address(class_name: str, name: str) -> str:
    return "/#/object?" + urlencode({"class": class_name, "name": name})


def panel(page: Page, title: str) -> Locator:
    return page.get_by_role("region", name=title, exact=True)


def rows(place: Page | Locator) -> Locator:
    return place.locator("tbody tr")


def check_phone(page: Page, height: int = 800) -> None:
    """Switch to a phone with dark colours. The page must fit its width."""
    page.emulate_media(color_scheme="dark")
    page.set_viewport_size({"width": PHONE_WIDTH, "height": height})
    expect(page.locator("body")).to_have_css("background-color", "rgb(18, 21, 27)")
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE_WIDTH


def form_of(page: Page, signature: str) -> Locator:
    """Open the form of a method."""
    details = panel(page, "Methods").locator("details").filter(has_text=signature)
    details.locator("summary").click()
    return details
