"""Locks of programs that receive signals, fork, or exit."""

from __future__ import annotations

import copy
import importlib.util
import pickle
import subprocess
import sys
import threading
from typing import TYPE_CHECKING

import pytest

from concoord.exception import FenceError
from concoord.proxy.counter import Counter
from concoord.proxy.lock import Lock
from concoord.proxy.rlock import RLock
from concoord.proxy.semaphore import Semaphore
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

LONG = 20.0
"""A timeout in seconds that only failing tests reach."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


def run(program: str, *words: str, timeout: float = 50) -> subprocess.CompletedProcess[str]:
    """Run a program until it ends."""
    # Ignore warnings of other packages.
    command = [sys.executable, "-W", "ignore", "-c", program, *words]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=timeout)


STORM = """
import signal, sys
from importlib import import_module
class Limit(Exception): pass
def limit(*_): raise Limit
signal.signal(signal.SIGALRM, limit)
address, name, way, back = sys.argv[1:]
proxy = getattr(import_module(f"concoord.proxy.{name.lower()}"), name)
mine, other = proxy(address, name="storm"), proxy(address, name="storm")
for turn in range(150):
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.0005 + turn % 17 * 0.0001)
        while True:
            with mine: pass
    except Limit: pass
    assert getattr(other, way)(timeout=5), f"still held after {turn + 1} interrupts"
    getattr(other, back)()
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "way", "back"),
    [
        ("Lock", "acquire", "release"),
        ("RLock", "acquire", "release"),
        ("Semaphore", "acquire", "release"),
        ("BoundedSemaphore", "acquire", "release"),
        ("Condition", "acquire", "release"),
        ("Election", "campaign", "resign"),
        ("ReadWriteLock", "acquire_write", "release_write"),
    ],
)
def test_interrupted_with_never_leaves_the_lock_held(
    cluster: Cluster, name: str, way: str, back: str
) -> None:
    ended = run(STORM, cluster.address, name, way, back)
    assert (ended.returncode, ended.stderr) == (0, "")


NESTED = STORM.replace("with mine: pass", "\n                with mine, mine: pass")


@pytest.mark.parametrize("name", ["RLock", "Condition"])
def test_interrupted_nested_with_releases_every_level(cluster: Cluster, name: str) -> None:
    ended = run(NESTED, cluster.address, name, "acquire", "release")
    assert (ended.returncode, ended.stderr) == (0, "")


TOOZ = """
import signal, sys
from tooz import coordination
class Limit(Exception): pass
def limit(*_): raise Limit
signal.signal(signal.SIGALRM, limit)
made = [coordination.get_coordinator(f"concoord://{sys.argv[1]}", name) for name in (b"a", b"b")]
for each in made: each.start()
mine, other = (each.get_lock(b"storm") for each in made)
for turn in range(150):
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.0005 + turn % 17 * 0.0001)
        while True:
            with mine: pass
    except Limit: pass
    assert other.acquire(timeout=5), f"still held after {turn + 1} interrupts"
    other.release()
for each in made: each.stop()
"""


@pytest.mark.long
def test_interrupted_with_never_leaves_a_tooz_lock_held(cluster: Cluster) -> None:
    pytest.importorskip("tooz")
    ended = run(TOOZ, cluster.address)
    assert (ended.returncode, ended.stderr) == (0, "")


HANDLER = """
import signal, sys
from concoord.proxy.lock import Lock
from concoord.proxy.rlock import RLock
lock, other = Lock(sys.argv[1], name="handler"), RLock(sys.argv[1], name="handler")
looks = 0
def look(*_):
    global looks
    looks += 1
    lock.lost, lock.lost_event.is_set(), lock.locked()
    with other: other.token
    if lock.acquire(blocking=False): lock.release()
    if looks < 300: signal.setitimer(signal.ITIMER_REAL, 0.001)
signal.signal(signal.SIGALRM, look)
signal.setitimer(signal.ITIMER_REAL, 0.001)
while looks < 300:
    try:
        with lock, other: pass
    except RuntimeError: pass
"""


@pytest.mark.long
def test_signal_handler_may_use_everything(cluster: Cluster) -> None:
    ended = run(HANDLER, cluster.address)
    assert (ended.returncode, ended.stderr) == (0, "")


