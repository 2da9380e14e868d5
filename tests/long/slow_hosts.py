"""Gives one of three durable hosts a fault, then kills the leader, and prints what clients saw.

    slow_hosts.py FOLDER FAULT leader|follower|followers [CALLS_PER_SECOND]

The script needs root, and private namespaces for mounts and the network. `test_slow_hosts.py`
starts it in such namespaces. The replicas have their default options, except that they archive each
second. One client holds a lock. Other clients make calls, by default at half the rate that the
cluster can handle. The output is JSON.
"""

import contextlib
import itertools
import json
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.bank import JOBS, Bank
from support.paths import CLASSES, CONCOORD
from support.processes import slowed_children
from timekeeper import Timekeeper

import concoord
from concoord.proxy import Lock
from concoord.proxy.jobs import Jobs

CALL_SECONDS = 0.005
FAULT_SECONDS = 25
AFTERMATH_SECONDS = 15
LARGE_BYTES = 3_400_000

WORDS = {
    "none": "health: survives",
    "worker": "its worker is slower",
    "disk": "its disk is slower",
    "link": "is slow",
    "packets": "drops large packets",
    "ahead": "its clock is 30 days ahead",
    "behind": "its clock is 30 days behind",
    "archive": "it fails at",
}
"""What `status` must say about each fault."""


def run(*words):
    subprocess.run([str(word) for word in words], check=True, stdout=subprocess.DEVNULL)


