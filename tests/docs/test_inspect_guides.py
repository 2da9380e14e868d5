"""Runs the guide to exploring and correcting data, and the examples of the export format."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest
from support.needs import require
from support.pages import assert_comments_show, blocks, run_program
from support.paths import ROOT

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

EXPLORE = "docs/guide/explore.md"
EXPORT = "docs/reference/export.md"

LOGIN = """
import concoord

@concoord.recorded
class Login:
    def rename(self, name):
        self.name = name

    @concoord.unrecorded
    def set_password(self, password):
        self.password = password
"""

BANK = """
class Account:
    def __init__(self, balance):
        self.balance = balance
"""


def shell(command: str) -> str:
    return subprocess.check_output(["bash", "-e", "-o", "pipefail", "-c", command], text=True)


def commands_with_output(block: str) -> list[tuple[str, str]]:
    return re.findall(r"(?m)^\$ (.*)\n((?:[^$].*\n)*)", block)


def calls_in(history: str) -> list[list[str]]:
    """Return the last two columns of the records, which are the same in each run."""
    return [re.split(r"  +", line)[-2:] for line in history.splitlines() if line[0].isdigit()]


@pytest.mark.long
def test_guide_to_exploring_runs_from_its_top() -> None:
    billing, *examples = blocks(EXPLORE, "python")
    Path("billing.py").write_text(billing)

    # One program runs the examples and the commands, in the order of the page.
    program = ["import subprocess"]
    shown = []
    page = (ROOT / EXPLORE).read_text()
    for language, block in re.findall(r"(?s)```(python|console)\n(.*?)```", page)[1:]:
        if language == "python":
            program.append(block)
            continue
        for command, output in commands_with_output(block):
            line = f"{command} > {len(shown)}.txt"
            program.append(f"subprocess.run({line!r}, shell=True, check=True)")
            shown.append(output)
    assert_comments_show(examples, run_program(*program))

    *printed, history = (Path(f"{number}.txt").read_text() for number in range(len(shown)))
    assert printed == shown[:-1]
    assert calls_in(history) == calls_in(shown[-1]) != []
    assert len(Path("invoices.csv").read_text().splitlines()) == 4


def test_history_omits_the_password_of_an_unrecorded_method() -> None:
    Path("login.py").write_text(LOGIN)
    run_program(
        "import concoord, login",
        'ada = concoord.open("./data", login.Login).get(login.Login, "ada")',
        'ada.rename("Lovelace"), ada.set_password("sesame")',
    )
    history = shell("concoord objects history Login -b ./data")
    assert "Lovelace" in history
    assert "set_password" in history
    assert "sesame" not in history


def test_export_has_the_lines_that_its_page_shows() -> None:
    require("jq")
    Path("bank.py").write_text(BANK)
    run_program(
        "import bank, concoord, concoord.proxy",
        'db = concoord.open("./data", bank.Account)',
        'db.get(concoord.proxy.Map, "settings").put("theme", "dark")',
        'db.get(bank.Account, "ann", balance=70)',
    )
    (console,) = blocks(EXPORT, "console")
    for command, output in commands_with_output(console):
        assert shell(command) == output

    (example,) = blocks(EXPORT, "json")
    shown_start, *shown = map(json.loads, example.splitlines())
    start, *lines = map(json.loads, Path("all.jsonl").read_text().splitlines())
    assert start.keys() == shown_start.keys()
    assert lines == shown
