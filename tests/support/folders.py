"""Programs that use `concoord.open` in a folder of a test."""

from __future__ import annotations

import contextlib
import os
import re
import select
import shlex
import signal
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import TYPE_CHECKING

from support.paths import CONCOORD
from support.processes import runs

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

SHOP = """
import concoord

class Cart:
    def __init__(self):
        self.items = []

    def add(self, item):
        self.items.append(item)
        return len(self.items)

    @concoord.readonly
    def show(self):
        return self.items
"""

OPEN = """
import concoord, shop
db = concoord.open("./data", shop)
cart = concoord.proxy_for(shop.Cart)(session=db, name="ada")
"""


class Project:
    """A folder with the module `shop`, and soon with the data folder `data`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.data = folder / "data"
        self.write("shop.py", SHOP)

    def write(self, name: str, source: str) -> None:
        (self.folder / name).write_text(textwrap.dedent(source))

    def python(self, *words: str) -> subprocess.CompletedProcess[str]:
        return self._run([sys.executable, "-B", *words])

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        return self._run([*CONCOORD, *words])

    def follow_advice(self, message: str, command: str) -> subprocess.CompletedProcess[str]:
        """Run the first `concoord COMMAND ...` that a message has in backquotes, in a shell."""
        found = re.search(rf"`([^`\n]*)concoord ({command} [^`]*)`", message)
        assert found, message
        return self._run(["/bin/sh", "-c", f"{found[1]}{shlex.join(CONCOORD)} {found[2]}"])

    def output(self, program: str) -> str:
        done = self.python("-c", program)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def error(self, program: str) -> str:
        done = self.python("-c", program)
        assert done.returncode == 1, done.stderr
        return done.stderr.rpartition("concoord.exception.")[2]

    @contextlib.contextmanager
    def running(self, program: str, prefix: Sequence[str] = ()) -> Iterator[Program]:
        """Start a program that afterwards evaluates each line of its input.

        `prefix` is a command that runs its further arguments, such as `unshare`.
        """
        loop = "\nimport sys\nfor line in sys.stdin: print(eval(line), flush=True)"
        with self.started(*prefix, sys.executable, "-B", "-c", program + loop) as process:
            yield Program(process)

    @contextlib.contextmanager
    def started(self, *command: str) -> Iterator[subprocess.Popen[str]]:
        """Run a command with pipes for its input and output, and kill it after the block."""
        with subprocess.Popen(
            command, cwd=self.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def replica(self) -> int | None:
        """Return the process that serves the data folder."""
        text = (self.data / "lock").read_text()
        return int(text) if text and int(text) in self.processes() else None

    def kill_replica(self) -> None:
        if replica := self.replica():
            with contextlib.suppress(ProcessLookupError):
                os.kill(replica, signal.SIGKILL)

    def processes(self) -> list[int]:
        """Return all processes that have this current folder."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            # It may end meanwhile.
            with contextlib.suppress(OSError):
                if (process / "cwd").readlink() == self.folder and runs(int(process.name)):
                    found.append(int(process.name))
        return found

    def _run(self, command: list[str]) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command,
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )


class Program:
    """A program of `Project.running`."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def ask(self, expression: str) -> str:
        print(expression, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()


class Terminal:
    """A command in a session of its own, whose controlling terminal the test uses."""

    def __init__(self, command: list[str], folder: Path) -> None:
        self._own, theirs = os.openpty()
        take_terminal = (
            "import fcntl, os, sys, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0);"
            "os.execv(sys.argv[1], sys.argv[1:])"
        )
        self.process = subprocess.Popen(
            [sys.executable, "-c", take_terminal, *command],
            cwd=folder,
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            start_new_session=True,
        )
        os.close(theirs)
        self._unread = ""

    def read_until(self, end: str) -> str:
        while end not in self._unread:
            assert select.select([self._own], [], [], 60)[0], self._unread
            try:
                self._unread += os.read(self._own, 4096).decode()
            except OSError:
                raise AssertionError(self._unread) from None
        before, _, self._unread = self._unread.partition(end)
        return before

    def type(self, text: str) -> None:
        os.write(self._own, text.encode())

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._own)
