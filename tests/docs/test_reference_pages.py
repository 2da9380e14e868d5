"""Runs the examples of the reference for `open`, proxies, classes, values, indexes and edits.

An example whose first line is a comment such as `# shop.py` is a file. The other examples of a page
are one program. If a page shows a second version of a file, a second program begins there.
`tests/sql/test_sql_origins.py` runs the examples of `sql.md`.
"""

from __future__ import annotations

import re
import shlex
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.dev import CONCOORD
from support.pages import blocks, python, run

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]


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
