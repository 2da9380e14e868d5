"""Runs the demo, and the examples of the READMEs, the installation and the upgrade of ConCoord.

`tests/cli/test_dev.py` runs the tutorial, and `test_tutorial.py` the commands of the original.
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

pytestmark = [pytest.mark.pages, pytest.mark.usefixtures("empty_folder")]


@pytest.mark.cluster
def test_script_of_the_readme_keeps_its_data() -> None:
    Path("savings.py").write_text(blocks("README.md", "python")[0])
    assert [python("savings.py") for _ in range(2)] == ["100\n", "200\n"]


def test_readme_prints_what_it_shows_on_three_replicas(tmp_path: Path) -> None:
    script, calls = blocks("README.md", "python")
    Path("savings.py").write_text(script)
    with Dev(tmp_path, "savings") as dev:
        assert_comments_show([calls], run_program(ADDRESSES.sub(dev.bootstrap, calls)))


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.default_ports
def test_demo_continues_after_it_kills_the_leader() -> None:
    call = r">>> alice\.add\(100\)\n"
    pattern = rf"{call}100\n\$ kill -9 \d+ .*\n{call}200\n"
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


@pytest.mark.long
@pytest.mark.cluster
def test_backup_from_before_an_upgrade_takes_a_folder_back() -> None:
    upgrade, go_back, _ = blocks("docs/guide/releases.md", "console")
    Path("savings.py").write_text(blocks("README.md", "python")[0])
    python("savings.py")
    run_commands(upgrade.partition("$ pip")[0])
    assert python("savings.py") == "200\n"
    run_commands(go_back)
    assert python("savings.py") == "200\n"


def test_keys_of_route_53_are_stored_and_its_option_is_known(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    lines = blocks("docs/guide/original.md", "console")[-1].splitlines()
    identifier, key, replica = ([*CONCOORD, *shlex.split(it, comments=True)[2:]] for it in lines)
    subprocess.run(identifier, check=True)
    subprocess.run(key, input=b"made-up\n", check=True)
    stored = Path("concoord/CONFIG").read_text().split()
    assert sorted(stored) == ["AWS_ACCESS_KEY_ID=ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY=made-up"]
    # This replica would write to Amazon. The parser refuses an unknown option before `--help`.
    assert b"Usage:" in subprocess.check_output([*replica, "--help"])
    refused = subprocess.run([*replica, "--unknown", "--help"], capture_output=True, check=False)
    assert b"--unknown" in refused.stderr
