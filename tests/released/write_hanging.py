"""Writes data folders whose log ends in a call that hangs. Run it with the Python of a release.

    PYTHONPATH=tests:tests/classes python -m released.write_hanging FOLDER

`FOLDER/hanging-1` gets a single replica, and `FOLDER/hanging-3` a cluster of three. In the cluster,
replica 0 was killed early, and needs a snapshot from one of the others.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
import tempfile
import threading
from pathlib import Path

from released.readings import NAMES, Objects, text
from released.write_data import ADDRESSES, VALUES, pack, turn_over
from stall import Stall
from support.cluster import DURABLE, NEVER_ALONE, Cluster, request
from support.paths import CLASSES

import concoord

StallProxy = concoord.proxy_for(Stall)


def fill(session: concoord.Session, name: str) -> None:
    objects = Objects(session, name)
    objects.Counter.set(42)
    objects.AtomicReference.set(VALUES)
    objects.Map.update({"plain": 1, (1, 2): [3]})
    objects.Lock.acquire()
    turn_over(objects.Depot, 12, 8)
    StallProxy(session=session).note(name)


def read(session: concoord.Session) -> dict[str, str]:
    """Return what `fill` has stored, as text."""
    values = {}
    for name in NAMES:
        objects = Objects(session, name)
        values[f"Counter {name}"] = text(objects.Counter.get())
        values[f"AtomicReference {name}"] = text(objects.AtomicReference.get())
        values[f"Map {name}"] = text(objects.Map.items())
        values[f"Lock {name}"] = text(objects.Lock.locked())
        values[f"Depot {name}"] = text(objects.Depot.contents())
    return values


def save_state(replicas: Cluster, cls: str = "depot.Depot") -> None:
    """Make each running replica save its state, so that a restart needs no earlier entries."""
    folder = replicas.folder
    before = set(folder.glob("*/snapshot-*"))
    with (folder / f"{cls.partition('.')[0]}.py").open("a") as source:
        source.write("# Upgraded.\n")
    replicas.ask("upgrade", cls)
    if replicas.status()["version"] == 1:
        count = len(replicas.running)
        replicas.until(lambda: len(set(folder.glob("*/snapshot-*[0-9]")) - before) == count)
    else:
        for n in replicas.running:
            replicas.output("snapshot", "save", f"backup-{n}", "-b", replicas.addresses[n])


def is_worker_busy(address: str) -> bool:
    return bool(re.search(r'queue="worker"} [1-9]', request(address, "GET", "/metrics")))


def write(replicas: Cluster, target: Path) -> None:
    size = len(replicas.addresses)
    for name in "depot.py", "stall.py":
        shutil.copy(CLASSES / name, replicas.folder)
    replicas.output("key", "show")
    limits = "--session-timeout=600", "--apply-timeout=600"
    replicas.serve(range(size), "-odepot.Depot", "-ostall.Stall", *limits)
    members = sorted(member["id"] for member in replicas.compare()["members"])
    version = replicas.status()["version"]
    if size > 1:
        replicas.kill(0)

    session = concoord.Session(replicas.bootstrap)
    fill(session, NAMES[0])
    save_state(replicas)
    # These results depend on the order in which the saved state restores the sets.
    turn_over(Objects(session, NAMES[0]).Depot, 3, 5)
    fill(session, NAMES[1])
    values = read(session)

    replicas.compare()
    threading.Thread(target=StallProxy(session=session).hang, daemon=True).start()
    replicas.until(lambda: all(is_worker_busy(replicas.addresses[n]) for n in replicas.running))
    for n in sorted(replicas.running):
        replicas.kill(n)
    target.mkdir(exist_ok=True)
    pack(replicas.folder, {"version": version, "members": members, "values": values}, target)


if __name__ == "__main__":
    for count in 1, 3:
        # A new process for each cluster, since the session of the hanging call can't be closed.
        if child := os.fork():
            assert os.waitpid(child, 0)[1] == 0
            continue
        with (
            tempfile.TemporaryDirectory() as work,
            Cluster(Path(work), DURABLE, NEVER_ALONE) as running,
        ):
            running.addresses += ADDRESSES[:count]
            os.environ.update(running.environment)
            write(running, Path(sys.argv[1], f"hanging-{count}"))
        os._exit(0)
