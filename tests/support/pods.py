"""Pods made of network namespaces. Each start gives a pod a new IP address."""

from __future__ import annotations

import contextlib
import itertools
import json
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

    from support.machine import Machine

SETUP = """
ip link add switch address 02:00:00:00:00:01 up type bridge
ip addr add 10.0.0.1/24 dev switch
echo nameserver 127.0.0.1 >/etc/resolv.conf
"""
CREATE = """
install -d -o ann /home/ann/{pod}
ip netns add {pod}
ip link add cable{n} up master switch type veth peer name eth0 netns {pod}
ip -n {pod} addr add 10.0.0.{n}/24 dev eth0
ip -n {pod} link set eth0 up
ip -n {pod} link set lo up
ip -n {pod} route add default via 10.0.0.1
"""
# Four sessions increment the counter until the input ends. Any failed call ends the program.
LOAD = """
import select, sys, time
from concurrent.futures import ThreadPoolExecutor
from concoord.proxy.counter import Counter

def increment(counter):
    values, longest = [], 0
    while True:
        is_last = select.select([sys.stdin], [], [], 0.005)[0]
        start = time.monotonic()
        values.append(counter.increment_and_get())
        longest = max(longest, time.monotonic() - start)
        if is_last:
            return values, longest

counters = [Counter(sys.argv[1], timeout=40) for _ in range(4)]
first = counters[0].increment_and_get()
print("started", flush=True)
values, longest = zip(*ThreadPoolExecutor().map(increment, counters))
assert sorted(sum(values, [])) == list(range(first + 1, counters[0].getvalue() + 1))
print(f"{sum(map(len, values))} calls, the longest took {max(longest):.2f} s")
"""


class Pods:
    """The home folder of a pod is its volume. The file /etc/hosts is the DNS."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.ips: dict[str, str] = {}
        self.domain = "concoord.default.svc.cluster.local"
        self._processes = {}
        self._numbers = itertools.count(2)
        machine.run("root", SETUP)
        machine.run("ann", "concoord key show; cat >load.py", stdin=LOAD)

    def create(self, pod: str) -> None:
        n = next(self._numbers)
        self.machine.run("root", CREATE.format(pod=pod, n=n))
        self.ips[pod] = f"10.0.0.{n}"
        self._publish()

    def start(self, pod: str, command: str) -> None:
        """Start a command of `concoord`, in which `$IP` is the address of the pod."""
        if pod not in self.ips:
            self.create(pod)
        variables = f"IP={self.ips[pod]} CONCOORD_KEY_FILE=/home/ann/.config/concoord/keys"
        line = f"export {variables}; echo $$ >pid; exec concoord {command}"
        self._processes[pod] = self.machine.spawn("ann", line, host=pod)

    def wait_until_ready(self, *pods: str) -> None:
        for pod in pods:
            assert "connected." in self._processes[pod].stdout.readline()

    def stop(self, pod: str, signal: str = "TERM") -> None:
        self.machine.run("ann", f"kill -{signal} $(cat {pod}/pid)")
        assert self._processes.pop(pod).wait() == 0 or signal == "KILL"

    def delete(self, pod: str, signal: str = "TERM") -> None:
        self.stop(pod, signal)
        self.machine.run("root", f"ip -n {pod} link delete eth0; ip netns delete {pod}")
        del self.ips[pod]
        self._publish()

    def run(self, command: str) -> str:
        return self.machine.run("ann", f"concoord {command} -b {self.domain}:14000")

    def status(self) -> dict:
        """Wait until exactly the running pods are members, and ready. Return the status."""
        line = f"concoord status --json -b {self.domain}:14000 2>/dev/null || true"
        while True:
            status = json.loads(self.machine.run("ann", line) or '{"members": []}')
            if [each.get("ready") for each in status["members"]] == [True] * len(self._processes):
                assert not status["diverged"]
                return status
            time.sleep(0.1)

    @contextlib.contextmanager
    def load(self, name: str, bootstrap: str = "") -> Iterator[None]:
        """Make calls during the block. Each must succeed, and take effect exactly once."""
        bootstrap = bootstrap or f"{self.domain}:14000"
        line = f"python load.py {bootstrap}"
        process = self.machine.spawn("ann", line)
        assert process.stdout.readline() == "started\n"
        yield
        print(f"{name}: {process.communicate()[0]}", end="")
        assert process.returncode == 0

    def _publish(self) -> None:
        lines = ["127.0.0.1 localhost"]
        for pod, ip in self.ips.items():
            lines += [f"{ip} {pod}.{self.domain} {pod}", f"{ip} {self.domain}"]
        self.machine.run(
            "root", "cat >/etc/new; mv /etc/new /etc/hosts", stdin="\n".join([*lines, ""])
        )
