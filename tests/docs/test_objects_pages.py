"""Runs the examples of the references of jobs, built-in objects, `concoord check` and Tooz."""

from __future__ import annotations

import datetime
import subprocess
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest
from support.dev import CONCOORD
from support.pages import assert_comments_show, blocks, python, run

from concoord.exception import FatalJobError
from concoord.proxy.jobs import Job, Jobs
from concoord.testing import COUNTER, LocalJobs

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.pages, pytest.mark.usefixtures("empty_folder")]


@pytest.mark.cluster
@pytest.mark.parametrize("page", ["jobs", "locks", "data", "schedule", "rate-limiter"])
def test_examples_print_their_comments_in_order(tmp_path: Path, page: str) -> None:
    program = "\n".join(blocks(f"docs/reference/objects/{page}.md", "python"))
    file = tmp_path / "example.py"
    file.write_text(program)
    assert ")  # " in program
    assert_comments_show([program], python(file))


@pytest.mark.parametrize(
    ("raised", "attempts"),
    [("same", 1), ("from", 1), ("fatal", 1), ("in handler", 2), ("unrelated", 2)],
)
def test_job_is_dead_at_once_as_the_table_says(raised: str, attempts: int) -> None:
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


@pytest.mark.parametrize(("day", "state"), [(2, "done"), (3, "sleeping")])
def test_delivery_waits_on_a_sunday(day: int, state: str, capsys: pytest.CaptureFixture) -> None:
    examples = blocks("docs/reference/objects/jobs.md", "python")
    (example,) = (it for it in examples if "def deliver(" in it)
    jobs = Jobs("127.0.0.1:14000")
    # 3 January 2027 is a Sunday.
    date = SimpleNamespace(today=lambda: datetime.date(2027, 1, day))
    names = {"jobs": jobs, "datetime": SimpleNamespace(date=date)}
    exec(example, names)
    with LocalJobs(jobs) as local:
        handle = names["deliver"].start()
        local.run()
        assert handle.status() == state
        local.advance(days=1)
        assert handle.status() == "done"
    assert capsys.readouterr().out == "delivering\n"


def test_check_prints_what_its_page_shows(tmp_path: Path) -> None:
    page = "docs/reference/check.md"
    (tmp_path / "shop.py").write_text(blocks(page, "python")[0])
    command, _, shown = blocks(page, "console")[0].partition("\n")
    words = [*CONCOORD, *command.split()[2:]]
    ended = subprocess.run(words, check=False, stdout=subprocess.PIPE, text=True)
    assert (ended.returncode, ended.stdout) == (14, shown)


def test_tooz_example_holds_its_lock(tmp_path: Path) -> None:
    pytest.importorskip("tooz")
    examples = blocks("docs/reference/tooz.md", "python")
    assert run(examples, COUNTER, tmp_path / "example.py") == "one at a time\n"
