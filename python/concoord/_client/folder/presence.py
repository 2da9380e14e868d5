"""Tracks the data folders that this process has open, and keeps their replicas running.

The process *leaves* a folder when it has closed all its sessions with that folder, or when it
exits. The docstring of this package explains the file locks.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import sys
import threading
import time
from typing import TYPE_CHECKING, NamedTuple

from concoord._base.no_fork import no_fork
from concoord._client.folder.console import Console
from concoord._client.folder.files import Folder
from concoord._client.folder.launcher import PROGRAMS, REPLICA, Launcher
from concoord._client.folder.locks import POLL_SECONDS, try_lock, wait_for_lock
from concoord._concoord import Client
from concoord.exception import CallTimeoutError, FolderError, UnreachableError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

_WATCH_SECONDS = 0.1
"""How often a program checks that the replica is running, and prints the replica's new output."""

_RETRY_SECONDS = 5
"""How long to wait before the next attempt, after a restart of the replica has failed."""

_END_SECONDS_MAX = 10
"""How long the last program to leave a folder waits for the replica to exit."""

_QUIET_SECONDS = 30
"""After waiting this long for another program to finish opening a folder, print a notice."""

_ANSWER_SECONDS_MAX = 300
"""The longest wait for a replica to answer when a folder is opened, even if calls have no limit."""

_by_address: dict[str, _Presence] = {}


class Opening(NamedTuple):
    """A folder that is being opened: its replica serves, and other programs wait to open it."""

    client: Client
    """The client for the user's session. The folder stays open until this client is closed."""
    folder: Folder
    launcher: Launcher
    is_shared: bool
    """Whether another program has the folder open, too."""


@contextlib.contextmanager
def opening(path: Path, classes: Sequence[str], timeout: float) -> Iterator[Opening]:
    """Open a data folder, and keep other programs from opening it during the `with` block.

    A new folder hosts `classes`. The folder stays open after the block, unless the block raises.
    """
    try:
        folder = Folder(path)
        with contextlib.closing(folder):
            folder.check_usable()
            client = Client.patient(folder.address, timeout)
            try:
                with folder.gate() as gate:
                    _pass_gate(gate.descriptor, path)
                    yield _enter(folder, client, classes)
            except BaseException:
                client.close()
                leave_unused_folders()
                raise
    except (PermissionError, NotADirectoryError, FileNotFoundError) as error:
        raise FolderError(f"{path} can't be opened: {error.strerror}") from error


def leave_unused_folders() -> None:
    """Stop using each data folder for which this process has closed all its sessions."""
    for presence in list(_by_address.values()):
        with no_fork:
            presence.clients = [it for it in presence.clients if it.health()[0] != "closed"]
            if presence.clients or not _by_address.pop(presence.folder.address, None):
                continue
        presence.leave()


def leave_all_folders() -> None:
    """Stop using all data folders, even if their sessions are open. Call this before exiting."""
    while _by_address:
        _, presence = _by_address.popitem()
        presence.leave()


def _pass_gate(gate: int, path: Path) -> None:
    """Take the gate: the lock that lets only one program at a time open the folder.

    There is no time limit, because the holder of the lock may be running a long migration.
    """
    end = time.monotonic() + _QUIET_SECONDS
    while not try_lock(gate):
        if time.monotonic() > end:
            sys.stderr.write(f"concoord: waiting for another program that is opening {path}\n")
            wait_for_lock(gate)
        time.sleep(POLL_SECONDS)


def _enter(folder: Folder, client: Client, classes: Sequence[str]) -> Opening:
    """Register this process as a user of the folder, and wait until the replica serves.

    The caller must hold the gate, so that no other program opens the folder at the same time.
    """
    is_first_time = not folder.own_path.exists()
    if is_first_time:
        folder.check_no_other_replica()
        folder.own_path.mkdir(0o700)
    with no_fork:
        presence = _by_address.get(folder.address) or _Presence(Folder(folder.path))
        presence.clients.append(client)
        _by_address[folder.address] = presence
    is_shared = presence.join()
    launcher = Launcher(folder)
    try:
        _wait_for_replica(launcher, folder, classes, client.timeout)
    except FolderError:
        if is_first_time:
            # Remove the subfolder `concoord-open` that was just created. A replica of an earlier
            # release would refuse a data folder that contains it.
            _remove_own_files(folder)
        raise
    presence.watch()
    return Opening(client, folder, launcher, is_shared)


