"""Skips a test if this machine lacks something that the test needs.

A test calls `require` before it uses root or a program of `scripts/requirements`. Until then, a
script that fails hides the program. So a forgotten call also fails on a machine with all programs.
"""

from __future__ import annotations

import functools
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from support.paths import ROOT

SKIPPED_VARIABLE = "CONCOORD_TEST_SKIPPED"
"""Names the file that gets a line for each skipped test. `scripts/test` prints it at its end."""


def _programs(name: str) -> set[str]:
    lines = (ROOT / f"scripts/requirements/{name}.apt").read_text().splitlines()
    return {line.split()[0] for line in lines if line and not line.startswith("#")}


_LISTED = _programs("test") | _programs("long")

# `root` stands for unshare and mount.
_HIDDEN = {name for name in _LISTED if not name.startswith("/")} - {"unshare", "mount"}
_REFUSAL = '#!/bin/sh\necho "call needs.require before you run ${0##*/}" >&2\nexit 127\n'
_stand_ins: dict[str, Path] = {}


def require(*needs: str) -> None:
    """Skip the test unless the machine has `root`, or these programs of `scripts/requirements`."""
    assert set(needs) <= {"root", *_LISTED}, f"add {needs} to a list in scripts/requirements"
    for need in needs:
        if stand_in := _stand_ins.pop(need, None):
            stand_in.unlink()
    if missing := [need for need in needs if not _is_met(need)]:
        pytest.skip(f"needs {', '.join(missing)}")


def hide_programs(folder: Path) -> None:
    """Hide the programs that are not hidden yet. `folder` must be the first one of the PATH."""
    refusal = folder / ".refusal"
    if not refusal.exists():
        refusal.write_text(_REFUSAL)
        refusal.chmod(0o755)
    for name in _HIDDEN - _stand_ins.keys():
        _stand_ins[name] = folder / name
        _stand_ins[name].symlink_to(refusal)


@functools.cache
def _is_met(need: str) -> bool:
    if need == "root":
        # Root in a container often lacks the right to mount file systems and to create networks.
        probe = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "true"]
        return (
            os.geteuid() == 0
            and shutil.which("unshare") is not None
            and subprocess.call(probe, stderr=subprocess.DEVNULL) == 0
        )
    if need.startswith("/"):
        return any(Path("/").glob(need[1:]))
    return shutil.which(need) is not None
