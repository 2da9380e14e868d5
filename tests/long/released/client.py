"""A client of the rolling upgrade. It runs in the Python of either release.

    python client.py BOOT NAME VERSION

VERSION is the first cluster version. From 2 on, the loads of the soak test run, too, and from 3
on also its loads on indexes and items. Each line of the input is a command, and gets one line of
output:

- `continue` lets all kinds of work run.
- `pause` waits until each has made a few more rounds, and pauses it.
- `report` ends the work, checks it, and prints what the calls have returned, as JSON.

A failed call ends the process. The sessions last from its start to its end.
"""

from __future__ import annotations

import collections
import contextlib
import datetime
import json
import queue
import re
import sys
import time
import zoneinfo
from pathlib import Path

from depot import UnknownParcelError
from extremes import Extremes
from long.loads.outages import outages
from long.loads.threads import Threads, wait_until
from released.readings import READS, Objects

import concoord
from concoord.exception import FenceError, RateLimitedError, ResultTooLargeError
from concoord.proxy.ratelimiter import RateLimiter
from concoord.proxy.schedule import Schedule

BOOT, NAME, VERSION = sys.argv[1:]
FINAL_ROUNDS = 3
PAUSE_SECONDS = 0.1
"""Between rounds. A replica that restarts can then catch up, even on a slow host."""
TRANSFERS_PER_SECOND = 10
SEARCHES_PER_SECOND = 5
PERIOD_MS = 200
"""The interval of the schedule, and that of the rate limit."""
TOO_LARGE = 5 << 20

session = concoord.Session(BOOT)
shared, own = Objects(session, "shared"), Objects(session, NAME)
extremes = concoord.proxy_for(Extremes)(**own.arguments)
results = collections.defaultdict(list)


def expect(error: type[Exception], call, *arguments) -> None:
    """Make a call that must raise. Replicas compare the exceptions, too."""
    try:
        call(*arguments)
    except error:
        return
    message = f"{call} did not raise {error.__name__}"
    raise AssertionError(message)


def count(_: int) -> None:
    results["counts"].append(shared.Counter.increment_and_get())


def fence(_: int) -> None:
    lock = shared.Lock
    with lock as token:
        log = shared.Log.guarded_by(lock)
        log.append(token)
    results["fencing tokens"].append(token)
    expect(FenceError, log.append, token)


def ship(number: int) -> None:
    # The random numbers of a call depend on its object, and the default one is a special case.
    for depot in shared.Depot, Objects(session, "").Depot:
        for each in range(12 if number == 0 else 2):
            results["received"].append(depot.receive(f"{NAME} {number} {each}").id.hex)
        for _ in range(2):
            results["shipped"].append((parcel := depot.ship()).id.hex)
        expect(UnknownParcelError, depot.find, parcel)
        depot.checksum()


def wait_for_timers(number: int) -> None:
    assert own.Depot.remind_and_wait(0.05, f"note {number}") == f"note {number}"
    own.Depot.checksum()
    own.DelayQueue.put(number, 0.01)
    assert own.DelayQueue.get() == number
    assert not own.Event.wait(0.01)
    own.Map.put(number, "expires", ttl=0.1)


def end_session(_: int) -> None:
    """End a session that holds something in a built-in object and in a hosted one."""
    brief = concoord.Session(BOOT)
    objects = Objects(brief, "brief")
    assert objects.RLock.acquire()
    assert objects.Depot.enter_gate()
    objects.Membership.join(NAME)
    objects.Depot.checksum()
    brief.close()


def run_schedule(_: int) -> None:
    schedule = Schedule(**shared.arguments, every=PERIOD_MS / 1000)
    if run := schedule.take(timeout=1):
        with run:
            results["runs"].append([round(run.due.timestamp() * 1000), run.token, run.attempt])


def limit(_: int) -> None:
    results["grants"].append(RateLimiter(**shared.arguments, rate=1000 / PERIOD_MS).acquire())
    daily = RateLimiter(**own.arguments, rate=1, per=24 * 60 * 60)
    key = len(results["grants"])
    daily.acquire(key)
    expect(RateLimitedError, lambda: daily.acquire(key, timeout=0))


def use_built_in_objects(number: int) -> None:
    value = {"number": number / 7, "set": {NAME, number}, "big": 2**70}
    own.AtomicLong.add_and_get(2**70)
    own.AtomicReference.set(value)
    assert own.AtomicReference.compare_and_set(value, None)
    for fifo in own.Queue, own.PriorityQueue:
        fifo.put((number, NAME))
        assert fifo.get() == (number, NAME)
        expect(queue.Empty, fifo.get_nowait)
    own.LockingQueue.put(value)
    assert own.LockingQueue.consume(own.LockingQueue.get()[0])
    assert own.ReadWriteLock.acquire_write()
    own.ReadWriteLock.downgrade()
    own.ReadWriteLock.release_read()
    with shared.Semaphore, shared.Election, shared.Condition:
        shared.Condition.notify()
    expect(ValueError, own.BoundedSemaphore.release)
    expect(RuntimeError, own.Lock.release)
    expect(KeyError, own.Map.pop, "missing")
    expect(TypeError, own.Counter.increment, "one")
    assert own.Barrier.wait() == 0
    assert own.DoubleBarrier.enter()
    assert own.DoubleBarrier.leave()
    assert own.CountDownLatch.try_set(1)
    assert own.CountDownLatch.count_down() == 0
    for cls in READS:
        concoord.holders(getattr(own, cls))


