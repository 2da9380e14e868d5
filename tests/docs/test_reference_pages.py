"""Runs the examples of the reference for `open`, proxies, classes, values, indexes and edits.

An example whose first line is a comment such as `# shop.py` is a file. The other examples of a page
are one program. If a page shows a second version of a file, a second program begins there.
`tests/sql/test_sql_origins.py` runs the first examples of `sql.md`.
"""

from __future__ import annotations

import json
import re
import shlex
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.dev import CONCOORD
from support.pages import blocks, python, run, run_program

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

BLOG = """
import concoord

@concoord.atomic
class Blog:
    def add(self, post: Post):
        return post.tags

    def add_checked(self, post: Checked):
        return post.tags
"""

POSTING = """
import concoord, pydantic
from blog import Blog, Checked, Post

blog = concoord.open("./data", Blog).get(Blog)
print(blog.add(Post(tags="tea,jam")))
try:
    blog.add_checked(Checked(tags="tea,jam"))
except pydantic.ValidationError:
    print("refused")
"""


def programs(page: str) -> Iterator[str]:
    """Yield each program of a page, after saving the files that it needs."""
    examples: list[str] = []
    for example in blocks(f"docs/reference/{page}.md", "python"):
        if header := re.match(r"# (\w+\.py)\n", example):
            file = Path(header[1])
            if file.exists():
                yield "\n".join(examples)
                examples = []
            file.write_text(example)
        else:
            examples.append(example)
    yield "\n".join(examples)


def assert_output_is_in_comments(program: str, output: str) -> None:
    """Check that the program has printed exactly what its `print(…)  # text` lines show."""
    comments = re.findall(r"print\(.*\)  # (.*)", program)
    assert output.splitlines() == [comment.partition(", since ")[0] for comment in comments]


def check_examples(page: str) -> None:
    for program in programs(page):
        Path("example.py").write_text(program)
        assert_output_is_in_comments(program, python("example.py"))


@pytest.mark.parametrize(
    "page", ["determinism", "get", "indexes", "python", "state", "upgrades", "values", "waiting"]
)
def test_examples_print_what_their_comments_show(page: str) -> None:
    check_examples(page)


def test_examples_of_open_run_and_the_script_hosts_its_own_class() -> None:
    check_examples("open")
    assert python("visits.py") == "1\n"


def test_examples_of_classes_run_and_the_mixin_overrides_its_base() -> None:
    check_examples("classes")
    assert python("-c", "from savings import Savings; print(Savings().fee())") == "0\n"


def test_edit_command_prints_what_the_page_shows() -> None:
    check_examples("edit")
    (console,) = blocks("docs/reference/edit.md", "console")
    command, _, table = console.partition("\n")
    assert subprocess.check_output([*CONCOORD, *shlex.split(command)[2:]], text=True) == table


def test_examples_of_proxies_use_the_proxy_that_their_page_generates() -> None:
    (program,) = programs("proxies")
    (command,) = blocks("docs/reference/proxies.md", "console")
    subprocess.run([*CONCOORD, *command.split()[2:]], check=True)
    assert_output_is_in_comments(program, run([program], "bank.Account", Path("example.py")))


def example_with(page: str, words: str) -> str:
    (example,) = (it for it in blocks(f"docs/reference/{page}.md", "python") if words in it)
    return example


def test_search_finds_the_value_that_spoils_a_column_of_sql() -> None:
    billing, program = blocks("docs/reference/sql.md", "python")
    Path("billing.py").write_text(billing)
    filling = program.partition("query =")[0]
    mistake = 'db.get(Invoice, 3).issue(date(2027, 1, 9), Bill("bob", "7.50"))'
    (search,) = blocks("docs/reference/sql.md", "py")
    assert run_program(filling, mistake, search) == "['3']\n"


def test_validator_may_change_a_type_only_with_the_option_of_the_page() -> None:
    model = example_with("values", "revalidate_instances")
    checked = model.replace(', revalidate_instances="never"', "").replace("Post", "Checked")
    Path("blog.py").write_text(model + checked + BLOG)
    assert run_program(POSTING) == "['tea', 'jam']\nrefused\n"


def test_filter_turns_a_warning_into_an_exception() -> None:
    Path("broken.py").write_text("class Till:\n    def __concoord_removing__(self): raise KeyError")
    removal = """
import broken, concoord
till = concoord.open("./data", broken).get(broken.Till)
concoord.create(till)
try:
    concoord.remove(till, force=True)
except ConcoordWarning:
    print("raised")
"""
    assert run_program(example_with("python", "simplefilter"), removal) == "raised\n"


def test_user_of_a_desk_is_listed_as_its_holder() -> None:
    Path("desks.py").write_text(example_with("waiting", "# desks.py"))
    program = f"""
import concoord, desks, subprocess
with concoord.open("./data", desks.Desk) as db:
    db.get(desks.Desk, "window").sit_down()
    subprocess.run({[*map(str, CONCOORD), "locks", "--json", "-b", "./data"]}, check=True)
"""
    (desk,) = json.loads(run_program(program))
    assert (desk["name"], len(desk["holders"])) == ("window", 1)
