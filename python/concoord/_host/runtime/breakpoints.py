"""Makes `breakpoint()` in a hosted method open a debugger, if the program uses a data folder.

The worker has no terminal of its own. The variable `CONCOORD_CONSOLE` names a file that contains
the path of the program's terminal, and the debugger uses that terminal. While the debugger waits
for input, the worker locks the file `breakpoint` in the same folder. The replica sees the lock, and
does not count that time towards the method's time limit.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from concoord._host.runtime import determinism

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import FrameType

CONSOLE_VARIABLE = "CONCOORD_CONSOLE"
_GLANCE_SECONDS = 0.1


def install() -> None:
    """Set the hook for `breakpoint()`, if this worker belongs to a folder of `concoord.open`."""
    if CONSOLE_VARIABLE in os.environ and os.environ.get("PYTHONBREAKPOINT") != "0":
        sys.breakpointhook = _stop


def _stop(*_args: object, **_kwargs: object) -> None:
    with determinism.unguarded():
        debugger = _debugger(Path(os.environ[CONSOLE_VARIABLE]))
    if debugger is None:
        sys.stderr.write("WARNING: breakpoint() is ignored, since the program has no terminal\n")
        return
    caller: FrameType = sys._getframe(1)  # noqa: SLF001 - Python documents this function
    debugger.set_trace(caller)


def _debugger(console: Path) -> Any:
    import pdb

    class Debugger(pdb.Pdb):
        use_rawinput = False
        """Makes pdb read `self.stdin`, the terminal. `input` would read the worker's own input."""

        def interaction(self, *args: Any, **kwargs: Any) -> None:
            with determinism.unguarded(), _at_prompt(console, self):
                super().interaction(*args, **kwargs)

        def do_quit(self, arg: str) -> bool:
            """Make `quit` continue the method without the debugger, instead of aborting it.

            Aborting would give the call another result than it gets when the log is replayed.
            """
            self.clear_all_breaks()
            self.set_continue()
            return True

        do_q = do_exit = do_EOF = do_quit  # noqa: N815 - the name of `cmd`

    try:
        os.close(_open_terminal(console))
    except OSError:
        return None
    return Debugger(stdout=sys.stdout, skip=["concoord.*"], nosigint=True, readrc=False)


class _Keyboard:
    """The debugger's input: reads the terminal, until another program takes the console lock.

    The holder of that lock is the program that shows the replica's output in its terminal.
    """

    def __init__(self, console: Path) -> None:
        self._console = console
        self._claimed_ns = console.stat().st_mtime_ns
        self._terminal = _open_terminal(console)

    def readline(self) -> str:
        import select

        while self._console.stat().st_mtime_ns == self._claimed_ns:
            if select.select([self._terminal], [], [], _GLANCE_SECONDS)[0]:
                return os.read(self._terminal, 4096).decode(errors="replace")
        return ""

    def close(self) -> None:
        os.close(self._terminal)


@contextlib.contextmanager
def _at_prompt(console: Path, debugger: Any) -> Iterator[None]:
    with (
        console.with_name("breakpoint").open("w") as lock,
        contextlib.closing(_Keyboard(console)) as debugger.stdin,
        open(_open_terminal(console), "w", 1, errors="replace") as debugger.stdout,
    ):
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            yield
        finally:
            # The terminal is about to be closed, but pdb may still print while it steps.
            debugger.stdout = sys.stdout


def _open_terminal(console: Path) -> int:
    return os.open(console.read_bytes(), os.O_RDWR | os.O_NOCTTY)
