"""Runs the code of the guides "Model your data" and "Build a service"."""

from __future__ import annotations

import importlib
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.pages import blocks, run_program

from concoord.exception import DuplicateError
from concoord.testing import LocalObjects

pytestmark = pytest.mark.pages

DATA = "docs/guide/from-sql.md"
SERVICE = "docs/guide/service.md"


@pytest.fixture(autouse=True)
def _files(empty_folder: None) -> None:
    """Save the files that the guides tell the reader to save."""
    shop, tasks, *web, tests = blocks(SERVICE, "python")
    Path("sales.py").write_text(blocks(DATA, "python")[0])
    Path("customers.csv").write_text(*blocks(DATA, "csv"))
    Path("shop.py").write_text(shop)
    Path("tasks.py").write_text(tasks)
    Path("web.py").write_text("\n".join(web))
    Path("test_shop.py").write_text(tests)


@pytest.mark.cluster
def test_guide_to_data_prints_what_it_shows() -> None:
    program = "\n".join(blocks(DATA, "python")[1:])
    comments = re.findall(r"print\(.*\)  # (.*)", program)
    lines = run_program(program).splitlines()
    assert [line for line in lines if line in comments] == comments


def test_csv_loader_loads_each_row_or_reports_it(capsys: pytest.CaptureFixture[str]) -> None:
    (loader,) = (it for it in blocks(DATA, "python") if "import csv" in it)
    sales = vars(importlib.import_module("sales"))

    def loaded(content: bytes) -> dict[str, str]:
        Path("customers.csv").write_bytes(content)
        db = LocalObjects(sales["Customer"], sales["Order"])
        exec(loader, {**sales, "db": db, "DuplicateError": DuplicateError})
        return {name: db.get(sales["Customer"], name).email for name in db.names(sales["Customer"])}

    saved = "\ufeffID, Email\r\n zoë , z@x \r\nzoë,again@x\r\nc2,\r\nc3,a@x,more\r\n\r\n,\r\n"
    assert loaded(saved.encode() + b"c4,\xe9@x") == {"zoë": "z@x"}
    assert re.findall(r"line (\d) is skipped", capsys.readouterr().out) == ["3", "4", "5", "8"]
    assert loaded(b"email;note;id\na@x;b, c;c2\n") == {"c2": "a@x"}
    assert loaded(b"id,email\nc2,a@x\nc3,A@x\nc4,b@x\n") == {"c2": "a@x", "c4": "b@x"}
    assert capsys.readouterr().out == "c3 has the address of another one\n"
    with pytest.raises(SystemExit, match="number"):
        loaded(b"number,email\nc2,a@x\n")


@pytest.mark.heavy
def test_tests_of_the_service_pass() -> None:
    subprocess.run([sys.executable, "-m", "pytest"], check=True)
