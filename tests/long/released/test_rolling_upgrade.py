"""Moves a cluster under load from release 2.0 to this build and back, one replica at a time.

`make test-from-2.0` builds 2.0 and runs these tests. `CONCOORD_2_0` names its virtual environment.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from released.readings import HOSTED, RELEASED, Objects
from support.cluster import PATIENCE_SECONDS, Cluster

import concoord

if TYPE_CHECKING:
    import subprocess
    from collections.abc import Iterator

pytestmark = pytest.mark.timeout(1800)

PYTHONS = {
    "old": str(Path(os.environ["CONCOORD_2_0"], "bin/python").absolute()),
    "new": sys.executable,
}
PROGRAMS = {release: (python, "-m", "concoord") for release, python in PYTHONS.items()}
OPTIONS = (*HOSTED, "-oextremes.Extremes", "--session-timeout", "30")

LAG_MIB = 72
"""More than the log that a leader keeps for a member that lags (`LOG_HELD_BYTES_MAX`)."""

ENDINGS = {
    "result": ["ValueError", "ResultTooLargeError"],
    "exception": ["0 args", "1 args"],
    "read": [f"the result takes {size} bytes, N is the most" for size in ("N", "at least N")],
    "lock watch": ["None", "TypeError"],
    "import": ["False", "True"],
}
"""How some calls of `load.py` end at cluster version 1, and at version 2."""


class Mixed(Cluster):
    """Replicas of both releases, and a client process of each."""

    def begin(self) -> None:
        for name in "depot.py", "extremes.py":
            shutil.copy(RELEASED / name, self.folder)
        self.cache_bytecode_except("wsgiref")
        assert self.output("--version", program=PROGRAMS["old"]).split()[1] == "2.0.0"
        self.output("key", "show", program=PROGRAMS["old"])
        self.releases = ["old"] * 3
        self.start(range(3), PROGRAMS["old"], *OPTIONS)
        with concoord.proxy.Log(self.bootstrap, name="large") as log:
            # Two of these exceed the limit of a result.
            for length in 2_100_000, 2_100_000, 1:
                log.append("x" * length)
        self.clients = [
            self.spawn(f"{release} client", python, RELEASED / "load.py", self.bootstrap, release)
            for release, python in PYTHONS.items()
        ]
        self.objects = Objects(concoord.Session(self.bootstrap), "shared")
        self.callback(self.objects.arguments["session"].close)
        self.members = sorted(member["id"] for member in self.compare()["members"])

    def cache_bytecode_except(self, package: str) -> None:
        """Let Python write bytecode. A file takes the place of the folder for that package."""
        cache = self.folder / "bytecode"
        del self.environment["PYTHONDONTWRITEBYTECODE"]
        self.environment["PYTHONPYCACHEPREFIX"] = str(cache)
        for python in PYTHONS.values():
            script = f"import {package}; print({package}.__path__[0])"
            folder = self.output("-B", "-c", script, program=[python]).strip()
            blocker = cache / folder.lstrip("/")
            blocker.parent.mkdir(parents=True, exist_ok=True)
            blocker.touch()

    def upgrade_class(self) -> subprocess.CompletedProcess:
        """Run `concoord upgrade` of this build, with one more comment in a class."""
        with (self.folder / "extremes.py").open("a") as file:
            file.write("# changed\n")
        return self.run("upgrade", "extremes.Extremes", "-b", self.bootstrap)

    def tell_clients(self, command: str) -> list[str]:
        for client in self.clients:
            print(command, file=client.stdin, flush=True)
        return [self.line_of(client) for client in self.clients]

    @contextlib.contextmanager
    def load(self, title: str, version: int = 1) -> Iterator[None]:
        """Run the block under load. Then compare the replicas, which needs a pause."""
        self.tell_clients("start")
        yield
        self.back_up()
        self.tell_clients("stop")
        status = self.compare()
        calls = status["members"][0]["calls"]
        print(f"{title}: {' '.join(self.releases)}, version {status['version']}, {calls} calls")
        assert status["version"] == version
        # No replica has discarded its state and joined again.
        assert sorted(member["id"] for member in status["members"]) == self.members

    def back_up(self) -> None:
        """Each replica writes a backup. The state has sets, so this takes checkpoints."""
        for n, release in enumerate(self.releases):
            save = ["snapshot", "save", f"backup-{n}", "-b", self.addresses[n]]
            # After a restart, the worker first repeats the calls of its log.
            self.output(*save, "--timeout", str(PATIENCE_SECONDS), program=PROGRAMS[release])

    def replace(self, n: int, release: str, how: signal.Signals = signal.SIGTERM) -> None:
        self.stop(n, how)
        self.releases[n] = release
        self.start([n], PROGRAMS[release], *OPTIONS)

    def lag(self, n: int) -> None:
        """Pause a replica until the others no longer have the entries that it lacks."""

        def snapshots_sent() -> int:
            lines = [line for other in range(3) for line in self.log(other).splitlines()]
            return sum("snapshot sent" in line and self.addresses[n] in line for line in lines)

        before = snapshots_sent()
        self.replicas[n].send_signal(signal.SIGSTOP)
        others = [address for address in self.addresses if address != self.addresses[n]]
        with concoord.proxy.AtomicReference(",".join(others), name="ballast") as ballast:
            for number in range(LAG_MIB):
                ballast.set(bytes(1 << 20))
                # The replicas keep the whole log after their last checkpoint. So one must follow
                # the entries that are on their way to the paused replica, which still gets them.
                if number == LAG_MIB // 2:
                    self.output("snapshot", "save", "backup", "-b", ",".join(others))
            ballast.set(None)
        self.replicas[n].send_signal(signal.SIGCONT)
        self.until(lambda: snapshots_sent() > before)

    def check_results(self) -> None:
        """Each call has taken effect once."""
        reports = [json.loads(line) for line in self.tell_clients("report")]

        def of_all(kind: str) -> list:
            assert all(report[kind] for report in reports)
            return sorted(result for report in reports for result in report[kind])

        assert of_all("counts") == list(range(1, self.objects.Counter.get() + 1))
        assert of_all("fencing tokens") == self.objects.Log.read()
        assert len(set(of_all("fencing tokens"))) == len(of_all("fencing tokens"))
        depots = self.objects.Depot, Objects(self.objects.arguments["session"], "").Depot
        remaining = [each.hex for depot in depots for each in depot.contents()["ids"]]
        assert of_all("received") == sorted(of_all("shipped") + remaining)
        for (due, token, _), (next_due, next_token, attempt) in itertools.pairwise(of_all("runs")):
            assert (next_due - due, attempt) == (200, 1)
            assert next_token > token
        # Grants have the time of day, and the limit counts in log time: they may differ a little.
        grants = of_all("grants")
        assert len(grants) - 1 <= (grants[-1] - grants[0] + 1) / 0.2
        for report in reports:
            assert {kind: report[kind] for kind in ENDINGS} == ENDINGS
        for client in self.clients:
            client.stdin.close()
            assert client.wait(PATIENCE_SECONDS) == 0, f"a client has lost its lock\n{self.logs()}"


@pytest.fixture
def cluster(tmp_path, monkeypatch) -> Iterator[Mixed]:
    with Mixed(tmp_path) as cluster:
        monkeypatch.setenv("CONCOORD_KEY_FILE", str(cluster.folder / "key"))
        cluster.begin()
        yield cluster


def test_cluster_moves_to_this_build_and_back_and_then_raises_its_version(cluster):
    with cluster.load("start"):
        pass
    with cluster.load("forward"):
        cluster.replace(0, "new")
    with cluster.load("snapshot from 2.0"):
        cluster.lag(0)
    with cluster.load("forward after a crash"):
        cluster.replace(1, "new", signal.SIGKILL)
    with cluster.load("snapshot from this build"):
        cluster.lag(2)
    # 2.0 reads a backup of this build, and then the snapshots and logs in its data folders.
    cluster.output("snapshot", "show", "backup-0", program=PROGRAMS["old"])
    with cluster.load("back"):
        cluster.replace(0, "old")
    with cluster.load("back after a crash"):
        cluster.replace(1, "old", signal.SIGKILL)

    for n in 2, 1:
        with cluster.load("forward"):
            cluster.replace(n, "new")
    with cluster.load("the last replica", version=2):
        cluster.replace(0, "new")
        cluster.until(lambda: cluster.status()["version"] == 2)
    with cluster.load("2.0 refuses the data folder", version=2):
        cluster.kill(1)
        refused = cluster.launch(1, *PROGRAMS["old"], "replica", "-b", cluster.bootstrap)
        assert refused.wait(PATIENCE_SECONDS) != 0
        assert re.search(r"contains (store|history)-\S+, which is not a file", cluster.log(1))
        cluster.start([1], PROGRAMS["new"], *OPTIONS)
    with cluster.load("snapshot of version 2", version=2):
        cluster.lag(2)
    cluster.check_results()


def test_class_upgrade_warns_on_2_0_and_is_refused_between_releases(cluster):
    warned = cluster.upgrade_class()
    assert warned.returncode == 0, warned.stderr
    assert warned.stderr.startswith("WARNING: this cluster runs ConCoord 2.0")
    cluster.replace(0, "new")
    # Each member has applied the entry with the versions of the new one.
    cluster.until(lambda: "1-2" in cluster.ask("members"))
    cluster.compare()
    refused = cluster.upgrade_class()
    assert refused.returncode == 8
    assert "finish the release upgrade first" in refused.stderr


PLANTED_FAULTS = {
    "other random numbers": """
