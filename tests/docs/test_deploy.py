"""The commands of `deploy/`, on hosts whose addresses change."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING

import pytest
import yaml
from support.machine import Machine
from support.paths import ROOT
from support.pods import Pods
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator

DEPLOY = ROOT / "deploy"
REPLICA = "replica -o concoord.object.counter.Counter"


@pytest.fixture
def pods() -> Iterator[Pods]:
    with Machine() as machine:
        yield Pods(machine)


def test_dockerfile_copies_the_targets_of_the_links_in_the_package() -> None:
    root = DEPLOY.parent.resolve()
    lines = re.findall(r"^COPY (.+) \S+$", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE)
    files = (root / "python").rglob("*")
    needed = {file.resolve().relative_to(root).parts[0] for file in files}
    assert needed <= set(" ".join(lines).split())


def ids(status: dict) -> set[str]:
    return {member["id"] for member in status["members"]}


def start_stateful_set(pods: Pods, *names: str) -> None:
    _, stateful_set, _ = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    command = " ".join(stateful_set["spec"]["template"]["spec"]["containers"][0]["args"])
    command = command.replace("$(DOMAIN)", pods.domain).replace("/data/", "")
    command = command.replace("$(ARCHIVE)", "../archive")
    for name in names:
        pods.start(name, command.replace("$(POD)", name))
    pods.wait_until_ready(*names)


def test_voters_and_learners_each_prefer_different_zones() -> None:
    labels = []
    for file in "kubernetes.yaml", "kubernetes-learners.yaml":
        service, stateful_set, *_ = yaml.safe_load_all((DEPLOY / file).read_text())
        pod = stateful_set["spec"]["template"]
        labels.append(pod["metadata"]["labels"])
        (spread,) = pod["spec"]["topologySpreadConstraints"]
        assert spread["topologyKey"] == "topology.kubernetes.io/zone"
        assert spread["whenUnsatisfiable"] == "ScheduleAnyway"
        assert spread["labelSelector"]["matchLabels"] == service["spec"]["selector"] == labels[-1]
        assert stateful_set["spec"]["serviceName"] == service["metadata"]["name"]
    assert not labels[0].items() <= labels[1].items()


def start_learner(pods: Pods, name: str) -> str:
    """Start a pod of the learners' manifest, and return the address that its service gives it."""
    service, stateful_set = yaml.safe_load_all((DEPLOY / "kubernetes-learners.yaml").read_text())
    (container,) = stateful_set["spec"]["template"]["spec"]["containers"]
    values = {each["name"]: each["value"] for each in container["env"] if "value" in each}
    values |= {"POD": name, "NAMESPACE": "default", "ARCHIVE": "../archive"}
    command = " ".join(container["args"]).replace("/data/", "")
    for variable, value in values.items():
        command = command.replace(f"$({variable})", value)
    host = f"{name}.{service['metadata']['name']}.default.svc.cluster.local"
    pods.create(name)
    # The service of the voters does not select this pod.
    ip = pods.ips[name]
    pods.machine.run("root", f"sed -i 's/^{ip} .*/{ip} {host}/' /etc/hosts")
    pods.start(name, command)
    pods.wait_until_ready(name)
    return f"{host}:14000"


@pytest.mark.long
def test_learner_runs_reads_and_gets_no_vote_even_after_a_restart(pods: Pods) -> None:
    start_stateful_set(pods, *(f"concoord-{n}" for n in range(3)))
    pods.run("upgrade concoord.object.bank.Bank")
    pods.run("call --class Bank open [7]")

    def learner_has_read() -> bool:
        balance = pods.run("call --class Bank deposit [7,10]")
        read = f"concoord call --class Bank balance [7] -b '{pods.domain}:14000?reads=followers'"
        assert pods.machine.run("ann", read) == balance
        top = json.loads(pods.run(f"top --json --interval 0.01 --member {address}"))
        return any(each["method"] == "balance" and each["calls"] for each in top["methods"])

    for _ in range(2):
        address = start_learner(pods, "concoord-learner-0")
        until(learner_has_read)
        members = pods.status()["members"]
        assert [each["address"] for each in members if each["role"] == "learner"] == [address]
        pods.delete("concoord-learner-0")
    pods.run(f"members remove {address.removesuffix(':14000')}")
    assert len(ids(pods.status())) == 3