def send_zones(_: int) -> None:
    """Only some replicas and clients can read the name of a zone."""
    noon = datetime.datetime(2027, 3, 27, 12, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"))
    zones = Objects(session, "zones")
    assert not zones.Depot.call_courier(noon)
    # Either client may get what the other one has put.
    zones.Queue.put(noon)
    assert zones.Queue.get() == noon


def watch(number: int) -> None:
    watched.put("round", number)
    assert next(changes) == ("put", "round", number)


def record_ending(kind: str, call, describe=lambda error: type(error).__name__) -> None:
    """Make a call whose outcome depends on the cluster version. Record each change of it."""
    try:
        ending = repr(call())
    except (LookupError, ResultTooLargeError, TypeError, ValueError) as error:
        ending = describe(error)
    if results[kind][-1:] != [ending]:
        results[kind].append(ending)


def depend_on_version(_: int) -> None:
    record_ending("lock watch", lambda: shared.Lock.watch().close())
    record_ending("import", extremes.import_without_bytecode)


def watch_hosted(number: int) -> None:
    depot = Objects(session, f"watched by {NAME}").Depot
    with contextlib.closing(depot.watch()) as calls:
        depot.call_courier(number)
        assert next(calls) == ("call_courier", (number,), {})


def read_in_log() -> None:
    """Read too much. A read is logged if it acknowledges the reply of a parked call."""
    with contextlib.closing(concoord.Session(BOOT)) as quiet:
        objects = Objects(quiet, "large")
        event, log = objects.Event, objects.Log
        event.wait(0.01)
        log.read()


def exceed_limits() -> None:
    """These calls handle megabytes, so they are made only when the load stops."""
    record_ending("result", lambda: extremes.text(TOO_LARGE))
    record_ending("exception", lambda: extremes.fail(TOO_LARGE), lambda it: f"{len(it.args)} args")
    record_ending("read", read_in_log, lambda it: re.sub(r"\d+", "N", str(it)))


WORK = [
    *(count, fence, ship, wait_for_timers, end_session),
    *(run_schedule, limit, use_built_in_objects, watch),
    *(depend_on_version, watch_hosted, send_zones),
]


def repeat(work) -> None:
    for turn in threads.paced(1 / PAUSE_SECONDS):
        work(turn - 1)
        threads.count(work.__name__)
        time.sleep(PAUSE_SECONDS)


def pause() -> None:
    exceed_limits()
    kinds = [work.__name__ for work in WORK] + counted
    before = threads.counts.copy()

    def has_advanced() -> bool:
        threads.check()
        assert not outages.errors, f"calls have failed: {outages.errors}"
        return all(threads.counts[kind] >= before[kind] + FINAL_ROUNDS for kind in kinds)

    wait_until(has_advanced, "each kind of work advances")
    threads.unpaused.clear()


def report() -> dict[str, list]:
    threads.stop()
    for load in loads:
        load.finish()
    problems = list(outages.judge(kills=0))
    assert not problems, problems
    return results


watched = Objects(session, f"watched by {NAME}").Map
changes = watched.watch()
threads = Threads()
loads, counted = [], []
threads.unpaused.clear()
for each in WORK:
    threads.start(repeat, each)
if int(VERSION) > 1:
    # Release 2.0 lacks what this imports.
    from long.loads.mixed import MixedLoad

    loads.append(MixedLoad(threads, BOOT, f"mixed-{NAME}", TRANSFERS_PER_SECOND, Path()))
    counted += MixedLoad.COUNTED
if int(VERSION) > 2:
    from long.loads.searches import Items, Searches

    loads.append(Items(threads, BOOT, NAME, SEARCHES_PER_SECOND))
    counted.append("items")
    # Its model has all objects of a class, so only one client can run it.
    if NAME == "old":
        loads.append(Searches(threads, BOOT, SEARCHES_PER_SECOND))
        counted.append("searches")

COMMANDS = {"continue": threads.unpaused.set, "pause": pause, "report": report}
with Objects(session, f"held by {NAME}").Lock, contextlib.redirect_stdout(sys.stderr):
    for line in sys.stdin:
        print(json.dumps(COMMANDS[line.strip()]()), file=sys.__stdout__, flush=True)
