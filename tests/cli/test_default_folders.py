"""Where a replica keeps its data if no option says so."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.cluster import NEVER_ALONE, Cluster

import concoord
from concoord.exception import ConcoordError
from concoord.proxy import Counter, Lock, Map

if TYPE_CHECKING:
    from collections.abc import Iterator

COUNTER = "-oconcoord.object.counter.Counter"
LOCK = "-oconcoord.object.lock.Lock"
MAP = "-oconcoord.object.map.Map"
BOTH_OPTIONS = r"nothing but counters.* -w .* --in-memory "
CLASS = """
class {0}:
    def __init__(self):
        self.total = 0

    def add(self, amount):
        self.total += amount
        return self.total
"""


class Host(Cluster):
    """Three ports of one user, whose replicas get no option for their data."""

    defaults_to_memory = False

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, NEVER_ALONE, size=3)
        self.state = folder / "state/concoord"
        self.environment["XDG_STATE_HOME"] = str(self.state.parent)
        (folder / "bank.py").write_text(CLASS.format("Account"))
        (folder / "shop.py").write_text(CLASS.format("Cart"))
        self.output("key", "show")

    def up(self, n: int, *options: object) -> None:
        assert "connected" in self.line_of(self.launch(n, "replica", *options))

    def join(self, n: int, *options: object) -> None:
        self.up(n, "-b", self.addresses[0], *options)

    def down(self) -> None:
        for n in sorted(self.running):
            self.kill(n)

    def folders(self) -> list[str]:
        return sorted(it.parent.name for it in self.state.glob("*/identity"))

    def call(self, *words: str) -> str:
        return self.ask("call", *words).strip()


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Host]:
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    with Host(tmp_path) as host:
        yield host


@pytest.mark.long
def test_each_set_of_classes_keeps_its_own_data_on_the_same_ports(host: Host) -> None:
    for name, suffix, total in [
        ("bank.Account", "", "5"),
        ("shop.Cart", "-2", "5"),
        ("bank", "", "10"),
        ("shop.Cart", "-2", "10"),
    ]:
        host.launch(0, "replica", "-o", name)
        host.until(lambda: host.status()["members"])
        host.join(1)
        assert host.call("add", "[5]") == total
        host.down()
        for n in (0, 1):
            assert f"{host.state}/1400{n}{suffix}:" in host.log(n).rpartition(": data folder ")[2]
    assert host.folders() == ["14000", "14000-2", "14001", "14001-2"]

    for classes in ([], ["-obank.Account", "-oshop.Cart"]):
        refused = host.run("replica", "-a", host.host, "-p", "14000", *classes)
        assert refused.returncode == 2
        assert "14000-2 (shop.Cart). Choose one, and name it with --data-dir" in refused.stderr
    refused = host.run("replica", "-a", host.host, "-oshop.Cart")
    assert (refused.returncode, "name its port with -p" in refused.stderr) == (2, True)


def test_cluster_of_the_tutorial_takes_nothing_but_counters(host: Host) -> None:
    host.up(0, COUNTER)
    host.join(1)
    host.join(2, LOCK)
    assert any("the data is in memory" in line for line in host.log(0).splitlines()[:3])
    assert "It takes only counters. For other objects, use -w or --in-memory" in host.log(0)
    assert Counter(host.bootstrap, name="other").increment_and_get() == 1
    host.ask("snapshot", "save", "backup")
    with concoord.open(host.bootstrap) as db:
        with pytest.raises(ConcoordError, match=BOTH_OPTIONS):
            db.get(Lock, "a").acquire()
        counter, other = db.get(Counter, "other"), db.get(Map, "a")
        with pytest.raises(ConcoordError, match=BOTH_OPTIONS), db.transaction():
            _ = counter.increment(), other.put("key", 1)
        assert counter.getvalue() == 1
    for words in (["upgrade", "bank.Account"], ["restore", "backup", "--replace"]):
        refused = host.run(*words, "-b", host.bootstrap)
        assert refused.returncode != 0
        assert "with -w to keep the data on disk, or with --in-memory" in refused.stderr
    with pytest.raises(ConcoordError, match=BOTH_OPTIONS):
        concoord.connect(host.bootstrap, cls="bank.Account")

    # The replicas that have joined refuse the same.
    host.stop(0)
    with pytest.raises(ConcoordError, match=BOTH_OPTIONS):
        Map(host.bootstrap).put("key", 1)
    assert host.folders() == []


def test_replica_that_joins_does_as_its_cluster_does_unless_it_has_an_option(host: Host) -> None:
    host.up(0, COUNTER, "-w")
    host.join(1, COUNTER)
    host.join(2, "--in-memory")
    assert host.folders() == ["14000", "14001"]
    host.down()

    # The second replica ignores its folder of the earlier cluster.
    host.up(0, COUNTER, "--in-memory")
    host.join(1, COUNTER)
    host.stop(0)
    Map(host.bootstrap).put("key", 1)
    host.up(2, "-b", host.addresses[1], "-w")
    members = host.status()["members"]
    assert {it["address"][-5:]: it["durable"] for it in members} == {"14001": False, "14002": True}


def test_replica_that_starts_before_its_cluster_waits_to_learn_where_the_data_is(host) -> None:
    host.up(0, COUNTER)
    host.stop(0)
    joining = host.launch(1, "replica", COUNTER, "-b", host.addresses[0])
    host.until(lambda: "omit -b" in host.log(1))
    host.up(0, COUNTER, "-w")
    assert "connected" in host.line_of(joining)
    assert host.folders() == ["14000", "14001"]


@pytest.mark.long_after(2)
@pytest.mark.parametrize(
    ("name", "joiner"), [(COUNTER, [COUNTER]), (COUNTER, []), ("-obank.Account", ["-obank"])]
)
def test_joiner_without_data_tells_the_first_replica_so(host, name: str, joiner: list[str]) -> None:
    host.up(0, name)
    host.join(1, *joiner)
    host.down()
    shutil.rmtree(host.state, ignore_errors=True)
    waits = host.log(1).count("No replica to join yet")
    joining = host.launch(1, "replica", *joiner, "-b", host.addresses[0])
    host.until(lambda: host.log(1).count("No replica to join yet") > waits)
    host.up(0, name)
    assert "connected" in host.line_of(joining)
    assert len(host.folders()) == (0 if name == COUNTER else 2)


def test_witness_among_the_founders_is_told_to_name_their_class(host: Host) -> None:
    host.options = ()
    founders = [host.launch(n, "replica", MAP, "-b", host.bootstrap) for n in (0, 1)]
    host.launch(2, "replica", "--witness", "-b", host.bootstrap)
    host.until(lambda: "start each of them with the same -o" in host.log(2))
    host.kill(2)
    host.up(2, "--witness", MAP, "-b", host.bootstrap)
    assert all("connected" in host.line_of(it) for it in founders)


def test_joiner_refuses_its_folder_of_another_cluster(host: Host) -> None:
    host.up(0, MAP)
    host.join(1, MAP)
    host.down()
    shutil.rmtree(host.state / "14000")
    shutil.rmtree(host.folder / "key.members")
    host.up(0, MAP)
    for options in ([MAP, "-p14001"], []):
        refused = host.run("replica", "-a", host.host, "-b", host.addresses[0], *options)
        assert refused.returncode == 2
        assert f"{host.state}/14001 (concoord.object.map.Map) has the data of" in refused.stderr
    (host.state / "14001").rename(host.folder / "aside")
    host.join(1, MAP)


@pytest.mark.parametrize(("name", "options"), [(MAP, []), (COUNTER, ["-w"])])
def test_replica_finds_its_members_whichever_default_folder_it_had(host, name, options) -> None:
    host.up(0, LOCK)
    host.down()
    host.up(0, name, *options)
    host.join(1)
    host.down()
    for lost in ("14000", "14000-2"):
        shutil.rmtree(host.state / lost)
    host.launch(0, "replica", name)
    host.until(lambda: "waiting for the former members" in host.log(0))
    assert host.log(0).count("NEW CLUSTER") == 2


@pytest.mark.long
def test_copied_folder_of_2_x_is_read_and_a_damaged_one_can_be_avoided(host: Host) -> None:
    host.up(0, MAP, "--data-dir", host.state / "14000")
    host.ask("upgrade", "bank.Account")
    assert host.call("add", "[5]", "--class", "bank.Account") == "5"
    host.down()
    (host.state / "14000/lock").unlink()
    shutil.copytree(host.state / "14000", host.state / "14002")
    host.up(0, "-obank.Account")
    assert host.call("add", "[5]", "--class", "bank.Account") == "10"

    for log in host.state.glob("14002/log-*"):
        log.unlink()
    refused = host.run("replica", "-a", host.host, "-oshop.Cart")
    assert refused.returncode == 10
    assert f"{host.state}/14002 may have the data of this command" in refused.stderr
    assert "with --data-dir, or use --in-memory" in refused.stderr


@pytest.mark.parametrize(("name", "count"), [(COUNTER, 0), (MAP, 3)])
def test_founders_with_one_list_wait_for_no_answer(host: Host, name: str, count: int) -> None:
    host.serve(range(3), name)
    assert len(host.folders()) == count


@pytest.mark.long
def test_start_finds_its_folder_without_the_earlier_options(host: Host) -> None:
    host.up(0, COUNTER)
    host.up(1, COUNTER, LOCK, "-w")
    host.stop(0)
    assert host.call("increment_and_get") == "1"
    host.down()
    for total, options in enumerate([["-p14001", COUNTER], ["-p14001"], [LOCK], []], start=2):
        replica = host.spawn(1, *host.program, "replica", "-a", host.host, *options)
        assert host.line_of(replica) == f"REPLICA-{host.addresses[1]} connected."
        assert host.call("increment_and_get") == str(total)
        replica.kill()
        replica.wait()
    assert host.folders() == ["14001"]


@pytest.mark.long
@pytest.mark.parametrize("is_from_2_x", [False, True])
def test_folder_is_found_by_added_classes_and_by_former_names(host, is_from_2_x: bool) -> None:
    place = ["--data-dir", host.state / "14000"] if is_from_2_x else []
    host.up(0, MAP, *place)
    host.ask("upgrade", "bank.Account")
    assert host.call("add", "[5]", "--class", "bank.Account") == "5"
    (host.folder / "bank.py").write_text(CLASS.format("Wallet"))
    host.ask("upgrade", "--rename", "bank.Account=bank.Wallet")
    host.down()
    for name, total in [("bank.Wallet", "10"), ("bank.Account", "15"), ("bank", "20")]:
        assert (host.state / "14000/cluster").exists() != (is_from_2_x and total == "10")
        if name == "bank":
            (host.folder / "bank.py").write_text("this is no Python")
        host.up(0, "-o", name)
        assert host.call("add", "[5]", "--class", "bank.Wallet") == total
        host.down()
    assert host.folders() == ["14000"]


@pytest.mark.long
def test_folder_of_2_4_is_found_by_any_of_its_classes(host: Host) -> None:
    released = Path(__file__).parents[1] / "released/2.4/killed-1/data.tar.xz"
    shutil.unpack_archive(released, host.folder / "old", filter="data")
    (folder,) = (it.parent for it in (host.folder / "old").glob("*/identity"))
    shutil.copytree(folder, host.state / "14000")
    host.up(0, COUNTER)
    assert "the data is in memory" in host.log(0)
    host.down()
    assert "class concoord.object.jobs.Jobs\n" in (host.state / "14000/cluster").read_text()
    host.launch(0, "replica", "-oconcoord.object.jobs.Jobs")
    host.until(lambda: f"data folder {host.state}/14000: entry" in host.log(0))
    host.down()


@pytest.mark.long
@pytest.mark.parametrize("is_named", [True, False])
def test_start_is_refused_if_its_classes_have_their_data_elsewhere(host, is_named: bool) -> None:
    folder = host.folder / "named" if is_named else host.state / "14000"
    place = ["--data-dir", folder] if is_named else []
    host.up(0, "-obank.Account", LOCK, *place)
    assert host.call("add", "[5]") == "5"
    host.down()
    host.environment["XDG_STATE_HOME"] = str(host.folder / "other")
    for options in (["-obank", "-p14000"], [LOCK], []):
        refused = host.run("replica", "-a", "127.0.0.1" if LOCK in options else host.host, *options)
        assert (refused.returncode, f"with --data-dir {folder}." in refused.stderr) == (2, True)

    host.up(0, MAP)
    host.down()
    host.up(0, "-obank.Account", "--data-dir", folder)
    assert host.call("add", "[5]") == "10"
    host.down()
    shutil.rmtree(folder)
    host.up(0, "-obank.Account")
    assert host.call("add", "[5]") == "5"


def test_backup_is_restored_to_disk(host: Host) -> None:
    host.up(0, COUNTER)
    host.call("increment")
    host.ask("snapshot", "save", "backup")
    host.down()
    assert "connected" in host.line_of(host.launch(0, "snapshot", "restore", "backup"))
    host.down()
    refused = host.run("snapshot", "restore", "backup", "-a", host.host)
    assert "holds a replica already" in refused.stderr
    host.up(0, COUNTER)
    assert host.call("getvalue") == "1"


def test_replica_without_a_place_for_its_folder_names_the_other_options(host: Host) -> None:
    host.environment["XDG_STATE_HOME"] = str(host.folder / "bank.py")
    refused = host.run("replica", "-a", host.host, MAP)
    assert refused.returncode == 10
    assert "with --data-dir, or use --in-memory" in refused.stderr
    assert host.run("replica", MAP, "-w", "--in-memory").returncode == 2
