"""The warning of a hosted call reaches each kind of caller."""

import asyncio
import contextlib
import json
import subprocess

import pytest
from heckler import Heckler
from support.browser import gateway
from support.paths import CONCOORD

import concoord
import concoord.aio
from concoord.exception import ConcoordWarning
from concoord.testing import Cluster


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, Heckler) as cluster:
        yield cluster


def test_warning_reaches_each_kind_of_caller(cluster):
    with concoord.Session(cluster.address) as session:
        heckler = session.get(Heckler, "a")
        concoord.create(heckler)

        def failing():
            with pytest.raises(KeyError):
                heckler.fail("boo")

        def in_transaction():
            with session.transaction() as block:
                heckler.read("boo")
            assert block.results == [0]

        async def in_task():
            async with concoord.aio.proxy_for(Heckler)(cluster.address, name="a") as proxy:
                assert await proxy.read("boo") == 0

        for use in (
            lambda: list(session.find(Heckler, "a", call="read", args=("boo",))),
            failing,
            in_transaction,
            lambda: asyncio.run(in_task()),
            lambda: heckler.write("boo"),
        ):
            with pytest.warns(ConcoordWarning, match="boo"):
                use()
        record, *_ = concoord.history(heckler)
        assert (record.status, record.value) == ("returned", None)


def test_warning_reaches_the_gateway_and_the_command(cluster):
    def reply(api, method, text):
        with contextlib.closing(api.send("POST", f"call/Heckler/{method}?name=a", [text])) as sent:
            return json.load(sent.getresponse())

    with gateway(cluster.address) as api:
        assert "warnings" not in reply(api, "read", "")
        assert "boo" in reply(api, "read", "boo")["warnings"][0]
        assert "boo" in reply(api, "fail", "boo")["warnings"][0]
    words = "call", "-b", cluster.address, "--class=Heckler", "--name=a", "read", '["boo"]'
    done = subprocess.run([*CONCOORD, *words], capture_output=True, text=True, check=True)
    assert "boo" in done.stderr
