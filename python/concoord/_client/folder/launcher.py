"""Starts the replica of a data folder, and runs `concoord` commands against that replica."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from concoord._base.no_fork import no_fork
from concoord._client.folder.console import CONSOLE, LOG, shown
from concoord._client.folder.interpreter import python_program
from concoord._client.folder.locks import PrivateFile, try_lock
from concoord._concoord import without_folder_addresses
from concoord.exception import FolderError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from concoord._client.folder.files import Folder

PROGRAMS = "programs"
REPLICA = "replica"

READY_MADE = (
    "concoord.object.schedule.Schedule",
    "concoord.object.ratelimiter.RateLimiter",
    "concoord.object.jobs.Jobs",
)

_DEFAULT_CLASS = "concoord.object.counter.Counter"
"""The first class of each folder.

The first class is the default class. A built-in class takes this place, since the user's classes
come and go. The replica hides the object of this class until a client uses it.
"""

_STARTS_MAX = 5

_FOR_OTHER_SERVICES = ("CONCOORD_KEY_FILE", "NOTIFY_SOCKET")
"""The environment variables that child processes must not inherit.

The key file belongs to another cluster, and the systemd socket to the program's own service.
"""


class Output(NamedTuple):
    """What a command has printed: `result` on standard output, and `notes` on standard error."""

    result: str
    notes: str


class Launcher:
    """Starts child processes with the module path that the program had when this was created."""

    def __init__(self, folder: Folder) -> None:
        """Record the program's module path, current folder and environment for the children."""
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
        """Start the folder's replica and wait until it serves, unless one is running or starting.

        `classes` are the classes that a new folder hosts. An existing folder keeps its stored code.
        If that code no longer works, and `classes` are given, the folder gets the present files.
        """
        for _ in range(_STARTS_MAX):
            with self._folder.file(REPLICA) as lock:
                if not try_lock(lock.descriptor):
                    return
                logged = self._start_replica(lock, classes)
            if logged is None:
                return
        # The replica has given no reason for its exit, so it was killed or Python has failed.
        reason = shown(logged or b"").strip()
        reason = reason or f"its replica was killed during each of {_STARTS_MAX} attempts to start"
        raise FolderError(f"{self._folder.path} can't be opened: {reason}")

    def run(self, command: Sequence[str], follow: Callable[[bytes], None] | None = None) -> Output:
        """Run a `concoord` command against the folder's replica, and return its output.

        `follow` gets each piece of the standard output as soon as the command has written it.

        The command is ended if this process dies, or if this call is interrupted.
        """
        import tempfile  # imported late, so that most programs start faster

        with _Pipe() as lifeline, _Pipe() as output, tempfile.TemporaryFile() as notes:
            with no_fork:
                errors = PrivateFile(os.dup(notes.fileno()))
            with errors:
                arguments = [*command, "-b", self._folder.bootstrap]
                self._spawn(arguments, lifeline.reader, output.writer, errors)
            output.writer.close()
            result = _read(output.reader, until=None, follow=follow)
            notes.seek(0)
            return Output(result.decode(), notes.read().decode(errors="replace"))

    def _start_replica(self, lock: PrivateFile, classes: Sequence[str]) -> bytes | None:
        """Start the replica. Return `None` once it serves, or its log if it dies before that.

        Raise `FolderError` if the replica refuses to start.
        """
        self._folder.check_path()
        self._folder.check_no_other_replica()
        # The command refuses a path that ends with a blank, so add a slash.
        command = ["replica", "--alone", "--data-dir", f"{self._folder.path}/"]
        command += ["--advertise", self._folder.address, "--json-failure"]
        if classes:
            command.append("--convert-to-files")
        if not (self._folder.path / "identity").exists():
            command += ["--packages", "patch"]
        for name in dict.fromkeys([_DEFAULT_CLASS, *classes, *READY_MADE]):
            command += ["-o", name]
        with self._folder.file(LOG) as log, _Pipe() as output:
            start = os.fstat(log.descriptor).st_size
            self._spawn(command, lock, output.writer, log)
            lock.close()
            output.writer.close()
            line = _read(output.reader, until=b"\n")
            if line.startswith(b"{") and line.endswith(b"\n"):
                reason = without_folder_addresses(json.loads(line)["error"])
                raise FolderError(f"{self._folder.path} can't be opened: {reason}")
            if line:
                return None
            return os.pread(log.descriptor, 1 << 20, start)

    def _spawn(self, command: Sequence[str], *streams: PrivateFile) -> None:
        script = Path(__file__).with_name("child.py")
        programs = self._folder.own_path / PROGRAMS
        python = python_program()
        # Use `posix_spawn`, because it runs no fork handlers. Under gevent, `subprocess` would.
        process = os.posix_spawn(
            python,
            [python, str(script), str(self._current_folder), str(programs), *command],
            self._environment,
            file_actions=[(os.POSIX_SPAWN_DUP2, it.descriptor, n) for n, it in enumerate(streams)],
            setsigmask=(),
            setsigdef=(signal.SIGCHLD, signal.SIGTERM),
        )
        # The program may already have collected this child's exit status, as in a SIGCHLD handler.
        with contextlib.suppress(ChildProcessError):
            os.waitpid(process, 0)


class _Pipe:
    """A pipe whose two ends are closed in every forked child."""

    def __enter__(self) -> _Pipe:  # noqa: PYI034 - it has no subclasses
        with no_fork:
            self.reader, self.writer = map(PrivateFile, os.pipe())
        return self

    def __exit__(self, *_: object) -> None:
        self.reader.close()
        self.writer.close()


def _read(
    pipe: PrivateFile, until: bytes | None, follow: Callable[[bytes], None] | None = None
) -> bytes:
    # Imported late, to get gevent's version, which lets other greenlets run during the wait.
    import selectors

    data = b""
    with selectors.DefaultSelector() as selector:
        selector.register(pipe.descriptor, selectors.EVENT_READ)
        while until is None or until not in data:
            selector.select()
            more = os.read(pipe.descriptor, 1 << 16)
            if not more:
                break
            data += more
            if follow is not None:
                follow(more)
    return data
