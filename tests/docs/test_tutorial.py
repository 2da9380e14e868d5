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


def test_queries_of_the_tutorial_find_both_name_servers() -> None:
    with Machine() as machine:
        # This stands for the delegation of the domain.
        machine.run("root", "rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf")
        for command in tutorial.NAME_SERVERS:
            machine.start("ann", command)

        def answer(query: str) -> str:
            output = machine.run("ann", query)
            return output.partition(";; ANSWER SECTION:")[2].partition("\n\n")[0]

        def has_both_ports(query: str) -> bool:
            return {"14000", "14001"} <= set(re.findall(r"1400\d", answer(query)))

        until(lambda: has_both_ports("dig -t srv _concoord._tcp.counterdomain.com"))
        until(lambda: has_both_ports("dig -t txt counterdomain.com"))
        until(lambda: has_both_ports("dig -t txt counterdomain.com @127.0.0.1"))
        assert answer("dig -t a counterdomain.com").split()[-2:] == ["A", "127.0.0.1"]
        assert "NS" in answer("dig -t ns counterdomain.com").split()
