"""Writes the stored data of a release. Run it with the Python into which that is installed.

    PYTHONPATH=tests:tests/classes python -m released.write_data FOLDER

`data.tar.xz` gets three data folders, a backup, the key, tokens, pickles and a generated proxy.
`values.json` gets the values that the release itself reads from this cluster.
"""

from __future__ import annotations

import datetime
import decimal
import json
import os
import pickle
import re
import shutil
import sys
import tarfile
import tempfile
import threading
import time
import uuid
from pathlib import Path

from depot import Care, Shelf, Size
from released.readings import DAY, HOSTED, NAMES, Gateway, Objects, read_all, text
from support.cluster import DURABLE, NEVER_ALONE, Cluster, request
from support.paths import CLASSES

import concoord
from concoord.exception import RateLimitedError
from concoord.proxy.ratelimiter import RateLimiter
from concoord.proxy.schedule import Schedule

ADDRESSES = [f"127.255.255.{n}:13020" for n in (1, 2, 3)]
"""Replicas that open the folders try these addresses first. So no test may ever listen there."""

FILES = ["[012]", "archive", "backup", "folder", "key", "*.token", "*.pickle", "depotproxy.py"]

VALUES = [
    *(None, True, -1, 2**70, 0.1, 1j, "grün", b"\x00\xff", (1, [2]), {1: {2}}, frozenset("ab")),
    datetime.datetime(2024, 2, 29, 1, 2, 3, 4),
    datetime.datetime(2024, 2, 29, tzinfo=datetime.timezone.utc),  # noqa: UP017 - for Python 3.10
    *(datetime.date(2024, 2, 29), datetime.time(1, 2), datetime.timedelta(1, 2, 3)),
    *(decimal.Decimal("1.10"), uuid.UUID(int=7), Size.LARGE, Care.COLD, Shelf(1, 2)),
]

WATCHES = []
"""A watch ends with its last reference, and would then wait for the replicas."""


class Writer:
    """Fills a cluster. One session holds everything, and another one waits."""

    def __init__(self, replicas: Cluster, gateway: Gateway) -> None:
        self.replicas, self.gateway = replicas, gateway
        self.holder, self.waiter = (
            concoord.Session(replicas.bootstrap),
            concoord.Session(replicas.bootstrap),
        )
        self.tokens: dict[str, int] = {}

    def park(self, call, *arguments) -> None:
        """Make a call in a thread, and return when it waits at its object."""
        before = self.parked()
        threading.Thread(target=call, args=arguments, daemon=True).start()
        self.replicas.until(lambda: self.parked() > before)

    def parked(self) -> int:
        metrics = "".join(request(address, "GET", "/metrics") for address in ADDRESSES)
        return sum(map(int, re.findall(r'queue="parked"} (\d+)', metrics)))

    def fill(self, name: str) -> None:
        held, waiting = Objects(self.holder, name), Objects(self.waiter, name)
        # The map stores its changes for this watch, which never takes them.
        WATCHES.append(waiting.Map.watch())
        self.fill_data(name, held)
        self.fill_locks(name, held, waiting)
        self.fill_hosted(name, held, waiting)

    def fill_data(self, name: str, held: Objects) -> None:
        held.Counter.set(40)
        self.gateway.ask("POST", f"call/Counter/add_and_get?name={name}", [2], Idempotency_Key=name)
        held.AtomicLong.set(-(2**80))
        held.AtomicReference.set([*VALUES, held.Depot.receive("kept")])
        held.Map.update({"plain": 1, (1, 2): [3]})
        held.Map.put("ephemeral", 2, ephemeral=True)
        held.Map.put("expiring", 3, ttl=DAY)
        for entry in "trimmed", "first", "second":
            held.Log.append(entry)
        held.Log.trim(1)
        held.Membership.add("added")
        held.Membership.join("joined")
        held.Queue.__concoordinit__(2)
        held.Queue.put("a")
        held.Queue.put("b")
        for item in (2, "second"), (3, "third"), (1, "first"):
            held.PriorityQueue.put(item)
        held.DelayQueue.put("delayed", DAY)
        held.DelayQueue.put("ready")
        held.LockingQueue.put_all(["for a day", "for the session", "free"])
        self.tokens[f"day {name}"] = held.LockingQueue.get(lease=DAY)[0]
        self.tokens[f"session {name}"] = held.LockingQueue.get()[0]

    def fill_locks(self, name: str, held: Objects, waiting: Objects) -> None:
        lock = held.Lock
        lock.acquire()
        self.tokens[f"Lock {name}"] = lock.token
        self.pickle(f"guarded-{name}", held.Log.guarded_by(lock))
        held.RLock.acquire()
        held.RLock.acquire()
        held.ReadWriteLock.acquire_read()
        held.Semaphore.acquire()
        held.BoundedSemaphore.__concoordinit__(3)
        held.BoundedSemaphore.acquire()
        held.Election.campaign("first")
        held.CountDownLatch.try_set(2)
        held.Barrier.__concoordinit__(2)
        held.DoubleBarrier.__concoordinit__(2)
        self.park(lambda it: it.acquire() and it.wait(), waiting.Condition)
        held.Condition.acquire()
        for cls, method, *arguments in [
            ("Barrier", "wait"),
            ("CountDownLatch", "wait"),
            ("DoubleBarrier", "enter"),
            ("Election", "campaign", "second"),
            ("Event", "wait", DAY),
            ("Lock", "acquire"),
            ("Queue", "put", "waited"),
            ("RLock", "acquire"),
            ("ReadWriteLock", "acquire_write"),
            ("Semaphore", "acquire"),
        ]:
            self.park(getattr(getattr(waiting, cls), method), *arguments)

    def fill_hosted(self, name: str, held: Objects, waiting: Objects) -> None:
        turn_over(held.Depot, 12, 8)
        turn_over(Objects(self.holder, "").Depot, 6, 4)
        held.Depot.remind(0, "at once")
        self.replicas.until(lambda: held.Depot.contents()["reminded"])
        held.Depot.remind(DAY, "after a day")
        held.Depot.enter_gate()
        self.park(waiting.Depot.enter_gate)
        self.park(waiting.Depot.await_call)

        schedule = Schedule(**held.arguments, every=1)
        schedule.take().complete()
        schedule.take().release()
        self.tokens[f"Schedule {name}"] = schedule.take().token
        self.park(Schedule(**waiting.arguments).take)

        limiter = RateLimiter(**waiting.arguments, rate=1, per=DAY)
        limiter.acquire("key")
        self.park(limiter.acquire, "key")
        self.pickle(f"limiter-{name}", limiter)
        try:
            limiter.acquire("key", timeout=0)
        except RateLimitedError as error:
            self.pickle("error", error)

    def pickle(self, name: str, value: object) -> None:
        # Protocol 0 has no lengths, so the test can replace the addresses.
        (self.replicas.folder / f"{name}.pickle").write_bytes(pickle.dumps(value, 0))


