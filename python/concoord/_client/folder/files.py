"""Access to the files of a data folder, and the checks for whether `concoord.open` may use it."""

from __future__ import annotations

import fcntl
import hashlib
import ipaddress
import os
import time
from pathlib import Path
from urllib.parse import quote

from concoord._base.no_fork import no_fork
from concoord._client.folder.locks import POLL_SECONDS, PrivateFile, try_lock
from concoord._concoord import is_on_nfs
from concoord.exception import FolderError

OWN_FOLDER = "concoord-open"
"""The subfolder for the files of `concoord.open`.

`crates/concoord/src/transport/folder_socket.rs` has the same name, and must be kept in step.
"""

_DYING_SECONDS = 1
"""How long to wait for the folder's lock before concluding that another replica uses the folder.

A killed replica releases its locks one after the other, so one lock may be held a little longer.
"""

_ADDRESS_PREFIX = 0x100 << 112
"""The prefix `100::/64` of the made-up IPv6 address that the replica of a folder gets.

Clients never use the network for such an address. They connect through a Unix socket.
"""


class Folder:
    """An open data folder. It refers to the same folder even if its path is renamed or deleted."""

    def __init__(self, path: Path) -> None:
        """Open the folder at an absolute path. Create it first if it does not exist."""
        self.path = path
        _create(path, 0o700)
        self.descriptor = os.open(f"{path}/.", os.O_RDONLY)
        self._status = os.fstat(self.descriptor)
        # Derive the replica's address from the folder's device and inode numbers. No other folder
        # can get these numbers while a program or the replica has this folder open.
        identity = f"{self._status.st_dev} {self._status.st_ino}".encode()
        number = int.from_bytes(hashlib.blake2b(identity, digest_size=8).digest(), "big")
        self.address = f"[{ipaddress.IPv6Address(_ADDRESS_PREFIX | number)}]:1"
        """The name of the replica. Only programs in the replica's container reach it by that."""
        self.bootstrap = f"{self.address}?folder={quote(os.fsencode(path))}"
        """What clients and commands connect to. It also leads to the socket in the folder."""

    @property
    def own_path(self) -> Path:
        """The path of the subfolder with the lock files, the replica's log and the backups."""
        return self.path / OWN_FOLDER

    def gate(self) -> PrivateFile:
        """Open the folder itself as a file, without locking it yet.

        Its lock is the *gate*, which lets only one program at a time open the folder.
        """
        with no_fork:
            return PrivateFile(os.open(".", os.O_RDONLY, dir_fd=self.descriptor))

    def file(self, name: str) -> PrivateFile:
        """Open or create a file in `concoord-open`, for appending. Forked children close it."""
        with no_fork:
            return PrivateFile(self.open_for_forks(name))

    def open_for_forks(self, name: str) -> int:
        """Open or create a file in `concoord-open`, and return a descriptor that forks inherit."""
        flags = os.O_RDWR | os.O_CREAT | os.O_APPEND
        return os.open(f"{OWN_FOLDER}/{name}", flags, 0o600, dir_fd=self.descriptor)

    def check_usable(self) -> None:
        """Raise `FolderError` if the folder is another user's, is on NFS, or is not for ConCoord.

        The check changes nothing in the folder. It ignores hidden files, and all files of others in
        a folder that a replica has used.
        """
        if self._status.st_uid != os.geteuid():
            raise FolderError(
                f"{self.path} belongs to user {self._status.st_uid}: run the program as that "
                "user, or serve the folder with `concoord replica` and open its address"
            )
        if is_on_nfs(self.path):
            raise FolderError(
                f"{self.path} is on NFS, whose file locks can't coordinate the programs of a "
                "folder: move the folder to a local disk. Programs on several hosts need "
                "`concoord replica`"
            )
        listed = os.listdir(self.descriptor)  # noqa: PTH208 - no path
        names = {name for name in listed if not name.startswith(".")} - {"lost+found"}
        if names and not names & {"identity", "lock", OWN_FOLDER}:
            raise FolderError(
                f"{self.path} contains {min(names)}, which is not a file of ConCoord: name a new "
                "or empty folder"
            )

    def check_no_other_replica(self) -> None:
        """Raise `FolderError` if a replica that `concoord.open` did not start uses the folder.

        Call this only while no replica of `concoord.open` can run, since that takes the same lock.
        """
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

    def has_socket(self) -> bool:
        """Return whether a replica has put its socket into the folder."""
        return any(self.own_path.glob("socket-*"))

    def check_path(self) -> None:
        """Raise `FolderError` if the path no longer leads to the folder that was opened."""
        if not self.path.exists() or not os.path.samestat(self.path.stat(), self._status):
            raise FolderError(f"{self.path} was moved or deleted while it was open")

    def close(self) -> None:
        """Close the descriptor of the folder."""
        os.close(self.descriptor)


def with_home(folder: str) -> Path:
    """Return a folder's path with the home folder in place of `~` or `~user`."""
    try:
        return Path(folder).expanduser()
    except RuntimeError:
        raise FolderError(
            f"{folder} can't be opened, because the home folder {Path(folder).parts[0]} is "
            "unknown: correct the name, or write the full path"
        ) from None


def _create(path: Path, mode: int) -> None:
    """Create a folder and its missing parents, and sync them so that they survive a power loss."""
    if path.exists():
        return
    _create(path.parent, 0o777)
    path.mkdir(mode, exist_ok=True)
    parent = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(parent)
    finally:
        os.close(parent)
