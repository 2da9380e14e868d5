"""Reads every value of the stored data. The release that writes the data records the same."""

from __future__ import annotations

import dataclasses
import enum
import json
from pathlib import Path
from typing import Any

from depot import Depot
from support.cluster import request

import concoord
from concoord import proxy

RELEASED = Path(__file__).parent
HOSTED = [
    "-odepot.Depot",
    "-oconcoord.object.schedule.Schedule",
    "-oconcoord.object.ratelimiter.RateLimiter",
]

VERSION = 6
"""The cluster version to which this build raises older clusters."""

DAY = 24 * 60 * 60
"""The delay of all stored timers, in seconds."""

NAMES = ["in-snapshot", "in-log"]
"""Each class has an object of each name. The name says where a data folder has its state."""

READS = {
    "AtomicLong": ["get"],
    "AtomicReference": ["get"],
    "Barrier": ["parties", "n_waiting", "broken"],
    "BoundedSemaphore": ["getvalue"],
    "Condition": ["locked", "gettoken"],
    "CountDownLatch": ["getcount"],
    "Counter": ["get"],
    "DelayQueue": ["qsize"],
    "DoubleBarrier": ["parties", "n_within", "n_waiting"],
    "Election": ["leader", "epoch", "candidates"],
    "Event": ["is_set"],
    "Lock": ["locked"],
    "LockingQueue": ["qsize", "leases"],
    "Log": ["first", "next", "read"],
    "Map": ["items"],
    "Membership": ["members"],
    "PriorityQueue": ["qsize"],
    "Queue": ["qsize", "full"],
    "RLock": ["locked"],
    "ReadWriteLock": ["locked", "readers"],
    "Semaphore": ["getvalue"],
}
"""Methods that change nothing, of each built-in class."""

DepotProxy = concoord.proxy_for(Depot)


class Objects:
    """Creates proxies for one name: `Objects(session, "a").Lock` is the lock `a`."""

    def __init__(self, session: concoord.Session, name: str) -> None:
        self.arguments = {"session": session, "name": name}

    def __getattr__(self, cls: str) -> Any:
        return (DepotProxy if cls == "Depot" else getattr(proxy, cls))(**self.arguments)


class Gateway:
    def __init__(self, address: str, token: str) -> None:
        self.address, self.bearer = address, f"Bearer {token.strip()}"

    def ask(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        headers["Authorization"] = self.bearer
        return json.loads(request(self.address, method, f"/v1/{path}", body, **headers))

    def describe(self, cls: str, name: str) -> dict[str, Any]:
        """Return the holders, waiters, fencing token and parked calls of an object."""
        return self.ask("GET", f"objects/{cls}?name={name}")


def read_all(session: concoord.Session, gateway: Gateway) -> dict[str, str]:
    """Return each value as text, by a name that says where it is."""
    values = {}
    for name in NAMES:
        for cls, methods in READS.items():
            for method in methods:
                value = getattr(getattr(Objects(session, name), cls), method)
                values[f"{cls} {name}: {method}"] = text(value() if callable(value) else value)
        for cls in [*READS, "Depot", "Schedule", "RateLimiter"]:
            values |= leaves(f"{cls} {name}: described", gateway.describe(cls, name))
        for cls, method in ("Schedule", "status"), ("RateLimiter", "__str__"):
            reply = gateway.ask("POST", f"call/{cls}/{method}?name={name}")
            values |= leaves(f"{cls} {name}: {method}", reply["result"])
    for name in ["", *NAMES]:
        for attribute, value in Objects(session, name).Depot.contents().items():
            values[f"Depot {name}: {attribute}"] = text(value)
    return values


def leaves(path: str, value: Any) -> dict[str, str]:
    """Flatten JSON, so that a later release may add keys. Lists keep their length."""
    if isinstance(value, list):
        value = {"length": len(value), **dict(enumerate(value))}
    if not isinstance(value, dict):
        return {path: text(value)}
    return {at: it for key in value for at, it in leaves(f"{path}.{key}", value[key]).items()}


def text(value: Any) -> str:
    """Return a `repr` that depends neither on the order of sets nor on the version of Python."""
    if isinstance(value, enum.Enum):
        parts = [text(value.value)]
    elif dataclasses.is_dataclass(value):
        parts = [f"{it.name}={text(getattr(value, it.name))}" for it in dataclasses.fields(value)]
    elif isinstance(value, dict):
        parts = [f"{text(key)}: {text(item)}" for key, item in value.items()]
    elif isinstance(value, set | frozenset):
        parts = sorted(map(text, value))
    elif isinstance(value, list | tuple):
        parts = list(map(text, value))
    else:
        return repr(value)
    # The read-only copy of an item has a subclass of its stored type.
    return f"{type(value).__name__.removeprefix('frozen_')}({', '.join(parts)})"
