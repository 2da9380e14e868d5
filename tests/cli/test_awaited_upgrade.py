"""A rolling update changes a package, and `concoord upgrade` switches the cluster to it."""

import contextlib
import itertools
import signal
import threading

import pytest
from support.cluster import DURABLE, NEVER_ALONE, THIS_BUILD, Cluster, request

import concoord

# Version 2 has the fields in another order, so only a conversion by name keeps a cup right.
TEA = {
    1: "size: int\n    leaf: str",
    2: "leaf: str\n    size: int\n    milk: bool = False",
    3: "leaf: str\n    size: int",
}

SHOP = """
import tea

class Order:
    def __init__(self):
        self.cups = []

    def add(self, size):
        self.cups.append(tea.Cup(size=size, leaf="green"))
        return tea.VERSION

    def sizes(self):
        return [cup.size for cup in self.cups]
"""


class Order:
    """The class as its clients know it. They don't have the package `tea`."""

    __module__ = "shop"

    def add(self, size): ...

    def sizes(self): ...


class Hosts(Cluster):
    """Durable replicas, each of which has one version of the package `tea`."""

    checks_classes = False

    def __init__(self, root, size):
        (root / "shop").mkdir()
        (root / "shop/shop.py").write_text(SHOP)
        super().__init__(root / "shop", DURABLE, NEVER_ALONE, size=size)
        for version, fields in TEA.items():
            folder = root / f"tea{version}"
            information = folder / f"tea-{version}.0.dist-info"
            information.mkdir(parents=True)
            (information / "METADATA").write_text(f"Name: tea\nVersion: {version}.0\n")
            (information / "RECORD").write_text("tea.py,,\n")
            cup = f"@dataclasses.dataclass(slots=True, frozen=True)\nclass Cup:\n    {fields}\n"
            (folder / "tea.py").write_text(f"import dataclasses\nVERSION = {version}\n{cup}")
        self.serve(range(size), "-o", "shop.Order", "--await-upgrade", program=self.with_tea(1))

    def with_tea(self, version):
        return ["env", f"PYTHONPATH={self.folder.parent}/tea{version}", *THIS_BUILD]

    def update(self, n, version):
        """Restart a replica with that version, and don't wait for it."""
        if n in self.running:
            self.stop(n)
        boot = ["-b", self.bootstrap] if len(self.addresses) > 1 else []
        words = "replica", *boot, "-o", "shop.Order", "--await-upgrade"
        self.launch(n, *words, program=self.with_tea(version))

    def is_ready(self, n):
        with contextlib.suppress(OSError):
            return request(self.addresses[n], "GET", "/readyz").startswith("ok")

    def await_reason(self, n, text):
        def has_reason():
            with contextlib.suppress(OSError):
                return text in request(self.addresses[n], "GET", "/readyz")

        self.until(has_reason)

    def await_connected(self, n):
        self._await_serving(n)

    def upgrade(self, version, *options):
        # As in a container, the command knows only the replica of its own host.
        words = "upgrade", *options, "-b", self.addresses[0]
        return self.run(*words, program=self.with_tea(version))

    def connect(self):
        return self.enter_context(concoord.open(f"{self.bootstrap}?key={self.folder}/key"))


@contextlib.contextmanager
def writing(order):
    """Call `add` without a pause. Yields the list of the answers."""
    versions, stop = [], threading.Event()

    def write():
        for size in itertools.count():
            if stop.wait(0.02):
                return
            versions.append(order.add(size))

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield versions
        assert thread.is_alive()
    finally:
        stop.set()
        thread.join()


@pytest.mark.long
def test_rolling_update_and_one_upgrade_change_a_package(tmp_path):
    with Hosts(tmp_path, 3) as hosts:
        order = hosts.connect().get(Order, "a")
        with writing(order) as versions:
            words = *hosts.with_tea(2), "upgrade", "--wait", "-b", hosts.addresses[0]
            upgrade = hosts.spawn("upgrade", *words)
            hosts.until(lambda: "Waiting for hosts" in hosts.log("upgrade"))
            hosts.update(0, 2)
            hosts.await_connected(0)
            status = hosts.ask("status")
            assert "awaits an upgrade" in status
            assert "tea: 1.0 needed, 2.0 found" in status
            assert hosts.metrics(0)["concoord_awaits_upgrade"] == 1
            assert hosts.ask("status", "--wait").startswith("health: survives")
            hosts.update(1, 2)
            assert upgrade.wait() == 0, hosts.logs()
            assert f"Next, give {hosts.addresses[2]} this Python" in hosts.log("upgrade")
            assert "The data before the conversion is in" in hosts.log("upgrade")
            assert "migrat" not in hosts.log("upgrade").lower()
            hosts.await_connected(1)
            hosts.until(lambda: versions[-1] == 2)
            hosts.until(lambda: hosts.is_ready(2))
            assert f"1 of 3 voters ({hosts.addresses[2]})" in hosts.ask("status")
            hosts.update(2, 2)
            hosts.await_connected(2)
        assert versions == sorted(versions)
        assert order.sizes() == list(range(len(versions)))
        assert not any(member["awaits_upgrade"] for member in hosts.compare()["members"])
        assert "shop.Order" in hosts.output("export", "--backup", "concoord-backups/converted-1")


