"""Notices that an open data folder was moved, deleted or replaced.

The file `lock` stands for the whole folder, since no replica ever deletes or renames that file.
`crates/concoord-server/src/storage/folder_watch.rs` applies the same rule in the replica. But the
replica of a moved folder continues until its programs have left, so that it can save its objects.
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

    def loss(self) -> str | None:
        """Return the text of the error if the folder is no longer at its path, and else `None`."""
        try:
            opened = os.fstat(self._descriptor)
            try:
                if os.path.samestat(opened, (self._path / _LOCK).stat()):
                    return None
            except (FileNotFoundError, NotADirectoryError):
                if opened.st_nlink > 0 and not self._path.exists():
                    return (
                        f"{self._path} was moved while it was open, so its sessions have ended. "
                        "Open the folder at its new path. No answered write is lost, and a call "
                        "that was running may have taken effect: check before you repeat it"
                    )
        except OSError:
            # Other errors, such as those of a failing disk, prove nothing.
            return None
        return (
            f"{self._path} was deleted or replaced while it was open, so its sessions have ended. "
            "To use what is there now, open it again"
        )

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)
