"""Runs the examples of the guides to timers, jobs, events and locks.

`tests/long/test_recipes.py` runs those of the recipes.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.pages import assert_comments_show, blocks, run_program
from support.waiting import until

from concoord.exception import FatalJobError
from concoord.proxy.jobs import Job, Jobs
from concoord.testing import LocalJobs

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

MAIN = 'if __name__ == "__main__":'

OPEN_SEAT = """
import time
import concoord
from seats import Seat

seat = concoord.open("./data", Seat).get(Seat, "7A")
"""

SOLD_AND_REMOVED_SEATS = """
sold, removed = objects.get(Seat, "sold"), objects.get(Seat, "removed")
sold.reserve()
sold.confirm()
removed.reserve()
concoord.remove(removed)
objects.advance(days=3)
assert sold.status == "sold"
assert "removed" not in objects.names(Seat)
"""

TESTS_OF_TASKS = """
from billing import deliver, expense, jobs
from concoord.testing import LocalJobs

def test_expense_is_not_approved_after_two_days():
    with LocalJobs(jobs) as local:
        handle = expense.start(1)
        local.advance(days=2)
        assert handle.result() == "not approved"

def test_order_is_refunded_once(capsys):
    with LocalJobs(jobs) as local:
        handle = deliver.start("tea")
        for _ in range(10):
            local.advance(hours=1)
        assert handle.status() == "dead"
    assert capsys.readouterr().out == "refunding tea\\n"
"""


def examples_of(guide: str) -> list[str]:
    return blocks(f"docs/guide/{guide}.md", "python")


def commands_of(guide: str) -> list[str]:
    text = "".join(blocks(f"docs/guide/{guide}.md", "console"))
    return re.findall(r"^\$ (.*)", text, re.MULTILINE)


def run_examples(*examples: str) -> None:
    assert_comments_show(list(examples), run_program(*examples))


def shell(command: str) -> str:
    return subprocess.check_output(command, shell=True, text=True)


def save_billing() -> list[str]:
    """Write `billing.py` with all tasks of the guide to jobs, and return the other examples."""
    billing, *examples = examples_of("jobs")
    tasks = [it for it in examples if "@jobs.task" in it]
    # Without the pauses between the tries, the delivery fails at once.
    source = billing.replace(MAIN, "\n".join([*tasks, MAIN])).replace('backoff="1s"', "backoff=0")
    Path("billing.py").write_text(source)
    return [it for it in examples if it not in tasks]


def test_timers_of_the_guide_fire() -> None:
    pytest.importorskip("time_machine")
    seat, waiting, sale, testing = examples_of("timers")
    Path("seats.py").write_text(f"{seat}\n{sale}")
    run_examples(waiting, testing, SOLD_AND_REMOVED_SEATS)


@pytest.mark.long
def test_failed_timer_is_listed_and_retried() -> None:
    seat = examples_of("timers")[0]
    listing, upgrade, retry = commands_of("timers")
    Path("seats.py").write_text(f"{seat}        raise KeyError('a mistake')\n")
    run_program(OPEN_SEAT, "seat.reserve(0)")
    until(lambda: "a mistake" in shell(listing))
    Path("seats.py").write_text(seat)
    shell(upgrade)
    shell(retry)
    run_program(OPEN_SEAT, 'while seat.status != "free": time.sleep(0.05)')


@pytest.mark.long
def test_worker_runs_the_jobs_that_the_guide_starts() -> None:
    start, signal, export, orders, confirm, schedule, _ = save_billing()
    Path("orders.py").write_text(orders)
    _, deliver, dead, show, retry = commands_of("jobs")
    log = Path("worker.log")
    with (
        log.open("w") as output,
        subprocess.Popen([sys.executable, "-u", "billing.py"], stdout=output) as worker,
    ):
        try:
            assert run_program(start).strip() in re.findall(r'"(\w+)"', start.partition("  # ")[2])
            run_examples(signal, export)
            shell(deliver)
            until(lambda: "order-17" in shell(dead))
            assert "the carrier is down" in shell(show)
            shell(retry)
            run_program(confirm)
            until(lambda: "charging ada" in log.read_text())
            assert ":00:00+00:00" in run_program(schedule)
        finally:
            worker.terminate()
    assert worker.returncode == 0
    assert [log.read_text().count(it) for it in ("charging bob", "refunding tea")] == [1, 1]


@pytest.mark.long
def test_tasks_of_the_guide_pass_their_tests() -> None:
    Path("test_billing.py").write_text(save_billing()[-1])
    Path("test_tasks.py").write_text(TESTS_OF_TASKS)
    subprocess.run([sys.executable, "-m", "pytest"], check=True)


@pytest.mark.parametrize(
    ("raised", "attempts"),
    [("same", 1), ("from", 1), ("fatal", 1), ("in handler", 2), ("unrelated", 2)],
)
def test_job_is_dead_at_once_only_of_a_final_failure(raised: str, attempts: int) -> None:
    jobs, calls = Jobs("127.0.0.1:14000"), []

    def ship() -> None:
        calls.append("ship")
        raise ConnectionError

    @jobs.task(max_attempts=2, backoff=0)
    def task(job: Job) -> None:
        try:
            job.step("ship", ship)
        except ConnectionError as error:
            job.step("notify", lambda: None)
            if raised == "same":
                raise
            if raised == "in handler":
                raise ValueError  # noqa: B904 - the case under test
            if raised != "unrelated":
                raise (FatalJobError if raised == "fatal" else ValueError)("failed") from error
        raise ValueError

    with LocalJobs(jobs) as local:
        handle = task.start()
        local.run()
        shown = jobs.show(handle.id)
    assert shown is not None
    assert (shown["state"], shown["attempt"], len(calls)) == ("dead", attempts, 2)


@pytest.mark.long
def test_readers_of_events_print_what_their_comments_show() -> None:
    wallet, *examples = examples_of("events")
    Path("wallet.py").write_text(wallet)
    run_examples(*examples)


@pytest.mark.long
def test_examples_and_commands_of_locks_and_leases_run() -> None:
    *locks, editing, editor = examples_of("lock")
    run_examples(*locks)
    deploy, listing = commands_of("lock")
    assert shell(deploy) == "deploying\n"
    assert int(shell(deploy.replace("echo deploying", "printenv CONCOORD_TOKEN"))) > 0
    shell(listing)
    Path("editing.py").write_text(editing)
    run_examples(editor)
