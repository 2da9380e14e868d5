"""Runs the demo, and the examples of the READMEs, the installation and the cheat sheet.

`tests/cli/test_dev.py` runs the tutorial, and `test_first_pages.py` the guides that follow it.
"""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from support.dev import Dev
from support.pages import ADDRESSES, assert_comments_show, blocks, python, run_program
from support.paths import CONCOORD, ROOT
from support.waiting import until

pytestmark = [pytest.mark.pages, pytest.mark.usefixtures("empty_folder")]


@pytest.mark.cluster
def test_script_of_the_readme_keeps_its_data() -> None:
    Path("savings.py").write_text(blocks("README.md", "python")[0])
    assert [python("savings.py") for _ in range(2)] == ["100\n", "200\n"]


def test_readme_prints_what_it_shows_on_three_replicas(tmp_path: Path) -> None:
    script, changed_line, opening, *calls, search = blocks("README.md", "python")
    assert changed_line in opening
    index = re.search(r"`(by_balance = .*?)`", (ROOT / "README.md").read_text())[1]
    Path("savings.py").write_text(script)
    with Dev(tmp_path, "savings") as dev:
        opening = ADDRESSES.sub(dev.bootstrap, opening)
        assert_comments_show([opening, *calls], run_program(opening, *calls))
        Path("savings.py").write_text(script.replace("Account:\n", f"Account:\n    {index}\n"))
        until(lambda: "now run the new version" in dev.log())
        assert_comments_show([search], python("-c", opening.partition("print")[0] + search))


@pytest.mark.cluster
@pytest.mark.default_ports
def test_demo_prints_the_lines_of_the_readme() -> None:
    (shown,) = blocks("README.md", "text")
    pattern = re.sub(r"\d{3,}(?=\\ )", r"\\d+", re.escape(shown))  # Only the process id varies.
    assert re.search(pattern, python(ROOT / "scripts/lib/demo.py"))


@pytest.mark.cluster
def test_program_of_the_examples_calls_the_bank() -> None:
    examples = blocks("examples/README.md", "python")
    assert_comments_show(examples, run_program(*examples))


def run_commands(block: str) -> list[str]:
    """Run each line of a block of commands. Return their outputs."""
    programs = {"concoord": CONCOORD, "python": [sys.executable]}
    lines = [shlex.split(line)[1:] for line in block.splitlines()]
    return [subprocess.check_output([*programs[it[0]], *it[1:]], text=True) for it in lines]


@pytest.mark.cluster
def test_check_of_the_installation_prints_the_version_and_zero() -> None:
    version, count = run_commands(blocks("docs/install.md", "console")[-1])
    assert (version.split()[0], count) == ("concoord", "0\n")


def test_commands_that_build_name_what_exists() -> None:
    """They take minutes. `tests/long/installed` installs the package, and runs a script with it."""
    text = "".join(blocks("README.md", "console") + blocks("docs/install.md", "console"))
    targets = re.findall(r"(?m)^([\w-]+):", (ROOT / "Makefile").read_text())
    assert set() < set(re.findall(r"\$ make (\S+)", text)) <= set(targets)
    (package,) = re.findall(r"\$ (scripts/package \w+)", text)
    assert f"`{package}` builds" in (ROOT / "scripts/package").read_text()
    name = re.search(r'(?m)^name = "(.*)"', (ROOT / "pyproject.toml").read_text())[1]
    assert f"pip install {name.replace('-', '_')}-*.whl" in text


def test_page_on_installation_lists_each_extra() -> None:
    extras = (ROOT / "pyproject.toml").read_text().partition("optional-dependencies]\n")[2]
    declared = re.findall(r"(?m)^(\w+) = ", extras.partition("\n\n")[0])
    listed = re.findall(r"(?m)^\| `(\w+)` ", (ROOT / "docs/install.md").read_text())
    assert sorted(listed) == sorted(declared)


@pytest.mark.cluster
def test_code_and_commands_of_the_cheat_sheet_work() -> None:
    bank, *examples = blocks("docs/cheat-sheet.md", "python")
    Path("bank.py").write_text(bank)
    assert_comments_show(examples, run_program(*examples))
    outputs = run_commands(*blocks("docs/cheat-sheet.md", "console"))
    names, state, history, balance, queues, *_ = outputs
    assert ("ada" in names, "ada@example.org" in state, balance) == (True, True, "77\n")
    assert ("transfer(…)" in history, "mail" in queues) == (True, True)
    assert "ada@example.org" in Path("objects.jsonl").read_text()
    restored = examples[0].replace("./data", "./monday")
    assert run_program(restored, 'print(db.get(Account, "ada").balance)') == "77\n"
