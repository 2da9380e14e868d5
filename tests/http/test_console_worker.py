"""The page of the console about the worker, in Chromium."""

import time

from playwright.sync_api import expect
from support.browser import check_phone, console, panel


def test_page_shows_methods_failed_timers_and_the_hanging_call(office):
    office.open("--apply-timeout=1h", "--archive=<b>past")
    api = office.api()
    office.report("night").plan(time.time(), ["raise"])
    with console(api.url) as page:
        page.goto(f"/#token={api.token}")
        page.locator("#pages").get_by_role("link", name="Worker").click()
        expect(panel(page, "Methods")).to_contain_text("Report.plan")
        expect(panel(page, "Failed timers")).to_contain_text("ValueError: <b>no paper</b>")
        expect(panel(page, "Archive")).to_contain_text("<b>past")
        expect(panel(page, "Archive")).to_contain_text("Age of the oldest change")
        office.threads.submit(office.report("<i>march").render, "hang")
        expect(panel(page, "Now")).to_contain_text("<i>march")
        office.ask("calls", "block", "Report.render")
        expect(panel(page, "Blocks and short limits")).to_contain_text("until it is unblocked")
        check_phone(page)
