"""Measure the longest pause of calls during an upgrade: `python scripts/upgrades.py`.

Starts replicas that host the `Store` of `snapshots.py`. One client calls it without a pause, while
`concoord upgrade` installs a version with one more comment.
"""

from __future__ import annotations

import argparse
import contextlib
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from snapshots import SIZES, Replicas, fill, measure

import concoord

TIMEOUT_SECONDS = 300


def upgrade(address: str) -> None:
    """Install a new version of the class."""
    source = Path(__file__).with_name("snapshots.py").read_text()
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "snapshots.py").write_text(source + "# A new version.\n")
        command = [sys.executable, "-m", "concoord", "upgrade", "snapshots.Store", "-b", address]
        command += ["--timeout", str(TIMEOUT_SECONDS)]
        subprocess.run(command, cwd=folder, check=True, stdout=subprocess.DEVNULL)


def longest_pause(size: int, replicas: int) -> float:
    """Return the duration of the longest call in seconds."""
    with (
        contextlib.closing(Replicas(replicas)) as running,
        concoord.connect(running.addresses[0], timeout=TIMEOUT_SECONDS) as store,
        ThreadPoolExecutor() as threads,
    ):
        fill(store, size)
        over = threading.Event()
        times = threads.submit(measure, store, TIMEOUT_SECONDS, over)
        try:
            upgrade(running.addresses[0])
            # Include the start of the snapshot that follows.
            time.sleep(1)
        finally:
            over.set()
        return times.result()[-1] / 1000


def main() -> None:
    """Print the pause for each size of state."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--sizes", nargs="*", default=list(SIZES))
    options = parser.parse_args()
    for name in options.sizes:
        print(f"{name:>6}  {longest_pause(SIZES[name], options.replicas):.2f} s", flush=True)


if __name__ == "__main__":
    main()