import functools, hashlib
hashlib.blake2b = functools.partial(hashlib.blake2b, person=b"planted")
""",
    "one more round trip through pickle": """
import pickle
loads = pickle.loads
pickle.loads = lambda data, **options: loads(pickle.dumps(loads(data, **options), 5))
""",
}


@pytest.mark.parametrize("fault", PLANTED_FAULTS)
def test_planted_divergence_is_found(cluster, fault):
    with cluster.load("start"):
        pass
    (site := cluster.folder / "site").mkdir()
    (site / "sitecustomize.py").write_text(PLANTED_FAULTS[fault])
    cluster.environment["PYTHONPATH"] = str(site)
    # A diverged replica closes its connections, so its backup may fail before the comparison.
    with pytest.raises(AssertionError, match=r"diverged|broke"), cluster.load("forward"):
        cluster.replace(0, "new")
    cluster.until(lambda: "objects diverged" in cluster.log(0))


def test_objects_are_found_and_removed_at_version_1(cluster: Mixed) -> None:
    def check() -> None:
        with contextlib.closing(concoord.Session(cluster.bootstrap)) as session:
            names = ["e", "e\U0010ffffz", "f", "f1", "f2", "g"]
            logs = [concoord.proxy.Log(name=name, session=session) for name in names]
            for log in logs:
                log.append(1)
            assert list(session.objects(type(logs[0]), "f")) == ["f", "f1", "f2"]
            assert list(session.objects(type(logs[0]), "f", "f", limit=1)) == ["f1"]
            listed = cluster.ask("objects", "list", "--prefix=f1", "--json")
            assert [each["name"] for each in json.loads(listed)] == ["f1"]
            for log in logs:
                assert [concoord.exists(log), concoord.remove(log)] == [True, True]
                assert [concoord.exists(log), concoord.remove(log)] == [False, False]
            assert next(session.objects("depot.Depot")) == ""
        with concoord.connect(cluster.bootstrap, name="missing") as depot:
            depot.contents()
            assert not concoord.exists(depot)

    check()
    cluster.replace(0, "new")
    cluster.replace(1, "new")
    cluster.kill(2)
    check()


def test_transaction_is_refused_alike_by_both_releases_at_version_1(cluster: Mixed) -> None:
    def check() -> None:
        with concoord.proxy.Counter(cluster.bootstrap, name="together") as counter:
            refused = pytest.raises(concoord.exception.RefusedError, match=r"needs ConCoord 2\.1")
            with refused, counter.session.transaction():
                counter.increment()
            assert counter.get() == 0

    check()
    # The leader answers, so let a replica of this build become it.
    cluster.replace(0, "new")
    cluster.replace(1, "new")
    cluster.kill(2)
    check()
