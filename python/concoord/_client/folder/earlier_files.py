"""Remembers the earlier versions of a folder's source files, so that `open` notices their return.

The list is a file in the folder, with one digest on each line. It only serves a message, so an
error in reading or writing the list is ignored.
"""

from __future__ import annotations

import contextlib
import hashlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from concoord._client.folder.files import Folder

_LIST = "earlier-files"
_VERSIONS_MAX = 1000


def note_upgrade(folder: Folder, before: dict[str, bytes], after: dict[str, bytes]) -> list[str]:
    """Remember the replaced files. Return the files that have gone back to an earlier version."""
    path = folder.own_path / _LIST
    known: list[bytes] = []
    with contextlib.suppress(OSError):
        known = path.read_bytes().split()
    own = [file for file in before if not file.startswith("concoord/")]
    changed = [file for file in own if file in after and after[file] != before[file]]
    replaced = [_digest(file, before[file]) for file in changed]
    with contextlib.suppress(OSError):
        path.write_bytes(b"\n".join([*known, *replaced][-_VERSIONS_MAX:]))
    return [file for file in changed if _digest(file, after[file]) in known]


def _digest(file: str, text: bytes) -> bytes:
    return hashlib.blake2b(file.encode() + b"\0" + text, digest_size=8).hexdigest().encode()
