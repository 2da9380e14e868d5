"""Describes the parts of this host that can affect the results of methods.

These are its time zone data and its math library. Replicas compare the descriptions, and warn if
they differ.
"""

from __future__ import annotations

import hashlib
import importlib.util
import itertools
import math
import os
import struct
import sysconfig
from pathlib import Path

SAMPLES = 4096
"""How many inputs to try per function. Two versions of `exp` differ for about 1 input in 2,000."""

FUNCTIONS = "exp", "log", "sin", "cos", "tan", "atan", "tanh", "erf"


def platform_parts() -> dict[str, str]:
    """Return the version of the time zone data, and a digest of sample results of `math`."""
    return {"time zone data": _zone_data(), "results of math": _math_digest()}


def _math_digest() -> str:
    # The inputs come from a division, because that gives exactly the same result on all hosts.
    inputs = [number / 409.7 for number in range(1, SAMPLES + 1)]
    results = [it for name in FUNCTIONS for it in map(getattr(math, name), inputs)]
    results += map(pow, itertools.repeat(1.05), (it * 10 for it in inputs))
    return _digest(struct.pack(f"<{len(results)}d", *results))


def _zone_data() -> str:
    """Return the version of the time zone data that `zoneinfo` would use, without importing it."""
    search_path = os.environ.get("PYTHONTZPATH", sysconfig.get_config_var("TZPATH") or "")
    folders = [Path(it) for it in search_path.split(os.pathsep) if it]
    try:
        package = importlib.util.find_spec("tzdata")
        if package and package.origin:
            folders.append(Path(package.origin).with_name("zoneinfo"))
        return next((_version_in(it) for it in folders if it.is_dir()), "none")
    except (OSError, ImportError, ValueError):
        return "unknown"


def _version_in(folder: Path) -> str:
    # Prefer the version number. Systems encode the same version in different files, so a digest of
    # the files may differ needlessly, and is only the last resort.
    for name in "tzdata.zi", "+VERSION":
        if (folder / name).is_file():
            with (folder / name).open(errors="replace") as file:
                return file.readline(80).removeprefix("# version").strip()
    files = sorted(it for it in folder.glob("*/*") if it.is_file())
    return _digest(b"".join(map(Path.read_bytes, files)))


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:8]
