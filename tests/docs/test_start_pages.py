"""Runs the examples of the README, the demo, the concepts, the cheat sheet and `examples/README.md`.

`tests/cli/test_dev.py` runs the tutorial, and `test_first_pages.py` the guides that follow it.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.dev import Dev
from support.pages import ADDRESSES, assert_comments_show, blocks, run
from support.paths import CONCOORD, ROOT
from support.waiting import until

pytestmark = pytest.mark.pages


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def python(*arguments: str | Path) -> str:
    return subprocess.check_output([sys.executable, "-B", *arguments], text=True)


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
        assert_comments_show([opening, *calls], python("-c", "".join([opening, *calls])))
        Path("savings.py").write_text(script.replace("Account:\n", f"Account:\n    {index}\n"))
        until(lambda: "now run the new version" in dev.log())
        assert_comments_show([search], python("-c", opening.partition("print")[0] + search))


@pytest.mark.cluster
@pytest.mark.default_ports
def test_demo_prints_the_lines_of_the_readme() -> None:
    (shown,) = blocks("README.md", "text")
    pattern = re.sub(r"\d{3,}(?=\\ )", r"\\d+", re.escape(shown))  # Only the process id varies.
    assert re.search(pattern, python(ROOT / "scripts/lib/demo.py"))


def test_program_of_the_examples_calls_the_bank(tmp_path: Path) -> None:
    examples = blocks("examples/README.md", "python")
    output = run(examples, "concoord.object.bank.Bank", tmp_path / "example.py")
    assert_comments_show(examples, output)
