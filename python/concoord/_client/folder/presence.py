"""The folders that this process has open. It keeps their replicas running until it leaves."""

from __future__ import annotations

import contextlib
import fcntl
import os
import sys
import threading
import time
from typing import TYPE_CHECKING, NamedTuple

from concoord._client.folder.console import Console
from concoord._client.folder.files import Folder
from concoord._client.folder.launcher import PROGRAMS, REPLICA, Launcher
from concoord._client.folder.locks import POLL_SECONDS, no_fork, try_lock, wait_for_lock
from concoord._concoord import Client
from concoord.exception import CallTimeoutError, FolderError, UnreachableError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

_WATCH_SECONDS = 0.1
"""How often a program looks whether the replica runs, and for its output."""

_RETRY_SECONDS = 5
"""The pause after a replica could not start again."""

_END_SECONDS_MAX = 10
"""How long the last program waits for the end of the replica."""

_QUIET_SECONDS = 30
"""After this time, a program says why it waits."""

_ANSWER_SECONDS_MAX = 300
"""How long it waits for the replica of another program, whatever the timeout of its calls."""

_by_address: dict[str, _Presence] = {}


class Opening(NamedTuple):
    """A folder whose replica serves, while no other program can begin to open it."""

    client: Client
    """The folder stays open until this is closed."""
    folder: Folder
    launcher: Launcher
    is_shared: bool
    """Whether another program has it open."""


@contextlib.contextmanager
def opening(path: Path, classes: Sequence[str], timeout: float) -> Iterator[Opening]:
    """Open a folder. A new one gets these classes. An exception of the block closes it again."""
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
    """Leave the folders whose sessions are all closed."""
    for presence in list(_by_address.values()):
        with no_fork:
            presence.clients = [it for it in presence.clients if it.health()[0] != "closed"]
            if presence.clients or not _by_address.pop(presence.folder.address, None):
                continue
        presence.leave()


def leave_all_folders() -> None:
    """Leave all folders, at the end of the program."""
    while _by_address:
        _, presence = _by_address.popitem()
        presence.leave()


def _pass_gate(gate: int, path: Path) -> None:
    """Wait for the lock. Its holder may be migrating the objects, so there is no limit."""
    end = time.monotonic() + _QUIET_SECONDS
    while not try_lock(gate):
        if time.monotonic() > end:
            sys.stderr.write(f"concoord: waiting for another program that is opening {path}\n")
            wait_for_lock(gate)
        time.sleep(POLL_SECONDS)


def _enter(folder: Folder, client: Client, classes: Sequence[str]) -> Opening:
    """Join the programs of the folder. The caller has the gate."""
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
            # A replica of an earlier release would refuse the folder with these files.
            _remove_own_files(folder)
        raise
    presence.watch()
    return Opening(client, folder, launcher, is_shared)


def _wait_for_replica(
    launcher: Launcher, folder: Folder, classes: Sequence[str], timeout: float
) -> None:
    """Start the replica, or wait for another program's. That one may die at any moment."""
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
    """One folder in this process, for all its sessions."""

    def __init__(self, folder: Folder) -> None:
        self.folder = folder
        self.clients: list[Client] = []
        # Forks inherit this lock, so the folder stays open for them.
        self._programs = folder.open_for_forks(PROGRAMS)
        self._console = Console(folder)
        self._launcher = Launcher(folder)
        self._watcher: threading.Thread | None = None
        self._has_left = threading.Event()
        self.has_forked = False
        """If so, the lock does not tell whether another process has the folder open."""

    def join(self) -> bool:
        """Wait until no replica is ending. Return whether another program has the folder open."""
        wait_for_lock(self._programs, fcntl.LOCK_SH)
        is_alone = try_lock(self._programs)
        wait_for_lock(self._programs, fcntl.LOCK_SH)
        self._console.claim()
        return self.has_forked or not is_alone

    def watch(self) -> None:
        """From now on, start the replica again whenever it has ended, and show its output."""
        if self._watcher is None:
            self._watcher = threading.Thread(target=self._run, name="concoord-folder", daemon=True)
            self._watcher.start()

    def watch_after_fork(self) -> None:
        """Replace the thread, which a forked child lacks."""
        self._watcher = None
        self._has_left = threading.Event()
        self.watch()

    def leave(self) -> None:
        """If this is the last program, wait until the folder can be copied or deleted."""
        self._has_left.set()
        if self._watcher is not None:
            self._watcher.join()
        os.close(self._programs)
        # Somebody may have deleted the folder.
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
                sys.stderr.write(f"concoord: {self.folder.path} is not served: {error}\n")
                self._has_left.wait(_RETRY_SECONDS)

    def _wait_for_end(self) -> None:
        end = time.monotonic() + _END_SECONDS_MAX
        with self.folder.gate() as gate, self.folder.file(REPLICA) as replica:
            # The program that has the gate keeps the replica, or waits for its end.
            if not try_lock(gate.descriptor):
                return
            while time.monotonic() < end and not try_lock(replica.descriptor):
                if self._has_other_programs():
                    return
                time.sleep(POLL_SECONDS)

    def _has_other_programs(self) -> bool:
        with self.folder.file(PROGRAMS) as programs:
            # A replica that is ending holds the lock exclusively.
            is_held = not try_lock(programs.descriptor)
            return is_held and try_lock(programs.descriptor, fcntl.LOCK_SH)


def _note_fork() -> None:
    for presence in list(_by_address.values()):
        presence.has_forked = True


def _watch_after_fork() -> None:
    for presence in _by_address.values():
        presence.watch_after_fork()


os.register_at_fork(before=_note_fork, after_in_child=_watch_after_fork)
