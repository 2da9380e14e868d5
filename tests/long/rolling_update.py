"""Gives three durable hosts another Python and pydantic under load, and prints what happened.

    rolling_update.py FOLDER OBJECTS OLD NEW0 NEW1 NEW2

OLD is the environment that all hosts start with, and each NEW the one that a host gets. FOLDER has
`shop.py`. The script needs root, and private namespaces for mounts and the network.
`test_rolling_update.py` starts it in such namespaces. The output is JSON.
"""

import contextlib
import itertools
import json
import random
import re
import shutil
import subprocess
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.cluster import DURABLE, Cluster, request

import concoord

WRITERS = 4
CALLS_PER_SECOND = 100
CONVERSION_SECONDS = 3000


def run(*words):
    subprocess.run([str(word) for word in words], check=True)


class Order:
    """The class as its clients know it. `shop.py` may fail with the pydantic of this script."""

    __module__ = "shop"

    def add(self, cents): ...

    def cents(self): ...

    def versions(self): ...


class Hosts(Cluster):
    """Each replica has its own network namespace, and one environment at a time."""

    def __init__(self, folder):
        super().__init__(folder, DURABLE, "--await-upgrade", "--metrics={host}:9400", size=3)
        self.addresses = [f"10.79.0.{n + 1}:14000" for n in range(3)]
        run("mount", "-t", "tmpfs", "hosts", "/run")
        run("ip", "link", "add", "bridge0", "up", "type", "bridge")
        run("ip", "address", "add", "10.79.0.100/24", "dev", "bridge0")
        for n in range(3):
            run("ip", "netns", "add", f"host{n}")
            cable = ["veth", "peer", "name", "eth0", "netns", f"host{n}"]
            run("ip", "link", "add", f"cable{n}", "up", "master", "bridge0", "type", *cable)
            run("ip", "-n", f"host{n}", "link", "set", "lo", "up")
            run("ip", "-n", f"host{n}", "link", "set", "eth0", "up")
            run("ip", "-n", f"host{n}", "address", "add", f"10.79.0.{n + 1}/24", "dev", "eth0")
        self.output("key", "show")

    def command_of(self, n):
        python = self.folder.parent / f"environment{n}/bin/python"
        return ["nsenter", f"--net=/run/netns/host{n}", python, "-m", "concoord"]

    def install(self, n, environment):
        """Stop the replica of a host, replace the environment, and start the replica."""
        if n in self.running:
            self.stop(n)
        own = self.folder.parent / f"environment{n}"
        shutil.rmtree(own, ignore_errors=True)
        run("cp", "--archive", "--link", environment, own)
        words = "replica", "-b", self.bootstrap, "-o", "shop.Order"
        self.launch(n, *words, program=self.command_of(n))

    def page(self, n, path):
        """Other hosts get details only from the port of `--metrics`."""
        with contextlib.suppress(OSError):
            return request(self.addresses[n].replace(":14000", ":9400"), "GET", path)
        return ""

    def readiness(self, n):
        return self.page(n, "/readyz")

    def metrics(self, n):
        pairs = re.findall(r"(?m)^(\S+) (\d+)$", self.page(n, "/metrics"))
        return {name: int(value) for name, value in pairs}

    def all_run_methods(self):
        return [it.get("awaits_upgrade") for it in self.status()["members"]] == [False] * 3

    def await_ready(self, n):
        self.until(lambda: self.readiness(n).startswith("ok"), CONVERSION_SECONDS)


class Load(contextlib.ExitStack):
    """Writers that add numbered lines to random orders. An error of a call fails the script."""

    def __init__(self, db, objects):
        super().__init__()
        self.db, self.objects = db, objects
        self.answered = defaultdict(list)
        self.answer_times = [time.monotonic()]
        self._numbers = itertools.count(1)
        self._stop = threading.Event()
        pool = self.enter_context(ThreadPoolExecutor(WRITERS))
        for _ in range(WRITERS):
            self.callback(pool.submit(self._write).result)
        self.callback(self._stop.set)

    def _write(self):
        while not self._stop.wait(WRITERS / CALLS_PER_SECOND):
            name, number = random.randrange(self.objects), next(self._numbers)
            self.db.get(Order, name).add(number)
            self.answered[name].append(number)
            self.answer_times.append(time.monotonic())

    def await_answers(self, hosts):
        count = len(self.answer_times)
        hosts.until(lambda: len(self.answer_times) > count + CALLS_PER_SECOND)

    def longest_pause(self):
        return max(b - a for a, b in itertools.pairwise(sorted(self.answer_times)))

    def wrong_orders(self):
        """Count the orders that lack an answered line, or have one twice."""
        return sum(
            sorted(self.db.get(Order, name).cents()) != [0, *sorted(numbers)]
            for name, numbers in self.answered.items()
        )


def roll_out(hosts, load, old, new):
    """Update one host after the other. Put the hosts back if the rollout stops."""
    hosts.install(0, new[0])
    hosts.await_ready(0)
    words = *hosts.command_of(0), "upgrade", "--wait", "-b", hosts.bootstrap
    upgrade = hosts.spawn("upgrade", *words)
    hosts.install(1, new[1])
    started = time.monotonic()

    def has_ended():
        return upgrade.poll() is not None or "can't take part" in hosts.log("upgrade")

    hosts.until(has_ended, CONVERSION_SECONDS)
    figures = {"upgraded": upgrade.poll() == 0, "upgrade_s": time.monotonic() - started}
    if figures["upgraded"]:
        hosts.await_ready(1)
        load.await_answers(hosts)
        hosts.install(2, new[2])
        hosts.await_ready(2)
    else:
        hosts.until(lambda: "only one other voter runs methods" in hosts.readiness(1))
        load.await_answers(hosts)
        assert not hosts.readiness(1).startswith("ok")
        upgrade.terminate()
        for n in 0, 1:
            hosts.install(n, old)
            hosts.await_ready(n)
    hosts.until(hosts.all_run_methods, CONVERSION_SECONDS)
    load.await_answers(hosts)
    return figures


def main(folder, objects, old, *new):
    objects = int(objects)
    with Hosts(Path(folder)) as hosts:
        for n in range(3):
            hosts.install(n, old)
        for n in range(3):
            hosts.await_ready(n)
        with concoord.open(f"{hosts.bootstrap}?key={folder}/key", timeout=300) as db:
            with db.batch():
                for name in range(objects):
                    db.get(Order, name).add(0)
            with Load(db, objects) as load:
                load.await_answers(hosts)
                figures = roll_out(hosts, load, old, new)
            figures["answered"] = len(load.answer_times) - 1
            figures["pause_s"] = load.longest_pause()
            figures["wrong_orders"] = load.wrong_orders()
            figures["objects"] = db.count(Order)
            figures["versions"] = db.get(Order, 0).versions()
        hosts.compare()
        figures["output"] = hosts.log("upgrade")
    print(json.dumps(figures))


if __name__ == "__main__":
    main(*sys.argv[1:])
