"""The worker, a process that hosts the objects of one replica.

Its standard input is a socket to the replica. `concoord._concoord.Worker` serves its requests.
"""

from __future__ import annotations

import contextlib
import faulthandler
import gc
import os
import signal
import sys

from concoord._concoord import OPEN_FILES_FOLDER, Worker

ENVIRONMENT = {"PYTHONHASHSEED": "0", "TZ": "UTC", "LC_ALL": "C.UTF-8"}
STARTED = "CONCOORD_WORKER"

CONVERTING = "--converting"
"""The argument of a worker that takes part in a conversion. See `migration/by_outline.py`."""

RENEWING = "--renewing"
"""The argument of a worker that renews the ready-made classes. See `code/ready_made_files.py`."""

RESTORING = "--restoring"
"""The argument of a worker that migrates single objects of a backup to a cluster's code."""

STORED = "--stored"
"""The argument of a worker whose replica has stored code. It refuses only changed files."""

YOUNG_CONTAINERS_MAX = 10_000
"""Python collects garbage after 700 new containers, which takes a third of the time of a load."""

RANDOM_ADDRESSES = (
    "WARNING: this sandbox forbids fixed memory addresses ({}). So the order of a set whose items "
    "contain None may differ between replicas: use Python 3.12 or later, or sort such sets\n"
)


def _restart_deterministic() -> None:
    """Restart this process once, unless its hashes, addresses and locale match all replicas.

    A replica sets all three, but `--python` may name a script that changes them. The restart
    also closes the files that the replica has inherited itself. They may contain credentials.
    """
    if STARTED in os.environ:
        del os.environ[STARTED]
        return
    gets_fixed_addresses = False
    try:
        gets_fixed_addresses = Worker.disable_address_randomization()
    except OSError as error:
        # From 3.12 on, only classes that print or sort addresses are affected.
        if sys.version_info < (3, 12):
            sys.stderr.write(RANDOM_ADDRESSES.format(error))
    files = _inherited_files()
    if gets_fixed_addresses or files or ENVIRONMENT.items() - os.environ.items():
        for file in files:
            os.set_inheritable(file, False)
        environment = {**os.environ, **ENVIRONMENT, STARTED: "1"}
        os.execve(sys.executable, sys.orig_argv, environment)  # noqa: S606 - this program


def _inherited_files() -> list[int]:
    files = []
    for file in _open_files():
        # The descriptor that listed the folder is closed already.
        with contextlib.suppress(OSError):
            if file > sys.stderr.fileno() and os.get_inheritable(file):
                files.append(file)
    return files


def _open_files() -> list[int]:
    try:
        return list(map(int, os.listdir(OPEN_FILES_FOLDER)))  # noqa: PTH208 - `glob` is slow
    except OSError:
        return []


def main() -> None:
    """Serve one replica until it closes the connection."""
    _restart_deterministic()
    # Ctrl-C also reaches the replica, which ends its worker once it has left the cluster.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # systemd sends SIGTERM to all processes of a service. The replica of a folder, whose launcher
    # sets this variable, then still needs its worker for the last checkpoint.
    if "CONCOORD_CONSOLE" in os.environ:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    # A crash writes the Python stack to the log. So does this signal, which ends a hung worker.
    faulthandler.enable(all_threads=False)
    faulthandler.register(signal.SIGUSR1, all_threads=False, chain=True)
    # Output of methods appears in the replica's log at once.
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    worker = Worker()
    with open(os.devnull, "rb") as devnull:  # noqa: PTH123
        os.dup2(devnull.fileno(), 0)
    _serve(worker)


def _serve(worker: Worker) -> None:
    # Modules stay until the end, so no collection of garbage needs to look at their contents.
    gc.disable()
    from concoord._base import duration, hooks, rules
    from concoord._host.code.classes import Classes
    from concoord._host.code.installed import OPTION, Installed
    from concoord._host.code.renames import Renames
    from concoord._host.host import Host
    from concoord._host.old_versions import version5_zones
    from concoord._host.old_versions.durations import parse_by_version
    from concoord._host.runtime import breakpoints, determinism, logs, prints

    # Replicas must run a method alike, whether or not it is the first one to use a name.
    hooks.load_names_for_methods()
    determinism.install()
    logs.install()
    prints.install()
    breakpoints.install()
    gc.freeze()
    gc.set_threshold(YOUNG_CONTAINERS_MAX)
    gc.enable()
    # The classes are loaded before any request tells the cluster version.
    rules.is_worker = True
    rules.current = rules.VERSION_1
    duration.needs_numbers = determinism.is_version_1
    duration.parse_text = parse_by_version
    version5_zones.install()
    arguments = sys.argv[1:]
    options = OPTION, CONVERTING, RENEWING, RESTORING, STORED
    renames = Renames.parse([it for it in arguments if not it.startswith(options)])
    paths = [it.removeprefix(OPTION) for it in arguments if it.startswith(OPTION)]
    installed = Installed.read(paths[0]) if paths else None
    # Hosted modules must see the same arguments in each worker.
    del sys.argv[1:]
    host = Host(
        Classes(),
        renames=renames,
        installed=installed,
        is_converting=CONVERTING in arguments,
        is_renewing=RENEWING in arguments,
        is_restoring=RESTORING in arguments,
        has_stored_code=STORED in arguments,
    )
    worker.serve(host)


if __name__ == "__main__":
    main()
