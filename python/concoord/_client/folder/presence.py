"""Tracks the data folders that this process has open, and keeps their replicas running.

The process *leaves* a folder when it has closed all its sessions with that folder, or when it
exits. The docstring of this package explains the file locks.
"""

from __future__ import annotations

import contextlib
import errno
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
from concoord._client.folder.marker import Marker
from concoord._client.folder.notices import Notice, say
from concoord._client.folder.sessions import Sessions
from concoord._concoord import Client, fail_clients_of_folder
from concoord.exception import CallTimeoutError, FolderError, UnreachableError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

_WATCH_SECONDS = 0.5
"""How often a program checks the folder and its replica, and prints the replica's new output."""

_BUSY_WATCH_SECONDS = 0.1
"""The same after the folder was opened, and after output. More output is likely then."""

_BUSY_SECONDS = 2
"""For how long the program then checks at the shorter interval."""

_RETRY_SECONDS = 5
"""How long to wait before the next attempt, after a restart of the replica has failed."""

_END_SECONDS_MAX = 70
"""How long the last program to leave a folder waits for the replica to exit.

The replica allows itself a minute for its last checkpoint.
"""

_INTERRUPTED_END_SECONDS_MAX = 1
"""The same if Ctrl-C ends the program. The replica may still be waiting for an endless method."""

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
            # The files of this folder may have been replaced just now.
            if earlier := _by_address.get(folder.address):
                earlier.leave_if_gone()
            client = Client.patient(folder.bootstrap, timeout)
            try:
                with folder.gate() as gate:
                    # There is no time limit, because the holder may be running a long migration.
                    notice = Notice(f"another program that is opening {path}")
                    wait_for_lock(gate.descriptor, fcntl.LOCK_EX, notice)
                    yield _enter(folder, client, classes)
            except BaseException:
                client.close()
                leave_unused_folders()
                raise
    except (NotADirectoryError, FileNotFoundError) as error:
        raise FolderError(f"{path} can't be opened: {error.strerror}") from error
    except OSError as error:
        if not isinstance(error, PermissionError) and error.errno != errno.EROFS:
            raise
        raise FolderError(
            f"{path} can't be opened: {error.strerror}. A program must be able to write there, "
            "even if it only reads: make the folder writable, or open a copy in a writable place"
        ) from error


def kept_client(client: Client) -> Client | None:
    """For a session with a folder, return a client that lives as long as the session."""
    kept = (it.sessions.find(client) for it in list(_by_address.values()))
    return next((it for it in kept if it is not None), None)


def leave_unused_folders() -> None:
    """Stop using each data folder for which this process has closed all its sessions."""
    for presence in list(_by_address.values()):
        with no_fork:
            if presence.sessions.keep_folder_open() or not presence.unregister():
                continue
        presence.leave(_END_SECONDS_MAX)


def leave_all_folders() -> None:
    """Stop using all data folders, even if their sessions are open. Call this before exiting."""
    with no_fork:
        presences = list(_by_address.values())
        _by_address.clear()
    seconds_max = _INTERRUPTED_END_SECONDS_MAX if _ends_by_ctrl_c() else _END_SECONDS_MAX
    for presence in presences:
        presence.leave(seconds_max)


def _ends_by_ctrl_c() -> bool:
    """Return whether the program exits because it has not caught a `KeyboardInterrupt`."""
    error = getattr(sys, "last_value", None)
    # At a prompt, the last exception is not the reason for the exit.
    return isinstance(error, KeyboardInterrupt) and not hasattr(sys, "ps1")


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
        presence.sessions.add(client)
        _by_address[folder.address] = presence
    is_shared = presence.join()
    launcher = Launcher(folder)
    try:
        with Notice(f"the replica of {folder.path} to start", is_routine=True).in_background():
            _wait_for_replica(launcher, folder, classes, client.timeout)
    except FolderError:
        if is_first_time:
            # Leave the folder as it was, so that the program that has written it can still use it.
            _remove_own_files(folder)
        raise
    presence.watch()
    presence.sessions.close_dropped()
    return Opening(client, folder, launcher, is_shared)


def _wait_for_replica(
    launcher: Launcher, folder: Folder, classes: Sequence[str], timeout: float
) -> None:
    """Wait until the folder's replica answers, and start a replica whenever none is running.

    A replica that another program has started may die at any moment, so this checks repeatedly.
    """
    end = time.monotonic() + min(timeout, _ANSWER_SECONDS_MAX)
    with contextlib.closing(Client.patient(folder.bootstrap, 0.5)) as probe:
        while True:
            launcher.start_replica_if_none(classes)
            try:
                probe.wait_until_connected()
            except (UnreachableError, CallTimeoutError) as error:
                if time.monotonic() > end:
                    raise _no_answer(folder) from error
            else:
                return


def _no_answer(folder: Folder) -> FolderError:
    text = f"the replica of {folder.path} does not answer"
    if folder.has_socket():
        return FolderError(f"{text}: end the programs that have the folder open, and try again")
    return FolderError(
        f"{text}, and has no socket in the folder. To share the folder with another container, "
        "use a volume that supports Unix sockets"
    )


