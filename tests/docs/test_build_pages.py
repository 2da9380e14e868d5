"""Runs the examples of the guides to building: folders, transactions, timers, jobs and so on.

The guides to HTTP, etcd and Rust are run beside the tests of those subjects.
`test_guide_commands.py` runs the commands that need servers.
"""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from support.dev import CONCOORD
from support.pages import assert_comments_show, blocks, run_program
from support.waiting import until

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

MAIN = 'if __name__ == "__main__":'

# The functions that the guide to jobs leaves to the reader, and tests of its tasks.
TESTS_OF_TASKS = """
import time
import pytest
from concoord.exception import JobFailedError
from concoord.proxy.jobs import Jobs
from concoord.testing import LocalJobs, LocalObjects
from orders import Order

calls = []

def book_seat(order):
    return "3C"

def book_too_late(job, order):
    calls.append("begun")
    while not job.lost:
        time.sleep(0.01)
    calls.append("booked")
    return "3C"

def cancel_any_seat(order):
    calls.append("cancel")

@pytest.fixture(autouse=True)
def no_calls():
    calls.clear()

def ship(order):
    calls.append("ship")
    raise ConnectionError

def refund(order):
    calls.append("refund")

def test_tasks_return_what_the_guide_says():
    with LocalJobs(jobs) as local:
        assert book.start("17").result() == "3C"
        assert resize_album.start(["a", "b"]).result() == ["small-a", "small-b"]
        unapproved, accepted, expired = expense.start(1), offer.start(), offer.start()
        accepted.signal("accept")
        local.advance(days=2)
        assert unapproved.result() == "not approved"
        assert (accepted.result(), expired.result()) == ("accepted", "expired")

def test_late_booking_is_cancelled_after_its_end():
    with LocalJobs(jobs):
        assert late_book.start("17").result() is None
    # On a slow machine, the time can be over before the step begins.
    assert calls in (["begun", "booked", "cancel"], ["cancel"])

def test_refunded_order_is_not_shipped_again():
    with LocalJobs(jobs) as local:
        handle = deliver.start("17")
        for _ in range(10):
            local.advance(hours=1)
        with pytest.raises(JobFailedError):
            handle.result()
    assert calls == [*["ship"] * 5, "refund"]

def test_method_starts_a_job(capsys):
    objects = LocalObjects(Order, Jobs)
    with LocalJobs(jobs, objects) as local:
        objects.get(Order, "17").confirm("bob")
        local.run()
    assert "charging bob" in capsys.readouterr().out
"""

# A job whose task the running worker does not know.
DEAD_JOB = """
import time
from billing import jobs
from concoord.exception import FatalJobError

@jobs.task
def hopeless(job):
    raise FatalJobError("no card")

handle = hopeless.start(id="no-card")
with jobs.worker():
    while handle.status() != "dead":
        time.sleep(0.05)
"""

OPEN_SEAT = """
import time
import concoord
from seats import Seat

seat = concoord.open("./data", Seat).get(Seat, "7A")
"""

MORE_TIMERS = """
from datetime import datetime, timezone
from seats import Allowance, Sale

objects = LocalObjects(Seat, Sale, Allowance, now=datetime(2030, 1, 1, tzinfo=timezone.utc))
sold, removed = objects.get(Seat, "sold"), objects.get(Seat, "removed")
sold.reserve()
sold.confirm()
removed.reserve()
concoord.remove(removed)
sale = objects.get(Sale, "winter", end=datetime(2030, 1, 2, tzinfo=timezone.utc))
allowance = objects.get(Allowance, "ada")
concoord.create(allowance)
assert sale.is_open
objects.advance(days=3)
assert (sold.status, sale.is_open, allowance.tickets) == ("sold", False, 4)
assert objects.names(Seat) == ["sold"]
"""


def examples_of(guide: str) -> list[str]:
    return blocks(f"docs/guide/{guide}.md", "python")


def run_examples(*examples: str) -> None:
    assert_comments_show(list(examples), run_program(*examples))


def commands_of(guide: str) -> list[list[str]]:
    text = "".join(blocks(f"docs/guide/{guide}.md", "console"))
    lines = re.findall(r"^\$ concoord (.*)", text, re.MULTILINE)
    return [[*CONCOORD, *shlex.split(it)] for it in lines]


def run_commands(guide: str) -> list[str]:
    """Run the `concoord` commands of a guide, and return their outputs."""
    return [subprocess.check_output(it, text=True) for it in commands_of(guide)]


@pytest.mark.parametrize(
    ("guide", "file"),
    [
        ("events", "wallet.py"),
        ("leases", "editing.py"),
        ("models", "people.py"),
        ("transactions", "bank.py"),
    ],
)
def test_examples_print_what_their_comments_show(guide: str, file: str) -> None:
    classes, *examples = examples_of(guide)
    Path(file).write_text(classes)
    run_examples(*examples)


