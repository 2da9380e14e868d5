"""Runs the examples of the guides to modelling, searches and transactions, and of `docs/how-to`."""

from __future__ import annotations

import importlib
import re
import shlex
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from support.dev import CONCOORD
from support.pages import assert_comments_show, blocks, python, run_program
from support.paths import ROOT
from support.servers import accepts, reserved_port
from support.waiting import until

from concoord.testing import LocalObjects

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

CHANGES = "docs/how-to/changes.md"

CHANGE_OF_A_COPY = """
try:
    ada.interests.append("milk")
except TypeError:
    pass
else:
    raise AssertionError
"""

LOST_REPLY = """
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
"""

CLOSED_ACCOUNTS = """
import concoord, pytest
from concoord.exception import DuplicateError
from concoord.testing import LocalObjects

class Account:
    by_email = INDEX

    def __init__(self, email):
        self.email, self.closed = email, None

    def close(self, time):
        self.closed = time

db = LocalObjects(Account)
db.get(Account, 1, email="eve@example.org").close(5)
db.get(Account, 2, email="eve@example.org")
with pytest.raises(DuplicateError):
    db.get(Account, 3, email="eve@example.org")
"""

# The claims of a section that its examples don't show. A key is part of a heading.
FURTHER_CHECKS = {
    "CSV": """
assert list(db.objects(Customer)) == ["c1", "c3"]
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


def test_guide_to_modelling_prints_what_it_shows() -> None:
    sales, *program = blocks("docs/guide/model.md", "python")
    Path("sales.py").write_text(sales)
    assert_comments_show(program, run_program(*program, CHANGE_OF_A_COPY))
    subprocess.run([*CONCOORD, "check", "sales"], check=True)


def test_guide_to_searches_prints_what_it_shows() -> None:
    shop, *program = blocks("docs/guide/search.md", "python")
    Path("shop.py").write_text(shop)
    assert_comments_show(program, run_program(*program))


@pytest.mark.long
def test_guide_to_transactions_prints_what_it_shows() -> None:
    bank, *program, wallets, repeating = blocks("docs/guide/transactions.md", "python")
    Path("bank.py").write_text(bank)
    Path("wallets.py").write_text(wallets)
    assert_comments_show(program, run_program(*program))
    assert_comments_show([repeating], run_program(repeating, LOST_REPLY))


def test_csv_loader_loads_each_row_or_reports_it() -> None:
    (loader,) = save_files(tasks()["How do I load a CSV file?"])
    saved = "\ufeffid,email\r\nzoë,z@x\r\nzoë,again@x\r\nc2,\r\nc3,a@x,more\r\n\r\nc4,Z@x\r\n"
    Path("customers.csv").write_bytes(f"{saved}{'n' * 1100},n@x\nc5,b@x".encode())
    check = "assert [row.key for row in db.find(Customer.by_email)] == [('b@x',), ('z@x',)]"
    assert re.findall(r"^line (\d)", run_program(loader, check), re.MULTILINE) == [*"34578"]


def test_csv_loader_loads_nothing_of_an_invalid_file(monkeypatch: pytest.MonkeyPatch) -> None:
    (loader,) = save_files(tasks()["How do I load a CSV file?"])
    customer = importlib.import_module("customers").Customer
    db = LocalObjects(customer)
    monkeypatch.setattr("concoord.open", lambda *_: db)

    def load(content: bytes) -> None:
        Path("customers.csv").write_bytes(content)
        exec(loader, {})

    for row in 'c2,a@x,"Ada', 'c2,"a@x,Ada', "c2,a@x," + "n" * 140_000:
        with pytest.raises(SystemExit, match="the row after line 2 is invalid"):
            load(f"id,email,name\nc1,e@x,Eve\n{row}\nc3,b@x,Bob\n".encode())
    with pytest.raises(UnicodeDecodeError):
        load(b"id,email\nc2,\xe9@x\n")
    with pytest.raises(KeyError, match="id"):
        load(b"number,email\nc2,a@x\n")
    assert db.count(customer) == 0


@pytest.mark.long
def test_unique_index_with_keep_none_frees_the_address_of_a_closed_account() -> None:
    (index,) = re.findall(r"`(concoord.Index\(.*keep_none.*?\))`", (ROOT / CHANGES).read_text())
    run_program(CLOSED_ACCOUNTS.replace("INDEX", index))


@pytest.mark.long_after(2)
@pytest.mark.parametrize(("heading", "examples"), tasks().items(), ids=list(tasks()))
def test_task_prints_what_its_comments_say(heading: str, examples: list[str]) -> None:
    Path("customers.csv").write_text(*blocks(CHANGES, "csv"))
    program = save_files(examples)
    checks = [check for words, check in FURTHER_CHECKS.items() if words in heading]
    assert program
    assert_comments_show(program, python("-c", "\n".join(program + checks)))


@pytest.mark.long
def test_django_project_serves_requests_runs_a_job_and_passes_its_tests() -> None:
    page = "docs/how-to/django.md"
    python("-m", "django", "startproject", "mysite", ".")
    assert save_files(blocks(page, "python")) == []
    create, server, test = (
        shlex.split(line)[2:] for line in "".join(blocks(page, "console")).splitlines()
    )
    python("manage.py", "migrate")
    python(*test)
    assert not Path("data").exists()
    python(*create)
    with reserved_port() as port:
        words = [sys.executable, *server, f"127.0.0.1:{port}", "--noreload"]
        with subprocess.Popen(words) as process:
            try:
                until(lambda: accepts(port))
                url = f"http://127.0.0.1:{port}/products/tea"
                assert httpx.get(url, timeout=60, trust_env=False).text == '{"left": 3}'
            finally:
                process.terminate()
    python("-c", DJANGO_REQUESTS_AND_JOB)


@pytest.mark.long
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
