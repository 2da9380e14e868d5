"""Runs the program of `examples/cart`, which embeds a replica, and calls it from Python."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest
from support.dev import CONCOORD
from support.pages import blocks
from support.paths import CART, ROOT
from support.servers import reserved_port
from support.waiting import until

import concoord

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

GUIDE = "docs/guide/rust.md"


class Shop:
    """Three processes of the program."""

    def __init__(self, ports: list[int], folder: Path) -> None:
        self.addresses = [f"127.0.0.1:{port}" for port in ports]
        self.bootstrap = ",".join(self.addresses)
        self.folder = folder
        self.processes: dict[str, subprocess.Popen[str]] = {}

    def start(self, *addresses: str) -> list[str]:
        """Start processes, and return the line that each prints once it serves."""
        for address in addresses:
            command = [CART, address, self.bootstrap, self.folder / address]
            self.processes[address] = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        return sorted(self.processes[address].stdout.readline() for address in addresses)

    def kill(self, *addresses: str) -> None:
        for address in addresses:
            with self.processes.pop(address) as process:
                process.kill()

    def members(self) -> list[dict]:
        command = [*CONCOORD, "members", "-b", self.bootstrap, "--json"]
        return json.loads(subprocess.check_output(command))["members"]


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    assert CART.exists(), "build it: cargo build --workspace --bins"
    with reserved_port() as a, reserved_port() as b, reserved_port() as c:
        shop = Shop([a, b, c], tmp_path)
        try:
            assert shop.start(*shop.addresses) == [f"pears in the cart: {n}\n" for n in (1, 2, 3)]
            yield shop
        finally:
            shop.kill(*shop.processes)


@pytest.mark.cluster
def test_carts_survive_the_death_of_the_leader_and_of_all_replicas(shop: Shop) -> None:
    until(lambda: all(member["role"] != "learner" for member in shop.members()))
    (leader,) = (member["address"] for member in shop.members() if member["role"] == "leader")
    with concoord.connect(shop.bootstrap, cls="shop.Cart", name="alice") as cart:
        assert cart.add("plum", count=2) == 2
        shop.kill(leader)
        assert cart.add("plum") == 3
        assert shop.start(leader) == ["pears in the cart: 4\n"]
        shop.kill(*shop.addresses)
        shop.start(*shop.addresses)
        assert cart.items() == {"pear": 7, "plum": 3}
        with pytest.raises(KeyError, match="fig"):
            cart.remove("fig")
        with pytest.raises(TypeError, match="argument 'count' must be an int from 0 to"):
            cart.add("fig", -1)
    with concoord.connect(shop.bootstrap) as default:
        assert default.items() == {}


@pytest.mark.cluster
def test_python_of_the_guide_prints_what_its_comments_show(shop: Shop) -> None:
    (example,) = blocks(GUIDE, "python")
    example = example.replace("127.0.0.1:14000", shop.bootstrap)
    printed = subprocess.check_output([sys.executable, "-c", example], text=True)
    shown = [line.partition("  # ")[2] for line in example.splitlines() if "print(" in line]
    assert printed.splitlines() == shown


def test_rust_of_the_guide_is_that_of_the_example() -> None:
    source = (ROOT / "examples/cart/src/main.rs").read_text()
    _comment, _, code = source.partition("\n\n")
    assert "\n".join(blocks(GUIDE, "rust")) == code