def test_example_of_a_typed_map_runs() -> None:
    run_examples(*examples_of("types"))


def test_examples_and_commands_of_locks_run() -> None:
    run_examples(*examples_of("lock"))
    Path("deploy.sh").write_text('#!/bin/sh\necho "$CONCOORD_TOKEN"\n')
    Path("deploy.sh").chmod(0o755)
    token, _ = run_commands("lock")
    assert int(token) > 0


def test_timers_of_the_guide_fire() -> None:
    pytest.importorskip("time_machine")
    seat, waiting, sale, allowance, testing = examples_of("timers")
    Path("seats.py").write_text("\n".join([seat, sale, allowance]))
    run_examples(waiting, testing, MORE_TIMERS)


def test_failed_timer_is_listed_and_retried() -> None:
    seat = examples_of("timers")[0]
    listing, retry = commands_of("timers")
    Path("seats.py").write_text(f"{seat}        raise KeyError('a mistake')\n")
    run_program(OPEN_SEAT, "seat.reserve(0)")
    until(lambda: "a mistake" in subprocess.check_output(listing, text=True))
    Path("seats.py").write_text(seat)
    assert run_program(OPEN_SEAT, "print(seat.status)") == "reserved\n"
    subprocess.run(retry, check=True)
    run_program(OPEN_SEAT, 'while seat.status != "free": time.sleep(0.05)')


def test_worker_runs_the_jobs_that_the_guide_starts() -> None:
    billing, start, expense, signal, *_, export, start_export, _, _ = examples_of("jobs")
    Path("billing.py").write_text(billing.replace(MAIN, f"{expense}\n{export}\n{MAIN}"))
    with subprocess.Popen([sys.executable, "billing.py"]) as worker:
        try:
            output = run_program("from billing import expense, export", start, signal, start_export)
            assert_comments_show([signal], output)
            assert output.split()[0] in re.findall(r'"(\w+)"', start.partition("  # ")[2])
            run_program(DEAD_JOB)
            dead, _ = run_commands("jobs")
            assert "no-card" in dead
            assert "no-card" not in subprocess.check_output(commands_of("jobs")[0], text=True)
        finally:
            worker.terminate()
    assert worker.returncode == 0


def test_tasks_of_the_guide_pass_their_tests() -> None:
    billing, *examples, orders, test = examples_of("jobs")
    tasks = [it for it in examples if it.startswith("@jobs.task")]
    (book,) = (it for it in tasks if "def book" in it)
    late_book = book.replace("def book", "def late_book").replace('"10m"', "0.1")
    tasks.append(late_book.replace("book_seat", "book_too_late, job"))
    Path("billing.py").write_text(billing)
    Path("orders.py").write_text(orders)
    Path("test_billing.py").write_text(test)
    Path("test_tasks.py").write_text("\n".join(["from billing import *", *tasks, TESTS_OF_TASKS]))
    subprocess.run([sys.executable, "-m", "pytest"], check=True)


def test_tests_of_the_guide_to_testing_pass() -> None:
    local, failures, skipping = examples_of("test")
    Path("bank.py").write_text(examples_of("transactions")[0])
    Path("test_bank.py").write_text(local)
    Path("test_failures.py").write_text(failures)
    subprocess.run([sys.executable, "-m", "pytest"], check=True)
    run_program(skipping)


def test_examples_of_the_folder_guide_run() -> None:
    cart, opening = examples_of("folder")
    Path("shop.py").write_text(cart)
    assert [run_program(opening) for _ in range(2)] == ["1\n", "2\n"]


def test_examples_of_the_guide_to_exploring_run() -> None:
    billing, *examples = examples_of("explore")
    Path("billing.py").write_text(billing)
    run_examples(*examples)
    found, sums, _, edited = run_commands("explore")
    assert '"adam"' in found
    assert "3000" in sums
    assert "2027-02-01  2027-02-02" in edited
    assert len(Path("invoices.csv").read_text().splitlines()) == 4


def test_folder_follows_the_versions_of_the_upgrade_guide() -> None:
    first, program, migrating, cart = examples_of("upgrade")
    for source, total in (first, 2), (first.replace("+= 2", "+= 1"), 3), (migrating, 4):
        Path("hits.py").write_text(source)
        assert run_program(program) == f"{total}\n"

    opening = 'import concoord, shop; cart = concoord.open("./carts", shop).get(shop.Cart)'
    old_cart = cart.partition("    @concoord.migration")[0].replace("cents:", "price:")
    Path("shop.py").write_text(old_cart + "    def add(self, item): self.items.append(item)\n")
    run_program(opening, 'cart.add(shop.Item("tea", 4))')
    Path("shop.py").write_text(cart)
    assert run_program(opening, "print(cart.items[0].cents)") == "400\n"