def turn_over(depot, received: int, shipped: int) -> list[str]:
    """Leave holes in the sets, so that their order depends on their history."""
    for number in range(received):
        depot.receive(f"parcel {number}")
    return [depot.ship().label for _ in range(shipped)]


def without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """The user who unpacks the file then owns it."""
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return member


def pack(folder: Path, recorded: dict, target: Path, files: list[str] = FILES) -> None:
    written = {"python": sys.version_info[:2], "written_ms": time.time_ns() // 1_000_000}
    values = json.dumps(written | recorded, indent=1, ensure_ascii=False)
    (target / "values.json").write_text(values + "\n")
    with tarfile.open(target / "data.tar.xz", "w:xz", preset=9) as archive:
        for path in [path for pattern in files for path in sorted(folder.glob(pattern))]:
            archive.add(path, path.name, filter=without_owner)


def write(replicas: Cluster, target: Path) -> None:
    folder = replicas.folder
    shutil.copy(CLASSES / "depot.py", folder)
    replicas.output("object", "-o", "depot.Depot")
    replicas.output("key", "show")
    for name, right in ("writer", "--call"), ("reader", "--read"), ("revoked", "--call"):
        replicas.output("key", "client", name, right, "*", "-o", f"{name}.token")
    replicas.serve(range(3), *HOSTED, "--session-timeout", "600")
    replicas.ask("key", "revoke", "revoked")
    gateway = Gateway(replicas.gateway(), (folder / "writer.token").read_text())
    writer = Writer(replicas, gateway)
    last = Objects(writer.holder, "last").Depot

    # An upgrade makes each replica save a snapshot, without 64 MiB of log before it.
    writer.fill(NAMES[0])
    turn_over(last, 40, 25)
    before = set(folder.glob("*/snapshot-*"))
    with (folder / "depot.py").open("a") as source:
        source.write("# Upgraded.\n")
    replicas.ask("upgrade", "depot.Depot")
    replicas.until(lambda: len(set(folder.glob("*/snapshot-*[0-9]")) - before) == 3)

    # These results depend on the order in which the snapshot restores the sets.
    turn_over(Objects(writer.holder, NAMES[0]).Depot, 3, 5)
    writer.fill(NAMES[1])
    with concoord.proxy.Counter(replicas.bootstrap, name="closed") as closed:
        closed.increment()
    replicas.ask("snapshot", "save", "backup")
    values = read_all(writer.holder, gateway)
    members = sorted(member["id"] for member in replicas.compare()["members"])

    # Only two folders have the last calls. They follow the checkpoint of the backup.
    replicas.kill(0)
    turn_over(last, 2, 10)
    recorded = {
        "boot": replicas.bootstrap,
        "members": members,
        "fencing_tokens": writer.tokens,
        "last_shipped": text([parcel.id for parcel in last.contents()["shipped"]]),
        "values": values,
    }
    replicas.stop(1)
    replicas.stop(2)
    pack(folder, recorded, target)


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory() as work,
        Cluster(Path(work), DURABLE, NEVER_ALONE) as running,
    ):
        running.addresses += ADDRESSES
        os.environ.update(running.environment)
        write(running, Path(sys.argv[1]))
    # The threads still wait, and the sessions can't be closed.
    os._exit(0)
