"""Copies the tables of a query from the replicas of a session into a private folder."""

from __future__ import annotations

import contextlib
import os
import selectors
import shutil
import signal
import tempfile
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from concoord._base.no_fork import no_fork
from concoord._client.folder.interpreter import python_program
from concoord._client.folder.locks import PrivateFile
from concoord.exception import (
    AccessDeniedError,
    CallTimeoutError,
    ClosedError,
    ConcoordError,
    UnreachableError,
)

if TYPE_CHECKING:
    from collections.abc import Mapping

    from concoord._concoord import Client

_ERRORS: dict[int, type[ConcoordError]] = {
    5: UnreachableError,
    8: AccessDeniedError,
    9: CallTimeoutError,
}
"""The exception for each exit code of the command."""

_TEMPORARY_ERRORS = UnreachableError, CallTimeoutError

_RETRY_SECONDS = 0.2

_PATIENCE_SECONDS_MAX = 60
"""Limits the timeout, since the session with a folder has none in a terminal."""


class PrivateFolder:
    """A temporary folder that only this user can read. It is deleted even after a kill."""

    def __init__(self) -> None:
        """Create the folder, and start a shell that deletes it once `lifeline` is closed."""
        self.path = Path(tempfile.mkdtemp(prefix="concoord-"))
        self._owner = os.getpid()
        reader, self.lifeline = os.pipe()
        """The folder stays for as long as any process has this descriptor open."""
        command = ["/bin/sh", "-c", 'read -r _; rm -rf -- "$0"', str(self.path)]
        try:
            self._cleaner = _spawn(command, os.environ, {0: reader})
        except BaseException:
            os.close(self.lifeline)
            self.path.rmdir()
            raise
        finally:
            os.close(reader)

    def delete(self) -> None:
        """Delete the folder. A forked child leaves that to its parent."""
        if os.getpid() == self._owner:
            shutil.rmtree(self.path, ignore_errors=True)
            # A forked child may have the pipe open too, so closing it would not end the shell.
            with contextlib.suppress(BrokenPipeError):
                os.write(self.lifeline, b"\n")
            _exit_code(self._cleaner)
        os.close(self.lifeline)


class Copier:
    """Runs `concoord sql --copy-to` with the addresses and the key of a session."""

    def __init__(self, client: Client) -> None:
        """Take the client of the session."""
        self._client = client
        self._is_cancelled = threading.Event()

    def copy(self, folder: PrivateFolder, query: str) -> None:
        """Write the tables that a query names. If a replica fails, begin again with another one."""
        patience = min(self._client.timeout, _PATIENCE_SECONDS_MAX)
        deadline = time.monotonic() + patience
        while True:
            if self._client.health()[0] == "closed":
                raise ClosedError("the session is closed: open a new one for the query")
            try:
                return self._attempt(folder, query, patience)
            except _TEMPORARY_ERRORS:
                if time.monotonic() > deadline or self._is_cancelled.wait(_RETRY_SECONDS):
                    raise

    def cancel(self) -> None:
        """Make `copy` fail soon. Another thread may call this."""
        self._is_cancelled.set()

    def _attempt(self, folder: PrivateFolder, query: str, patience: float) -> None:
        program = Path(__file__).parents[2] / "__main__.py"
        # The command needs no installed package, so `-S` only makes it start faster.
        command = [python_program(), "-S", str(program), "sql", f"--copy-to={folder.path}"]
        command += [f"--boot={self._bootstrap()}", f"--timeout={patience:f}"]
        if key_file := self._client.key_file():
            command.append(f"--key={key_file}")
        # The variable may have changed since the session has chosen its key file.
        environment = {name: it for name, it in os.environ.items() if name != "CONCOORD_KEY_FILE"}
        (folder.path / "query").write_bytes(query.encode())
        # A forked child must not keep this pipe open, since its end shows the end of the command.
        with no_fork:
            reader, writer = map(PrivateFile, os.pipe())
        with reader:
            with writer, (folder.path / "query").open("rb") as text:
                streams = {0: text.fileno(), 2: writer.descriptor, 3: folder.lifeline}
                process = _spawn(command, environment, streams)
            try:
                output = self._read_to_end(reader.descriptor)
            except BaseException:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
                raise
            finally:
                code = _exit_code(process)
        if code or not (folder.path / "tables.json").exists():
            reason = output.decode(errors="replace").strip().removeprefix("concoord: ")
            error = _ERRORS.get(code, ConcoordError)
            raise error(f"the data for the query was not copied: {reason or 'the copy was killed'}")

    def _read_to_end(self, pipe: int) -> bytes:
        output = b""
        with selectors.DefaultSelector() as selector:
            selector.register(pipe, selectors.EVENT_READ)
            while not self._is_cancelled.is_set():
                if selector.select(_RETRY_SECONDS):
                    more = os.read(pipe, 1 << 16)
                    if not more:
                        return output
                    output += more
        raise ConcoordError("the query was cancelled")

    def _bootstrap(self) -> str:
        """Return the session's bootstrap, with the other members that the session knows of."""
        addresses, mark, options = self._client.bootstrap.partition("?")
        if options.startswith("folder="):
            return self._client.bootstrap
        known = [*map(str.strip, addresses.split(",")), *self._client.known_addresses()]
        return ",".join(dict.fromkeys(known)) + mark + options


def _spawn(command: list[str], environment: Mapping[str, str], streams: dict[int, int]) -> int:
    """Start a process that Ctrl-C does not reach.

    `streams` maps each descriptor of the new process to a descriptor of this process.
    """
    actions: list[tuple[Any, ...]] = [(os.POSIX_SPAWN_DUP2, it, at) for at, it in streams.items()]
    unused_outputs = {1, 2} - streams.keys()
    actions += [(os.POSIX_SPAWN_OPEN, at, os.devnull, os.O_WRONLY, 0) for at in unused_outputs]
    # Use `posix_spawn`, because it runs no fork handlers. Under gevent, `subprocess` would.
    return os.posix_spawn(command[0], command, environment, file_actions=actions, setpgroup=0)


def _exit_code(process: int) -> int:
    """Wait for a process. Return 0 if the program has collected its exit status already."""
    try:
        return os.waitstatus_to_exitcode(os.waitpid(process, 0)[1])
    except ChildProcessError:
        return 0
