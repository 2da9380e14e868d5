"""Finds one object among many in the console. This test takes the pictures of the README.

| variable | meaning |
| --- | --- |
| `CONSOLE_OBJECTS` | the number of objects; 1,000,000 by default, and at least 1,000 |
| `CONSOLE_PROGRAM` | the program `concoord`, such as a release build; by default that of Python |
| `SCREENSHOTS` | the folder for the pictures, such as `docs/images` |
"""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import os
import re
import runpy
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from playwright.sync_api import expect
from support.browser import check_phone, console, panel, rows
from support.dev import CONCOORD, Dev
from support.paths import CLASSES

from concoord import aio

if TYPE_CHECKING:
    from collections.abc import Iterator

    from playwright.sync_api import Page

OBJECTS = int(os.environ.get("CONSOLE_OBJECTS", "1000000"))
PROGRAM = os.environ.get("CONSOLE_PROGRAM")
TASKS = 256

OWNERS = ["Ada Novak", "Bo Lindgren", "Chen Wei", "Dara Okafor", "Emil Roth", "Fay Ito", "Gil Sosa"]

# The start of each client program. It gets the addresses with its token, and an account.
PREAMBLE = """
import sys, time
from bank import Account, OverdrawnError
from concoord import proxy_for
from concoord.proxy.lock import Lock
account = proxy_for(Account)(sys.argv[1], name=sys.argv[2])
"""

STEADY_LOAD = """
with Lock(session=account.session, name="deploy"):
    while True:
        account.deposit(1)
        time.sleep(0.005)
"""


def name_of(number: int) -> str:
    return f"acct-{number:07}"


@contextlib.contextmanager
def client(dev: Dev, token: str, file: str, number: int, code: str) -> Iterator[subprocess.Popen]:
    """Run a program with its own token."""
    key = dev.folder / f"{token}.token"
    if not key.exists():
        dev.key("client", token, "--call", "*", "-o", str(key))
    (dev.folder / "tmp" / file).write_text(PREAMBLE + code)
    command = [sys.executable, f"tmp/{file}", f"{dev.bootstrap}?key={key}", name_of(number)]
    with subprocess.Popen(
        command, cwd=dev.folder, env={**os.environ, "PYTHONPATH": "."}
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def run(dev: Dev, token: str, file: str, number: int, code: str) -> None:
    with client(dev, token, file, number, code) as process:
        assert process.wait() == 0


def screenshot(page: Page, name: str) -> None:
    if folder := os.environ.get("SCREENSHOTS"):
        page.mouse.move(0, 0)
        page.screenshot(path=Path(folder) / f"{name}.png", animations="disabled")


async def fill(dev: Dev, account_class: type) -> None:
    accounts = aio.proxy_for(account_class)
    first = accounts(f"{dev.bootstrap}?key={dev.key_file}")
    numbers = iter(range(OBJECTS))

    async def open_accounts() -> None:
        for number in numbers:
            account = accounts(name=name_of(number), session=first)
            await account.open(OWNERS[number % len(OWNERS)], number * 7919 % 5000)

    await asyncio.gather(*(open_accounts() for _ in range(TASKS)))
    await first.close()


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_one_of_a_million_objects_is_found_and_its_page_tells_who_changed_it(
    tmp_path: Path,
) -> None:
    shutil.copy(CLASSES / "console" / "bank.py", tmp_path)
    program = [str(Path(PROGRAM).resolve())] if PROGRAM else CONCOORD
    with Dev(tmp_path, "bank.Account", "bank.Branch", program=program) as dev:
        started = time.monotonic()
        asyncio.run(fill(dev, runpy.run_path(tmp_path / "bank.py", run_name="bank")["Account"]))
        print(f"\n{OBJECTS:,} objects were created in {time.monotonic() - started:.0f} s")

        number = OBJECTS * 7 // 10 + 42
        name, balance = name_of(number), number * 7919 % 5000 + 250 - 900
        run(dev, "web", "shop.py", number, "account.note('card', {'brand': 'visa', 'last': 4242})")
        run(
            dev,
            "web",
            "shop.py",
            number + 3,
            f"account.deposit(250); account.transfer({name!r}, 250)",
        )
        overdraw = "try: account.withdraw(9000)\nexcept OverdrawnError: pass"
        run(dev, "web", "shop.py", number, overdraw)
        run(dev, "support", "helpdesk.py", number, "account.set_limit(1000, days=30)")
        before = datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=1)
        run(dev, "billing", "invoices.py", number, "account.withdraw(900)")
        after = datetime.datetime.now(datetime.UTC)

        with console(dev.url) as page:
            page.goto(f"/#token={dev.token}")
            panel(page, "Classes").get_by_role("link", name=f"Account {OBJECTS:,}").click()

            # Find it by the start of its name.
            started = time.monotonic()
            page.get_by_role("searchbox").fill(name[:-1])
            expect(rows(page)).to_have_count(10)
            print(f"The search took {time.monotonic() - started:.2f} s")
            expect(rows(page).last).to_contain_text("ago")
            expect(rows(page).nth(2)).to_contain_text(re.compile(f"{name}.*{balance}.*billing"))
            screenshot(page, "console-table")

            # Its page tells who, when, and to what.
            started = time.monotonic()
            page.get_by_role("link", name=name).click()
            last = page.locator(".lead")
            expect(last).to_contain_text("by billing invoices.py on ")
            expect(last).to_contain_text(f"withdraw(amount=900) → {balance}")
            when = last.locator("time").first.get_attribute("datetime").replace("Z", "+00:00")
            assert before <= datetime.datetime.fromisoformat(when) <= after
            expect(panel(page, "State")).to_contain_text(f"balance{balance}int")
            print(f"The page took {time.monotonic() - started:.2f} s")
            history = rows(panel(page, "History"))
            expect(history.nth(1)).to_contain_text(re.compile(r"support.*set_limit\(limit=1000"))
            expect(history.nth(3)).to_contain_text(f"in Account {name_of(number + 3)} transfer")
            expect(panel(page, "Timers")).to_contain_text("set_limit in 30 days")
            screenshot(page, "console-object")
            check_phone(page, height=900)
            screenshot(page, "console-phone")

            if "SCREENSHOTS" in os.environ:
                picture_of_the_overview(dev, page)


def picture_of_the_overview(dev: Dev, page: Page) -> None:
    page.emulate_media(color_scheme="light")
    page.set_viewport_size({"width": 1280, "height": 800})
    page.goto("/#/")
    held = panel(page, "Held objects")
    with client(dev, "ci", "release.py", 1, STEADY_LOAD):
        expect(held).to_contain_text("release.py")
        with client(dev, "ci", "hotfix.py", 2, STEADY_LOAD):
            expect(held).to_contain_text("hotfix.py")
            # The plots show a minute.
            page.wait_for_timeout(58_000)
            follower = next(it for it in dev.bootstrap.split(",")[::-1] if it != dev.leader())
            page.get_by_role("button", name=f"Pause {follower}").click()
            expect(page.locator("#members")).to_contain_text("new log entries")
            screenshot(page, "console")
