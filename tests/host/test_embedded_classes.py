"""The commands and the gateway with a class that a Rust program has registered."""

from __future__ import annotations

import pytest
from support.paths import CART
from test_classes import SCHEDULE, Classes


@pytest.fixture
def site(tmp_path):
    site = Classes(tmp_path)
    with site.cluster:
        yield site


@pytest.mark.cluster
def test_embedded_class_is_removed_added_and_called_without_python(site: Classes) -> None:
    for number in (0, 1):
        command = [CART, site.address(number), site.address(0, 1), site.folder / str(number)]
        site.cluster.replicas.append(site.cluster.spawn(number, *command))
        site.cluster.running.add(number)
    assert all(map(site.cluster.line_of, site.cluster.replicas))
    upgrade = ("upgrade", "--python", "/no/python")
    assert site.json("classes")["classes"][0]["kind"] == "embedded"
    assert not site.json(*upgrade, "Cart")["upgraded"]
    site.run(*upgrade, "--remove", "Cart", "--delete-objects")
    assert site.json("classes")["registered"] == ["shop.Cart"]
    assert site.json(*upgrade, "Cart")["added"] == ["shop.Cart"]
    with site.gateway("--call", "*") as api:
        assert api.ask("POST", "call/Cart/add?name=ann", {"item": "plum", "count": 2}) == 2
    site.run("upgrade", "Schedule")
    assert site.own_classes() == {SCHEDULE: 0, "shop.Cart": 1}
