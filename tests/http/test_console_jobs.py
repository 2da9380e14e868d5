"""The pages of the console for jobs, in Chromium."""

from __future__ import annotations

import contextlib
import re
import time
from typing import TYPE_CHECKING

import pytest
from playwright.sync_api import expect
from support.browser import check_phone, console, gateway, panel, rows, token

from concoord.proxy.jobs import Jobs

if TYPE_CHECKING:
    from support.cluster import Cluster


@pytest.mark.long
def test_jobs_are_listed_by_state_have_a_time_line_and_can_be_retried_and_cancelled(
    cluster: Cluster,
) -> None:
    cluster.start("concoord.object.jobs.Jobs")
    jobs = Jobs(cluster.bootstrap, name="billing")
    refusals = ["<b>mail</b> is down\u202e"]

    def send() -> None:
        if refusals:
            raise ConnectionError(refusals.pop())

    @jobs.task(name="invoice", max_attempts=1)
    def invoice(job, customer: str) -> str:
        receipt = job.step("charge", lambda: time.sleep(0.05) or f"receipt for {customer}")
        job.sleep("grace", 0.5)
        job.step("mail", send)
        return receipt

    with (
        contextlib.closing(jobs),
        gateway(cluster.bootstrap) as api,
        console(api.url) as page,
        jobs.worker(),
    ):
        handle = invoice.start("bob", id="invoice-17")
        for number in range(26):
            invoice.start("eve", id=f"later-{number}", delay=3 * 86_400)
        page.goto(f"/#token={api.token}")
        page.locator("#pages").get_by_role("link", name="Jobs").click()
        jobs.start("bill", id="misspelt")
        expect(rows(page)).to_contain_text("no worker for bill")
        page.get_by_role("link", name="billing").click()
        page.get_by_role("link", name="ready 1").click()
        expect(rows(page)).to_contain_text("no worker has this task")

        page.get_by_role("link", name="sleeping 26").click()
        expect(rows(page)).to_have_count(25)
        page.get_by_role("link", name="Next").click()
        expect(rows(page)).to_have_text([re.compile("sleeping.*wakes in 3 days")])
        page.once("dialog", lambda dialog: dialog.accept())
        page.get_by_role("button", name="Cancel later-").click()
        expect(page.get_by_role("link", name="cancelled 1")).to_be_visible()

        page.get_by_role("link", name="dead 1").click()
        page.get_by_role("link", name="invoice-17").click()
        timeline = panel(page, "Time line")
        texts = [
            "Attempt 1.*suspended on ",
            "charge.*→ 'receipt for bob'",
            "sleep grace",
            r"Attempt 1 resumed.*failed on .*ConnectionError: <b>mail</b> is down\\u202e",
            "failure mail.*ConnectionError",
        ]
        expect(rows(timeline)).to_have_text([re.compile(text) for text in texts])
        charge, grace = (timeline.locator(".bar").nth(at).bounding_box() for at in (1, 2))
        assert charge["width"] > 3
        assert charge["x"] + charge["width"] <= grace["x"] + 1
        address = page.url

        page.get_by_role("button", name="Retry").click()
        assert handle.result(timeout=20) == "receipt for bob"
        expect(rows(timeline).nth(4)).to_contain_text(re.compile("Attempt 2.*done"))
        expect(rows(timeline).last).to_contain_text("mail")
        check_phone(page)

        page.goto("/#token=" + token("operator", "--admin", "*"))
        page.goto("/#/history")
        expect(page.locator("#page")).to_contain_text("retry")
        expect(rows(page).filter(has_text="begin")).to_have_count(0)
        page.get_by_role("button", name="Show inner calls of jobs").click()
        expect(rows(page).filter(has_text="begin").first).to_be_visible()

        # A token that may only read gets the page, but not the action.
        page.goto("/#token=" + token("viewer", "--read", "Jobs/billing"))
        page.goto(address.replace("invoice-17", "later-25"))
        page.once("dialog", lambda dialog: dialog.accept())
        page.get_by_role("button", name="Cancel").click()
        expect(page.locator("#page")).to_contain_text("This needs a token with --call")
        page.goto(address.replace("invoice-17", "unknown"))
        expect(page.locator("#page")).to_contain_text("no job with this id")
