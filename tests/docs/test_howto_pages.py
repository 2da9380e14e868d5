"""Runs the examples of `docs/how-to`. `tests/long/test_recipes.py` runs those of the recipes."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest
from support.pages import assert_comments_show, blocks, python
from support.paths import ROOT

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

# The claims of a section that its examples don't show. A key is part of a heading.
FURTHER_CHECKS = {
    "update many": """
paid = db.get(Invoice, 21)
paid.pay()
assert not paid.mark_overdue(date(2031, 1, 1))
""",
    "timed-out": """
from concoord.testing import LocalObjects

objects = LocalObjects(Wallet)
local = objects.get(Wallet, "bob")

class FirstReplyIsLost:
    errors = [CallTimeoutError()]

    def deposit(self, *arguments):
        result = local.deposit(*arguments)
        if self.errors:
            raise self.errors.pop()
        return result

time.sleep = lambda seconds: None
assert deposit(FirstReplyIsLost(), 5, "key") == local.balance == 5
objects.advance(hours=24)
assert local.deposit(5, "key") == 10
""",
    "expire": """
valid = db.get(Invitation, "valid", email="bob@example.org")
assert valid.accept() == "bob@example.org"
assert not concoord.exists(valid)
""",
    "brought back": """
from concoord.testing import LocalObjects

objects = LocalObjects(Note)
for name in "deleted", "restored":
    objects.get(Note, name, owner="ada", title=name).delete()
objects.advance(days=29)
objects.get(Note, "restored").restore()
assert objects.count(Note) == 2
objects.advance(days=1)
assert objects.names(Note) == ["restored"]
""",
    "many-to-many": """
from concoord.exception import BrokenReferenceError

for pair in ("nobody", "math"), ("ada", "nothing"):
    try:
        enrol(*pair)
    except BrokenReferenceError:
        continue
    raise AssertionError(pair)
assert db.count(Student) == 2
assert not list(db.find(Course, concoord.any_of([]), fields=["title"]))
""",
    "substring": r"""
assert db.count(Product.by_ending, prefix="pot") == 3
db.get(Product, "p1").rename("\U0001f375" * 100)
assert (search("pot"), search("\U0001f375")) == (["p2"], ["p1"])
""",
}

DJANGO_REQUESTS_AND_JOB = """
import tasks
from django.contrib.auth.models import User
from django.core import mail
from django.test import Client
from django.test.utils import setup_test_environment
from mysite import store

setup_test_environment()  # keeps the mail in memory
assert Client().get("/products/tea").json() == {"left": 3}
assert Client().post("/products/tea").json() == {"left": 2}
assert Client().get("/products/rum").status_code == 404

user = User.objects.create_user("ada", "ada@example.org")
handle = store.db().jobs("mail").start("welcome", [user.pk])
with tasks.jobs.worker():
    handle.result(60)
assert [message.to for message in mail.outbox] == [["ada@example.org"]]
"""

# What the tables' expressions return, in their order. A search stands for the names of its rows.
RESULTS_OF_TABLES = """
assert results == [
    book, True, ada, {"author": "ada", "title": "Tea", "year": 2020, "sold": 0},
    ["b1"], ["b1"], ada, ["b1"], ["b1"], ["b1"], ["b1"], ["b1"], [], ["b1"],
    1, [2020], [(2020, 1)],
    True, db.get(Author, "eve"), None, None, True,
], results
"""


def save_files(examples: list[str]) -> list[str]:
    """Append each example that begins with a file's name to that file. Return the others."""
    others = []
    for example in examples:
        if name := re.match(r"# (\S+\.py)", example):
            with open(name[1], "a") as file:
                file.write(example)
        else:
            others.append(example)
    return others


def tasks() -> dict[str, list[str]]:
    """Return the examples of each section that stands alone, by its heading."""
    sections = {}
    for page in "changes", "searches", "files":
        for section in (ROOT / f"docs/how-to/{page}.md").read_text().split("\n## ")[1:]:
            heading = section.partition("\n")[0]
            sections[heading] = re.findall(r"```python\n(.*?)```", section, re.DOTALL)
    assert all(any(words in heading for heading in sections) for words in FURTHER_CHECKS)
    return sections


@pytest.mark.parametrize(("heading", "examples"), tasks().items(), ids=list(tasks()))
def test_task_prints_what_its_comments_say(heading: str, examples: list[str]) -> None:
    program = save_files(examples)
    checks = [check for words, check in FURTHER_CHECKS.items() if words in heading]
    assert program
    assert_comments_show(program, python("-c", "\n".join(program + checks)))


def test_django_project_serves_requests_runs_a_job_and_passes_its_tests() -> None:
    page = "docs/how-to/django.md"
    python("-m", "django", "startproject", "mysite", ".")
    assert save_files(blocks(page, "python")) == []
    create, _, test = (
        shlex.split(line)[2:] for line in "".join(blocks(page, "console")).splitlines()
    )
    python("manage.py", "migrate")
    python(*test)
    assert not Path("data").exists()
    python(*create)
    python("-c", DJANGO_REQUESTS_AND_JOB)


def test_equivalents_of_orm_queries_return_the_expected_results() -> None:
    page = "docs/how-to/from-django.md"
    text = (ROOT / page).read_text().partition("## Read")[2]
    program = [*save_files(blocks(page, "python")), "results = []"]
    for expression in re.findall(r"\| `((?:db|concoord|book)\.[^`]*\))` \|$", text, re.MULTILINE):
        is_search = expression.startswith("db.find")
        result = f"[row.name for row in {expression}]" if is_search else expression
        program.append(f"results.append({result})")
    python("-c", "\n".join([*program, RESULTS_OF_TABLES]))


def test_list_of_questions_links_to_each_task_and_recipe() -> None:
    questions = (ROOT / "docs/how-to/README.md").read_text()
    for page in [*ROOT.glob("docs/how-to/[a-z]*.md"), *ROOT.glob("docs/recipes/[a-z]*.md")]:
        assert re.search(rf"[(/]{page.name}[)#]", questions), page
