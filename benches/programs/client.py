"""The Python loads. Like `concoord bench --json`, they print a note at the start, and then JSON.

    python client.py thread|tasks CLIENTS SECONDS redis|CLASS ADDRESS
    python client.py fill FIRST END ADDRESS

It imports only the client that it measures.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import sys
import time
from typing import Any

FILLING_TASKS = 200


def counter_of(package: str, class_name: str, address: str) -> Any:
    """Return a proxy of the built-in or the hosted counter, from `concoord` or `concoord.aio`."""
    if class_name.startswith("hosted."):
        hosted = importlib.import_module("hosted").Counter
        return importlib.import_module(package).proxy_for(hosted)(address)
    module = "concoord.proxy.counter" if package == "concoord" else package
    return importlib.import_module(module).Counter(address)


def begin(clients: int, seconds: float) -> float:
    """Announce the load, and return the time."""
    print(f"{clients} clients call for {seconds}s", file=sys.stderr, flush=True)
    return time.perf_counter()


def report(calls: int, start: float) -> None:
    """Print the result."""
    print(json.dumps({"calls": calls, "calls_per_second": calls / (time.perf_counter() - start)}))


def call_in_thread(seconds: float, target: str, address: str) -> None:
    """Increment a counter, one call after the other."""
    if target == "redis":
        client = importlib.import_module("redis").Redis(unix_socket_path=address)
        call, arguments = client.incr, ("counter",)
    else:
        client = counter_of("concoord", target, address)
        call, arguments = client.increment, ()
    with client:
        call(*arguments)
        calls, start = 0, begin(1, seconds)
        while time.perf_counter() < start + seconds:
            call(*arguments)
            calls += 1
        report(calls, start)


async def call_in_tasks(tasks: int, seconds: float, target: str, address: str) -> None:
    """Do the same in tasks that share a client. That of redis-py has a pool of connections."""
    if target == "redis":
        redis = importlib.import_module("redis.asyncio")
        client = redis.Redis(unix_socket_path=address, max_connections=tasks)
        call, arguments = client.incr, ("counter",)
    else:
        client = counter_of("concoord.aio", target, address)
        call, arguments = client.increment, ()

    async def repeat() -> int:
        calls = 0
        while time.perf_counter() < start + seconds:
            await call(*arguments)
            calls += 1
        return calls

    async with client:
        # This opens all connections of the pool of redis-py.
        await asyncio.gather(*(call(*arguments) for _ in range(tasks)))
        start = begin(tasks, seconds)
        report(sum(await asyncio.gather(*(repeat() for _ in range(tasks)))), start)


async def fill(first: int, end: int, address: str) -> None:
    """Open the accounts with these numbers as their names."""
    aio = importlib.import_module("concoord.aio")
    accounts = aio.proxy_for(importlib.import_module("hosted").Account)
    names = map(str, range(first, end))

    async def open_some() -> None:
        for name in names:
            await accounts(name=name, session=session).open(name, False)

    async with accounts(address) as session:
        await asyncio.gather(*(open_some() for _ in range(FILLING_TASKS)))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["thread", "1", seconds, target, address]:
            call_in_thread(float(seconds), target, address)
        case ["tasks", tasks, seconds, target, address]:
            asyncio.run(call_in_tasks(int(tasks), float(seconds), target, address))
        case ["fill", first, end, address]:
            asyncio.run(fill(int(first), int(end), address))
        case _:
            sys.exit(__doc__)
