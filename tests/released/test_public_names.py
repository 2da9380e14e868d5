"""Each public name of a release still exists. `public_names.py` says what counts."""

from __future__ import annotations

import pytest
from released.public_names import accepts, command_names, losses, parse, python_losses, served_names
from released.readings import RELEASED
from support.cluster import Cluster

PAGES_OF_JOBS = "concoord.object.jobpage."
"""No program could use these. A cluster that needs them has stored their source."""


@pytest.fixture(params=["2.0", "2.1", "2.2", "2.3", "2.4"])
def recorded(request):
    return parse((RELEASED / request.param / "names.txt").read_text())


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("served")) as replicas:
        return served_names(replicas)


def test_commands_and_flags_remain(recorded):
    assert list(losses(recorded["commands"], command_names())) == []


@pytest.mark.parametrize("of_tooz", [False, True], ids=["package", "tooz"])
def test_python_names_and_parameters_remain(recorded, of_tooz):
    if of_tooz:
        pytest.importorskip("tooz.coordination")
    names = [it for it in recorded["Python"].items() if not it[0].startswith(PAGES_OF_JOBS)]
    names = {name: facts for name, facts in names if name.startswith("concoord.tooz") == of_tooz}
    assert names
    assert list(python_losses(names)) == []


def test_routes_metrics_json_keys_variables_and_exit_codes_remain(recorded, served):
    assert recorded.keys() == {"commands", "Python", *served}
    assert [loss for area in served for loss in losses(recorded[area], served[area])] == []


def test_lost_names_and_new_requirements_are_reported():
    recorded = {"a": [], "b": ["x", "y!"], "c": ["x"], "d": ["x!"]}
    assert list(losses(recorded, {"b": ["y", "z"], "c": ["x!"], "d": ["x!"], "e": ["x!"]})) == [
        "a has gone",
        "b has lost x",
        "c now requires x",
    ]
    invented = {
        "concoord.missing": [],
        "concoord.Proxy.missing": [],
        "concoord.aio.Lock": ["=concoord.proxy.Lock"],
        "concoord.connect": ["(address)"],
        "concoord.exception.LockLost": ["<builtins.OSError"],
    }
    assert [loss.split()[0].split("(")[0] for loss in python_losses(invented)] == list(invented)


@pytest.mark.parametrize(
    ("new", "is_compatible"),
    [
        ("(a,/,b,c=...,*,d=...,**more)", True),
        ("(x,b=...,c=...,d=...,e=...,*rest,f=...,**others)", True),
        ("(a,/,c,b=...,*,d=...,**more)", False),
        ("(a,/,b,c,*,d=...,**more)", False),
        ("(a,/,b,*,c=...,d=...,**more)", False),
        ("(a,b,/,c=...,*,d=...,**more)", False),
        ("(a,/,b,c=...,**more)", False),
        ("(a,/,b,c=...,*,d=...,e,**more)", False),
        ("(a,/,b,c=...,*,d=...)", False),
    ],
)
def test_parameters_may_only_become_more_permissive(new, is_compatible):
    assert accepts(new, "(a,/,b,c=...,*,d=...,**more)") == is_compatible
