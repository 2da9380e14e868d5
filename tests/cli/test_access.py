"""Access control with real users, sudo, and several hosts."""

from __future__ import annotations

import base64
import pickle
from typing import TYPE_CHECKING

import pytest
from support import tutorial
from support.machine import Machine

from concoord._concoord import IS_PORTABLE
from concoord.exception import AccessDeniedError
from concoord.proxy.counter import Counter

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from support.cluster import Cluster

FIRST, SECOND = tutorial.REPLICAS
SUDO_FIRST, SUDO_JOIN = tutorial.NAME_SERVERS
SOCKETS = "/tmp/concoord-$(id -u ann)"
CODE = tutorial.COUNT + tutorial.RESET
DOCTEST = "cat >/var/tmp/code.txt; {sudo} /opt/concoord/bin/python -m doctest /var/tmp/code.txt"


@pytest.fixture
def machine() -> Iterator[Machine]:
    with Machine() as machine:
        yield machine


@pytest.mark.parametrize("home", ["true", "chmod 555 {0}", "mount --bind -o ro {0} {0}"])
@pytest.mark.parametrize("commands", [(FIRST, SECOND, SUDO_JOIN), (SUDO_FIRST, SECOND)])
@pytest.mark.long
def test_tutorial_works_with_sudo_in_an_empty_or_read_only_home_folder(
    machine: Machine, home: str, commands: tuple[str, ...]
) -> None:
    machine.run("root", home.format("/home/ann"))
    for command in commands:
        machine.start("ann", command)
    for sudo in ("", "sudo"):
        machine.run("ann", DOCTEST.format(sudo=sudo), stdin=CODE)
        machine.run("ann", f"{sudo} concoord call __concoordinit__")
    assert "14001" in machine.run("ann", "dig -t txt counterdomain.com @127.0.0.1")
    # Each replica has noted its members, in a file that belongs to the caller of sudo.
    folder = ".config/concoord" if home == "true" else "/var/tmp/concoord-*"
    assert machine.run("ann", f"cat {folder}/keys.members/*").count("cluster") == len(commands)


@pytest.mark.parametrize("sudo", ["", "sudo"])
@pytest.mark.long
def test_second_user_needs_a_token(machine: Machine, sudo: str) -> None:
    machine.start("ann", f"{sudo} {FIRST} --data-dir data --audit-log audit")
    machine.run("ann", "concoord snapshot save backup")
    for file in (".config/concoord/keys", "data/identity", "backup", "audit"):
        assert "Permission denied" in machine.run("bob", f"cat /home/ann/{file}", code=1)
    for command in ("call increment", "status", "snapshot save stolen"):
        assert "concoord key client" in machine.run("bob", f"concoord {command}", code=8)
    assert "Permission denied" in machine.run("bob", f"ls {SOCKETS}", code=2)
    machine.run("bob", "concoord key show")
    assert "concoord key client" in machine.run("bob", "concoord call increment", code=8)

    token = machine.run("ann", "concoord key client bob --call '*'")
    machine.run("bob", "umask 077; cat >token; concoord call increment --key token", stdin=token)
    by_root = "concoord call getvalue --key /home/ann/.config/concoord/keys"
    assert machine.run("root", by_root) == "1\n"


def test_folder_of_another_user_is_not_used_for_sockets(machine: Machine) -> None:
    machine.run("bob", f"mkdir -m 777 {SOCKETS}")
    machine.start("ann", FIRST)
    machine.run("ann", "concoord call increment; sudo concoord call increment")
    machine.run("root", "concoord call increment", code=8)
    assert machine.run("bob", f"ls {SOCKETS}") == ""


@pytest.mark.long
@pytest.mark.parametrize("sudo", ["", "sudo"])
def test_socket_belongs_to_the_caller_and_is_replaced_after_a_kill(
    machine: Machine, sudo: str
) -> None:
    for _ in range(2):
        # No client has this key file by default, so only the socket lets them in.
        replica = machine.spawn("ann", f"{sudo} sh -c 'echo $$; exec {FIRST} --key own.keys'")
        pid = replica.stdout.readline().strip()
        assert "connected." in replica.stdout.readline()
        machine.run("ann", "concoord call increment; sudo concoord call increment")
        machine.run("root", f"kill -9 {pid}")
        replica.wait()
        owners = machine.run("ann", f"stat -c '%U %F' {SOCKETS} {SOCKETS}/*-127.0.0.1:14000")
        assert owners == "ann directory\nann socket\n"


@pytest.mark.parametrize("home", ["true", "mount --bind -o ro {0} {0}"])
def test_token_names_the_cluster_of_a_sudo_replica_also_with_a_read_only_key(
    machine: Machine, home: str
) -> None:
    machine.run("ann", "concoord key show")
    machine.run("root", home.format("/home/ann"))
    machine.start("ann", f"sudo {FIRST}")
    assert "; cluster " in machine.run("ann", "concoord key client web --call '*' -o /tmp/token")
    machine.run("ann", "concoord call increment --key /tmp/token")


