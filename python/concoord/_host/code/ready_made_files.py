"""Compares a cluster's copy of the ready-made classes, such as `Jobs`, with this release.

If they differ, a worker that `is_renewing` loads the stored code with the files of this release,
and the leader installs the result. `concoord-core/src/replica/base/renewal.rs` describes that
*renewal*.
"""

from __future__ import annotations

from pathlib import Path

FOLDER = "concoord/object/"

_PACKAGE_ROOT = Path(__file__).parents[3]


def changed_in(sources: dict[str, bytes]) -> dict[str, bytes]:
    """Return this release's text of each stored ready-made file that has another text."""
    paths = {file: _PACKAGE_ROOT / file for file in sources if file.startswith(FOLDER)}
    texts = {file: path.read_bytes() for file, path in paths.items() if path.is_file()}
    return {file: text for file, text in texts.items() if text != sources[file]}