@pytest.mark.long
def test_rollout_to_different_versions_stops_and_can_be_undone(tmp_path):
    with Hosts(tmp_path, 3) as hosts:
        db = hosts.connect()
        order = db.get(Order, "a")
        order.add(0)
        hosts.update(0, 2)
        hosts.await_connected(0)
        too_early = hosts.upgrade(2)
        assert "1 of 3 voters awaits an upgrade, and the switch needs 2" in too_early.stderr
        assert "the cluster has already" in hosts.upgrade(1, "--wait").stderr
        hosts.ask("snapshot", "save", "backup")
        restore = hosts.run("restore", "backup", "--replace", "-b", hosts.bootstrap)
        assert "Finish or undo the rolling update first" in restore.stderr
        hosts.update(1, 3)
        for n in 0, 1:
            hosts.await_reason(n, "only one other voter runs methods")
        assert f"Only {hosts.addresses[2]} runs methods" in hosts.ask("status")
        refused = hosts.upgrade(2)
        assert refused.returncode != 0
        assert "tea: 2.0 needed, 3.0 found" in refused.stderr
        assert order.add(1) == 1

        # Without the last worker, built-in objects go on.
        hosts.kill(2)
        hosts.await_reason(0, "no voter runs methods")
        db.get(concoord.proxy.Counter, "visits").increment()
        assert "hosted calls wait" in hosts.run("status", "-b", hosts.bootstrap).stdout
        hosts.update(0, 1)
        assert order.sizes() == [0, 1]
        hosts.update(1, 1)
        hosts.update(2, 1)
        hosts.compare()


@pytest.mark.long
def test_waiting_upgrade_goes_on_when_the_last_worker_returns(tmp_path):
    with Hosts(tmp_path, 3) as hosts:
        order = hosts.connect().get(Order, "a")
        for n in 0, 1:
            hosts.update(n, 2)
            hosts.until(lambda n=n: hosts.metrics(n).get("concoord_awaits_upgrade"))
        order.add(0)
        hosts.kill(2)
        hosts.await_reason(0, "no voter runs methods")
        words = *hosts.with_tea(2), "upgrade", "--wait", "-b", hosts.bootstrap
        upgrade = hosts.spawn("upgrade", *words)
        hosts.until(lambda: "Waiting for hosts" in hosts.log("upgrade"))
        hosts.update(2, 1)
        assert upgrade.wait() == 0, hosts.logs()
        assert order.add(1) == 2
        assert order.sizes() == [0, 1]


@pytest.mark.long
def test_upgrade_repeats_no_calls_while_a_voter_is_still_loading_the_old_code(tmp_path):
    with Hosts(tmp_path, 3) as hosts:
        order = hosts.connect().get(Order, "a")
        for n in 0, 1:
            hosts.update(n, 2)
            hosts.until(lambda n=n: hosts.metrics(n).get("concoord_awaits_upgrade"))
        order.add(0)
        hosts.kill(2)
        # The import of the old package now waits for a file.
        gate = tmp_path / "gate"
        with (tmp_path / "tea1/tea.py").open("a") as tea:
            tea.write(f"import os, time\nwhile not os.path.exists('{gate}'): time.sleep(0.1)\n")
        hosts.update(2, 1)
        hosts.await_reason(0, "no voter runs methods")
        hosts.await_reason(2, "loading")
        refused = hosts.upgrade(2, "--repeat-calls")
        assert f"{hosts.addresses[2]} may have later calls" in refused.stderr
        assert not (hosts.folder / "concoord-backups").exists()
        gate.touch()
        assert order.sizes() == [0]


@pytest.mark.long
@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.long)])
def test_hosts_that_were_updated_at_once_convert_like_a_folder(tmp_path, size):
    with Hosts(tmp_path, size) as hosts:

        def update_all(version, how):
            for n in range(size):
                hosts.stop(n, how)
            for n in range(size):
                hosts.update(n, version)
            for n in range(size):
                hosts.await_reason(n, "no voter runs methods")

        hosts.ask("call", "--class", "shop.Order", "--name", "a", "add", "[0]")
        update_all(3, signal.SIGTERM)
        done = hosts.upgrade(3)
        assert done.returncode == 0, done.stderr
        assert hosts.ask("call", "--class", "shop.Order", "--name", "a", "add", "[1]") == "3\n"

        update_all(2, signal.SIGKILL)
        assert "--repeat-calls" in hosts.upgrade(2, "--wait").stderr
        done = hosts.upgrade(2, "--repeat-calls")
        assert done.returncode == 0, done.stderr
        assert hosts.connect().get(Order, "a").sizes() == [0, 1]
        hosts.compare()


def test_replica_without_the_option_refuses_and_is_never_ready(tmp_path):
    with Hosts(tmp_path, 1) as hosts:
        hosts.stop(0)
        replica = hosts.launch(0, "replica", program=hosts.with_tea(2))
        while replica.poll() is None:
            assert not hosts.is_ready(0)
        assert replica.returncode != 0
        assert replica.stdout.read() == ""
        assert "tea: 1.0 needed, 2.0 found" in hosts.log(0)
