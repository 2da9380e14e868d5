"""Reads the documentation, so that tests run what it shows."""

import re
import subprocess
import sys
from pathlib import Path

from concoord.testing import Cluster
from support.paths import ROOT

ADDRESSES = re.compile(r'(127\.0\.0\.1|10\.0\.0\.1|concoord):140[^"?]*')
"""The replicas in an example, without the options that follow them."""


def blocks(page: str, language: str) -> list[str]:
    """Return the code blocks of a page."""
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)


def run(examples: list[str], hosted: str | list[type], file: Path, *options: str) -> str:
    """Run examples as one program, with the address of a new replica. Return its output."""
    assert examples
    with Cluster(1, hosted) as cluster:
        file.write_text(ADDRESSES.sub(cluster.address, "\n".join(examples)))
        return subprocess.check_output([sys.executable, *options, file], text=True)


def assert_comments_show(examples: list[str], output: str) -> None:
    """Check that each `print(…)  # text` of the examples has printed that text."""
    lines = output.splitlines()
    for comment in re.findall(r"print\(.*\)  # (.*)", "".join(examples)):
        # An explanation may follow the output.
        assert any(f"{comment},".startswith(f"{line},") for line in lines), (comment, lines)