@pytest.mark.long
def test_stateful_set_is_restarted_scaled_and_repaired_without_a_failed_call(pods: Pods) -> None:
    a, b, c, d, e = (f"concoord-{n}" for n in range(5))
    start_stateful_set(pods, a, b, c)
    first = pods.status()

    with pods.load("rolling restart"):
        for pod in (c, b, a):
            pods.delete(pod)
            start_stateful_set(pods, pod)
            assert ids(pods.status()) == ids(first)

    with pods.load("from 3 to 5 and back"):
        start_stateful_set(pods, d, e)
        assert len(ids(pods.status())) == 5
        for pod in (e, d):
            pods.delete(pod)
            pods.run(f"members remove {pod}.{pods.domain}")
        assert ids(pods.status()) == ids(first)

    with pods.load("loss of the leader's host with its disk"):
        lost = pods.status()["leader"].split(".")[0]
        pods.machine.run("root", f"ip -n {lost} link set eth0 down")
        pods.delete(lost, "KILL")
        pods.machine.run("ann", f"rm -r {lost}/replica")
        start_stateful_set(pods, lost)
        repaired = pods.status()
        assert len(ids(repaired) & ids(first)) == 2

    with pods.load("full stop"):
        for pod in (a, b, c):
            pods.delete(pod)
        # The replica that stopped last is not needed.
        start_stateful_set(pods, b, a)
    start_stateful_set(pods, c)
    last = pods.status()
    assert (last["cluster"], ids(last)) == (first["cluster"], ids(repaired))
    assert all(ip in pods.run("dns zone -n example.com") for ip in pods.ips.values())


@pytest.mark.long
def test_stateful_set_is_restored_from_a_backup(pods: Pods) -> None:
    names = [f"concoord-{n}" for n in range(3)]
    start_stateful_set(pods, *names)
    pods.run("call set [42]")
    pods.run(f"snapshot save {names[0]}/backup")
    for pod in names:
        pods.delete(pod)
    pods.machine.run("ann", "rm -r concoord-*/replica")
    pods.start(names[0], "snapshot restore backup -p 14001 --data-dir replica")
    pods.wait_until_ready(names[0])
    pods.delete(names[0])
    start_stateful_set(pods, *names)
    assert len(ids(pods.status())) == 3
    assert pods.run("call getvalue") == "42\n"


@pytest.mark.long
def test_replicas_that_advertise_ip_addresses_all_move_at_once(pods: Pods) -> None:
    joining = f"{REPLICA} -w -a $IP -b {pods.domain}:14000"
    pods.start("a", f"{REPLICA} -w -a $IP")
    for pod in "bc":
        pods.start(pod, joining)
    pods.wait_until_ready(*"abc")
    before = pods.status()
    with pods.load("all move"):
        for pod in "abc":
            pods.delete(pod, "KILL")
        for pod in "cab":
            pods.start(pod, joining)
        pods.wait_until_ready(*"abc")
    after = pods.status()
    assert ids(after) == ids(before)
    assert {each["address"].split(":")[0] for each in after["members"]} == {*pods.ips.values()}


@pytest.mark.long
def test_name_with_several_addresses_founds_no_cluster(pods: Pods) -> None:
    for pod in "abc":
        pods.create(pod)
    for pod in "abc":
        pods.start(pod, f"{REPLICA} --in-memory -a $IP -b {pods.domain}:14000")
    line = f"sleep 7; concoord snapshot save backup -b {pods.domain}:14000 || true"
    assert pods.machine.run("ann", line).count("is joining") == 3


def test_client_of_compose_fails_over_behind_mapped_ports(pods: Pods) -> None:
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    del services["key"]
    rules = ""
    for name, service in services.items():
        command = " ".join(service["command"]).replace("/archive", "../archive")
        pods.start(name, command.replace("/data/", ""))
        _, outer, inner = service["ports"][0].split(":")
        rules += f"tcp dport {outer} dnat to {pods.ips[name]}:{inner};"
    pods.wait_until_ready(*services)
    leader = pods.status()["leader"].split(":")[0]
    table = f"""table ip ports {{
        chain direct {{ type filter hook output priority -300; tcp dport 14000 drop; }}
        chain mapped {{ type nat hook output priority -100; {rules} }}
    }}\n"""
    pods.machine.run("root", "nft -f -", stdin=table)
    # The client connects to the leader first.
    ports = sorted(services, key=lambda name: name != leader)
    with pods.load("mapped ports", ",".join(f"10.0.0.1:1400{name[-1]}" for name in ports)):
        pods.stop(leader, "KILL")


def command_of(service: str) -> str:
    unit = (DEPLOY / f"systemd/{service}.service").read_text().replace("\\\n", "")
    command = re.search(r"ExecStart=\S+ (.*)", unit)[1].replace("/var/lib/", "")
    for name, value in re.findall(
        r'(\w+)="?([^"\n]*)', (DEPLOY / "systemd/concoord.env").read_text()
    ):
        command = re.sub(rf"\$\{{?{name}}}?", value.replace("10.0.0.1", "10.0.0.4"), command)
    return command.replace("/mnt/", "../")


@pytest.mark.long
def test_systemd_units_start_three_hosts_and_restore_them_after_their_loss(pods: Pods) -> None:
    command = command_of("concoord") + " --archive-interval 0.2"
    for pod in "abc":
        pods.start(pod, command)
    pods.wait_until_ready(*"abc")
    pods.run("call set [42]")
    until(lambda: "has all changes" in pods.run("status"))
    for pod in "abc":
        pods.stop(pod, "KILL")
    pods.machine.run("ann", f"rm -r ?/concoord; cd b; concoord {command_of('concoord-restore')}")
    for pod in "bac":
        pods.start(pod, command)
        pods.wait_until_ready(pod)
    assert (len(ids(pods.status())), pods.run("call getvalue")) == (3, "42\n")


