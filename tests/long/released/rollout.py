"""A cluster whose replicas change their release, and a client process of each release."""

import contextlib
import itertools
import json
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from long.loads.jobs import start_worker
from long.loads.mixed import MixedLoad
from long.released.builds import HERE, python_of
from released.readings import HOSTED, VERSION, Objects
from support.cluster import DURABLE, NEVER_ALONE, PATIENCE_SECONDS, Cluster
from support.paths import CLASSES, TESTS

import concoord

VERSIONS = {"2.0": 1, "2.1": 2, "2.2": 3, "2.3": 4}
OPTIONS = DURABLE, NEVER_ALONE, *HOSTED, "-oextremes.Extremes", "--session-timeout=30"

LAG_MIB = 72
"""More than the log that a leader keeps for a member that lags (`LOG_HELD_BYTES_MAX`)."""

ENDINGS = {
    "result": ["ValueError", "ResultTooLargeError"],
    "exception": ["0 args", "1 args"],
    "read": [f"the result takes {size} bytes, N is the most" for size in ("N", "at least N")],
    "lock watch": ["None", "TypeError"],
    "import": ["False", "True"],
}
"""How some calls of `client.py` end at cluster version 1, and at later ones."""


class Rollout:
    """Knows the release of each replica, "old" or "new", and the expected cluster version."""

    def __init__(self, folder: Path, release: str) -> None:
        self.pythons = {"old": python_of(release), "new": sys.executable}
        self.programs = {name: (it, "-m", "concoord") for name, it in self.pythons.items()}
        self.releases = ["old"] * 3
        self.first_version = self.version = VERSIONS[release]
        further = MixedLoad.OPTIONS if self.version > 1 else ()
        if self.version > 2:
            further += "-oassortment.Product", "-oassortment.Diary"
        self.cluster = Cluster(folder, *OPTIONS, *further, size=3)

    def begin(self) -> None:
        """Start the replicas of the old release, and the clients, which pause."""
        cluster, boot = self.cluster, self.cluster.bootstrap
        for name in "assortment.py", "bookkeeping.py", "depot.py", "extremes.py":
            shutil.copy(CLASSES / name, cluster.folder)
        self._cache_bytecode_except("wsgiref")
        cluster.output("key", "show", program=self.programs["old"])
        cluster.serve(range(3), program=self.programs["old"])
        with concoord.proxy.Log(boot, name="large") as log:
            # Two of these exceed the limit of a result.
            for length in 2_100_000, 2_100_000, 1:
                log.append("x" * length)
        self.clients = []
        for name, other in itertools.permutations(self.pythons):
            client = "env", f"PYTHONPATH={TESTS}:{CLASSES}", self.pythons[name], HERE / "client.py"
            self.clients.append(cluster.spawn(f"{name} client", *client, boot, name, self.version))
            if self.version > 1:
                # Each release runs the jobs that the other one starts.
                start_worker(
                    cluster, f"mixed-{name}", "--concurrency=4", program=self.programs[other]
                )
        self.members = sorted(member["id"] for member in cluster.compare()["members"])

    @contextlib.contextmanager
    def step(self, title: str) -> Iterator[None]:
        """Run the block under load. Then compare the replicas, which needs a pause."""
        self._tell_clients("continue")
        yield
        self._back_up()
        self._tell_clients("pause")
        status = self.cluster.compare()
        calls = status["members"][0]["calls"]
        print(f"{title}: {' '.join(self.releases)}, version {status['version']}, {calls} calls")
        assert status["version"] == self.version
        # No replica has discarded its state and joined again.
        assert sorted(member["id"] for member in status["members"]) == self.members

    def replace(self, n: int, release: str, how: signal.Signals = signal.SIGTERM) -> None:
        self.cluster.stop(n, how)
        self.serve(n, release)

    def serve(self, n: int, release: str) -> None:
        self.releases[n] = release
        self.cluster.serve([n], program=self.programs[release])

    def raise_version(self, last: int) -> None:
        """Replace the last old replica."""
        self.replace(last, "new")
        self._await_new_version()

    def replace_all(self) -> None:
        """Stop all replicas, and start this build with their data folders."""
        for n in range(3):
            self.cluster.stop(n)
        self.releases = ["new"] * 3
        self.cluster.serve(range(3), program=self.programs["new"])
        self._await_new_version()

    def upgrade_class(self) -> subprocess.CompletedProcess[str]:
        """Change a hosted class, and try to install it with the command of this build."""
        with (self.cluster.folder / "extremes.py").open("a") as file:
            file.write("# changed\n")
        return self.cluster.run("upgrade", "extremes.Extremes", "-b", self.cluster.bootstrap)

    def lag(self, n: int) -> None:
        """Pause a replica until the others no longer have the entries that it lacks."""
        before = self.snapshots_sent_to(n)
        self.cluster.replicas[n].send_signal(signal.SIGSTOP)
        others = ",".join(it for it in self.cluster.addresses if it != self.cluster.addresses[n])
        with concoord.proxy.AtomicReference(others, name="ballast") as ballast:
            for number in range(LAG_MIB):
                ballast.set(bytes(1 << 20))
                # The replicas keep the whole log after their last checkpoint. So one must follow
                # the entries that are on their way to the paused replica, which still gets them.
                if number == LAG_MIB // 2:
                    self.cluster.output("snapshot", "save", "backup", "-b", others)
            ballast.set(None)
        self.cluster.replicas[n].send_signal(signal.SIGCONT)
        self.cluster.until(lambda: self.snapshots_sent_to(n) > before)

    def snapshots_sent_to(self, n: int) -> int:
        lines = [line for other in range(3) for line in self.cluster.log(other).splitlines()]
        return sum("snapshot sent" in line and self.cluster.addresses[n] in line for line in lines)

    def check_results(self) -> None:
        """Each call has taken effect once. The clients check the loads of the soak test."""
        reports = [json.loads(line) for line in self._tell_clients("report")]
        session = concoord.Session(self.cluster.bootstrap)
        self.cluster.callback(session.close)
        shared = Objects(session, "shared")

        def of_all(kind: str) -> list:
            assert all(report[kind] for report in reports)
            return sorted(result for report in reports for result in report[kind])

        assert of_all("counts") == list(range(1, shared.Counter.get() + 1))
        assert of_all("fencing tokens") == shared.Log.read()
        assert len(set(of_all("fencing tokens"))) == len(of_all("fencing tokens"))
        depots = shared.Depot, Objects(session, "").Depot
        remaining = [each.hex for depot in depots for each in depot.contents()["ids"]]
        assert of_all("received") == sorted(of_all("shipped") + remaining)
        for (due, token, _), (next_due, next_token, attempt) in itertools.pairwise(of_all("runs")):
            assert (next_due - due, attempt) == (200, 1)
            assert next_token > token
        # Grants have the time of day, and the limit counts in log time: they may differ a little.
        grants = of_all("grants")
        assert len(grants) - 1 <= (grants[-1] - grants[0] + 1) / 0.2
        for report, (kind, endings) in itertools.product(reports, ENDINGS.items()):
            assert report[kind] == (endings if self.first_version == 1 else endings[1:])
        for client in self.clients:
            client.stdin.close()
            assert client.wait(PATIENCE_SECONDS) == 0, f"a lock was lost\n{self.cluster.logs()}"

    def _await_new_version(self) -> None:
        self.version = VERSION
        self.cluster.until(lambda: self.cluster.status()["version"] == VERSION)

    def _cache_bytecode_except(self, package: str) -> None:
        """Let Python write bytecode. A file takes the place of the folder for that package."""
        cache = self.cluster.folder / "bytecode"
        self.cluster.environment["PYTHONDONTWRITEBYTECODE"] = ""
        self.cluster.environment["PYTHONPYCACHEPREFIX"] = str(cache)
        for python in self.pythons.values():
            script = f"import {package}; print({package}.__path__[0])"
            folder = self.cluster.output("-B", "-c", script, program=[python]).strip()
            blocker = cache / folder.lstrip("/")
            blocker.parent.mkdir(parents=True, exist_ok=True)
            blocker.touch()

    def _tell_clients(self, command: str) -> list[str]:
        for client in self.clients:
            print(command, file=client.stdin, flush=True)
        return [self.cluster.line_of(client) for client in self.clients]

    def _back_up(self) -> None:
        """Each replica writes a backup. The state has sets, so this takes checkpoints."""
        for n, release in enumerate(self.releases):
            save = ["snapshot", "save", f"backup-{n}", "-b", self.cluster.addresses[n]]
            # After a restart, the worker first repeats the calls of its log.
            self.cluster.output(
                *save, "--timeout", str(PATIENCE_SECONDS), program=self.programs[release]
            )
