"""The objects in `backup`. The old program runs `python contents.py ADDRESS FILE` to write it."""

import datetime
import decimal
import importlib
import os
import subprocess
import sys
import threading
import time

import archive

import concoord

CLASSES = ["-oarchive.Archive", "-oarchive.Packed"]
DAY = datetime.date(2012, 5, 1)
VALUES = [None, 2**70, 1.5, "é", b"\0", (1, [2]), {"a": {3}}, DAY, decimal.Decimal("1.50")]
KEYS = ["z", 2.0, (1, "a"), decimal.Decimal("1.50")]

# For each class: the calls that write, and calls with their results after the restore.
OBJECTS = {
    "AtomicLong": ([("set", -7)], [("get", -7)]),
    "AtomicReference": ([("set", VALUES)], [("get", VALUES)]),
    "Bank": (
        [("open", "z"), ("open", 7), ("deposit", 7, 2.5)],
        [("balance", 7, 2.5), ("__str__", "{'z': 0.0, 7: 2.5}")],
    ),
    "Barrier": ([("__concoordinit__", 3)], [("parties", 3), ("broken", False)]),
    "BinaryTree": ([("insert", it) for it in (5, 3, 5)], [("get_values", [3, 5, 5])]),
    "BoundedSemaphore": (
        [("__concoordinit__", 1), ("acquire",)],
        [("acquire", False, False)],
    ),
    "Condition": ([("acquire",)], [("acquire", False, False)]),
    "CountDownLatch": ([("__concoordinit__", 3), ("count_down",)], [("getcount", 2)]),
    "Counter": ([("increment",)] * 3, [("getvalue", 3)]),
    "DelayQueue": ([("put", "now"), ("put", "later", 86400)], [("qsize", 2), ("get", "now")]),
    "DoubleBarrier": ([("__concoordinit__", 2)], [("enter", 0.01, False)]),
    "Election": ([("campaign", "ann")], [("campaign", "bob", False, False)]),
    "Event": ([("set",)], [("is_set", True)]),
    "JobManager": (
        [("schedule", {"id": 2, "at": DAY}), ("schedule", 1)],
        [("list_jobs", [{"id": 2, "at": DAY}, {"id": 1}]), ("__contains__", 2, True)],
    ),
    "Lock": ([("acquire",)], [("locked", True)]),
    "LockingQueue": ([("put", "a"), ("put", "b"), ("get",)], [("__len__", 2)]),
    "Log": ([("append", "a"), ("append", "b")], [("__len__", 2), ("read", ["a", "b"])]),
    "Map": (
        [("put", key, at) for at, key in enumerate(KEYS)],
        [("keys", KEYS), *(("get", key, at) for at, key in enumerate(KEYS))],
    ),
    "Membership": ([("add", "b"), ("add", "a")], [("members", ["b", "a"])]),
    "MeshMembership": (
        [
            ("add_group", "web", 9),
            *(("approve_join", "web", node, at, node == "b") for at, node in enumerate("cba")),
            ("notify_failure", "web", 3, "c"),
        ],
        [("get_groups", ["web"]), ("get_group_state", "web", (9, 3, ["c", "b", "a"]))],
    ),
    "NameserverCoord": (
        [("__concoordinit__", "example.com"), ("updatesubdomain", "www", {1: ["b", "a"]})],
        [("getdomains", ["www.example.com."]), ("getnodes", "www", {1: ["b", "a"]})],
    ),
    "PriorityQueue": ([("put", 2), ("put", 1)], [("get", 1), ("get", 2)]),
    "Queue": ([("put", it) for it in VALUES], [("get", it) for it in VALUES]),
    "ReadWriteLock": ([("acquire_read",)], [("acquire_write", False, False)]),
    "RLock": ([("acquire",), ("acquire",)], [("acquire", False, False)]),
    "Semaphore": (
        [("__concoordinit__", 3), ("acquire",)],
        [("__repr__", "<DSemaphore count=2>")],
    ),
    "Stack": ([("push", it) for it in VALUES], [("get_stack", VALUES)]),
}


def proxy(class_name, name="old", **how):
    module = importlib.import_module(f"concoord.proxy.{class_name.lower()}")
    return getattr(module, class_name)(name=name, **how)


def write(address, file):
    first = concoord.proxy_for(archive.Archive)(address)
    first.add("default")
    first.enter()
    named = concoord.proxy_for(archive.Archive)(address, name="old")
    named.add("named")
    concoord.proxy_for(archive.Packed)(address, name="old").add("word")
    proxies = {name: proxy(name, bootstrap=address) for name in OBJECTS}
    for name, (calls, _) in OBJECTS.items():
        for method, *arguments in calls:
            getattr(proxies[name], method)(*arguments)
    proxy("Queue", "errors", bootstrap=address).put([ValueError("outer", KeyError(1))])

    # Calls that wait, and a watch.
    watch = proxies["Map"].watch()
    for wait in (
        proxy("Lock", bootstrap=address).acquire,
        concoord.proxy_for(archive.Archive)(address).enter,
        lambda: proxies["MeshMembership"].wait("web", 3600),
        lambda: next(watch),
    ):
        threading.Thread(target=wait, daemon=True).start()
    time.sleep(1)
    save = [sys.executable, "-m", "concoord", "snapshot", "save", file, "-b", address]
    subprocess.run(save, check=True)
    # The sessions stay open.
    os._exit(0)


if __name__ == "__main__":
    write(*sys.argv[1:])
