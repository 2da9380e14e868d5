"""Starts processes that end with this one, even if it is killed.

Linux sends the signal for that when the *thread* ends that has started a child. So each child gets
a thread that lives as long as it does.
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
    """Start a command that asks for that signal. Its output goes to a pipe."""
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
        # The exit status stays for the owner. A system without this function needs no thread.
        if hasattr(os, "waitid"):
            with contextlib.suppress(ChildProcessError):
                os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)

    threading.Thread(target=parent, name="concoord-child", daemon=True).start()
    return started.result()