@pytest.mark.parametrize(("first", "second"), [("sudo", ""), ("", "sudo")])
@pytest.mark.long_after(1)
def test_replica_does_not_start_empty_when_sudo_is_added_or_left_out(
    machine: Machine, first: str, second: str
) -> None:
    replica = machine.spawn("ann", f"{first} sh -c 'echo $$; exec {FIRST} -w'")
    pid = replica.stdout.readline().strip()
    assert "connected." in replica.stdout.readline()
    machine.run("ann", "concoord call increment")
    machine.run("root", f"kill -9 {pid}")
    replica.wait()
    refusal = machine.run("ann", f"{second} {FIRST} -w 2>&1", code=2)
    assert "start the replica as the same user as before" in refusal


def test_container_that_shares_only_the_network_needs_a_token(machine: Machine) -> None:
    machine.start("root", FIRST)
    machine.run("ann", "sudo concoord call increment")
    token = machine.run("root", "concoord key client web --call '*'")
    own_folders = "for folder in /tmp /run /root; do mount -t tmpfs own $folder; done; cd /root"
    container = f"unshare --mount sh -ec '{own_folders}; {{}}'"
    assert "requires a key" in machine.run("root", container.format("concoord export"), code=8)
    call = "umask 077; cat >token; concoord call getvalue --key token"
    assert machine.run("root", container.format(call), stdin=token) == "1\n"


@pytest.mark.skipif(IS_PORTABLE, reason="only Linux tells networks apart")
def test_networks_with_the_same_address_have_their_own_sockets(machine: Machine) -> None:
    machine.run("root", NETWORK)
    for host in "host1", "host2":
        machine.start("ann", f"{FIRST} --key own.keys", host=host)
    machine.run("ann", "concoord call increment", host="host1")
    assert machine.run("ann", "concoord call getvalue", host="host1") == "1\n"
    assert machine.run("ann", "concoord call getvalue", host="host2") == "0\n"
    assert "no replica" in machine.run("ann", "! concoord status", host="host3")


NETWORK = """
ip link add switch up type bridge
for n in 1 2 3; do
    install -d -o ann /home/ann/host$n
    ip netns add host$n
    ip link add cable$n up master switch type veth peer name eth0 netns host$n
    ip -n host$n addr add 10.0.0.$n/24 dev eth0
    ip -n host$n link set eth0 up
    ip -n host$n link set lo up
done
"""


@pytest.mark.long
def test_packets_between_three_hosts_contain_no_data_and_no_secret(machine: Machine) -> None:
    machine.run("root", NETWORK)
    capture = "tcpdump -i switch -Z root --immediate-mode -U -B 65536 -w packets.pcap 2>&1"
    machine.start("root", capture, ready="listening")
    key = machine.run("ann", "concoord key show 2>/dev/null", host="host1")
    token = machine.run("ann", "concoord key client webshop --call '*' 2>/dev/null", host="host1")
    replica = "concoord replica -o concoord.object.map.Map -a 10.0.0."
    machine.start("ann", f"{replica}1", host="host1")
    machine.run("ann", "umask 077; cat >token", host="host3", stdin=token)
    call = "concoord call -b 10.0.0.1 --key token"
    machine.run("ann", f"{call} put '[1, \"IN-SNAPSHOT\"]'", host="host3")
    for n in (2, 3):
        machine.run("ann", "concoord key add", host=f"host{n}", stdin=key)
        machine.start("ann", f"{replica}{n} -b 10.0.0.1", host=f"host{n}")
    machine.run("ann", f"{call} put '[2, \"IN-THE-LOG\"]'", host="host3")
    assert "IN-SNAPSHOT" in machine.run("ann", f"{call} get '[1]'", host="host3")
    machine.run("ann", "concoord snapshot save backup -b 10.0.0.1", host="host2")
    machine.run("ann", "concoord key rotate -b 10.0.0.1 --key .config/concoord/keys", host="host2")
    new_key = machine.run("ann", "concoord key show", host="host3")
    assert new_key != key
    # Plain HTTP comes last. It shows that the capture works, and that it is complete.
    get = "import urllib.request; urllib.request.urlopen('http://10.0.0.1:14000/metrics')"
    assert "403" in machine.run("ann", "python", host="host2", stdin=get, code=1)
    machine.run("root", "until grep -q 'GET /metrics' packets.pcap; do sleep 0.1; done")

    packets = machine.path("/root/packets.pcap").read_bytes()
    encoded = [text.strip().split("-", 3)[3].encode() for text in (key, new_key, token)]
    decoded = [base64.urlsafe_b64decode(text + b"==")[-32:] for text in encoded]
    for text in [b"IN-SNAPSHOT", b"IN-THE-LOG", b"webshop", b"map.Map", *encoded, *decoded]:
        assert text not in packets


def test_proxy_has_the_rights_of_its_token_and_does_not_reveal_it(
    cluster: Cluster, tmp_path: Path
) -> None:
    cluster.start("concoord.object.counter.Counter")
    cluster.ask("key", "client", "web", "--call", "hits.*", "-o", "token", folder=tmp_path)
    hits = Counter(f"{cluster.bootstrap}?key={tmp_path}/token", name="hits")
    hits.increment()
    with pytest.raises(AccessDeniedError, match=r"web has no right to `admin \S+\.Counter/hits"):
        hits.__concoordinit__()
    assert hits.getvalue() == 1
    secret = (tmp_path / "token").read_bytes().strip()[-40:]
    assert secret not in pickle.dumps(hits) + f"{hits!r} {hits.session!r}".encode()
    hits.close()
