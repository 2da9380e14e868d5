"""User-defined classes on replicas that die, and methods that fail."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from pathlib import Path
from typing import TYPE_CHECKING

import faulty
import pytest
import tencounter
import waiting
from support.processes import children_of, runs
from support.stopwatch import takes_less_than
from support.waiting import retried, until

import concoord
from concoord import exception
from concoord.proxy.counter import Counter

if TYPE_CHECKING:
    from support.cluster import Cluster

COUNTER = "concoord.object.counter.Counter"
Faulty = concoord.proxy_for(faulty.Faulty)
InitialTimer = concoord.proxy_for(waiting.InitialTimer)
CrashingTimer = concoord.proxy_for(waiting.CrashingTimer)
Locks = concoord.proxy_for(waiting.Locks)
Bag = concoord.proxy_for(tencounter.Bag)

# A class as a new user writes it, in the current folder.
TENS = """
class TenCounter:
    def __init__(self, value=0):
        self.value = value

    def increment(self):
        self.value += 10

    def getvalue(self):
        return self.value
"""


def have_equal_state(cluster: Cluster) -> bool:
    members = cluster.status(-1)["members"]
    assert all("unreachable" not in member for member in members)
    states = {(member["applied"], member["digest"]) for member in members}
    return len(states) == 1 and all(digest for _, digest in states)


def test_class_in_the_current_folder_survives_the_death_of_replicas(
    cluster: Cluster, tmp_path: Path
) -> None:
    (tmp_path / "tens.py").write_text(TENS)
    cluster.start("tens.TenCounter", 2, folder=tmp_path)
    with concoord.connect(cluster.bootstrap) as c:
        c.increment()
        cluster.kill(0)
        c.increment()
        cluster.start("tens.TenCounter", folder=tmp_path)
        until(lambda: have_equal_state(cluster))
        cluster.kill(1)
        c.increment()
        assert c.getvalue() == 30
        c.__concoordinit__(5)
        assert c.getvalue() == 5


def test_error_for_a_missing_class_says_what_to_do(cluster: Cluster, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "concoord", "replica", "-o", "nowhere.Nothing"]
    ended = subprocess.run(
        [*command, "-a", cluster.host], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert ended.returncode == 4
    assert "nowhere" in ended.stderr
    assert "PYTHONPATH" in ended.stderr


def test_exception_of_a_method_reaches_only_its_caller(cluster: Cluster) -> None:
    cluster.start("faulty.Faulty", 3)
    with Faulty(cluster.bootstrap) as c, Faulty(cluster.bootstrap) as other:
        with pytest.raises(KeyError) as raised:
            c.fail()
        assert raised.value.args == ("a stone", 1)
        assert 'File "faulty.py"' in str(raised.value.__cause__)
        assert other.step() == 2
        with pytest.raises(TypeError, match=r"the result.*cannot encode function"):
            c.return_function()
        # The call took effect, although its result can't be sent.
        assert other.step() == 4
        until(lambda: have_equal_state(cluster))


@pytest.mark.long
def test_sets_have_the_same_order_on_old_and_joining_replicas(cluster: Cluster) -> None:
    cluster.start("tencounter.Bag", 2)
    words = [f"word {number}" for number in range(500)]
    with Bag(cluster.bootstrap) as bag:
        for turn in range(3):
            for each in range(0, 500, 11):
                bag.put(*words[each:], *words[: each // 2])
            bag.pop(333)
            cluster.start("tencounter.Bag")
            for each in range(0, 500, 17):
                bag.put(*words[each : each + 40])
                assert bag.pop(30)
            # The digest covers all replies, and so the order in which each replica popped the
            # words.
            until(lambda: have_equal_state(cluster))
            cluster.kill(turn)


def test_backup_keeps_its_default_class(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "tens.py").write_text(TENS)
    cluster.start("tens.TenCounter", 2, folder=tmp_path)
    with concoord.connect(cluster.bootstrap) as c:
        c.__concoordinit__(7)
        c.increment()
        saved = cluster.run(
            "snapshot", "save", "backup", "-b", cluster.addresses[1], folder=tmp_path
        )
        assert saved.returncode == 0, saved.stderr
    cluster.kill(0)
    cluster.kill(1)
    cluster.restore(tmp_path / "backup", "tens.TenCounter", folder=tmp_path)
    with concoord.connect(cluster.addresses[-1]) as c:
        assert c.getvalue() == 17
        c.increment()
        assert c.getvalue() == 27
    cluster.restore(tmp_path / "backup", COUNTER, folder=tmp_path)
    with concoord.connect(cluster.addresses[-1]) as c:
        c.increment()
        assert c.getvalue() == 27


def test_call_that_crashes_its_worker_is_skipped(cluster: Cluster) -> None:
    cluster.start("faulty.Faulty", 3)
    with Faulty(cluster.bootstrap) as c:
        assert c.step() == 1
        with pytest.raises(exception.ObjectCrashedError):
            c.abort()
        assert c.step() == 2
        until(lambda: have_equal_state(cluster))


def test_parked_calls_survive_the_death_of_workers_and_the_leader(cluster: Cluster) -> None:
    cluster.start("waiting.Locks", 3)
    with Locks(cluster.bootstrap) as holder, ThreadPoolExecutor() as pool:
        waiters = [Locks(cluster.bootstrap) for _ in range(3)]
        holder.acquire("lock")
        waits = [pool.submit(waiter.acquire, "lock") for waiter in waiters]
        until(lambda: holder.waiting("lock") == 3)
        for replica in cluster.replicas:
            children = Path(f"/proc/{replica.pid}/task/{replica.pid}/children").read_text()
            (worker,) = map(int, children.split())
            os.kill(worker, signal.SIGKILL)
        holder.release("lock")
        first, _ = wait(waits, 30, FIRST_COMPLETED)
        (first,) = first
        leader = cluster.addresses.index(cluster.status(1)["leader"])
        cluster.kill(leader)
        # Its session ends, and the lock goes to the next waiter.
        owner = waiters[waits.index(first)]
        assert owner.waiting("lock") == 2
        owner.close()
        others = [each for each in waits if each is not first]
        second, _ = wait(others, 30, FIRST_COMPLETED)
        (second,) = second
        waiters[waits.index(second)].release("lock")
        assert all(each.result(30) is True for each in waits)
        holder.release("lock")
        with pytest.raises(RuntimeError, match="un-acquired"):
            holder.release("lock")
        for waiter in waiters:
            waiter.close()


@pytest.mark.long
def test_timer_that_crashes_workers_is_dropped(cluster: Cluster) -> None:
    cluster.start("waiting.CrashingTimer", 2)
    with CrashingTimer(cluster.bootstrap) as timers:
        timers.set_timers()
        # The worker of each replica dies six times, with increasing pauses.
        until(lambda: timers.fired() == 1, seconds=90)
        timers.fire()
        assert timers.fired() == 2
        until(lambda: have_equal_state(cluster))


def test_timers_fire_without_calls_and_survive_the_leader(cluster: Cluster) -> None:
    cluster.start("waiting.InitialTimer", 2)
    with (
        InitialTimer(cluster.bootstrap) as timer,
        InitialTimer(cluster.bootstrap, name="other") as other,
    ):
        assert concoord.create(timer)
        until(lambda: timer.fired() == 1)
        assert other.fired() == 0, "reading an object does not create it"
        other.__concoordinit__()
        until(lambda: other.fired() == 1)
        until(lambda: have_equal_state(cluster))
        cluster.kill(0)
        assert (timer.fired(), other.fired()) == (1, 1)


@pytest.mark.long
def test_endless_call_does_not_block_elections_and_is_skipped(cluster: Cluster) -> None:
    cluster.start("faulty.Faulty", 3, "--apply-timeout", "1h")
    with Faulty(cluster.bootstrap, timeout=120) as c, ThreadPoolExecutor() as pool:
        assert c.step() == 1
        endless = pool.submit(c.loop_forever)
        until(lambda: cluster.status(1)["members"][0]["committed"] > cluster_applied(cluster))
        leader = cluster.status(1)["leader"]
        cluster.kill(cluster.addresses.index(leader))
        survivors = [address for address in cluster.addresses if address != leader]
        asked = cluster.addresses.index(survivors[0])
        until(lambda: cluster.status(asked)["leader"] in survivors)
        # Calls that do not need the worker get replies. Other calls wait.
        with Faulty(", ".join(survivors)) as other:
            assert not endless.done()
            cluster.output("calls", "block", "Faulty.loop_forever", "-b", ",".join(survivors))
            assert other.step() == 2
        with pytest.raises(exception.ObjectCrashedError):
            endless.result()
        assert c.step() == 3


def cluster_applied(cluster: Cluster) -> int:
    """Return the greatest applied index of all members."""
    return max(member["applied"] for member in cluster.status(1)["members"])


def test_forked_process_can_use_the_same_proxy(cluster: Cluster) -> None:
    cluster.start(COUNTER, 2)
    with Counter(cluster.bootstrap) as c:
        c.increment()
        child = os.fork()
        if not child:
            for _ in range(10):
                c.increment()
            os._exit(0 if c.getvalue() >= 11 else 1)
        for _ in range(10):
            c.increment()
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert c.getvalue() == 21


# A shell starts background processes with SIGINT ignored.
WAITER = """
import signal
import sys
signal.signal(signal.SIGINT, signal.default_int_handler)
from concoord.proxy.counter import Counter
c = Counter(sys.argv[1])
c.increment()
print("waits", flush=True)
sys.stdin.readline()
try:
    print("calls", flush=True)
    c.increment()
