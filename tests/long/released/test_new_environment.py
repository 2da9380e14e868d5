"""A folder of release 2.3 opens after its Python and its pydantic are gone."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from long.released.builds import python_of
from support.paths import ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

SHOP = """
import concoord, enum, pydantic

class State(enum.Enum):
    OPEN = 1
    PAID = 2

class Line(pydantic.BaseModel):
    product: str
    cents: int

class Order:
    by_state = concoord.Index("state")

    def __init__(self):
        self.state = State.OPEN
        self.lines = []

    def add(self, product, cents):
        self.lines.append(Line(product=product, cents=cents))

    def pay(self):
        self.state = State.PAID
"""

OPEN = "import concoord, shop; db = concoord.open('./data', shop)\n"

WRITE = """
for number in range(30):
    order = db.get(shop.Order, number)
    order.add("tea", number)
    if number % 3 == 0:
        order.pay()
"""

READ = """
cents = sum(db.get(shop.Order, number).lines[0].cents for number in range(30))
print(cents, db.count(shop.Order.by_state, shop.State.PAID))
"""


def environment(folder: Path, version: str, pydantic: str, package: Path) -> Path:
    """Install a Python with pydantic and with a copy of that package of ConCoord."""
    create = ["micromamba", "create", "--quiet", "--yes", "--prefix", folder, "--override-channels"]
    subprocess.run([*create, "--channel", "conda-forge", f"python={version}", "pip"], check=True)
    python = folder / "bin/python"
    subprocess.run([python, "-m", "pip", "install", "--quiet", pydantic], check=True)
    shutil.copytree(package, folder / f"lib/python{version}/site-packages/concoord")
    return python


def test_folder_opens_with_another_python_and_another_pydantic(tmp_path):
    if not shutil.which("micromamba"):
        pytest.skip("needs micromamba")
    project = tmp_path / "project"
    project.mkdir()
    (project / "shop.py").write_text(SHOP)

    def run(python: Path, program: str) -> subprocess.CompletedProcess[str]:
        variables = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        command = [python, "-c", OPEN + program]
        done = subprocess.run(
            command, cwd=project, env=variables, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done

    (released,) = python_of("2.3").parents[1].glob("lib/*/site-packages/concoord")
    old = environment(tmp_path / "old", "3.11", "pydantic==2.10.5", released)
    assert run(old, WRITE + READ).stdout == "435 10\n"
    shutil.rmtree(tmp_path / "old")

    new = environment(tmp_path / "new", "3.13", "pydantic", ROOT / "python/concoord")
    done = run(new, READ)
    assert done.stdout == "435 10\n"
    assert "converted the objects to Python 3.13" in done.stderr
    assert run(new, "db.get(shop.Order, 1).pay()" + READ).stdout == "435 11\n"
