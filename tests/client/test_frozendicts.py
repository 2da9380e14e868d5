"""A `frozendict` of Python 3.15 is a common value, and a plain object in JSON."""

import builtins
import contextlib
import json
import subprocess
import sys

import pytest
from support.dev import CONCOORD
from support.frames import WorkerProcess

import concoord
from concoord._concoord import JSON_MARK, plain_json
from concoord.proxy import Map
from concoord.standin import DATACLASS, Origin, Record
from concoord.testing import Cluster

frozendict = getattr(builtins, "frozendict", dict)
needs_class = pytest.mark.skipif(sys.version_info < (3, 15), reason="is for Python 3.15 and later")


@pytest.fixture(scope="module", params=["folder", "three"])
def place(request, tmp_path_factory):
    """Yield a session, and the value of `-b` for commands."""
    from tariffs import Tariff

    with contextlib.ExitStack() as stack:
        if request.param == "folder":
            address = str(tmp_path_factory.mktemp("tariffs") / "data")
            opened = concoord.open(address, Tariff)
        else:
            address = stack.enter_context(Cluster(3, [Tariff])).address
            opened = concoord.open(address)
        yield stack.enter_context(opened), address


def test_any_python_reads_a_frozendict():
    origin = Origin(DATACLASS, False, False, "concoord.common", "frozendict")
    sent = Record(origin, {"root": {"a": 1}}, {})
    assert repr(concoord.decode(concoord.encode(sent))) == repr(frozendict(a=1))
    assert json.loads(plain_json(sent)) == {"a": 1}


@needs_class
@pytest.mark.cluster
def test_frozendict_is_sent_and_its_copy_refuses_changes(place):
    from tariffs import Plan, Tariff

    tariff = place[0].get(Tariff, "sent")
    value = [Plan(), {frozendict(a=1): frozendict()}]
    assert repr(tariff.echo(value)) == repr(value)
    with pytest.raises(KeyError):
        tariff.add_and_fail()
    assert repr(tariff.rates) == repr(frozendict(eur=[1]))
    with pytest.raises(TypeError, match="the change would be lost"):
        tariff.rates["eur"].append(2)


@needs_class
@pytest.mark.cluster
def test_frozendict_is_an_object_in_json_exports_and_sql(place):
    from tariffs import Tariff

    db, address = place

    def run(*arguments):
        return subprocess.check_output([*CONCOORD, *arguments, "-b", address], text=True)

    db.get(Tariff, "json").echo(None)
    db.get(Map, "json").put("rates", frozendict(usd=2))
    plain = "--name", "json", "--plain"
    assert json.loads(run("call", "current", "--class", "Tariff", *plain)) == {"eur": [1]}
    assert json.loads(run("call", "get", '["rates"]', "--class", "Map", *plain)) == {"usd": 2}
    exported = run("export")
    assert '"rates":{"eur":[1]},"empty":{}' in exported
    assert '{"usd":2}' in exported
    assert "frozendict" not in exported
    assert db.sql("SELECT DISTINCT rates->>'$.eur[0]' FROM Tariff").fetchall() == [("1",)]


@needs_class
@pytest.mark.heavy
def test_frozendict_needs_version_6():
    as_json = {JSON_MARK: (True, {}, JSON_MARK)}
    with WorkerProcess("tariffs.Tariff", version=5) as worker:
        assert "convert it with dict" in str(worker.call("current").error)
        assert worker.call("kind", {"1": 2}, **as_json) == "{'1': 2}"
        worker.version = 6
        assert worker.call("kind", {"1": 2}, **as_json) == "frozendict({1: 2.0})"
