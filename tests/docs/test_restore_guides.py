"""Runs the commands of the guides that grow a folder, restore a cluster, and replace a host.

The commands of the guide to containers run without Docker or Kubernetes, on local replicas.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import textwrap
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest
from host.test_upgrade import other_pythons
from support.cluster import Cluster
from support.folders import OPEN, SHOP, Project
from support.paths import ROOT

import concoord
from concoord.exception import EventsLostError, SessionExpiredError
from concoord.object.lock import Lock

pytestmark = [pytest.mark.pages, pytest.mark.cluster]

PRODUCTION = "docs/guide/production.md"
ARCHIVE = "docs/guide/archive.md"
CONTAINERS = "docs/guide/containers.md"
MEMBERS = "docs/guide/members.md"
MONITOR = "docs/guide/monitor.md"

RINGING_SHOP = SHOP + "    def ring(self): concoord.emit('ring')\n"


def commands(page: str, heading: str) -> list[str]:
    """Return the commands between a heading and the next one."""
    section = (ROOT / page).read_text().partition(f"# {heading}\n")[2].partition("\n#")[0]
    blocks = re.findall(r"```console\n(.*?)```", section, re.DOTALL)
    script = "".join(textwrap.dedent(block) for block in blocks).replace("\\\n", "")
    return re.findall(r"(?m)^\$ (.*)", script)


class Hosts(Cluster):
    """The hosts 10.0.0.1 to 10.0.0.4 of the guides, as ports of one loopback address."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, size=4)
        (folder / "shop.py").write_text(RINGING_SHOP)
        self.environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self.environment["ARCHIVE"] = str(folder / "archive")
        self.assign(commands(PRODUCTION, "Start")[0])
        self.output("key", "show")

    def localized(self, command: str) -> str:
        for n, address in enumerate(self.addresses):
            command = command.replace(f"10.0.0.{n + 1}:14000", address)
        return command

    def assign(self, command: str) -> None:
        name, value = self.localized(command).split("=")
        self.environment[name] = value

    def shell(self, command: str) -> str:
        """Run a command that must succeed, and return all its output."""
        done = self.run("-c", self.localized(command), program=["bash"])
        print(f"$ {command}\n{done.stderr}{done.stdout}")
        assert done.returncode == 0, f"{done.stderr}\n{self.logs()}"
        return done.stderr + done.stdout

    def start_as_in_guide(self, *numbers: int) -> None:
        command = commands(PRODUCTION, "Start")[-1]
        command = command.replace("invoices.Invoices", "shop.Cart").replace("-p 14000", "")
        command = command.replace("0.0.0.0:9400", "127.0.0.1:0")
        command = re.sub(r"\$(\w+)", lambda name: self.environment[name[1]], command)
        while len(self.replicas) <= max(numbers):
            self.replicas.append(self.spawn("placeholder", "true"))
        for n in numbers:
            words = shlex.split(command.replace("/var/lib/concoord", str(n)))
            self.launch(n, *words[1:], "--archive-interval=0.3")
        for n in numbers:
            self._await_serving(n)

    def call(self, method: str, *arguments: object) -> object:
        call = f"call --class shop.Cart --name ada {method} {shlex.quote(json.dumps(arguments))}"
        return json.loads(self.output(*shlex.split(call), "-b", self.environment["CLUSTER"]))

    def ask_json(self, *words: str) -> dict:
        return json.loads(self.output(*words, "--json", "-b", self.environment["CLUSTER"]))

    def points(self) -> list[dict]:
        return json.loads(self.output("archive", "list", self.environment["ARCHIVE"], "--json"))

    def member_ids(self) -> dict[str, str]:
        """Wait until the cluster survives a failure. Return the id at each address then."""
        self.until(lambda: self.status().get("health", {}).get("survives_failures") == 1)
        return {member["address"]: member["id"] for member in self.status()["members"]}


@pytest.fixture
def hosts(tmp_path_factory):
    with Hosts(tmp_path_factory.mktemp("hosts")) as hosts:
        yield hosts


