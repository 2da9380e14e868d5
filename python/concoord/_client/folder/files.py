"""The files of an open folder, and the reasons not to open one."""

from __future__ import annotations

import fcntl
import hashlib
import ipaddress
import os
import time
from typing import TYPE_CHECKING

from concoord._client.folder.locks import POLL_SECONDS, PrivateFile, no_fork, try_lock
from concoord.exception import FolderError

if TYPE_CHECKING:
    from pathlib import Path

OWN_FOLDER = "concoord-open"
"""Replicas know this name: `crates/concoord-server/src/storage/data_folder.rs`."""

FOLDER_STARTS = (".", "/", "~")
"""Text that begins so names a folder."""

_DYING_SECONDS = 1
"""A killed replica loses its locks one after the other."""

_ADDRESS_PREFIX = 0x100 << 112
"""Clients reach an address in `100::/64` only through a Unix socket."""


class Folder:
    """A data folder. It stays the same one if its path is renamed or deleted."""

    def __init__(self, path: Path) -> None:
        """Open the folder at an absolute path, or create it."""
        self.path = path
        _create(path, 0o700)
        self.descriptor = os.open(f"{path}/.", os.O_RDONLY)
        self._status = os.fstat(self.descriptor)
        # No other folder gets these numbers while a program or the replica has this one open.
        identity = f"{self._status.st_dev} {self._status.st_ino}".encode()
        number = int.from_bytes(hashlib.blake2b(identity, digest_size=8).digest(), "big")
        self.address = f"[{ipaddress.IPv6Address(_ADDRESS_PREFIX | number)}]:1"

    @property
    def own_path(self) -> Path:
        """The subfolder with the locks, the log and the backups."""
        return self.path / OWN_FOLDER

    def gate(self) -> PrivateFile:
        """Return the gate, which is not locked yet."""
        with no_fork:
            return PrivateFile(os.open(".", os.O_RDONLY, dir_fd=self.descriptor))

    def file(self, name: str) -> PrivateFile:
        """Open or create a file of the subfolder. Writes append."""
        with no_fork:
            return PrivateFile(self.open_for_forks(name))

    def open_for_forks(self, name: str) -> int:
        """Do the same, but let forks inherit the descriptor."""
        flags = os.O_RDWR | os.O_CREAT | os.O_APPEND
        return os.open(f"{OWN_FOLDER}/{name}", flags, 0o600, dir_fd=self.descriptor)

    def check_usable(self) -> None:
        """Refuse a folder that is somebody else's. This changes nothing in it."""
        if self._status.st_uid != os.geteuid():
            raise FolderError(
                f"{self.path} belongs to user {self._status.st_uid}: run the program as that "
                "user, or serve the folder with `concoord replica` and open its address"
            )
        names = set(os.listdir(self.descriptor)) - {"lost+found"}  # noqa: PTH208 - no path
        if names and not names & {"identity", "lock", OWN_FOLDER}:
            raise FolderError(
                f"{self.path} contains {min(names)}, which is not a file of ConCoord: name a new "
                "or empty folder"
            )

    def check_no_other_replica(self) -> None:
        """Refuse a folder that a replica has locked. Call this while none of `open` can run."""
        try:
            with no_fork:
                lock = PrivateFile(os.open("lock", os.O_RDONLY, dir_fd=self.descriptor))
        except FileNotFoundError:
            return
        with lock:
            end = time.monotonic() + _DYING_SECONDS
            while not try_lock(lock.descriptor, fcntl.LOCK_SH):
                if time.monotonic() > end:
                    process = os.read(lock.descriptor, 20).decode(errors="replace").strip()
                    raise FolderError(
                        f"{self.path} is in use by a replica (process {process}): open its "
                        "address instead, or stop it"
                    )
                time.sleep(POLL_SECONDS)

    def check_path(self) -> None:
        """Refuse to go on if the path leads elsewhere by now."""
        if not self.path.exists() or not os.path.samestat(self.path.stat(), self._status):
            raise FolderError(f"{self.path} was moved or deleted while it was open")

    def close(self) -> None:
        """Close the descriptor."""
        os.close(self.descriptor)


def _create(path: Path, mode: int) -> None:
    """Create a folder with its parents, so that they survive a loss of power."""
    if path.exists():
        return
    _create(path.parent, 0o777)
    path.mkdir(mode, exist_ok=True)
    parent = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(parent)
    finally:
        os.close(parent)
