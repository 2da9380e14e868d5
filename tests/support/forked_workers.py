"""Starts workers as forks of one process that has imported their modules.

The imports are most of a worker's start, and the tests start over a thousand workers without a
replica. The workers of real replicas still start as they do for users.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import signal
import socket
import struct
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

NUMBER = struct.Struct("i")
START_SECONDS = 120

# For each request, the template forks a keeper. The keeper forks the worker, and sends the
# worker's process id and later its exit code.
TEMPLATE = """
import gc, os, pickle, signal, socket, struct, sys
from concoord._base import hooks
from concoord._host import host, worker
from concoord._host.code import classes
from concoord._host.runtime import breakpoints, logs, prints

hooks.load_names_for_methods()
gc.freeze()
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
requests = socket.socket(fileno=os.dup(0))
while True:
    request, files, _, _ = socket.recv_fds(requests, 1 << 16, 3)
    if not request:
        sys.exit()
    if not os.fork():
        break
    for file in files:
        os.close(file)

requests.close()
signal.signal(signal.SIGCHLD, signal.SIG_DFL)
stdin, stderr, reports = files
if pid := os.fork():
    os.close(stdin)
    os.write(reports, struct.pack("i", pid))
    os.write(reports, struct.pack("i", os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])))
    os._exit(0)

os.dup2(stdin, 0)
os.dup2(stderr, 2)
for file in files:
    os.close(file)
current_folder, module_path = pickle.loads(request)
os.chdir(current_folder)
os.environ["PYTHONPATH"] = module_path
sys.path[:] = [*module_path.split(os.pathsep), *filter(None, sys.path)]
# A worker that restarts itself runs this command.
sys.orig_argv = [sys.executable, "-m", "concoord._host.worker"]
worker.main()
"""


class ForkedWorker:
    """The part of `subprocess.Popen` that tests use."""

    def __init__(self, reports: socket.socket) -> None:
        self._reports = reports
        self.pid = self._receive()
        self.returncode: int | None = None

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            self._reports.settimeout(timeout)
            self.returncode = self._receive()
            self._reports.close()
        return self.returncode

    def send_signal(self, number: int) -> None:
        # Once the keeper has sent the exit code, another process may get the same id.
        with contextlib.suppress(BlockingIOError):
            self.wait(0)
        if self.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def _receive(self) -> int:
        report = self._reports.recv(NUMBER.size)
        assert report, "the template or the keeper of the worker has ended"
        (number,) = NUMBER.unpack(report)
        return number


class Template:
    """The process that workers are forked from. It starts with the first worker."""

    def __init__(self, start: Callable[..., subprocess.Popen]) -> None:
        self._start = start
        self._environment = _environment()
        self._requests: socket.socket | None = None

    def fits(self, module_path: str) -> bool:
        """Return whether a fork can replace a new process. A test may change how Python starts."""
        folders = map(Path, module_path.split(os.pathsep))
        is_customized = any((folder / "sitecustomize.py").exists() for folder in folders)
        return not is_customized and _environment() == self._environment

    def fork(self, connection: socket.socket, module_path: str) -> ForkedWorker:
        """Start a worker that serves this connection."""
        if self._requests is None:
            self._start_process()
        reports, theirs = socket.socketpair()
        reports.settimeout(START_SECONDS)
        with theirs:
            request = pickle.dumps((os.getcwd(), module_path))
            socket.send_fds(self._requests, [request], [connection.fileno(), 2, theirs.fileno()])
        return ForkedWorker(reports)

    def close(self) -> None:
        if self._requests is not None:
            # A fork of this process may have a copy of the socket.
            self._requests.shutdown(socket.SHUT_RDWR)
            self._requests.close()
            self._process.wait()

    def _start_process(self) -> None:
        self._requests, theirs = socket.socketpair()
        with theirs:
            command = [sys.executable, "-c", TEMPLATE]
            self._process = self._start(
                command, cwd="/", env=self._environment, stdin=theirs, stdout=subprocess.DEVNULL
            )


def _environment() -> dict[str, str]:
    """Return the variables that a worker may read during its imports."""
    return {name: it for name, it in os.environ.items() if name != "PYTEST_CURRENT_TEST"}
