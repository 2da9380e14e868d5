"""Starts the replica of a folder, and the commands for it."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from concoord._client.folder.console import CONSOLE, LOG, shown
from concoord._client.folder.locks import PrivateFile, no_fork, try_lock
from concoord.exception import FolderError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from concoord._client.folder.files import Folder

PROGRAMS = "programs"
REPLICA = "replica"

READY_MADE = (
    "concoord.object.schedule.Schedule",
    "concoord.object.ratelimiter.RateLimiter",
    "concoord.object.jobs.Jobs",
)

_DEFAULT_CLASS = "concoord.object.counter.Counter"
"""The default class gets an object that no program has asked for, so it is none of the user's."""

_STARTS_MAX = 5
_REASON = re.compile(rb"^concoord: ", re.MULTILINE)
"""How the command begins the message of its failure."""

_REPLICA_ADVICE = "give the replica another --python."
_FOLDER_ADVICE = (
    "install it again. To move on from there, run `concoord snapshot save FILE -b FOLDER`. Then "
    "change the versions, and run `concoord snapshot restore FILE -o MODULE --data-dir FOLDER "
    "--replace --no-serve`."
)

_FOR_OTHER_SERVICES = ("CONCOORD_KEY_FILE", "NOTIFY_SOCKET")
"""These variables concern another cluster, and the service of the program itself."""


class Output(NamedTuple):
    """What a command has printed."""

    result: str
    notes: str


class Launcher:
    """Starts processes that can import what the program could import when this was created."""

    def __init__(self, folder: Folder) -> None:
        """Note the program's module path, current folder and environment."""
        self._folder = folder
        self._current_folder = Path.cwd()
        self.module_path = [Path(each).absolute() for each in sys.path]
        inherited = {k: v for k, v in os.environ.items() if k not in _FOR_OTHER_SERVICES}
        self._environment = {
            "CONCOORD_LOG": "warn,worker=info",
            **inherited,
            "CONCOORD_CONSOLE": str(folder.own_path / CONSOLE),
            "PYTHONPATH": os.pathsep.join(map(str, self.module_path)),
        }

    def start_replica_if_none(self, classes: Sequence[str] = ()) -> None:
        """If no replica runs or starts, start one, and wait until it serves.

        `classes` count only for a new folder.
        """
        for _ in range(_STARTS_MAX):
            with self._folder.file(REPLICA) as lock:
                if not try_lock(lock.descriptor):
                    return
                logged = self._start_replica(lock, classes)
            if logged is None:
                return
            # A replica that has ended without its reason was killed.
            if _REASON.search(logged):
                break
        reason = shown(_REASON.sub(b"", logged or b"")).strip() or "its replica is killed each time"
        reason = reason.replace(_REPLICA_ADVICE, _FOLDER_ADVICE)
        raise FolderError(f"{self._folder.path} can't be opened: {reason}")

    def run(self, command: Sequence[str]) -> Output:
        """Run a command for the folder's replica. It ends if this process or this call does."""
        import tempfile  # most programs start faster without it

        with _Pipe() as lifeline, _Pipe() as output, tempfile.TemporaryFile() as notes:
            with no_fork:
                errors = PrivateFile(os.dup(notes.fileno()))
            with errors:
                arguments = [*command, "-b", self._folder.address]
                self._spawn(arguments, lifeline.reader, output.writer, errors)
            output.writer.close()
            result = _read(output.reader, until=None)
            notes.seek(0)
            return Output(result.decode(), notes.read().decode(errors="replace"))

    def _start_replica(self, lock: PrivateFile, classes: Sequence[str]) -> bytes | None:
        """Return `None` once the replica serves, or its log if it has ended before."""
        self._folder.check_path()
        self._folder.check_no_other_replica()
        command = ["replica", "--alone", "--data-dir", str(self._folder.path)]
        command += ["--advertise", self._folder.address]
        if not (self._folder.path / "identity").exists():
            command += ["--packages", "patch"]
        for name in dict.fromkeys([_DEFAULT_CLASS, *classes, *READY_MADE]):
            command += ["-o", name]
        with self._folder.file(LOG) as log, _Pipe() as output:
            start = os.fstat(log.descriptor).st_size
            self._spawn(command, lock, output.writer, log)
            lock.close()
            output.writer.close()
            if _read(output.reader, until=b"\n"):
                return None
            return os.pread(log.descriptor, 1 << 20, start)

    def _spawn(self, command: Sequence[str], *streams: PrivateFile) -> None:
        script = Path(__file__).with_name("child.py")
        programs = self._folder.own_path / PROGRAMS
        # Unlike `subprocess` under gevent, this runs none of the handlers of a fork.
        process = os.posix_spawn(
            sys.executable,
            [sys.executable, str(script), str(self._current_folder), str(programs), *command],
            self._environment,
            file_actions=[(os.POSIX_SPAWN_DUP2, it.descriptor, n) for n, it in enumerate(streams)],
            setsigmask=(),
            setsigdef=(signal.SIGCHLD, signal.SIGTERM),
        )
        # The program may reap all its children itself.
        with contextlib.suppress(ChildProcessError):
            os.waitpid(process, 0)


class _Pipe:
    """A pipe whose ends no fork keeps open."""

    def __enter__(self) -> _Pipe:  # noqa: PYI034 - it has no subclasses
        with no_fork:
            self.reader, self.writer = map(PrivateFile, os.pipe())
        return self

    def __exit__(self, *_: object) -> None:
        self.reader.close()
        self.writer.close()


def _read(pipe: PrivateFile, until: bytes | None) -> bytes:
    import selectors  # gevent replaces it, so other greenlets run meanwhile

    data = b""
    with selectors.DefaultSelector() as selector:
        selector.register(pipe.descriptor, selectors.EVENT_READ)
        while until is None or until not in data:
            selector.select()
            more = os.read(pipe.descriptor, 1 << 16)
            if not more:
                break
            data += more
    return data