@pytest.mark.long
def test_folder_from_another_python_and_key_becomes_a_cluster(hosts: Hosts, project: Project):
    pythons = other_pythons()
    if not pythons:
        pytest.skip("only one version of Python is installed")
    # The extension module works with all Pythons.
    (project.folder / "concoord").symlink_to(Path(concoord.__file__).parent)
    laptop = {"CONCOORD_KEY_FILE": str(project.folder / "laptop-key")}
    program = OPEN + "cart.add('tea'); db.close()"
    subprocess.run(
        [pythons[max(pythons)], "-Bc", program],
        cwd=project.folder,
        env=os.environ | laptop,
        check=True,
    )
    hosts.start_as_in_guide(2, 1, 0)
    members = hosts.member_ids()
    quotas = hosts.ask_json("quota")

    shutil.copytree(project.data, hosts.folder / "data")
    (command,) = commands(PRODUCTION, "Keep the data of a folder")
    output = hosts.shell(command)

    assert "converted the objects" in output
    assert "no data is lost" in output
    assert hosts.call("add", "jam") == 2
    for kind in "stored", "memory":
        assert hosts.ask_json("quota")[kind]["quota"] == quotas[kind]["quota"]
    assert "patch" not in hosts.shell("concoord classes -b $CLUSTER")
    hosts.compare()
    # All hosts come back with their old command.
    for n in range(3):
        hosts.kill(n)
    hosts.start_as_in_guide(0, 1, 2)
    assert hosts.call("show") == ["tea", "jam"]
    assert hosts.member_ids() == members
    # The folder's class has no method `ring`.
    assert "differs from the cluster's (shop.py)" in hosts.log(0)
    # A new host joins with that command, too.
    hosts.start_as_in_guide(3)
    refused = hosts.run("-c", command, program=["bash"])
    assert (refused.returncode, "Add --replace" in refused.stderr) == (8, True)


@pytest.mark.long
def test_cluster_goes_back_to_a_time_and_undoes_that(hosts: Hosts):
    hosts.start_as_in_guide(0, 1, 2)
    members = hosts.member_ids()
    key = hosts.environment["CONCOORD_KEY_FILE"]
    boot = f"{hosts.environment['CLUSTER']}?key={key}"
    db = hosts.enter_context(closing(concoord.Session(boot)))
    cart = hosts.enter_context(concoord.connect(boot, cls="shop.Cart", name="ada"))
    db.jobs("payments").start("charge")
    cart.ring()
    cart.add("good")
    show = "concoord objects show shop.Cart ada --state --backup $ARCHIVE || true"
    hosts.until(lambda: "good" in hosts.shell(show))
    before = f"'{datetime.now(UTC):%F %T.%f} UTC'"

    cart.add("bad")
    lock = db.get(Lock, "door")
    lock.acquire()
    lost_token = lock.token
    cart.ring()
    events = concoord.events(cart)
    lost_position = events.position
    hosts.shell("concoord key client web --call '*' -o web.token")
    hosts.shell("concoord key revoke web -b $CLUSTER")
    hosts.shell("concoord quota --quota 3GiB -b $CLUSTER")
    (hosts.folder / "shop.py").write_text(RINGING_SHOP + "    def later(self): pass\n")
    hosts.shell("concoord upgrade shop.Cart -b $CLUSTER")
    hosts.kill(2)
    chains = len(list(hosts.folder.glob("archive/*/*-*")))

    section = commands(ARCHIVE, "Take the cluster back in time")
    dry_run, restore = (command.replace("14:05", before) for command in section)
    plan = hosts.shell(dry_run)
    assert "All changes after" in plan
    assert "These files differ: shop.py" in plan
    assert hosts.call("show") == ["good", "bad"]
    saved = re.search(r"before-restore-\w+", hosts.shell(restore))[0]

    # The program continues without a restart, and learns what it has lost.
    with pytest.raises((EventsLostError, SessionExpiredError)):
        events.next(timeout=60)
    assert cart.show() == ["good"]
    events = concoord.events(cart)
    cart.ring()
    assert events.next(timeout=60).position > lost_position
    for position in 0, lost_position:
        with pytest.raises(EventsLostError):
            concoord.events(cart, after=position).next(timeout=60)
    other = hosts.enter_context(closing(concoord.Session(boot))).get(Lock, "door")
    assert other.acquire(blocking=False)
    assert other.token > lost_token
    assert "is paused" in hosts.shell("concoord jobs -b $CLUSTER")
    assert "revoked" in hosts.shell("! concoord objects -b $CLUSTER --key web.token")
    assert hosts.ask_json("quota")["stored"]["quota"] == 3 << 30
    assert hosts.shell("concoord objects history shop.Cart -b $CLUSTER").count(" add(…)") >= 2
    hosts.start_as_in_guide(2)
    assert hosts.member_ids() == members
    hosts.compare()
    hosts.until(lambda: len(list(hosts.folder.glob("archive/*/*-*"))) > chains)
    hosts.until(lambda: "bad" not in hosts.shell(show))
    hosts.shell("concoord archive verify $ARCHIVE")

    (undo,) = commands(ARCHIVE, "Undo a restore")
    hosts.shell(re.sub(r"before-restore-\w+", saved, undo))
    assert hosts.call("show") == ["good", "bad"]
    assert hosts.call("later") is None


