"""Checks that concern all pages. The files `test_*_guides.py` run the examples of each part."""

import ast
import textwrap
from pathlib import Path

import pytest
from support.pages import blocks, run
from support.paths import ROOT

from concoord.testing import COUNTER

pytestmark = pytest.mark.pages


def test_examples_of_the_crates_readme_print_what_it_shows(tmp_path: Path) -> None:
    run(blocks("crates/README.md", "pycon"), COUNTER, tmp_path / "example.txt", "-m", "doctest")


def test_all_examples_compile_and_their_imports_exist() -> None:
    """Check also the fragments that are no complete programs."""
    for page in (ROOT / "docs").rglob("*.md"):
        for example in blocks(page, "python"):
            for node in ast.walk(ast.parse(textwrap.dedent(example), page)):
                if isinstance(node, ast.ImportFrom) and node.module.startswith("concoord"):
                    exec(ast.unparse(node), {})
