"""Finds or builds the programs of other releases."""

import os
import subprocess
from pathlib import Path

from support.paths import ROOT

HERE = Path(__file__).parent
COMMITS = {
    "b9b70ff": "b9b70ff",
    "2.0": "893c05c",
    "2.1": "3f7954e",
    "2.2": "c688fcd",
    "2.3": "78fca5f",
    "2.4": "3537970c",
}


def python_of(release: str) -> Path:
    """Return a Python that has an old release.

    A variable such as `CONCOORD_2_0` may name its virtual environment. Otherwise it is built once.
    """
    if named := os.environ.get(f"CONCOORD_{release.replace('.', '_').upper()}"):
        return Path(named, "bin/python").absolute()
    subprocess.run([HERE / "build-old", COMMITS[release], f"release-{release}"], check=True)
    return ROOT / f"target/release-{release}/venv/bin/python"


def next_program() -> Path:
    """Build this checkout with `next_version.patch`."""
    subprocess.run([HERE / "build-next"], check=True)
    return ROOT / "target/next/concoord"
