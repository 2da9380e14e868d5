"""Copies the tables of a query from the replicas of a session."""

from __future__ import annotations

import contextlib
import os
import selectors
import signal
import socket
import tempfile
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING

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

    from concoord._client.sql.copied_tables import CopiedTables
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


class Copier:
    """Runs `concoord sql --copy` with the addresses and the key of a session."""

    def __init__(self, client: Client) -> None:
        """Take the client of the session."""
        self._client = client
        self._is_cancelled = threading.Event()

    def copy(self, into: CopiedTables, query: str) -> CopiedTables:
        """Copy the tables that a query names. If a replica fails, begin again with another one."""
        patience = min(self._client.timeout, _PATIENCE_SECONDS_MAX)
        deadline = time.monotonic() + patience
        while True:
            if self._client.health()[0] == "closed":
                raise ClosedError("the session is closed: open a new one for the query")
            try:
                self._attempt(into, query, patience)
            except _TEMPORARY_ERRORS:
                if time.monotonic() > deadline or self._is_cancelled.wait(_RETRY_SECONDS):
                    raise
                into.close()
            else:
                return into

    def cancel(self) -> None:
        """Make `copy` fail soon. Another thread may call this."""
        self._is_cancelled.set()

    def _attempt(self, into: CopiedTables, query: str, patience: float) -> None:
        program = Path(__file__).parents[2] / "__main__.py"
        # The command needs no installed package, so `-S` only makes it start faster.
        command = [python_program(), "-S", str(program), "sql", "--copy"]
        command += [f"--boot={self._bootstrap()}", f"--timeout={patience:f}"]
        if key_file := self._client.key_file():
            command.append(f"--key={key_file}")
        # The variable may have changed since the session has chosen its key file.
        environment = {name: it for name, it in os.environ.items() if name != "CONCOORD_KEY_FILE"}
        # A forked child must not keep the other end open, since it shows the end of the command.
        with no_fork:
            channel, other_end = socket.socketpair()
            other_end.setblocking(True)
            output = PrivateFile(other_end.detach())
        with channel:
            with output, tempfile.TemporaryFile() as text:
                text.write(query.encode())
                text.seek(0)
                streams = {0: text.fileno(), 1: output.descriptor, 2: output.descriptor}
                process = _spawn(command, environment, streams)
            try:
                messages = self._receive_all(channel, into)
            except BaseException:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
                raise
            finally:
                code = _exit_code(process)
        if code or not into.is_complete:
            reason = messages.replace(b"\0", b"").decode(errors="replace").strip()
            reason = reason.removeprefix("concoord: ")
            error = _ERRORS.get(code, ConcoordError)
            raise error(f"the data for the query was not copied: {reason or 'the copy was killed'}")

    def _receive_all(self, channel: socket.socket, into: CopiedTables) -> bytes:
        messages = b""
        with selectors.DefaultSelector() as selector:
            selector.register(channel, selectors.EVENT_READ)
            while not self._is_cancelled.is_set():
                if selector.select(_RETRY_SECONDS):
                    more = into.receive(channel)
                    if not more:
                        return messages
                    messages += more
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
    actions = [(os.POSIX_SPAWN_DUP2, it, at) for at, it in streams.items()]
    # Use `posix_spawn`, because it runs no fork handlers. Under gevent, `subprocess` would.
    return os.posix_spawn(command[0], command, environment, file_actions=actions, setpgroup=0)


def _exit_code(process: int) -> int:
    """Wait for a process. Return 0 if the program has collected its exit status already."""
    try:
        return os.waitstatus_to_exitcode(os.waitpid(process, 0)[1])
    except ChildProcessError:
        return 0
