"""Notices that a package was installed again with other files, but with the same version number.

The outlines of packages have a digest of the Python files of each package. If that digest differs,
the worker compares the classes (`migration/changed_packages.py`). Only if one of them has changed
does the package get a label in the fingerprint, as in `1.0.0+changed.5f3a09c1`. It then counts as
another release. Later workers whose classes fit the outlines report the same label.
"""

from __future__ import annotations

import contextlib
import hashlib
import re
import sys
from pathlib import Path
from typing import TypedDict

from concoord._base import code_notes
from concoord._host.code.fingerprint import name_and_version


class Build(TypedDict):
    """One installation of a package."""

    version: str
    """Its entry in the fingerprint, which may have a label."""
    digest: str


def installed(fingerprint: dict[str, str]) -> dict[str, Build]:
    """Return the packages of a fingerprint without labels, as this host has them."""
    builds: dict[str, Build] = {}
    for folder in filter(None, sys.path):
        for information in Path(folder).glob("*.dist-info"):
            name, version = name_and_version(information)
            if name not in builds and fingerprint.get(name) == version:
                with contextlib.suppress(OSError):
                    builds[name] = Build(version=version, digest=_digest(information))
    return builds


def stored_in(notes: dict[str, bytes]) -> dict[str, Build]:
    """Return the packages that the outlines describe. Code of release 2.4 names none."""
    builds: dict[str, Build] = code_notes.read(notes, code_notes.PACKAGE_OUTLINES).get("builds", {})
    return builds


def without_label(version: str) -> str:
    """Return the version number that the package has itself."""
    return re.sub(r"[+.]changed\.[0-9a-f]{8}$", "", version)


def with_new_label(former: str, present: Build) -> str:
    """Return a version for the `present` build that differs from the `former` entry."""
    version = without_label(former)
    label = hashlib.sha256(f"{former} {present['digest']}".encode()).hexdigest()[:8]
    return f"{version}{'.' if '+' in version else '+'}changed.{label}"


def _digest(information: Path) -> str:
    """Digest only the Python files of a package, since the others differ between platforms."""
    digest = hashlib.sha256()
    for line in sorted((information / "RECORD").read_bytes().splitlines()):
        file, found, rest = line.partition(b".py,")
        # An installer adapts the scripts, which are outside of the folder, to each host.
        if found and not file.startswith(b".."):
            content = rest.partition(b",")[0]
            if not content:
                # The installer has recorded no hash.
                with contextlib.suppress(OSError, ValueError):
                    content = (information.parent / f"{file.decode()}.py").read_bytes()
            digest.update(b"%b,%b\n" % (file, content))
    return digest.hexdigest()[:16]