def _remove_own_files(folder: Folder) -> None:
    files = list(folder.own_path.iterdir())
    # The replica may have converted the folder before it failed. Its backup must stay.
    if any(it.name.startswith(("converted-", "migration-")) for it in files):
        return
    for file in files:
        file.unlink()
    folder.own_path.rmdir()


class _Presence:
    """The state that this process keeps for one open folder. All its sessions there share it."""

    def __init__(self, folder: Folder) -> None:
        self.folder = folder
        self.sessions = Sessions()
        # Forked children inherit this descriptor and its lock, so the folder stays open for them.
        self._programs = folder.open_for_forks(PROGRAMS)
        self._console = Console(folder)
        self._launcher = Launcher(folder)
        self._marker: Marker | None = None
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
        notice = self._notice_of_end()
        wait_for_lock(self._programs, fcntl.LOCK_SH, notice)
        is_alone = try_lock(self._programs)
        wait_for_lock(self._programs, fcntl.LOCK_SH, notice)
        self._console.claim()
        return self.has_forked or not is_alone

    def watch(self) -> None:
        """Begin to watch the folder and its replica. The replica must have started."""
        if self._marker is None:
            self._marker = Marker(self.folder)
        if self._watcher is None:
            self._start_watcher()

    def watch_after_fork(self) -> None:
        """Start a new watcher thread in a forked child, since threads don't survive a fork."""
        self._has_left = threading.Event()
        self._start_watcher()

    def unregister(self) -> bool:
        """Remove this from the open folders. Return false if another thread has done so."""
        with no_fork:
            if _by_address.get(self.folder.address) is not self:
                return False
            del _by_address[self.folder.address]
            return True

    def leave(self, seconds_max: float) -> None:
        """Release the folder.

        If this was the last program, wait until the replica has exited. The folder can then safely
        be copied or deleted.
        """
        self._stop_watcher()
        os.close(self._programs)
        # Ignore errors, because the folder may have been deleted in the meantime.
        with contextlib.suppress(OSError):
            self._wait_for_end(seconds_max)
            if self._watcher is not None:
                self._console.show_news()
        self._close_files()

    def leave_if_gone(self) -> bool:
        """If the folder is no longer at its path, end its sessions, release it, and return true."""
        with no_fork:
            loss = None if self._marker is None else self._marker.loss()
            if loss is None or not self.unregister():
                return False
            fail_clients_of_folder(self.folder.address, loss)
            say(loss)
        self._stop_watcher()
        os.close(self._programs)
        self._close_files()
        return True

    def _start_watcher(self) -> None:
        self._watcher = threading.Thread(target=self._run, name="concoord-folder", daemon=True)
        self._watcher.start()

    def _stop_watcher(self) -> None:
        self._has_left.set()
        if self._watcher is not None and self._watcher is not threading.current_thread():
            self._watcher.join()

    def _close_files(self) -> None:
        if self._marker is not None:
            self._marker.close()
        self._console.close()
        self.folder.close()

    def _run(self) -> None:
        """Print the replica's output, restart the replica, and close dropped sessions."""
        busy_until = time.monotonic() + _BUSY_SECONDS
        while self._pause(_BUSY_WATCH_SECONDS if time.monotonic() < busy_until else _WATCH_SECONDS):
            try:
                self._console.claim()
                if self._console.show_news():
                    busy_until = time.monotonic() + _BUSY_SECONDS
                self._launcher.start_replica_if_none()
            except (FolderError, OSError) as error:
                # The folder may be half deleted. Then the error is not worth a message.
                if not self._pause(_WATCH_SECONDS):
                    return
                say(
                    f"can't keep the replica of {self.folder.path} running, and will try again in "
                    f"{_RETRY_SECONDS} seconds: {error}"
                )
                if not self._pause(_RETRY_SECONDS):
                    return
            else:
                self.sessions.close_dropped()

    def _pause(self, seconds: float) -> bool:
        """Wait in the watcher thread. Return false if the folder has been left, or is gone."""
        return not self._has_left.wait(seconds) and not self.leave_if_gone()

    def _notice_of_end(self) -> Notice:
        return Notice(f"the replica of {self.folder.path} to save and end", is_routine=True)

    def _wait_for_end(self, seconds_max: float) -> None:
        end = time.monotonic() + seconds_max
        notice = self._notice_of_end()
        with self.folder.gate() as gate, self.folder.file(REPLICA) as replica:
            # If another program is opening the folder, don't wait. That program either keeps the
            # replica running, or waits for its exit itself.
            if not try_lock(gate.descriptor):
                return
            while not try_lock(replica.descriptor):
                if self._has_other_programs():
                    return
                if time.monotonic() >= end:
                    say(
                        f"the replica of {self.folder.path} is still saving or erasing, and ends "
                        "by itself. Don't copy the folder until then"
                    )
                    return
                notice.say_if_due()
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
