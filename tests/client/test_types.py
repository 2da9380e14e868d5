"""Mypy and pyright find the mistakes that `typed_programs` marks, and nothing else."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.paths import CLASSES, ROOT

PROGRAMS = Path(__file__).with_name("typed_programs")


Reports = dict[tuple[str, int], dict[str, str]]
"""For each file and line: the codes of the errors, with their messages."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Collect all programs in one folder, so that each checker runs once."""
    folder = tmp_path_factory.mktemp("types")
    example = ROOT.glob("examples/service/*.py*")
    for file in [*PROGRAMS.glob("*.py"), *CLASSES.glob("generated/*proxy.py*"), *example]:
        shutil.copy(file, folder)
    # The stub of `Shapes` imports from this module, which has errors on purpose.
    shapes = (CLASSES / "shapes.py").read_text()
    (folder / "shapes.py").write_text(f"# mypy: ignore-errors\n{shapes}")
    made = run(folder, "concoord._tools.generate", "-o", "rooms.Room", "-o", "rooms.Door", "--aio")
    assert made.returncode == 0, made.stderr
    return folder


def run(folder: Path, *command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", *command], cwd=folder, capture_output=True, text=True, check=False
    )


def mypy(folder: Path) -> Reports:
    options = "--strict", "--python-version=3.11", "--output=json"
    checked = run(folder, "mypy", *options, ".")
    assert checked.returncode == 1, checked.stdout + checked.stderr
    reports: Reports = {}
    for error in map(json.loads, checked.stdout.splitlines()):
        if error["severity"] == "error":
            reports.setdefault((error["file"], error["line"]), {})[error["code"]] = error["message"]
    return reports


def pyright(folder: Path) -> Reports:
    # With `--outputjson`, it does not ask PyPI for a newer version.
    options = "--outputjson", "--pythonversion", "3.11", "--pythonpath", sys.executable
    files = [file.name for file in folder.glob("*.py*") if file.is_file() and file.stem != "shapes"]
    checked = run(folder, "pyright", *options, *files)
    assert checked.returncode == 1, checked.stdout + checked.stderr
    reports: Reports = {}
    for error in json.loads(checked.stdout)["generalDiagnostics"]:
        place = Path(error["file"]).name, error["range"]["start"]["line"] + 1
        code = error.get("rule", "").removeprefix("report")
        reports.setdefault(place, {})[code] = error["message"]
    return reports


@pytest.mark.parametrize(("checker", "column"), [(mypy, 1), (pyright, 2)], ids=["mypy", "pyright"])
@pytest.mark.long
def test_checker_finds_the_marked_mistakes_and_nothing_else(folder, checker, column) -> None:
    expected = {
        (file, number): codes[column]
        for file in ("mistakes.py", "job_types.py", "index_types.py", "object_types.py")
        for number, line in enumerate((folder / file).read_text().splitlines(), 1)
        if (codes := re.search(r"  # (\S+) (\S+)$", line))
    }
    assert len(expected) == 52
    reports = checker(folder)
    assert {place: errors for place, errors in reports.items() if place not in expected} == {}
    missed = [place for place, code in expected.items() if code not in reports.get(place, {})]
    assert {place: reports.get(place) for place in missed} == {}