@pytest.mark.long_after(1)
@pytest.mark.parametrize("are_disks_lost", [False, True])
def test_new_cluster_starts_from_the_archive(hosts: Hosts, are_disks_lost: bool):
    def on_host(n: int, command: str) -> None:
        address, port = hosts.addresses[n].split(":")
        command = command.replace("-a 10.0.0.1 -p 14000", f"-a {address} -p {port}")
        hosts.shell(command.replace("/var/lib/concoord", str(n)))

    hosts.start_as_in_guide(0, 1, 2)
    hosts.call("add", "tea")
    show = "concoord objects show shop.Cart ada --state --backup $ARCHIVE || true"
    hosts.until(lambda: "tea" in hosts.shell(show))
    for n in range(3):
        hosts.kill(n)

    if are_disks_lost:
        for n in range(3):
            shutil.rmtree(hosts.folder / str(n))
        (restore,) = commands(ARCHIVE, "Restore after the loss of all hosts")
        on_host(0, restore)
    else:
        restore, rebuild = commands(ARCHIVE, "Start a new cluster on the same hosts")
        for n, command in enumerate([restore, rebuild, rebuild]):
            on_host(n, command)
        assert len(list(hosts.folder.glob("*/replaced-*"))) == 3
    hosts.start_as_in_guide(0)
    hosts.start_as_in_guide(1, 2)

    assert sorted(hosts.member_ids()) == hosts.addresses[:3]
    assert hosts.call("add", "jam") == 2
    (reset,) = commands(MONITOR, "The cluster's time is ahead")
    hosts.shell(reset)


@pytest.mark.long
def test_host_is_replaced_at_its_address_and_at_another_one(hosts: Hosts):
    hosts.start_as_in_guide(0, 1, 2)
    first = hosts.member_ids()
    hosts.call("add", "tea")

    hosts.kill(2)
    shutil.rmtree(hosts.folder / "2")
    hosts.start_as_in_guide(2)
    (status,) = commands(MEMBERS, "The new host has the old address")
    hosts.until(lambda: "survives the failure of any one" in hosts.shell(status))
    wait = re.search(r"concoord status --wait .*", (ROOT / PRODUCTION).read_text())[0]
    hosts.shell(wait)
    second = hosts.member_ids()
    assert list(second.values()) != list(first.values())
    assert sorted(second) == hosts.addresses[:3]

    assignment, remove, listing = commands(MEMBERS, "The new host has another address")
    hosts.assign(assignment)
    hosts.start_as_in_guide(3)
    assert len(hosts.ask_json("status")["members"]) == 4
    hosts.stop(2)
    hosts.shell(remove)
    listed = hosts.shell(listing)
    assert [address in listed for address in hosts.addresses[:2]] == [True, True]
    assert sorted(hosts.member_ids()) == [hosts.addresses[n] for n in (0, 1, 3)]
    # The new host has the data, and a vote.
    hosts.kill(0)
    assert hosts.call("add", "jam") == 2


def in_container(hosts: Hosts, command: str, n: int = 0) -> str:
    """Turn a command for a container of Compose or Kubernetes into one for the replica `n`."""
    host, port = hosts.addresses[n].split(":")
    command = re.sub(
        r"docker compose exec (-T )?replica1 |kubectl exec concoord-0 -- ", "", command
    )
    command = re.sub(r"docker compose run --rm \S+", "concoord", command)
    command = re.sub(r"/archive|s3://BUCKET/PATH", "$ARCHIVE", command)
    command = command.replace("/data/replica", str(n)).replace("/data/", "./")
    # In a container, a command's default address is the address of the container's replica.
    if "snapshot restore" in command:
        spare_port = hosts.addresses[3].split(":")[1]
        command = command.replace("-p 14001", f"-p {spare_port}")
        return f"{command} -a {host}" + ("" if " -p " in command else f" -p {port}")
    if re.match("concoord (members|upgrade|restore)", command):
        return re.sub(r" -b \S+", "", command) + f" -b {host}:{port}"
    return command


