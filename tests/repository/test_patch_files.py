"""The patches that long tests build still fit the code."""

import subprocess

import pytest
from support.paths import ROOT


@pytest.mark.parametrize("name", ["next_version.patch", "planted.patch"])
def test_patch_applies(name):
    patch = ROOT / "crates/concoord-core/tests" / name
    subprocess.run(["git", "apply", "--check", patch], cwd=ROOT, check=True)