except KeyboardInterrupt:
    print("interrupted", flush=True)
"""


def test_ctrl_c_ends_a_call_that_waits_for_a_quorum(cluster: Cluster) -> None:
    cluster.start(COUNTER, 2)
    command = [sys.executable, "-c", WAITER, cluster.bootstrap]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as waiter:
        assert waiter.stdout.readline() == "waits\n"
        for replica in cluster.replicas:
            replica.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, replica.pid, os.WSTOPPED)
        waiter.stdin.write("\n")
        waiter.stdin.flush()
        assert waiter.stdout.readline() == "calls\n"
        with pytest.raises(subprocess.TimeoutExpired):
            waiter.wait(0.3)
        with takes_less_than(1):
            waiter.send_signal(signal.SIGINT)
            assert waiter.stdout.readline() == "interrupted\n"
            # The zombie keeps the figures that the stopwatch reads.
            until(lambda: not runs(waiter.pid))
        assert waiter.wait() == 0


def test_error_names_each_unreachable_replica(cluster: Cluster) -> None:
    cluster.start(COUNTER, 2)
    with retried(lambda: Counter(cluster.bootstrap, timeout=2)) as c:
        retried(c.increment)
        cluster.kill(0)
        cluster.kill(1)
        errors = exception.UnreachableError, exception.CallTimeoutError
        with takes_less_than(5):
            for call in (c.increment, lambda: Counter(cluster.bootstrap, timeout=1)):
                with pytest.raises(errors) as raised:
                    call()
                for address in cluster.addresses:
                    assert f"{address}: connection refused" in str(raised.value)


def test_children_of_a_crashed_worker_end_with_it(cluster: Cluster, tmp_path: Path) -> None:
    fork = "import os, time\nif not os.fork():\n    time.sleep(120)\n    os._exit(0)\n"
    (tmp_path / "tens.py").write_text(fork + TENS)
    cluster.start("tens.TenCounter", folder=tmp_path)
    [worker] = children_of(cluster.replicas[0].pid)
    forked = children_of(worker)
    assert forked
    os.kill(worker, signal.SIGKILL)
    until(lambda: not any(map(runs, forked)))
    cluster.stop(0)