def make_a_mistake(hosts: Hosts) -> str:
    """Add "good" and "bad" to the cart. Return an option that selects the archive between them."""
    hosts.call("add", "good")
    show = "concoord objects show shop.Cart ada --state --backup $ARCHIVE || true"
    hosts.until(lambda: "good" in hosts.shell(show))
    before = f"--at '{datetime.now(UTC):%F %T.%f} UTC'"
    hosts.call("add", "bad")
    return before


@pytest.mark.long
def test_commands_for_compose_list_the_replicas_and_restore_them(hosts: Hosts):
    def run(command: str, n: int = 0) -> str:
        return hosts.shell(in_container(hosts, command, n))

    hosts.start_as_in_guide(0, 1, 2)
    hosts.member_ids()
    listed = run(commands(CONTAINERS, "Start the containers")[-1])
    assert [address in listed for address in hosts.addresses] == [True, True, True, False]
    run(*commands(CONTAINERS, "Connect to the containers"))
    assert (hosts.folder / "web.token").stat().st_mode & 0o077 == 0
    hosts.shell("concoord call --class Cart --name bob show -b $CLUSTER --key web.token")
    upgrade = commands(CONTAINERS, "Update the containers")[2]
    assert "already runs" in run(upgrade.replace("invoices.Invoices", "shop.Cart"))

    before = make_a_mistake(hosts)
    (restore,) = commands(CONTAINERS, "Restore the containers")
    run(restore.replace("--at 1h", before))
    assert hosts.call("show") == ["good"]
    assert '"bad"' in hosts.shell("concoord export --backup undo.snap")

    hosts.call("add", "bad")
    _, loop, restore = commands(CONTAINERS, "If the containers serve no calls")
    for n in range(3):
        hosts.stop(n)
    rebuild = re.fullmatch("for name in replica2 replica3; do (.*); done", loop)[1]
    for n, command in (1, rebuild), (2, rebuild), (0, f"{restore} {before}"):
        run(command, n)
    hosts.start_as_in_guide(0, 1, 2)
    assert sorted(hosts.member_ids()) == hosts.addresses[:3]
    assert hosts.call("show") == ["good"]


@pytest.mark.long
def test_commands_for_kubernetes_shrink_the_cluster_and_restore_it(hosts: Hosts):
    def run(command: str) -> str:
        return hosts.shell(in_container(hosts, command))

    page = (ROOT / CONTAINERS).read_text()
    show_key = re.search(r"\(umask 077; docker run .*", page)[0]
    hosts.shell(re.sub(r"docker run --rm \S+", "concoord", show_key))
    hosts.environment["CONCOORD_KEY_FILE"] = str(hosts.folder / "cluster.keys")
    hosts.start_as_in_guide(0, 1, 2)
    run(re.search(r"\$ (kubectl exec .* key client .*)\|", page)[1] + ">web.token")
    (hosts.folder / "web.token").chmod(0o600)
    hosts.shell("concoord call --class Cart --name bob show -b $CLUSTER --key web.token")

    hosts.start_as_in_guide(3)
    assert len(hosts.ask_json("status")["members"]) == 4
    hosts.stop(3)
    _, remove, _ = commands(CONTAINERS, "Operate the pods")
    run(re.sub(r"concoord-4\.\S+", hosts.addresses[3], remove))
    assert sorted(hosts.member_ids()) == hosts.addresses[:3]

    before = make_a_mistake(hosts)
    (restore,) = commands(CONTAINERS, "Restore the pods")
    run(restore.replace("--at 1h", before))
    assert hosts.call("show") == ["good"]
    assert '"bad"' in hosts.shell("concoord export --backup undo.snap")

    hosts.call("add", "jam")
    hosts.until(lambda: '"jam"' in hosts.shell("concoord export --backup $ARCHIVE || true"))
    for n in range(3):
        hosts.stop(n)
        shutil.rmtree(hosts.folder / str(n))
    (hosts.folder / "0").mkdir()
    *_, restore, move, _ = commands(CONTAINERS, "If the pods serve no calls")
    run(restore)
    run(move)
    hosts.start_as_in_guide(0)
    hosts.start_as_in_guide(1, 2)
    assert sorted(hosts.member_ids()) == hosts.addresses[:3]
    assert hosts.call("show") == ["good", "jam"]
