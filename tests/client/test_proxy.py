from __future__ import annotations

import inspect
import logging
import os
import pickle
import signal
import sys
import threading
from typing import TYPE_CHECKING

import pytest
import tencounter
from support.scripted import ScriptedReplica
from support.stopwatch import takes_less_than
from support.waiting import retried

import concoord
from concoord import exception
from concoord._base.interface import Interface, Method, Parameter
from concoord.proxy.counter import Counter
from concoord.proxy.map import Map
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator


class Bank(tencounter.TenCounter):
    """A class that this module defines."""

    def hang(self) -> None:
        """Never return. `ScriptedReplica` sends no reply."""

    def refused(self) -> None:
        """Is refused by `ScriptedReplica`."""

    def sort(self, key=len, *, reverse=False):
        """Has a default that is not a literal."""
        return [key is len, reverse]


@pytest.fixture
def replica() -> Iterator[ScriptedReplica]:
    with ScriptedReplica(Bank) as replica:
        yield replica


@pytest.fixture
def bank(replica: ScriptedReplica) -> Iterator[Bank]:
    bank = concoord.proxy_for(Bank)(replica.address, timeout=20)
    yield bank
    concoord.close(bank)


def test_proxy_for_the_name_of_a_class_is_refused() -> None:
    with pytest.raises(TypeError, match=r"takes a class, not 'tencounter.TenCounter'"):
        concoord.proxy_for("tencounter.TenCounter")  # type: ignore[arg-type]


def test_proxy_is_used_like_the_object(bank: Bank) -> None:
    assert bank.increment() == 10
    assert bank.increment(5, note="x") == 15
    assert bank.increment(by=1) == 16
    assert bank.keep("a", b"b") == 1
    assert bank.echo(1, (2,), x={3: {4}}) == [(1, (2,)), {"x": {3: {4}}}]
    assert bank.close("mine") == "closed mine"
    assert len(bank) == 16
    assert "a" in bank
    assert "b" not in bank
    assert bank["a"][0] == b"b"
    assert bank
    bank.__concoordinit__(3)
    assert (bank.getvalue(), bool(bank), concoord.text(bank)) == (3, True, "TenCounter(3)")


def test_replica_fills_in_defaults_that_are_not_literals(bank: Bank) -> None:
    assert bank.sort() == [True, False]
    assert bank.sort(reverse=True) == [True, True]
    assert str(inspect.signature(type(bank).sort)) == "(self, key=Ellipsis, *, reverse=False)"


def test_proxy_class_has_docstrings_and_signatures_of_the_class() -> None:
    proxy = concoord.proxy_for(Bank)
    assert (proxy.__name__, proxy.__doc__) == ("Bank", "A class that this module defines.")
    assert issubclass(proxy, concoord.Proxy)
    assert inspect.signature(proxy.increment) == inspect.signature(Bank.increment)
    assert proxy.increment.__doc__ == Bank.increment.__doc__
    assert not hasattr(proxy, "made")
    assert not hasattr(proxy, "tens")
    assert not hasattr(proxy, "_private")


def test_proxy_raises_the_same_errors_for_wrong_arguments_as_python(bank: Bank) -> None:
    with pytest.raises(TypeError) as raised:
        bank.increment(1, 2)
    words = "Bank.increment() takes from 1 to 2 positional arguments but 3 were given"
    assert str(raised.value) == words
    with pytest.raises(TypeError, match="missing 1 required positional argument: 'value'"):
        bank.keep("a")
    with pytest.raises(TypeError, match=r"argument 'by', item 1: cannot encode object"):
        bank.increment([1, object()])
    with pytest.raises(TypeError, match=r"argument 'note': cannot encode object"):
        bank.increment(note=object())
    with pytest.raises(TypeError, match=r"argument 2: cannot encode object"):
        bank.echo(1, object())
    assert bank.getvalue() == 0


