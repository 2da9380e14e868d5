"""Reads the documentation, so that tests run what it shows."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from concoord.testing import Cluster
from support.paths import ROOT

ADDRESSES = re.compile(r'(127\.0\.0\.1|10\.0\.0\.1|concoord):140[^"?]*')
"""The replicas in an example, without the options that follow them."""


def blocks(page: str, language: str) -> list[str]:
    """Return the code blocks of a page."""
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)


@pytest.fixture
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Act as a reader in a new folder, whose modules can be imported. `PATH` has `concoord`."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    # An edit may keep the size and the time of a file, by which Python checks its cache.
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    monkeypatch.setattr(sys, "dont_write_bytecode", True)


def python(*arguments: str | Path) -> str:
    """Run Python with these arguments, and return its output."""
    return subprocess.check_output([sys.executable, *arguments], text=True)


def run_program(*parts: str) -> str:
    """Run the parts as one program, and return its output."""
    return python("-c", "\n".join(parts))


def run(examples: list[str], hosted: str | list[type], file: Path, *options: str) -> str:
    """Run examples as one program, with the address of a new replica. Return its output."""
    assert examples
    with Cluster(1, hosted) as cluster:
        file.write_text(ADDRESSES.sub(cluster.address, "\n".join(examples)))
        return python(*options, file)


def assert_comments_show(examples: list[str], output: str) -> None:
    """Check that each `print(…)  # text` of the examples has printed that text, in order."""
    lines = iter(output.splitlines())
    for comment in re.findall(r"print\(.*\)  # (.*)", "".join(examples)):
        # An explanation may follow the output.
        assert any(f"{comment},".startswith(f"{line},") for line in lines), (comment, output)
