from __future__ import annotations

import os
import shutil
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest
from support.paths import CLASSES

from concoord._tools.generate import main

if TYPE_CHECKING:
    from pathlib import Path

GOLDEN = CLASSES / "generated"


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in ("tencounter.py", "shapes.py"):
        shutil.copy(CLASSES / name, tmp_path / name)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def generate(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "concoord._tools.generate", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)


@pytest.mark.parametrize(
    ("name", "options"), [("tencounter.TenCounter", []), ("shapes.Shapes", ["--aio"])]
)
def test_generated_proxy_matches_the_golden_file(folder: Path, name: str, options: list) -> None:
    """Set UPDATE_GOLDENFILES=1 to update the golden files."""
    made = generate("-o", name, *options)
    module = name.partition(".")[0]
    path = folder / f"{module}proxy.py"
    assert (made.returncode, made.stderr) == (0, "")
    assert made.stdout == f"Client proxy file created with name:  {path}\n"
    for written in (path, path.with_suffix(".pyi")):
        golden = GOLDEN / written.name
        if os.environ.get("UPDATE_GOLDENFILES"):
            golden.write_text(written.read_text())
        assert written.read_text() == golden.read_text()


SHOP = """
import xml.dom
import xml.sax
from decimal import Context, Decimal

try:
    from missing_json import JSONDecoder
except ImportError:
    from json import JSONDecoder

class Item: ...

class Context(Context): ...

class Shop:
    from fractions import Fraction as Decimal

    def count(self):
        from fractions import Fraction as Item

class Till:
    def sell(self, item: Item, price: Decimal, decoder: JSONDecoder, context: Context): ...
    def load(self, node: xml.dom.Node, handler: xml.sax.ContentHandler): ...
"""


def test_stub_imports_the_types_that_the_module_means(folder: Path) -> None:
    (folder / "shop.py").write_text(SHOP)
    assert generate("-o", "shop.Till").returncode == 0
    lines = (folder / "shopproxy.pyi").read_text().splitlines()
    assert [line.partition("  #")[0] for line in lines if line.startswith(("from", "import"))] == [
        "from decimal import Decimal",
        "from shop import Context",
        "from shop import Item",
        "from shop import JSONDecoder",
        "from typing import Any",
        "import concoord",
        "import xml.dom",
        "import xml.sax",
    ]


@pytest.mark.heavy
def test_check_fails_until_the_files_are_written_again(folder: Path) -> None:
    options = "-o", "tencounter.TenCounter", "--aio"
    command = [sys.executable, "-m", "concoord", "object", *options]

    def check() -> tuple[int, str]:
        checked = subprocess.run([*command, "--check"], capture_output=True, text=True, check=False)
        return checked.returncode, checked.stdout + checked.stderr

    code, output = check()
    assert (code, list(folder.glob("*proxy*"))) == (1, [])
    assert "tencounterproxy.py can't be read" in output
    subprocess.run(command, check=True)
    assert check() == (0, "")
    source = folder / "tencounter.py"
    source.write_text(source.read_text().replace("number: int", "number: float"))
    code, output = check()
    assert code == 1
    assert "tencounterproxy.pyi is out of date" in output
    assert "without --check" in output


def test_types_of_an_inherited_method_come_from_its_own_module(folder: Path) -> None:
    (folder / "base.py").write_text(
        "from decimal import Decimal as Amount\nclass Base:\n    def exact(self) -> 'Amount': ...\n"
    )
    (folder / "derived.py").write_text(
        "import dataclasses\n"
        "from base import Base\n"
        "Amount = int\n"
        "@dataclasses.dataclass\n"
        "class Derived(Base):\n"
        "    limit: int = 3\n"
        "    def rounded(self) -> Amount: ...\n"
    )
    assert generate("-o", "derived.Derived", "--aio").returncode == 0
    stub = (folder / "derivedproxy.pyi").read_text()
    for line in (
        "from decimal import Decimal as Amount\n",
        "from derived import Amount as Amount_\n",
        "limit: int = ...,",
        "  def exact(self) -> Amount: ...",
        "async def rounded(self) -> Amount_: ...",
    ):
        assert line in stub


def test_proxies_that_a_file_loses_are_named(folder: Path) -> None:
    (folder / "shop.py").write_text("class Cart: pass\nclass Coupon: pass\n")
    assert generate("-o", "shop.Cart").stderr == ""
    assert generate("-o", "shop.Cart", "-o", "shop.Coupon").stderr == ""
    made = generate("-o", "shop.Coupon")
    assert made.returncode == 0
    assert "shopproxy.py loses the proxies of shop.Cart:" in made.stderr


def test_two_proxies_of_one_name_are_refused(folder: Path) -> None:
    (folder / "twins.py").write_text("class Job: ...\nclass AsyncJob: ...\n")
    made = generate("-o", "twins.Job", "-o", "twins.AsyncJob", "--aio")
    assert made.returncode == 1
    assert "two proxies would be named AsyncJob" in made.stderr


def test_verbose_option_prints_each_step(folder: Path) -> None:
    made = generate("-o", "tencounter.TenCounter", "-v")
    assert "Importing tencounter.TenCounter" in made.stdout
    assert "  getvalue (read-only)\n" in made.stdout


@pytest.mark.parametrize(
    ("name", "code", "words"),
    [
        ("nowhere.Thing", 4, "no module named 'nowhere'"),
        ("tencounter.Nothing", 4, "module 'tencounter' has no class 'Nothing'"),
        ("broken.Thing", 4, "module 'broken' can't be imported"),
        (
            "builtins.int",
            1,
            "builtins.int has no source file next to which the proxy could be written",
        ),
    ],
)
def test_error_says_why_no_proxy_is_written(folder: Path, name: str, code: int, words: str) -> None:
    (folder / "broken.py").write_text("1 / 0\n")
    made = generate("-o", name)
    assert (made.returncode, made.stdout) == (code, "")
    assert made.stderr.startswith(f"concoord object: {words}")


def test_wrong_options_are_refused() -> None:
    assert generate().returncode == 2
    assert generate("-o", "a.B", "-t", "token").returncode == 2
    assert "-o OBJECTNAME" in generate("-h").stdout


def test_error_names_the_file_that_cannot_be_written(
    folder: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(folder)
    monkeypatch.delitem(sys.modules, "shapes", raising=False)
    # Create a folder in its place. Permissions would not help, since tests may run as root.
    (folder / "shapesproxy.py").mkdir()
    assert main(["-o", "shapes.Shapes"]) == 1
    output = capsys.readouterr()
    assert output.out == ""
    assert "concoord object: can't write" in output.err
    assert sorted(path.name for path in folder.iterdir() if "new" in path.name) == []
    sys.modules.pop("shapes", None)


def test_planted_link_is_not_followed(folder: Path) -> None:
    for name in (".tencounterproxy.py.new", "tencounterproxy.py"):
        (folder / name).symlink_to("target")
    assert generate("-o", "tencounter.TenCounter").returncode == 0
    assert not (folder / "target").exists()
