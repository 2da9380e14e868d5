"""Options and arguments as people type them, and errors that name the cause."""

from __future__ import annotations

import contextlib
import json
import subprocess
from pathlib import Path

import pytest
from support.dev import CONCOORD

import concoord
import concoord.aio
from concoord.exception import ConcoordError
from concoord.proxy import Counter, DelayQueue, Lock, Map
from concoord.proxy.schedule import Schedule
from concoord.testing import Cluster

# No call is sent to it.
NOWHERE = "127.0.0.1:1"


@pytest.fixture(scope="module")
def address():
    with Cluster(1, [Counter._class, "concoord.object.schedule.Schedule"]) as cluster:
        yield cluster.address


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(*words, fails=False):
    """Return the output of a command, with the errors if it must fail."""
    done = subprocess.run([*CONCOORD, *words], capture_output=True, text=True, check=False)
    assert bool(done.returncode) == fails, f"exit code {done.returncode}: {done.stderr}"
    return done.stdout + (done.stderr if fails else "")


@pytest.mark.cluster
@pytest.mark.parametrize("typed", ["lib/shop.py:Shop", "./shop.Shop", "shop.py.Shop"])
@pytest.mark.default_ports
def test_path_of_a_class_is_refused_with_its_name(typed):
    Path("lib").mkdir()
    for file in "shop.py", "lib/shop.py":
        Path(file).write_text("class Shop: ...")
    errors = run("replica", "-a", "127.0.0.1", "-o", typed, fails=True)
    assert "write it as module.Class, here shop.Shop" in errors, errors


def test_cron_takes_a_nickname(address):
    with Schedule(address, name="nickname", cron="@daily") as schedule:
        assert schedule.take(timeout=0) is None


def test_wrong_arguments_are_named():
    with pytest.raises(TypeError, match=r"^name must be"):
        Counter(NOWHERE, name=42)
    with pytest.raises(TypeError, match=r"^timezone must be"):
        Schedule(NOWHERE, every=1, timezone=None)


def test_path_of_a_token_may_have_an_ampersand(address):
    Path("R&D").mkdir()
    run("key", "client", "web", "--call", "*", "-o", "R&D/web", "-b", address)
    assert run("call", "getvalue", "-b", address, "--key", "R&D/web") == "0\n"


@pytest.mark.parametrize("size", [1025, 6 << 20])
def test_long_name_is_refused_with_the_limit(address, size):
    run("key", "client", "web", "--call", "*", "-o", "web", "-b", address)
    with pytest.raises((ValueError, ConcoordError), match="at most 1024 bytes"):
        Counter(f"{address}?key=web", timeout=2, name="n" * size).increment()


def test_list_of_addresses_may_have_empty_entries(address):
    assert run("call", "getvalue", "-b", f"{address},") == "0\n"


@pytest.mark.parametrize("form", ["{}/", "tcp://{}", "'{}", '["{}"]'])
def test_text_around_an_address_is_not_taken_for_a_wrong_port(form):
    errors = run("status", "-b", form.format(NOWHERE), fails=True)
    assert "is not an address" in errors, errors


def test_gateway_listens_on_a_name(address):
    command = [*CONCOORD, "gateway", "-b", address, "--listen", "localhost:0"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, **pipes) as gateway:
        line = gateway.stdout.readline()
        gateway.kill()
        assert "http://127.0.0.1:" in line, gateway.stderr.read()


def test_watch_beyond_the_limit_is_refused_with_the_limit(address):
    with contextlib.closing(concoord.Session(address)) as session:
        watches = [Map(session=session, name=str(each)).watch() for each in range(1000)]
        with pytest.raises(ConcoordError, match="may have 1000 watches"):
            Map(session=session, name="further").watch()
        watches.pop().close()
        Map(session=session, name="further").watch()


def test_time_stamp_as_a_delay_is_refused_with_the_maximum(address):
    with DelayQueue(address) as queue, pytest.raises(ValueError, match="at most 1000000000 sec"):
        queue.put(1, delay=1.6e9)


def test_call_prints_safe_integers_on_request(address):
    words = "call", "add_and_get", f"[{2**53}]", "--name", "large", "-b", address
    assert json.loads(run(*words, "--safe-ints")) == {"$int": str(2**53)}


def test_locks_have_only_safe_integers(address):
    with Lock(address):
        [held] = json.loads(run("locks", "-b", address, "--json"))
        assert json.loads(run("locks", "-b", address, "--json", "--safe-ints")) == [held]


def test_check_finds_an_async_method():
    Path("shop.py").write_text("class Shop:\n    async def buy(self): ...\n")
    assert "is an async def" in run("check", "shop.Shop", fails=True)


def test_error_names_all_hosted_classes(address):
    errors = run("call", "get", "--class", "shop.Shop", "-b", address, fails=True)
    assert "Schedule" in errors, errors


def test_short_name_of_a_hosted_class_is_enough(address):
    with Schedule(address, name="listed", every=60):
        assert "listed" in run("objects", "list", "Schedule", "-b", address)


def test_ready_made_classes_are_found_beside_the_built_in_ones():
    assert concoord.aio.RateLimiter.__module__ == "concoord.aio.ratelimiter"


def test_durations_take_units(address):
    with Counter(address, timeout="1m30s") as counter:
        assert counter.getvalue() == 0


def test_options_take_units(address):
    assert run("call", "getvalue", "-b", address, "--timeout", "1m30s") == "0\n"
