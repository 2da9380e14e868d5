"""What type checkers accept also runs: containers with arguments, and generated proxies."""

from __future__ import annotations

import asyncio
import importlib
import pickle
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from concoord import aio, proxy
from concoord import object as local
from concoord.exception import ClosedError
from concoord.testing import Cluster


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("rooms")
    shutil.copy(Path(__file__).with_name("typed_programs") / "rooms.py", folder)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        yield folder
    sys.modules.pop("rooms", None)


@pytest.fixture(scope="module")
def address(folder):
    with Cluster(1, ["rooms.Room", "rooms.Door"]) as cluster:
        yield cluster.address


def test_containers_take_types_at_run_time(address):
    class Names(proxy.Queue[str]):
        pass

    with proxy.Map[str, int](address) as m, Names(session=m.session, maxsize=1) as names:
        m.put("a", 1)
        names.put("ada")
        assert type(m) is proxy.Map
        assert asyncio.run(aio.Map[str, int](session=m.session).get("a")) == 1
        assert asyncio.run(aio.Queue[str](session=m.session).get()) == "ada"
    assert pickle.loads(pickle.dumps(local.AtomicReference[int](7))).get() == 7


def test_generated_proxies_of_both_kinds_call_the_same_objects(folder, address):
    command = ["concoord._tools.generate", "-o", "Room", "-o", "Door", "--aio"]
    subprocess.run([sys.executable, "-m", *command], cwd=folder, check=True)
    generated = runpy.run_path(str(folder / "roomsproxy.py"))
    message = importlib.import_module("rooms").Message("hi")

    async def use(session):
        room = generated["AsyncRoom"](session=session, name="lobby")
        assert await room.latest() == message
        await room.__concoordinit__()
        assert room  # although it is empty: `__len__` can't be awaited
        async with generated["AsyncDoor"](session=session) as door:
            assert (await door.close(force=True), await door.state()) == (True, "open")
        with pytest.raises(ClosedError):
            await door.state()

    with generated["Room"](address, name="lobby", capacity=3) as room:
        assert room.post(message) == len(room) == 1
        asyncio.run(use(room.session))
        assert len(room) == 0
        assert room.__concoordinit__() is None