FINALIZER = """
import gc, sys
from concoord.proxy.lock import Lock
lock, other = Lock(sys.argv[1], name="finalizer"), Lock(sys.argv[1], name="finalized")
class Owner:
    def __init__(self): self.cycle = self
    def __del__(self):
        lock.lost, lock.lost_event.is_set()
        with other: other.token
# With changing thresholds, the garbage collector runs finalizers at many places within `with`.
for turn in range(600):
    gc.collect()
    gc.set_threshold(2 + turn % 60)
    Owner()
    with lock: pass
gc.collect()
print(lock.locked(), other.locked())
"""


@pytest.mark.long
def test_finalizer_may_use_everything(cluster: Cluster) -> None:
    ended = run(FINALIZER, cluster.address)
    assert (ended.stdout, ended.stderr) == ("False False\n", "")


@pytest.mark.parametrize("copied", [copy.copy, lambda it: pickle.loads(pickle.dumps(it))])
def test_copy_of_a_guarded_proxy_is_guarded(
    cluster: Cluster, copied: Callable[[Counter], Counter]
) -> None:
    lock, counter = Lock(cluster.address, name="copy"), Counter(cluster.address, name="copy")
    before = counter.getvalue()
    with lock:
        guarded = copied(counter.guarded_by(lock))
        guarded.increment()
    with pytest.raises(FenceError):
        guarded.increment()
    assert counter.getvalue() == before + 1


def test_slow_listener_does_not_delay_others() -> None:
    with Cluster(1, options=["--session-timeout", "2"]) as cluster:
        lock = Lock(cluster.address, name="listener")
        # Its call waits for as long as the replica is paused.
        lock.session.on_change(lambda _: Counter(session=lock.session).increment())
        lock.acquire()
        session, was_called, leave = lock.session, threading.Event(), threading.Event()
        session.on_change(lambda _: leave.wait(LONG))
        session.on_change(lambda word: word == "lost" and was_called.set())
        event = session.lost_event
        assert not event.wait(0.3)
        cluster.replicas[0].pause()
        assert event.wait(LONG)
        assert session.state == "lost"
        assert was_called.wait(LONG)
        leave.set()
        cluster.replicas[0].resume()


DAEMON = """
import os, sys
from concoord.proxy.lock import Lock
lock = Lock(sys.argv[1], name="daemon")
lock.acquire()
if os.fork(): os._exit(0)
print(lock.lost, lock.lost_event.is_set(), flush=True)
try: lock.release()
except Exception as error: print(type(error).__name__, error.reason)
print(lock.acquire(timeout=20), lock.lost)
"""


def test_forked_child_gets_lock_lost_for_a_lock_of_its_parent() -> None:
    with Cluster(1, options=["--session-timeout", "2"]) as cluster:
        ended = run(DAEMON, cluster.address)
        assert ended.stdout.splitlines() == ["True True", "LockLost forked", "True False"]


FORKS = """
import os, sys, threading
from concoord.proxy.lock import Lock
from concoord.proxy.semaphore import Semaphore
semaphore = Semaphore(sys.argv[1], name="forks", value=1)
lock, stop = Lock(session=semaphore.session, name="forks"), threading.Event()
def use():
    while not stop.is_set():
        with lock: pass
threads = [threading.Thread(target=use) for _ in range(2)]
for each in threads: each.start()
said = set()
with semaphore:
    for _ in range(300):
        child = os.fork()
        if child == 0:
            try: semaphore.release()
            except Exception as error: os._exit(error.reason == "forked")
            os._exit(2)
        said.add(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    print(said, semaphore.getvalue())
stop.set()
for each in threads: each.join()
"""


@pytest.mark.long
def test_forked_child_does_not_release_permits_of_its_parent(cluster: Cluster) -> None:
    ended = run(FORKS, cluster.address)
    assert (ended.stdout, ended.stderr) == ("{1} 0\n", "")


LEAVE = """
import os, sys
from concoord.proxy.lock import Lock
with Lock(sys.argv[1], name="leave") as token:
    child = os.fork()
    if child == 0: sys.exit(0)
    print(os.waitpid(child, 0)[1])
"""