@pytest.mark.long
def test_first_replica_at_a_new_address_joins_the_cluster_of_its_domain(pods: Pods) -> None:
    first = f"{REPLICA} -a $IP -n {pods.domain} --dns-port 5353"
    pods.start("a", first)
    pods.start("b", f"{REPLICA} --advertise b:14000 -b a")
    pods.wait_until_ready(*"ab")
    before = pods.status()
    pods.delete("a")
    pods.start("a", first)
    pods.wait_until_ready("a")
    assert pods.status()["cluster"] == before["cluster"]
    # The name server resolves the name that b advertises.
    dig = f"dig +short -p 5353 @{pods.ips['a']} {pods.domain}"
    pods.machine.run("ann", f"until {dig} | grep {pods.ips['b']}; do sleep 0.1; done")


@pytest.mark.long
def test_default_data_folder_does_not_depend_on_the_current_folder(pods: Pods) -> None:
    machine = pods.machine
    for folder, value in (("/", "1"), ("/var/tmp", "2")):
        replica = machine.spawn("ann", f"echo $$ >pid; cd {folder}; exec concoord {REPLICA} -w")
        assert "connected." in replica.stdout.readline()
        assert (
            machine.run("ann", "concoord call increment_and_get; kill $(cat pid)").strip() == value
        )
        replica.wait()


@pytest.mark.long
def test_replicas_that_swap_ip_addresses_recover_from_outdated_names(pods: Pods) -> None:
    for pod in "abc":
        pods.create(pod)
    for pod in "abc":
        pods.start(pod, f"{REPLICA} --data-dir data --advertise {pod}:14000 -b a,b,c")
    pods.wait_until_ready(*"abc")
    for pod in "abc":
        pods.stop(pod)
    # Each replica starts in the next pod, while its name still leads to the previous one.
    moves = {"a": "b", "b": "c", "c": "a"}
    for name, pod in moves.items():
        pods.start(pod, f"{REPLICA} --data-dir ../{name}/data --advertise {name}:14000 -b a,b,c")
    hosts = "".join(f"{pods.ips[pod]} {name}\n" for name, pod in moves.items())
    pods.machine.run("root", "sleep 2; cat >/etc/hosts", stdin=hosts)
    pods.wait_until_ready(*"abc")


@pytest.mark.long
def test_cluster_is_founded_as_soon_as_the_first_host_accepts_connections(pods: Pods) -> None:
    for pod in "abc":
        pods.create(pod)
    rule = "chain input { type filter hook input priority 0; tcp dport 14000 drop; }"
    pods.machine.run("root", "ip netns exec a nft -f -", stdin=f"table ip firewall {{ {rule}\n}}\n")
    for pod in "abc":
        pods.start(pod, f"{REPLICA} -b a,b,c 2>log")
    until(lambda: "does not answer" in pods.machine.run("ann", "cat b/log || true"))
    assert "NEW CLUSTER" not in pods.machine.run("ann", "cat [abc]/log")
    pods.machine.run("root", "ip netns exec a nft delete table ip firewall")
    pods.wait_until_ready(*"abc")


def test_replica_starts_no_empty_cluster_because_its_port_is_in_use(pods: Pods) -> None:
    machine = pods.machine
    durable = f"concoord {REPLICA} -a 127.0.0.1 -w"
    replica = machine.spawn("ann", f"echo $$ >pid; exec {durable}")
    assert "connected." in replica.stdout.readline()
    machine.run("ann", "kill $(cat pid)")
    replica.wait()
    assert machine.spawn("ann", f"concoord {REPLICA} -a 127.0.0.1 --in-memory").stdout.readline()
    assert "port 14000 is in use" in machine.run("ann", f"! {durable} 2>&1")


def test_replica_stops_if_it_lacks_the_key_or_an_address_in_the_list(pods: Pods) -> None:
    command = f"! concoord {REPLICA} -b 10.0.0.7,10.0.0.8 2>&1"
    assert "no entry of -b names this host" in pods.machine.run("ann", command)
    without_key = f"rm -r .config/concoord; {command}"
    assert "all replicas need the same key" in pods.machine.run("ann", without_key)


@pytest.mark.long
def test_rebuilt_replicas_found_no_cluster(pods: Pods) -> None:
    command = f"{REPLICA} --data-dir data -b a,b"
    for pod in "ab":
        pods.create(pod)
    for pod in "ab":
        pods.start(pod, command)
    pods.wait_until_ready(*"ab")
    for pod in "ab":
        pods.stop(pod)
    for pod in "ab":
        pods.machine.run("ann", f"concoord rebuild --data-dir {pod}/data")
        pods.start(pod, command)
    line = "sleep 2; concoord snapshot save backup -b a,b || true"
    assert pods.machine.run("ann", line).count("is joining") == 2
