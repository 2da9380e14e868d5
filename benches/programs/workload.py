"""What the programs of `loads/jobs.py` share: the steps, and the process that starts the jobs."""

from __future__ import annotations

import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

STEPS = 5

THREADS = 16
"""The number of threads that start jobs. Each makes one call at a time."""

HANGS = "hangs"
"""The file in the current folder that has the process id of each attempt at `hang_once`."""


def double(number: int) -> int:
    """Do the work of a step."""
    return 2 * number


def hang_once() -> None:
    """Note this process. The first one to get here never returns."""
    is_first = not Path(HANGS).exists()
    with Path(HANGS).open("a") as file:
        file.write(f"{os.getpid()}\n")
    if is_first:
        threading.Event().wait()


def serve(
    *,
    start: Callable[[int], Any],
    result: Callable[[Any], int],
    is_busy: Callable[[], bool],
    done: Callable[[], int],
    **others: Callable[..., object],
) -> None:
    """Run the command in each line of standard input, and then print a line."""

    def run(count: int) -> None:
        before = done()
        with ThreadPoolExecutor(THREADS) as threads:
            handles = list(threads.map(start, range(count)))
        while is_busy():
            time.sleep(0.1)
        if done() != before + count or result(handles[-1]) != (count - 1) << STEPS:
            sys.exit(f"{done() - before} of {count} jobs are done, or the last result is wrong")

    commands = {"run": run, **others}
    for line in sys.stdin:
        name, *numbers = line.split()
        commands[name](*map(int, numbers))
        print("done", flush=True)