def _wait_for_replica(
    launcher: Launcher, folder: Folder, classes: Sequence[str], timeout: float
) -> None:
    """Wait until the folder's replica answers, and start a replica whenever none is running.

    A replica that another program has started may die at any moment, so this checks repeatedly.
    """
    end = time.monotonic() + min(timeout, _ANSWER_SECONDS_MAX)
    with contextlib.closing(Client.patient(folder.address, 0.5)) as probe:
        while True:
            launcher.start_replica_if_none(classes)
            try:
                probe.wait_until_connected()
            except (UnreachableError, CallTimeoutError) as error:
                if time.monotonic() > end:
                    raise FolderError(f"the replica of {folder.path} does not answer") from error
            else:
                return


def _remove_own_files(folder: Folder) -> None:
    for file in folder.own_path.iterdir():
        file.unlink()
    folder.own_path.rmdir()


class _Presence:
    """The state that this process keeps for one open folder. All its sessions there share it."""

    def __init__(self, folder: Folder) -> None:
        self.folder = folder
        self.clients: list[Client] = []
        # Forked children inherit this descriptor and its lock, so the folder stays open for them.
        self._programs = folder.open_for_forks(PROGRAMS)
        self._console = Console(folder)
        self._launcher = Launcher(folder)
        self._watcher: threading.Thread | None = None
        self._has_left = threading.Event()
        self.has_forked = False
        """Whether this process has forked since it opened the folder.

        Parent and child then share one lock on `programs`, so the lock can't reveal the other one.
        """

    def join(self) -> bool:
        """Take a shared lock on `programs`. Return whether another program has the folder open.

        If a replica is shutting down, it holds that lock exclusively, so this waits for its exit.
        """
        wait_for_lock(self._programs, fcntl.LOCK_SH)
        is_alone = try_lock(self._programs)
        wait_for_lock(self._programs, fcntl.LOCK_SH)
        self._console.claim()
        return self.has_forked or not is_alone

    def watch(self) -> None:
        """Start the thread that restarts the replica whenever it exits, and prints its output."""
        if self._watcher is None:
            self._watcher = threading.Thread(target=self._run, name="concoord-folder", daemon=True)
            self._watcher.start()

    def watch_after_fork(self) -> None:
        """Start a new watcher thread in a forked child, since threads don't survive a fork."""
        self._watcher = None
        self._has_left = threading.Event()
        self.watch()

    def leave(self) -> None:
        """Release the folder.

        If this was the last program, wait until the replica has exited. The folder can then safely
        be copied or deleted.
        """
        self._has_left.set()
        if self._watcher is not None:
            self._watcher.join()
        os.close(self._programs)
        # Ignore errors, because the folder may have been deleted in the meantime.
        with contextlib.suppress(OSError):
            self._wait_for_end()
            if self._watcher is not None:
                self._console.show_news()
        self._console.close()
        self.folder.close()

    def _run(self) -> None:
        while not self._has_left.wait(_WATCH_SECONDS):
            try:
                self._console.claim()
                self._console.show_news()
                self._launcher.start_replica_if_none()
            except (FolderError, OSError) as error:
                sys.stderr.write(
                    f"concoord: can't keep the replica of {self.folder.path} running, and will "
                    f"try again in {_RETRY_SECONDS} seconds: {error}\n"
                )
                self._has_left.wait(_RETRY_SECONDS)

    def _wait_for_end(self) -> None:
        end = time.monotonic() + _END_SECONDS_MAX
        with self.folder.gate() as gate, self.folder.file(REPLICA) as replica:
            # If another program is opening the folder, don't wait. That program either keeps the
            # replica running, or waits for its exit itself.
            if not try_lock(gate.descriptor):
                return
            while time.monotonic() < end and not try_lock(replica.descriptor):
                if self._has_other_programs():
                    return
                time.sleep(POLL_SECONDS)

    def _has_other_programs(self) -> bool:
        with self.folder.file(PROGRAMS) as programs:
            # Programs hold shared locks. If even a shared lock fails, the holder is a replica that
            # is shutting down, not a program.
            is_held = not try_lock(programs.descriptor)
            return is_held and try_lock(programs.descriptor, fcntl.LOCK_SH)


def _note_fork() -> None:
    for presence in list(_by_address.values()):
        presence.has_forked = True


def _watch_after_fork() -> None:
    for presence in _by_address.values():
        presence.watch_after_fork()


os.register_at_fork(before=_note_fork, after_in_child=_watch_after_fork)
