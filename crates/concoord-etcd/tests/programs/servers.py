"""ConCoord, etcd and other programs as processes. The tests have a network namespace, so ports
are fixed."""

import contextlib
import os
import subprocess
import time
import urllib.request
from pathlib import Path

import psutil
from support import cluster

INSTALLED = Path(__file__).resolve().parents[4] / "target/etcd"
BIN = INSTALLED / "bin"
VENV = INSTALLED / "venv/bin"
CONCOORD = os.environ["CONCOORD_PROGRAM"]
PATIENCE_S = 60


def wait_for(what, condition, patience_s=PATIENCE_S, interval_s=0.05):
    """Return the first true result of `condition`. A server that is not up counts as false."""
    deadline = time.monotonic() + patience_s
    while True:
        try:
            if last := condition():
                return last
        except OSError as error:
            last = error
        assert time.monotonic() < deadline, f"waited {patience_s} s for {what}: {last!r}"
        time.sleep(interval_s)


def run(*command, **options):
    """Return the output of a command that must succeed."""
    done = subprocess.run(
        list(map(str, command)), capture_output=True, text=True, timeout=300, **options
    )
    assert done.returncode == 0, f"{command} failed:\n{done.stdout}{done.stderr}"
    return done.stdout


def http(url, body=None, *, method=None, headers=(), tls=None):
    request = urllib.request.Request(url, body, dict(headers), method=method)
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
    )
    return opener.open(request, timeout=PATIENCE_S)


def fetch(url, body=None, **options):
    try:
        with http(url, body, **options) as answer:
            return answer.read()
    except urllib.error.HTTPError as error:
        error.close()
        raise


class Processes(contextlib.ExitStack):
    """Starts processes with logs in `folder`. At the end, it kills them and closes clients."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        print("logs and data:", folder)

    def start(self, name, *command):
        with open(self.folder / f"{name}.log", "a") as log:
            process = subprocess.Popen(
                list(map(str, command)), stdout=log, stderr=log, cwd=self.folder
            )
        self.callback(kill, process)
        return process

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()


def kill(process):
    if process.poll() is None:
        kill_tree(process.pid)
    process.wait()


def kill_tree(pid):
    """Kill a process and its descendants."""
    with contextlib.suppress(psutil.NoSuchProcess):
        parent = psutil.Process(pid)
        for each in [parent, *parent.children(recursive=True)]:
            with contextlib.suppress(psutil.NoSuchProcess):
                each.kill()


class Etcd:
    """One member of the real etcd, with its data in the folder `etcd`."""

    address = "127.0.0.1:12379"

    def __init__(self, processes, *options, tls=None):
        self.url = f"{'https' if tls else 'http'}://{self.address}"
        self.process = processes.start(
            *("etcd", BIN / "etcd", "--data-dir=etcd", "--unsafe-no-fsync"),
            *(f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}"),
            *("--listen-peer-urls=http://127.0.0.1:2380", *options),
        )
        wait_for("etcd", lambda: fetch(f"{self.url}/health", tls=tls))


class Cluster:
    """Three durable replicas. `addresses` are those for clients of etcd."""

    def __init__(self, processes, *, witness=False, tls=None):
        options = cluster.DURABLE, "-oconcoord.object.counter.Counter"
        members = cluster.Cluster(processes.folder, *options, size=3, program=[CONCOORD])
        self.members, self.replicas = processes.enter_context(members), members.replicas
        self.key, self.tls = processes.folder / "key", tls
        self.addresses = [f"127.0.0.1:{2379 + 100 * i}" for i in range(2 if witness else 3)]
        self.urls = [f"{'https' if tls else 'http'}://{each}" for each in self.addresses]
        members.output("key", "show")
        processes.callback(self.assert_no_panic)

    def start(self, *options):
        self.options = options
        for i in range(3):
            self.start_replica(i)
        self.wait_until_whole()
        return self

    def start_replica(self, i):
        serves = i < len(self.addresses)
        role = ["--etcd", self.addresses[i], *self.options] if serves else ["--witness"]
        self.members.launch(i, "replica", "-b", self.members.bootstrap, *role)

    def kill(self, i):
        assert self.replicas[i].poll() is None, f"replica {i} has ended by itself"
        kill(self.replicas[i])

    def command(self, *arguments):
        return [CONCOORD, *arguments, "-b", self.members.bootstrap, "--key", self.key]

    def leader(self):
        leader = wait_for("a leader", lambda: self.members.status().get("leader"), interval_s=0.3)
        return self.members.addresses.index(leader)

    def wait_until_whole(self):
        def whole():
            assert all(it.poll() is None for it in self.replicas), self.members.logs()
            members = self.members.status()["members"]
            return sum(bool(m.get("ready")) and m["role"] != "learner" for m in members) == 3

        wait_for("three voters", whole, interval_s=0.5)
        for url in self.urls:
            wait_for(url, lambda url=url: fetch(f"{url}/health", tls=self.tls))

    def assert_no_panic(self):
        for i in range(len(self.replicas)):
            log = self.members.log(i)
            assert "panicked" not in log, log
