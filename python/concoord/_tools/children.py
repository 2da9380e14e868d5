"""Starts child processes that exit when this process does, even if it is killed.

A child asks Linux for a signal at its parent's death. But Linux sends that signal as soon as the
*thread* that started the child ends. So each child is started by its own thread, which stays alive
until the child exits.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import threading
from concurrent.futures import Future
from typing import BinaryIO


def start(
    command: list[str], environment: dict[str, str], errors: BinaryIO
) -> subprocess.Popen[bytes]:
    """Start a command, which must itself ask for the parent-death signal. Pipe its output."""
    started: Future[subprocess.Popen[bytes]] = Future()

    def parent() -> None:
        try:
            process = subprocess.Popen(  # noqa: S603 - the command of this package
                command, stdout=subprocess.PIPE, stderr=errors, env=environment
            )
        except Exception as error:
            started.set_exception(error)
            return
        started.set_result(process)
        # Keep this thread alive until the child exits. `WNOWAIT` leaves the exit status for
        # `Popen`. Systems without `waitid` have no parent-death signal, so they need no thread.
        if hasattr(os, "waitid"):
            with contextlib.suppress(ChildProcessError):
                os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)

    threading.Thread(target=parent, name="concoord-child", daemon=True).start()
    return started.result()