def test_child_that_exits_inside_with_prints_no_error(cluster: Cluster) -> None:
    ended = run(LEAVE, cluster.address)
    assert (ended.stdout, ended.stderr) == ("0\n", "")


def run_in_thread_with_ident(ident: int, work: Callable[[], None]) -> bool:
    """Run `work` in a new thread that has the same identifier as an ended one."""
    hit = []

    def attempt() -> None:
        if threading.get_ident() == ident and not hit:
            hit.append(True)
            work()

    for _ in range(500):
        thread = threading.Thread(target=attempt)
        thread.start()
        thread.join()
        if hit:
            return True
    return False


def test_new_thread_does_not_inherit_locks_of_an_ended_thread(cluster: Cluster) -> None:
    lock, idents, said = RLock(cluster.address, name="ident"), [], []

    def first() -> None:
        idents.append(threading.get_ident())
        lock.acquire()

    thread = threading.Thread(target=first)
    thread.start()
    thread.join()

    def other() -> None:
        said.append(lock.acquire(blocking=False))
        with pytest.raises(RuntimeError, match="holds no lock"):
            _ = lock.token

    if not run_in_thread_with_ident(idents[0], other):
        pytest.skip("the system did not reuse the thread identifier")
    assert said == [False]
    lock.close()


def test_threads_can_release_permits_for_each_other(cluster: Cluster) -> None:
    semaphore = Semaphore(cluster.address, name="signal")
    semaphore.__concoordinit__(7)
    semaphore.acquire()

    def worker() -> None:
        semaphore.acquire()
        semaphore.acquire()

    threads = [threading.Thread(target=worker) for _ in range(10)]
    for thread in threads:
        thread.start()
    for _ in range(7):
        semaphore.release()
    semaphore.release(7)
    for thread in threads:
        thread.join(LONG)
    assert semaphore.getvalue() == 0
    semaphore.release()
    assert semaphore.getvalue() == 1
    semaphore.close()


GREEN = """
import sys
if sys.argv[2] == "gevent":
    from gevent import monkey; monkey.patch_all()
    import gevent
    spawn, wait = gevent.spawn, gevent.joinall
else:
    import eventlet; eventlet.monkey_patch()
    spawn, wait = eventlet.spawn, lambda threads: [thread.wait() for thread in threads]
import time
from concoord.proxy.rlock import RLock
lock = RLock(sys.argv[1], name=sys.argv[2])
def work(n):
    with lock as token, lock:
        assert lock.token == token
        time.sleep(0.05)
        print(n, flush=True)
wait([spawn(work, n) for n in range(3)])
from tooz import coordination
made = coordination.get_coordinator(f"concoord://{sys.argv[1]}", b"green")
made.start()
def work(n):
    with made.get_lock(b"green"):
        time.sleep(0.05)
        print(n, flush=True)
wait([spawn(work, n) for n in range(2)])
made.stop()
"""


@pytest.mark.long
@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_green_threads_acquire_the_lock_in_turn(cluster: Cluster, library: str) -> None:
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    ended = run(GREEN, cluster.address, library)
    assert ended.stderr == ""
    assert sorted(ended.stdout.split()) == sorted("012" + "01")


EXIT = """
import sys, threading, time
from concoord.proxy.lock import Lock
from concoord.proxy.map import Map
lock = Lock(sys.argv[1], name="exit", on_lost=lambda: None)
lock.acquire()
changes = Map(session=lock.session, name="exit").watch()
watcher = threading.Thread(target=next, args=[changes], daemon=True)
watcher.start()
def call():
    while True: lock.locked()
threading.Thread(target=call, daemon=True).start()
time.sleep(0.1)
"""


def test_lock_is_released_when_its_program_exits() -> None:
    with Cluster(1, options=["--session-timeout", "1h"]) as cluster:
        ended = run(EXIT, cluster.address)
        lock = Lock(cluster.address, name="exit")
        assert lock.acquire(timeout=LONG), "only the session timeout would release the lock"
        assert (ended.returncode, ended.stderr) == (0, "")
        lock.close()