class Hosts(Bank):
    """A cluster in which each replica has its own network namespace and its own fake clock.

    A network bridge connects the replicas. The clients use the address of the bridge itself.
    """

    def __init__(self, folder):
        super().__init__(folder / "hosts", size=3, url=folder / "mount/archive", interval=1)
        shutil.copy(CLASSES / "timekeeper.py", self.folder)
        self.addresses = [f"10.78.0.{n + 1}:14000" for n in range(3)]
        self.mount = folder / "mount"

    def open(self):
        self.mount.mkdir()
        run("truncate", "--size=256M", self.folder / "disk")
        run("mkfs.ext4", "-q", self.folder / "disk")
        run("mount", "-o", "loop", self.folder / "disk", self.mount)
        run("mount", "-t", "tmpfs", "hosts", "/run")
        run("ip", "link", "add", "bridge0", "up", "type", "bridge")
        run("ip", "address", "add", "10.78.0.100/24", "dev", "bridge0")
        self.output("key", "show")
        for n in range(3):
            self._add_host(n)
        for n in range(3):
            self._await_serving(n)
        self.connect()

    def _add_host(self, n):
        run("ip", "netns", "add", f"host{n}")
        cable = ["veth", "peer", "name", "eth0", "netns", f"host{n}"]
        run("ip", "link", "add", f"cable{n}", "up", "master", "bridge0", "type", *cable)
        run("ip", "-n", f"host{n}", "link", "set", "lo", "up")
        run("ip", "-n", f"host{n}", "link", "set", "eth0", "up")
        run("ip", "-n", f"host{n}", "address", "add", f"10.78.0.{n + 1}/24", "dev", "eth0")
        self.set_clock(n, "+0")
        clock = [
            f"LD_PRELOAD={next(Path('/usr/lib').glob('*/faketime/libfaketime.so.1'))}",
            f"FAKETIME_TIMESTAMP_FILE={self.folder}/clock{n}",
            "FAKETIME_NO_CACHE=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        ]
        program = [*self.inside(n), "env", *clock, *CONCOORD]
        classes = ["-o", "timekeeper.Timekeeper", "-o", JOBS]
        self.launch(n, "replica", "-b", self.bootstrap, *classes, program=program)

    def term(self):
        return max(it.get("term", 0) for it in self.status()["members"])

    def inside(self, n):
        return ["nsenter", f"--net=/run/netns/host{n}"]

    def set_clock(self, n, offset):
        (self.folder / "clock").write_text(offset)
        (self.folder / "clock").replace(self.folder / f"clock{n}")

    def cause(self, fault, n, leads, undo):
        """Cause a fault at host `n`, and add its reversal to `undo`.

        A network fault affects the direction of log entries: out of a leader, or into a follower.
        """
        pid = self.replicas[n].pid
        if fault == "worker":
            undo.enter_context(slowed_children(pid))
        elif fault == "disk":
            # Delay the writes of the log thread, each of which is a sync. The store is left alone,
            # since it syncs only once per checkpoint.
            tasks = Path(f"/proc/{pid}/task").iterdir()
            (writer,) = [it.name for it in tasks if (it / "comm").read_text() == "log-writer\n"]
            delay = ["-e", "trace=pwrite64", "-e", "inject=pwrite64:delay_enter=800ms"]
            undo.callback(self.spawn("strace", "strace", "-q", "-p", writer, *delay).terminate)
        elif fault == "link":
            place, device = (self.inside(n), "eth0") if leads else ([], f"cable{n}")
            shape = ["tbf", "rate", "4mbit", "burst", "64kb", "latency", "50ms"]
            run(*place, "tc", "qdisc", "add", "dev", device, "root", *shape)
        elif fault == "packets":
            hook, peer = ("output", "daddr") if leads else ("input", "saddr")
            chain = f"add chain ip fault large {{ type filter hook {hook} priority 0; }}"
            rule = f"add rule ip fault large ip {peer} != 10.78.0.100 meta length > 1200 drop"
            run(*self.inside(n), "nft", f"add table ip fault; {chain}; {rule}")
            undo.callback(run, *self.inside(n), "nft", "delete table ip fault")
        elif fault in {"ahead", "behind"}:
            self.set_clock(n, "+30d" if fault == "ahead" else "-30d")
        elif fault == "archive":
            run("fsfreeze", "--freeze", self.mount)
            undo.callback(run, "fsfreeze", "--unfreeze", self.mount)


class Load(contextlib.ExitStack):
    """Makes calls at a fixed rate from 20 threads. The rate drops if all threads are waiting."""

    def __init__(self, bootstrap, rate):
        super().__init__()
        self.answered = {}
        """The monotonic time at which each call was answered, keyed by the call's item."""
        self._bootstrap, self._rate, self._items = bootstrap, rate, itertools.count()
        self._is_over = threading.Event()

    def __enter__(self):
        threads = 20
        pool = self.enter_context(ThreadPoolExecutor(threads))
        for number in range(threads):
            client = pool.submit(self._call, number / self._rate, threads / self._rate)
            self.callback(client.result)
        self.callback(self._is_over.set)
        return self

    def _call(self, delay, interval):
        with contextlib.closing(concoord.Session(self._bootstrap, timeout=60)) as session:
            keeper = concoord.proxy_for(Timekeeper)(session=session)
            due = time.monotonic() + delay
            while not self._is_over.wait(max(0, due - time.monotonic())):
                due = max(due + interval, time.monotonic())
                item = next(self._items)
                with contextlib.suppress(concoord.exception.ConcoordError):
                    keeper.work(item, CALL_SECONDS, bytes(1500 * (item % 10 == 0)))
                    self.answered[item] = time.monotonic()

    def longest_pause(self, start, end):
        times = [start, *sorted(it for it in [*self.answered.values()] if start < it < end), end]
        return round(max(later - earlier for earlier, later in itertools.pairwise(times)), 2)

    def rate(self, start, end):
        return round(sum(start < it < end for it in [*self.answered.values()]) / (end - start))


def seconds_until_named(hosts, fault, n, end):
    """Poll `concoord status` until `end`.

    Return after how many seconds its summary first reported this host and this fault, or `None`.
    """
    start, named = time.monotonic(), None
    while time.monotonic() < end:
        head = hosts.run("status", "-b", hosts.bootstrap).stdout.split("\n\n")[0]
        assert "force-solo" not in head, head
        lines = [line for line in head.splitlines() if WORDS[fault] in line]
        names_host = fault in {"none", "archive"} or any(hosts.addresses[n] in it for it in lines)
        if lines and names_host and named is None:
            named = round(time.monotonic() - start, 1)
        time.sleep(1)
    return named


def seconds_until_rung(keeper):
    start, rings = time.monotonic(), keeper.count_rings()
    keeper.ring_in(2)
    while keeper.count_rings() == rings and time.monotonic() < start + 20:
        time.sleep(0.05)
    return round(time.monotonic() - start, 1)


def seconds_until_offered(session):
    start = time.monotonic()
    job = Jobs(session=session, name="delayed").start("task", [], delay=2)
    while job.status() == "sleeping" and time.monotonic() < start + 20:
        time.sleep(0.05)
    return round(time.monotonic() - start, 1)


def main(folder, fault, place, rate=0.5 / CALL_SECONDS):
    figures = {}
    with Hosts(Path(folder)) as hosts, contextlib.ExitStack() as undo:
        hosts.open()
        keeper = concoord.proxy_for(Timekeeper)(session=hosts.session, timeout=60)
        keeper.ring_in(86_400)
        leader = hosts.leader()
        followers = [(leader + 1) % 3, (leader + 2) % 3]
        faulty = {"leader": [leader], "follower": followers[:1], "followers": followers}[place]
        holder = hosts.enter_context(contextlib.closing(concoord.Session(hosts.bootstrap)))
        lock = Lock(session=holder)
        lock.acquire()
        with Load(hosts.bootstrap, float(rate)) as load:
            time.sleep(3)
            points, start = hosts.points(), time.monotonic()
            terms = [hosts.term()]
            for n in faulty:
                hosts.cause(fault, n, n == leader, undo)
            if fault == "link":
                threading.Thread(target=keeper.work, args=("large", 0, bytes(LARGE_BYTES))).start()
            figures["named_s"] = seconds_until_named(hosts, fault, faulty[0], start + FAULT_SECONDS)

            terms.append(hosts.term())
            death = time.monotonic()
            # Don't wait for the killed process. It can't exit while it writes to a frozen file
            # system.
            dead = hosts.leader()
            hosts.running.discard(dead)
            hosts.replicas[dead].kill()
            time.sleep(AFTERMATH_SECONDS)
            figures |= {
                "elections": terms[1] - terms[0],
                "calls_per_s": load.rate(start + 10, death),
                "pause_s": load.longest_pause(start, death),
                "pause_after_death_s": load.longest_pause(death, time.monotonic()),
            }
            undo.close()
        figures["lost_calls"] = len(keeper.missing(list(load.answered)))
        figures["has_lock"] = not Lock(session=hosts.session).acquire(timeout=0)
        figures["early_timers"] = keeper.count_rings()
        figures["timer_s"] = seconds_until_rung(keeper)
        figures["job_s"] = seconds_until_offered(hosts.session)
        hosts.archived()
        figures["lost_points"] = len([it for it in points if it not in hosts.points()])
    sys.stdout.write(json.dumps(figures))


if __name__ == "__main__":
    main(*sys.argv[1:])
