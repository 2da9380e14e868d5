"""Runs the examples of the guides to production, containers, security, DNS and members.

`test_restore_guides.py` runs the commands that replace a host or all data of a cluster.
"""

from __future__ import annotations

import contextlib
import re
import shlex
import subprocess
import textwrap
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.machine import Machine
from support.pages import ADDRESSES, assert_comments_show, blocks, run_program
from support.servers import reserved_port
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

CONTAINERS = "docs/guide/containers.md"
DNS = "docs/guide/dns.md"
MEMBERS = "docs/guide/members.md"
PRODUCTION = "docs/guide/production.md"
SECURITY = "docs/security.md"


def commands(page: str, words: str) -> str:
    """Return the commands of the only block that contains these words, without their output."""
    (block,) = (block for block in blocks(page, "console") if words in block)
    return "\n".join(re.findall(r"(?m)^ *\$ (.*)", block.replace("\\\n", "")))


def shell(script: str) -> str:
    output = subprocess.check_output(["bash", "-eo", "pipefail", "-c", script], text=True)
    print(script, output, sep="\n")
    return output


@pytest.fixture
def stack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[contextlib.ExitStack]:
    """Give the test its own key file and default folders. The stack holds ports and replicas."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with contextlib.ExitStack() as stack:
        yield stack


def start_replicas(stack: contextlib.ExitStack, *lines: str) -> None:
    """Start the replicas together, and wait until all are ready."""
    replicas = []
    for line in lines:
        replica = subprocess.Popen(
            ["bash", "-c", f"exec {line}"], stdout=subprocess.PIPE, text=True
        )
        replicas.append(stack.enter_context(replica))
        stack.callback(replica.terminate)
    for replica in replicas:
        assert "connected" in replica.stdout.readline()


def start_cluster(stack: contextlib.ExitStack, monkeypatch: pytest.MonkeyPatch, *pages: str) -> str:
    """Start a replica of the tutorial's class by the command of each page. Return the addresses."""
    Path("invoices.py").write_text(blocks("docs/tutorial.md", "python")[0])
    ports = [stack.enter_context(reserved_port()) for _ in pages]
    addresses = ",".join(f"127.0.0.1:{port}" for port in ports)
    monkeypatch.setenv("CLUSTER", addresses)
    monkeypatch.setenv("ARCHIVE", str(Path("archive").absolute()))
    lines = [
        commands(page, "concoord replica")
        .replace("0.0.0.0:9400", "127.0.0.1:0")
        .replace("14000", str(port))
        .replace("/var/lib/", f"{port}-")
        for page, port in zip(pages, ports, strict=True)
    ]
    start_replicas(stack, *lines)
    return addresses


def run_example(page: str, addresses: str) -> str:
    (example,) = blocks(page, "python")
    return run_program(ADDRESSES.sub(addresses, textwrap.dedent(example)))


def wait_until_a_failure_is_survived() -> None:
    status = f"{commands(PRODUCTION, 'health: survives')} || true"
    until(lambda: shell(status).startswith("health: survives the failure of any one replica"))


@pytest.mark.long
def test_invoices_are_deployed_upgraded_and_rolled_back(stack, monkeypatch) -> None:
    addresses = start_cluster(stack, monkeypatch, *[PRODUCTION] * 3)
    wait_until_a_failure_is_survived()
    shell(commands(PRODUCTION, "key client"))
    assert run_example(PRODUCTION, addresses) == "1\n"
    assert run_example(CONTAINERS, addresses) == "2\n"

    call = "concoord call --class Invoices answer -b $CLUSTER"
    with Path("invoices.py").open("a") as file:
        file.write("\n    def answer(self):\n        return 42\n")
    shell(commands(PRODUCTION, "--rehearse"))
    assert shell(call) == "42\n"
    shell(commands(PRODUCTION, "--rollback"))
    shell(f"! {call}")


def test_two_replicas_and_a_witness_found_a_cluster_and_get_quotas(stack, monkeypatch) -> None:
    start_cluster(stack, monkeypatch, PRODUCTION, PRODUCTION, MEMBERS)
    wait_until_a_failure_is_survived()
    _, listing = commands(MEMBERS, "10.0.0.3:14000\n").splitlines()
    assert "witness" in shell(listing)
    shell(commands(MEMBERS, "--memory-quota"))
    quotas = shell(commands(MEMBERS, "USED"))
    assert [size for size in ("50.0 GiB", "4.0 GiB") if size not in quotas] == []


@pytest.mark.long
def test_token_is_created_and_revoked_and_the_key_is_replaced(stack, monkeypatch) -> None:
    addresses = start_cluster(stack, monkeypatch, *[PRODUCTION] * 3)
    wait_until_a_failure_is_survived()
    create = commands(SECURITY, "--expires")
    use = "concoord objects -b $CLUSTER --key web.token 2>&1 || true"
    shell(create)
    assert run_example(PRODUCTION, addresses) == "1\n"
    shell(commands(SECURITY, "key revoke"))
    until(lambda: "revoked" in shell(use))

    key_file = "--key config/concoord/keys"
    old = re.search(r"\b[0-9a-f]{8,}\b", shell(f"concoord key list {key_file}"))[0]
    assert old in shell(f"concoord key rotate -b $CLUSTER {key_file} 2>&1")
    shell(create)
    shell(f"concoord key remove {old} -b $CLUSTER {key_file}")
    assert Path("config/concoord/keys.removed").exists()
    assert run_example(PRODUCTION, addresses) == "2\n"


@pytest.mark.long
@pytest.mark.parametrize("page", [SECURITY, PRODUCTION])
def test_key_is_copied_to_the_other_hosts(page: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CONCOORD_KEY_FILE", "./first.keys")
    script = commands(page, "key add").replace("sudo -u concoord ", "")
    # A host is a file with keys.
    shell(re.sub(r"ssh (\S+)", r"CONCOORD_KEY_FILE=./\1.keys", script))
    shown = [shell(f"concoord key show --key {file}") for file in Path().glob("*.keys")]
    assert shown == [shell("concoord key show")] * (1 + script.count("ssh "))


@pytest.mark.long
def test_program_finds_the_replica_that_is_a_name_server() -> None:
    # The replica asks the resolver whether the domain has a cluster, so it gets a private network.
    examples = blocks(DNS, "python")
    with Machine() as machine:
        machine.start("ann", commands(DNS, "--dns-port"))
        assert_comments_show(examples, machine.run("ann", "python", stdin="".join(examples)))


def test_keys_for_route_53_are_stored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    store_id, store_key, _ = commands(DNS, "route53id").splitlines()
    shell(f"{store_id}\necho invented | {store_key}")
    stored = Path("concoord/CONFIG").read_text().splitlines()
    assert stored == ["AWS_ACCESS_KEY_ID=ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY=invented"]


@pytest.mark.long
def test_options_for_clouds_and_containers_are_accepted() -> None:
    """Check the words that other tests must replace, and the replica that would need Route 53.

    The parser checks the options and their values before it reaches a final `--help`.
    """
    text = "".join(blocks(DNS, "console") + blocks(CONTAINERS, "console"))
    found = re.findall(
        r"(?:concoord|--rm replica1) ((?:replica|(?:snapshot )?restore) .*)",
        text.replace("\\\n", ""),
    )
    lines = [line for line in found if re.search("s3://|--at 1h| -r$", line)]
    assert len(lines) == 4
    for line in lines:
        assert "Usage:" in shell(shlex.join(["concoord", *shlex.split(line), "--help"]))
    shell("! concoord restore ./archive --at never --help")
    shell("! concoord replica --no-such-option --help")
