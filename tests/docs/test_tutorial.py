from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from support import tutorial
from support.machine import Machine
from support.pages import blocks
from support.waiting import until

ACCOUNT = """
class Account:
    balance = 0

    def deposit(self, amount):
        self.balance += amount
        return self.balance
"""

FIRST_REQUEST = """
import itertools, socket, sys
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
print("listening")
print(*itertools.takewhile(str.strip, listener.accept()[0].makefile()))
"""
"""A program that takes the place of Route 53, and prints the headers of the first request."""


def own_network() -> list[str]:
    """Return the words before a command that give it a separate network, if that is possible."""
    options = [] if os.geteuid() == 0 else ["--map-root-user"]
    command = ["unshare", *options, "--net"]
    try:
        result = subprocess.run([*command, "true"], capture_output=True, check=False)
    except FileNotFoundError:
        return []
    return command if result.returncode == 0 else []


def is_free(port: int) -> bool:
    with socket.socket() as taker:
        return taker.connect_ex(("127.0.0.1", port)) != 0


def test_page_of_the_original_has_the_commands_that_the_tests_run() -> None:
    replicas, name_servers, _ = blocks(tutorial.PAGE, "console")
    assert replicas.splitlines() == [f"$ {it}" for it in tutorial.REPLICAS]
    assert name_servers.splitlines()[:2] == [f"$ {it}" for it in tutorial.NAME_SERVERS]


@pytest.mark.cluster
@pytest.mark.default_ports
@pytest.mark.pages
def test_commands_and_code_of_the_tutorial_work() -> None:
    network = own_network()
    if not network and not all(map(is_free, tutorial.PORTS)):
        pytest.skip(
            "the tutorial's ports are in use, and there is no permission to create a network"
        )
    script = Path(tutorial.__file__)
    subprocess.run([*network, sys.executable, script], check=True)


class Reader(Machine):
    """The host of a user who types the commands of the tutorial. It has no network but loopback."""

    def __init__(self) -> None:
        super().__init__()
        self.replicas: dict[str, subprocess.Popen[str]] = {}
        # This stands for the delegation of the domain.
        self.run("root", "rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf")

    def launch(self, command: str) -> subprocess.Popen[str]:
        replica = self.spawn("ann", f"echo $$; exec {command}")
        self.replicas[replica.stdout.readline().strip()] = replica
        return replica

    def serve(self, *commands: str) -> None:
        for command in commands:
            assert "connected." in self.launch(command).stdout.readline()

    def stop_all(self, signal: str) -> None:
        self.run("root", f"kill -{signal} {' '.join(self.replicas)}")
        while self.replicas:
            self.replicas.popitem()[1].wait()

    def doctest(self, code: str) -> None:
        self.run("ann", "cat >code.txt; python -m doctest code.txt", stdin=code)

    def answer(self, query: str) -> str:
        output = self.run("ann", query)
        return output.partition(";; ANSWER SECTION:")[2].partition("\n\n")[0]


def test_all_commands_of_the_tutorial_work_twice_in_a_row() -> None:
    a, srv, txt, ns, direct = tutorial.QUERIES
    store_id, store_key, publish = tutorial.ROUTE_53
    with Reader() as host:

        def has_both_ports(query: str) -> bool:
            return {"14000", "14001"} <= set(re.findall(r"1400\d", host.answer(query)))

        for port in (8001, 8002):
            assert "--writetodisk" in host.run("ann", "concoord replica -h")
            host.serve(*tutorial.REPLICAS)
            host.doctest(tutorial.COUNT + tutorial.RESET)
            host.stop_all("INT")

            host.serve(*tutorial.NAME_SERVERS)
            until(lambda: all(map(has_both_ports, (srv, txt, direct))))
            assert host.answer(a).split()[-2:] == ["A", "127.0.0.1"]
            assert "NS" in host.answer(ns).split()
            host.stop_all("TERM")

            host.run("ann", f"{store_id}; {store_key}")
            amazon = host.spawn("ann", f"python -uc '{FIRST_REQUEST}' {port}")
            assert amazon.stdout.readline() == "listening\n"
            endpoint = f"AWS_ENDPOINT_URL=http://127.0.0.1:{port} AWS_EC2_METADATA_DISABLED=true"
            host.serve(f"env {endpoint} {publish}")
            assert "Credential=MADEUPID/" in amazon.stdout.read()
            host.stop_all("INT")
        assert host.run("root", "find /home /root -name identity") == ""


def test_commands_of_the_tutorial_keep_the_data_of_an_own_class() -> None:
    def commands(name: str) -> list[str]:
        return [it.replace("concoord.object.counter.Counter", name) for it in tutorial.REPLICAS]

    with Reader() as host:
        host.run("ann", "tee bank.py >shop.py", stdin=ACCOUNT)
        for name, balance in [("bank", 5), ("bank", 10), ("shop", 5), ("bank", 15)]:
            # After a kill, the first replica serves only once the second one is back.
            first, second = commands(f"{name}.Account")
            waiting = host.launch(first)
            host.serve(second)
            assert "connected." in waiting.stdout.readline()
            assert host.run("ann", "concoord call deposit [5]") == f"{balance}\n"
            host.stop_all("KILL")
        host.serve(*tutorial.REPLICAS)
        host.doctest(tutorial.COUNT)


def test_replica_under_sudo_refuses_to_pass_over_the_folder_of_its_caller() -> None:
    command = tutorial.REPLICAS[0].replace("counter.Counter", "map.Map")
    with Reader() as host:
        host.serve(command)
        host.stop_all("KILL")
        for words in (command, command.removesuffix(" -p 14000")):
            refusal = host.run("ann", f"sudo {words}", code=2)
            assert ".local/state/concoord/14000 (concoord.object.map.Map) has the data" in refusal
        host.serve(f"sudo {command.replace('map.Map', 'lock.Lock')}")
        assert host.run("root", "find /home/ann/.local -user root") == ""
