"""Runs the code of the guides "Model your data" and "Build a service"."""

from __future__ import annotations

import importlib
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.pages import blocks, run_program

from concoord.exception import DuplicateError, RefusedError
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
        exec(loader, {**sales, "db": db, "DuplicateError": DuplicateError, "RefusedError": RefusedError})
        return {name: db.get(sales["Customer"], name).email for name in db.names(sales["Customer"])}

    saved = "\ufeffid,email\r\nzoë,z@x\r\nzoë,again@x\r\nc2,\r\nc3,a@x,more\r\n\r\nc4,Z@x\r\n"
    assert loaded(f"{saved}{'n' * 1100},n@x\nc5,b@x".encode()) == {"zoë": "z@x", "c5": "b@x"}
    assert re.findall(r"^line (\d)", capsys.readouterr().out, re.MULTILINE) == [*"34578"]
    for row in 'c2,a@x,"Ada', 'c2,"a@x,Ada', "c2,a@x," + "n" * 140_000:
        with pytest.raises(SystemExit, match="the row after line 2 is invalid"):
            loaded(f"id,email,name\nc1,e@x,Eve\n{row}\nc3,b@x,Bob\n".encode())
    with pytest.raises(UnicodeDecodeError):
        loaded(b"id,email\nc2,\xe9@x\n")
    with pytest.raises(KeyError, match="id"):
        loaded(b"number,email\nc2,a@x\n")


@pytest.mark.heavy
def test_tests_of_the_service_pass() -> None:
    subprocess.run([sys.executable, "-m", "pytest"], check=True)
