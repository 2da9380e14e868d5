"""Notices that an open data folder was deleted or replaced.

The file `lock` stands for the whole folder, since no replica ever deletes or renames that file.
`crates/concoord-server/src/storage/folder_watch.rs` applies the same rule in the replica.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from concoord._client.folder.files import Folder

_LOCK = "lock"


class Marker:
    """The file `lock` of an open folder. While it is open, no other file can get its inode."""

    def __init__(self, folder: Folder) -> None:
        """Open the file. A replica must have served the folder."""
        self._path = folder.path
        self._descriptor = os.open(_LOCK, os.O_RDONLY, dir_fd=folder.descriptor)

    def is_gone(self) -> bool:
        """Return whether the folder was deleted or replaced, and not merely moved."""
        try:
            opened = os.fstat(self._descriptor)
            try:
                return not os.path.samestat(opened, (self._path / _LOCK).stat())
            except (FileNotFoundError, NotADirectoryError):
                return opened.st_nlink == 0 or self._path.exists()
        except OSError:
            # Other errors, such as those of a failing disk, prove nothing.
            return False

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)
