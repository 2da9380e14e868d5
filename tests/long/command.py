"""What the tests that run as commands share: their first options, and their cluster."""

import argparse
import contextlib
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from support.cluster import DURABLE, Cluster

REPLICAS = range(3)


def parser_of(description: str, session_timeout: float) -> argparse.ArgumentParser:
    """Return a parser with the options that `durable_cluster` reads."""
    parser = argparse.ArgumentParser(description=description.partition("\n")[0])
    python, add = Path(sys.executable), parser.add_argument
    add("--program", type=Path, default=python.with_name("concoord"), help="what to test")
    add("--python", type=os.path.abspath, default=python, help="with the same build of concoord")
    add("--folder", type=Path, default=Path("/var/tmp"), help="on the disk for all data")
    add("--session-timeout", type=float, default=session_timeout)
    return parser


@contextlib.contextmanager
def durable_cluster(options: argparse.Namespace, *words: str) -> Iterator[Cluster]:
    """Yield a cluster that has no replicas yet. Its folder stays after a failure."""
    # As after Ctrl-C, end the processes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)
    folder = Path(tempfile.mkdtemp(prefix="concoord-", dir=options.folder.resolve()))
    print(f"Data and logs are in {folder}, which is deleted if the run succeeds.")
    words += f"--python={options.python}", f"--session-timeout={options.session_timeout}"
    with Cluster(folder, DURABLE, *words, program=[options.program.absolute()]) as cluster:
        os.environ.update(cluster.environment)
        yield cluster
    shutil.rmtree(folder)
