"""The console of `concoord dev` in Chromium: signing in, and the health of the cluster."""

from __future__ import annotations

import contextlib
import re
import signal
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest
from playwright.sync_api import expect
from support.browser import check_phone, console, gateway, object_address, panel, rows
from support.dev import Dev
from support.stopwatch import takes_less_than
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from playwright.sync_api import Locator, Page
    from support.cluster import Cluster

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
def program(file: Path, bootstrap: str) -> Iterator[None]:
    file.write_text(PROGRAM)
    with subprocess.Popen([sys.executable, file.name, bootstrap], cwd=file.parent) as process:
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
    expect(latest).to_contain_text(re.compile(r"Counter no nameincrement_and_get\(…\) returned"))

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
    expect(rows(panel(page, "Latest calls")).filter(has_text="add_and_get")).to_have_count(2)
    expect(card(page, leader)).to_contain_text("Up to date")


@pytest.mark.long
def test_console_shows_holder_waiter_load_and_lag(cluster: Cluster, tmp_path: Path) -> None:
    cluster.start("concoord.object.counter.Counter", 3)
    with (
        gateway(cluster.bootstrap) as api,
        console(api.url) as page,
        contextlib.ExitStack() as programs,
    ):
        page.goto(f"/#token={api.token}")
        lock = rows(panel(page, "Held objects"))
        programs.enter_context(program(tmp_path / "release.py", cluster.bootstrap))
        expect(lock).to_contain_text(re.compile(r"Lock deploy\s*held by release.py on "))
        programs.enter_context(program(tmp_path / "hotfix.py", cluster.bootstrap))
        expect(lock).to_contain_text("waiting: hotfix.py")
        expect(page.locator("#rate strong")).to_have_text(re.compile("^[1-9]"))
        expect(page.locator("#latency strong")).to_contain_text("median")

        page.goto(object_address("Lock", "deploy"))
        parties = panel(page, "Holders and waiters").locator("li")
        expect(parties).to_have_text(
            [re.compile("holder since .*release.py"), re.compile("waiter #1.*hotfix.py")]
        )

        # The pause lasts as long as a busy machine needs to log enough entries.
        page.goto("/#/")
        follower = next(it for it in (2, 1) if it != cluster.leader())
        its_card = card(page, cluster.addresses[follower])
        expect(its_card).to_contain_text("at log entry")
        cluster.replicas[follower].send_signal(signal.SIGSTOP)
        expect(its_card).to_contain_text(re.compile(r"[\d,]+ new log entries"), timeout=90_000)
        expect(its_card).to_contain_text("Down or paused")
        expect(its_card).not_to_contain_text("Lags")
        check_phone(page)


@pytest.mark.long
def test_outage_is_shown_within_two_seconds(cluster: Cluster) -> None:
    cluster.start("concoord.object.counter.Counter", 3)
    with gateway(cluster.bootstrap) as api, console(api.url) as page:
        page.goto(f"/#token={api.token}")
        expect(page.locator("#health")).to_have_text("Serving: 3 of 3 members ready")
        for number in range(3):
            cluster.kill(number)
        with takes_less_than(2):
            page.locator("#health").get_by_text("No cluster").wait_for()
        expect(page.locator("#members .state")).to_have_text(["Down or paused"] * 3)
        # The next answers are as quick. Otherwise they would hide the end of the outage.
        for _ in range(3):
            with takes_less_than(2):
                assert api.ask("GET", "status") == "503 unavailable"


def test_double_click_on_kill_raises_no_false_alarm(dev: Dev, page: Page) -> None:
    page.goto(f"/#token={dev.token}")
    expect(page.locator("#health")).to_have_text("Serving: 3 of 3 members ready")
    page.evaluate("""() => {
        const health = document.querySelector("#health");
        window.seen = [];
        new MutationObserver(() => seen.push(health.textContent))
            .observe(health, { subtree: true, childList: true, characterData: true });
    }""")
    kills = []
    page.on("request", lambda request: kills.append(request) if "/kill" in request.url else None)
    follower = next(it for it in dev.bootstrap.split(",")[::-1] if it != dev.leader())
    page.get_by_role("button", name=f"Kill {follower}").dblclick(delay=50)
    until(lambda: "has ended" in dev.log())
    page.wait_for_function("() => seen.some((text) => text.includes('2 of 3'))")
    assert len(kills) == 1
    assert "No cluster" not in page.evaluate("seen")
