"""Three hosts get a new Python and a new pydantic by a rolling update and one `concoord upgrade`.

`ROLLING_OBJECTS=2000 pytest -m long -s tests/long/test_rolling_update.py` runs a smaller case.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.needs import require
from support.paths import ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

OBJECTS = int(os.environ.get("ROLLING_OBJECTS", "100000"))

SHOP = """
import sys

import concoord
import pydantic

class Line(pydantic.BaseModel):
    product: str
    cents: int

class Order:
    def __init__(self):
        self.lines = []

    def add(self, cents):
        self.lines.append(Line(product="tea", cents=cents))

    @concoord.readonly
    def cents(self):
        return [line.cents for line in self.lines]

    @concoord.readonly
    def versions(self):
        return f"{sys.version_info.major}.{sys.version_info.minor} {pydantic.VERSION}"
"""

# Release 2.11 of pydantic has removed this module.
OUTDATED_IMPORT = "import pydantic._internal._std_types_schema\n"

VERSIONS = {"old": ("3.11", "2.10.5"), "new": ("3.13", "2.12.5"), "other": ("3.13", "2.11.7")}


@pytest.fixture(scope="module")
def environments(tmp_path_factory):
    """Install each Python with its pydantic, and with a copy of this build of ConCoord."""
    require("root")
    if not shutil.which("micromamba"):
        pytest.skip("needs micromamba")
    root = tmp_path_factory.mktemp("environments")
    for name, (python, pydantic) in VERSIONS.items():
        create = ["micromamba", "create", "--quiet", "--yes", "--prefix", root / name]
        packages = ["--override-channels", "--channel", "conda-forge", f"python={python}", "pip"]
        subprocess.run([*create, *packages], check=True)
        install = [root / name / "bin/python", "-m", "pip", "install", "--quiet"]
        subprocess.run([*install, f"pydantic=={pydantic}"], check=True)
        target = root / name / f"lib/python{python}/site-packages/concoord"
        shutil.copytree(ROOT / "python/concoord", target)
    return root


def roll_out(tmp_path, environments, source, *new):
    require("ip")
    folder = tmp_path / "shop"
    folder.mkdir()
    (folder / "shop.py").write_text(source)
    unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    script = [sys.executable, Path(__file__).with_name("rolling_update.py"), folder, str(OBJECTS)]
    command = [*unshare, *script, *(environments / name for name in ("old", *new))]
    variables = {**os.environ, "PYTHONPATH": str(ROOT / "tests")}
    figures = json.loads(subprocess.check_output(command, env=variables))
    print(figures)
    assert figures["wrong_orders"] == 0
    # The default class also has an object without a name.
    assert figures["objects"] == OBJECTS + 1
    return figures


def test_one_upgrade_switches_python_and_pydantic_and_loses_no_write(tmp_path, environments):
    figures = roll_out(tmp_path, environments, SHOP, "new", "new", "new")
    assert figures["upgraded"], figures["output"]
    assert figures["versions"] == " ".join(VERSIONS["new"])


def test_rollout_stops_if_the_classes_fail_to_import(tmp_path, environments):
    figures = roll_out(tmp_path, environments, OUTDATED_IMPORT + SHOP, "new", "new", "new")
    assert not figures["upgraded"]
    assert "_std_types_schema" in figures["output"]
    assert figures["versions"] == " ".join(VERSIONS["old"])


def test_rollout_stops_if_the_hosts_get_different_versions(tmp_path, environments):
    figures = roll_out(tmp_path, environments, SHOP, "new", "other", "new")
    assert not figures["upgraded"]
    assert "2.12.5 needed, 2.11.7 found" in figures["output"]
    assert figures["versions"] == " ".join(VERSIONS["old"])