def test_exceptions_of_methods_are_raised_by_the_proxy(
    bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    # As in a program that has only imported the proxy.
    monkeypatch.delitem(sys.modules, "tencounter", raising=False)
    with pytest.raises(KeyError) as raised:
        bank["nothing"]
    assert raised.value.args == ("nothing",)
    with pytest.raises(exception.RemoteError, match=r"tencounter.OverflowedError: \('no room'"):
        bank.increment(5000)
    with pytest.raises(exception.NoSuchMethodError) as refused:
        bank.refused()
    assert isinstance(refused.value, AttributeError)


def test_proxy_has_no_further_attributes(bank: Bank) -> None:
    with pytest.raises(AttributeError):
        bank.value = 3


def test_proxy_can_be_logged_without_a_replica(caplog: pytest.LogCaptureFixture) -> None:
    with ScriptedReplica(Bank) as replica:
        bank = concoord.proxy_for(Bank)(replica.address)
        named = concoord.proxy_for(Bank)(session=bank.session, name="x")
        address = replica.address
    # The replica no longer runs.
    logging.error("%s %r %s", bank, bank, named)
    assert caplog.messages == [f"<Bank at {address}> <Bank at {address}> <Bank 'x' at {address}>"]
    concoord.close(bank)
    with pytest.raises(exception.ClosedError):
        bank.getvalue()


def test_proxy_of_another_class_is_refused(replica: ScriptedReplica) -> None:
    with pytest.raises(exception.RefusedError, match=r"hosts test_proxy.Bank"):
        Counter(replica.address, timeout=5)


def test_connect_creates_a_proxy_from_the_interface_of_the_replica(
    replica: ScriptedReplica,
) -> None:
    bank = concoord.connect(replica.address)
    assert type(bank).__name__ == "Bank"
    assert bank.increment(1) == 1
    assert bank.keep("k", 2, limit=3) == 1
    assert bank.sort() == [True, False]
    assert str(inspect.signature(type(bank).getvalue)) == "(self) -> 'int'"
    with pytest.raises(TypeError, match=r"Bank.getvalue\(\) takes 1 positional argument"):
        bank.getvalue(1)
    concoord.close(bank)


@pytest.mark.parametrize(
    ("method", "parameters"),
    [
        ("a): pass\nimport os\ndef b(", []),
        ("f", [Parameter("x=exit()", 1, None, "")]),
        ("class", []),
        ("f", [Parameter("x", 1, None, ""), Parameter("x", 1, None, "")]),
    ],
)
def test_malformed_interface_is_not_executed(method: str, parameters: list) -> None:
    hostile = Interface("m.C", "", [Method(method, "", parameters, "", False)])
    with (
        ScriptedReplica(Bank, hostile) as replica,
        pytest.raises(exception.ConcoordError, match="no proxy can be made"),
    ):
        concoord.connect(replica.address)


def test_connect_reaches_an_object_by_the_names_of_its_class_and_of_itself() -> None:
    with Cluster(1) as cluster:
        cls = "concoord.object.map.Map"
        with concoord.connect(cluster.address, cls=cls, name="ages") as ages:
            ages.put("ada", 36)
        with Map(cluster.address, name="ages") as ages:
            assert ages.get("ada") == 36
        with pytest.raises(exception.RefusedError, match=r"shop\.Cart"):
            concoord.connect(cluster.address, cls="shop.Cart")


def test_source_in_an_interface_is_not_executed() -> None:
    parameters = [
        Parameter("a", 1, "__import__('os')", "exec('x')"),
        Parameter("b", 1, "[1, {2}]", "dict[str, int] | None"),
    ]
    doc = 'ends in """; import os \\'
    hostile = Interface("m.C", doc, [Method("f", doc + '"', parameters, "print()", False)])
    with ScriptedReplica(Bank, hostile) as replica:
        proxy = concoord.connect(replica.address)
    function = type(proxy).f
    expected = "(self, a=Ellipsis, b: 'dict[str, int] | None' = [1, {2}])"
    assert str(inspect.signature(function)) == expected
    assert (function.__doc__, type(proxy).__doc__) == (doc + '"', doc)
    concoord.close(proxy)


def test_connection_error_names_the_address() -> None:
    with pytest.raises(exception.UnreachableError, match=r"127.0.0.1:1: ") as raised:
        Counter("127.0.0.1:1", timeout=0.5)
    assert isinstance(raised.value, ConnectionError)
    with pytest.raises(exception.BootstrapError) as wrong:
        Counter("", timeout=0.5)
    assert isinstance(wrong.value, ValueError)
    with pytest.raises(ValueError, match="timeout"):
        Counter("127.0.0.1:1", timeout=0)


def test_call_without_reply_times_out(replica: ScriptedReplica) -> None:
    with retried(lambda: concoord.proxy_for(Bank)(replica.address, timeout=0.3)) as bank:
        with pytest.raises(exception.CallTimeoutError, match="not known") as raised:
            bank.hang()
        assert isinstance(raised.value, TimeoutError)


def test_ctrl_c_ends_a_call_at_once(bank: Bank, replica: ScriptedReplica) -> None:
    def interrupt() -> None:
        replica.hanging.wait(10)
        os.kill(os.getpid(), signal.SIGINT)

    # A shell starts background processes with SIGINT ignored.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    thread = threading.Thread(target=interrupt)
    thread.start()
    with takes_less_than(5), pytest.raises(KeyboardInterrupt):
        bank.hang()
    thread.join()
    signal.signal(signal.SIGINT, before)
    assert bank.increment() == 10


def test_threads_can_share_a_proxy(bank: Bank) -> None:
    def count() -> None:
        for _ in range(20):
            bank.increment(1)

    threads = [threading.Thread(target=count) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert bank.getvalue() == 80


def test_forked_process_gets_its_own_session(bank: Bank, replica: ScriptedReplica) -> None:
    bank.increment()
    child = os.fork()
    if child == 0:
        try:
            os._exit(0 if bank.increment() == 20 else 1)
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    assert bank.increment() == 30
    assert len(replica.sessions) == 2


def test_pickled_proxy_connects_to_the_same_object() -> None:
    with ScriptedReplica(tencounter.TenCounter) as replica:
        replica.interface = replica.interface._replace(name="concoord.object.counter.Counter")
        with Counter(replica.address) as counter, pickle.loads(pickle.dumps(counter)) as copied:
            assert repr(copied) == repr(counter)
