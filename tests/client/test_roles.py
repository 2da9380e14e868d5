"""The classes of built-in objects follow the declared roles of their methods."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from concoord import aio, proxy
from concoord._client import aio as aio_client
from concoord._client import builtin_objects
from concoord._client.builtin_objects import Roles, roles_by_name
from concoord._client.lock_proxy import Holder
from concoord._concoord import NativeMethod

GATE = "concoord.object.gate.Gate"
METHODS = ["shut", "open", "go_home", "nap", "number"]


@pytest.fixture
def gate(monkeypatch: pytest.MonkeyPatch) -> None:
    """Declare a class whose methods are not named like any of a built-in class."""
    interface = (GATE, "", [(method, "", [], "", False) for method in METHODS])
    roles = ([("shut", "open")], ["open", "go_home"], [("nap", "number")])
    monkeypatch.setattr(builtin_objects, "builtin_interface", {GATE: interface}.__getitem__)
    monkeypatch.setattr(builtin_objects, "builtin_roles", {GATE: roles}.__getitem__)


def test_roles_come_from_the_stubs() -> None:
    condition = Roles({"acquire": "release"}, ["release", "release_all"], {"wait": "gettoken"})
    assert roles_by_name("Condition") == condition
    assert roles_by_name("LockingQueue") == Roles({}, [], {})
    assert not hasattr(proxy, "Gate")


def test_with_uses_the_exclusive_mode() -> None:
    assert list(roles_by_name("ReadWriteLock").release_methods) == ["acquire_write", "acquire_read"]


@pytest.mark.usefixtures("gate")
def test_proxy_of_a_new_class_acquires_and_releases_natively() -> None:
    cls = builtin_objects.proxy_class("Gate")
    assert issubclass(cls, Holder)
    native = [method for method in METHODS if isinstance(getattr(cls, method), NativeMethod)]
    assert native == ["shut", "open", "go_home"]


@pytest.mark.usefixtures("gate")
def test_local_object_of_a_new_class_works_with_with(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []
    native = SimpleNamespace(call=lambda method: calls.append(method) or 7)
    monkeypatch.setattr(builtin_objects, "LocalObject", lambda _: native)
    local = builtin_objects.local_class("Gate")()
    with local:
        assert local.number() == 7
    assert calls == ["shut", "number", "open"]
    assert local.shut() is True


@pytest.mark.usefixtures("gate")
def test_asyncio_proxy_of_a_new_class_follows_its_roles(monkeypatch: pytest.MonkeyPatch) -> None:
    calls, tokens = [], []

    async def call(_client: object, method: str, *_: object) -> int:
        calls.append(method)
        return 7

    monkeypatch.setattr(aio_client, "call", call)
    cls = aio.__getattr__("Gate")
    del aio.Gate
    holder = cls.__new__(cls)
    holder._client = SimpleNamespace(called_by=lambda _: SimpleNamespace(know_token=tokens.append))

    async def use() -> None:
        assert await holder.__aenter__() == 7
        assert await holder.shut() is True
        await holder.nap()

    asyncio.run(use())
    assert (calls, tokens) == (["shut", "shut", "nap", "number"], [7])
