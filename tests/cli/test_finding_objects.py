"""Lists of objects, `exists` and `remove`: in Python, on the command line and over HTTP."""

from __future__ import annotations

import asyncio
import contextlib
import fnmatch
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest
from drawer import Drawer
from support.dev import CONCOORD, Api
from support.tokens import key_client
from support.waiting import until

import concoord
import concoord.aio
import concoord.object
from concoord.exception import AccessDeniedError, ConcoordError, FenceError, ObjectRemovedError
from concoord.proxy import Counter, Lock, Log, Map, Queue, Semaphore
from concoord.testing import Cluster, LocalObjects

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

Drawers = concoord.proxy_for(Drawer)

ODD = ["", "\0", "a", "a\0", "a\U0010ffff", "a\U0010ffffz", "b", "ä", "\ud7ff", "\ue000", "😀"]
NAMES = sorted([*ODD, *(f"n{number:04}" for number in range(2100)), "z-eu"])
"""The names of all drawers and logs: more than two pages."""


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Cluster(1, [Drawer], options=["--cache", "20 objects"]) as cluster:
        session = concoord.Session(cluster.address)

        async def create_logs() -> None:
            logs = [concoord.aio.Log(name=name, session=session) for name in NAMES]
            await asyncio.gather(*(log.append(1) for log in logs))

        # The first ones reach the store with a checkpoint. The others are only in the worker.
        Drawers(session=session).create(NAMES[::2])
        run(cluster.address, "snapshot", "save", str(tmp_path_factory.mktemp("finding") / "backup"))
        Drawers(session=session).create(NAMES[1:1500:2])
        Drawers(session=session).create(NAMES[1501::2])
        asyncio.run(create_logs())
        yield cluster.address
        session.close()


@pytest.fixture
def session(address: str) -> Iterator[concoord.Session]:
    with contextlib.closing(concoord.Session(address)) as session:
        yield session


def run(address: str, *words: str, code: int = 0) -> str:
    command = [*CONCOORD, *words, "-b", address]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout


def token(*rights: str) -> str:
    return subprocess.check_output([*key_client(), "web", *rights], text=True).strip()


def limited(address: str, folder: Path, *rights: str) -> contextlib.closing[concoord.Session]:
    path = folder / "token"
    path.touch(0o600)
    path.write_text(token(*rights))
    return contextlib.closing(concoord.Session(f"{address}?key={path}"))


@pytest.mark.parametrize("cls", [Drawer, Log])
def test_names_come_in_order_with_any_prefix_start_and_limit(session, cls: type) -> None:
    assert list(session.objects(cls)) == NAMES
    for prefix in [*ODD, "n", "n10", "n1000", "m"]:
        for after in (None, "", "a", "n1004", "n2", "😀"):
            expected = [
                it for it in NAMES if it.startswith(prefix) and (after is None or it > after)
            ]
            assert list(session.objects(cls, prefix, after)) == expected
            assert list(session.objects(cls, prefix, after, limit=3)) == expected[:3]
    assert list(session.objects(cls, limit=1001)) == NAMES[:1001]
    assert list(session.objects(cls, limit=0)) == []


@pytest.mark.parametrize("cls", ["drawer.Drawer", "concoord.object.log.Log"])
def test_replica_sends_only_the_names_that_were_asked_for(session, cls: str) -> None:
    def page(*arguments: object) -> list[str]:
        return [name for _, name in session._client.call("__concoordobjects__", cls, *arguments)]

    assert page(None, "n100") == [f"n100{digit}" for digit in range(10)]
    assert page((cls, "n1004"), "n1", 2) == ["n1005", "n1006"]
    assert page(None, "", 5000) == page(None, 7, "x") == page() == NAMES[:1000]


def test_class_may_be_given_in_any_form(session) -> None:
    drawers = Drawers, concoord.aio.proxy_for(Drawer), "drawer.Drawer"
    for cls in (*drawers, concoord.aio.Log, concoord.object.Log, "concoord.object.log.Log"):
        assert list(session.objects(cls, "z")) == ["z-eu"]
    with pytest.raises(ConcoordError, match=r"drawer\.Other"):
        next(session.objects("drawer.Other"))
    for cls in "", Drawer(), concoord.Proxy:
        with pytest.raises(TypeError, match="expected a class"):
            session.objects(cls)
    with pytest.raises(TypeError, match="must be str"):
        session.objects(Drawer, after=7)
    with pytest.raises(ValueError, match="limit"):
        session.objects(Drawer, limit=-1)
    for function in concoord.exists, concoord.remove:
        with pytest.raises(TypeError, match="expected a proxy"):
            function(Drawer())


@pytest.mark.parametrize(
    ("proxy", "read", "write"),
    [
        (Drawers, lambda it: it.all(), lambda it: it.add(1)),
        (Map, lambda it: it.get(1), lambda it: it.put(1, 1)),
    ],
)
def test_only_a_write_creates_an_object(address: str, session, proxy, read, write) -> None:
    it = proxy(name="n0001x", session=session)

    def exists() -> bool:
        assert list(session.objects(proxy, "n0001x")) == ["n0001x"] * concoord.exists(it)
        return concoord.exists(it)

    def counts() -> list[int]:
        return [
            each["objects"] for each in json.loads(run(address, "classes", "--json"))["classes"]
        ]

    before = counts()
    with contextlib.closing(it.watch()):
        read(it)
        assert not exists()
        assert counts() == before
    assert not exists()
    with contextlib.closing(it.watch()):
        assert concoord.remove(it) is False
    assert not exists()
    with contextlib.closing(it.watch()):
        write(it)
        assert exists()
    assert exists()
    assert concoord.remove(it) is True
    assert not exists()
    assert not read(it)
    assert concoord.remove(it) is False


def test_watch_of_a_session_that_ends_leaves_no_object(address: str, session) -> None:
    with contextlib.closing(concoord.Session(address)) as other:
        watches = [cls(name="gone", session=other).watch() for cls in (Drawers, Map)]
    assert [list(session.objects(cls, "gone")) for cls in (Drawer, Map)] == [[], []]
    del watches


def test_built_in_object_in_its_initial_state_does_not_exist(session) -> None:
    lock, items = Lock(name="initial", session=session), Map(name="initial", session=session)
    with lock:
        assert concoord.exists(lock)
    assert not concoord.exists(lock)
    with contextlib.closing(items.watch()):
        items.put(1, 1)
        items.clear()
        assert not concoord.exists(items)


def test_proxy_with_arguments_creates_its_removed_object_with_them(session) -> None:
    permits = Semaphore(name="two", session=session, value=2)
    assert concoord.exists(permits)
    assert [concoord.remove(permits), concoord.remove(permits)] == [True, False]
    assert not concoord.exists(permits)
    assert [permits.acquire(False) for _ in range(3)] == [True, True, False]


def test_removal_ends_waiting_calls_and_obeys_a_guard(session) -> None:
    queue, lock = Queue(name="waited", session=session), Lock(name="guard", session=session)
    with lock:
        guarded = queue.guarded_by(lock)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(queue.get)
        until(lambda: concoord.exists(queue))
        with pytest.raises(FenceError):
            concoord.remove(guarded)
        assert concoord.remove(queue)
        assert isinstance(waiting.exception(), ObjectRemovedError)


def test_proxy_without_a_class_means_the_default_class(address: str) -> None:
    with concoord.Proxy(address, name="b") as found, concoord.Proxy(address, name="c") as missing:
        assert (concoord.exists(found), concoord.exists(missing)) == (True, False)
    # Not the class of the proxy that has opened the session.
    with contextlib.closing(Map(address)) as owner:
        assert concoord.exists(concoord.Proxy(name="b", session=owner.session))


def test_asyncio_has_the_same(address: str) -> None:
    async def main() -> None:
        async with concoord.aio.proxy_for(Drawer)(address, name="new") as new:
            assert not await concoord.exists(new)
            await new.add(1)
            assert await concoord.exists(new)
            assert (await concoord.remove(new), await concoord.remove(new)) == (True, False)
            names = new.session.objects(Drawer)

            async def share() -> list[str]:
                return [name async for name in names]

            one, other = await asyncio.gather(share(), share())
            assert sorted(one + other) == NAMES
            permits = concoord.aio.Semaphore(name="lazy", session=new, value=2)
            assert (await concoord.exists(permits), await concoord.remove(permits)) == (
                False,
                False,
            )
            assert await concoord.exists(concoord.aio.Proxy(name="b", session=new))

    asyncio.run(main())


@pytest.mark.parametrize(
    "patterns",
    [["*"], ["n1*"], ["b", "n0007", "n20*", "z*"], ["*-eu"], ["n*7"], ["n0*", "n00*"], ["none"]],
)
def test_token_lists_exactly_the_names_that_it_may_read(address, tmp_path, patterns) -> None:
    expected = [it for it in NAMES if any(fnmatch.fnmatchcase(it, each) for each in patterns)]
    for cls, other in (Drawer, Log), (Log, Drawer):
        rights = [f"--read={cls.__name__}/{pattern}" for pattern in patterns]
        with limited(address, tmp_path, *rights, "--call=*.add") as session:
            assert list(session.objects(cls)) == expected
            assert list(session.objects(cls, limit=2)) == expected[:2]
            later = [it for it in expected if it.startswith("n") and it > "n1507"]
            assert list(session.objects(cls, "n", "n1507")) == later
            assert list(session.objects(other)) == []
            # The call needs no arguments.
            page = session._client.call("__concoordobjects__")
            assert page == [(page[0][0], name) for name in expected[: len(page)]]
            assert bool(page) == bool(expected)


def test_token_needs_rights_for_exists_and_remove(address: str, tmp_path: Path) -> None:
    with limited(
        address, tmp_path, "--call=n0001", "--call=n000", "--admin=Counter/own"
    ) as session:
        assert concoord.exists(Drawers(name="n0001", session=session))
        assert not concoord.exists(Drawers(name="n000", session=session))
        for name in "n0002", "missing":
            with pytest.raises(AccessDeniedError, match=f"Drawer/{name}"):
                concoord.exists(Drawers(name=name, session=session))
        with pytest.raises(AccessDeniedError):
            concoord.remove(Drawers(name="n0001", session=session))
        own = Counter(name="own", session=session)
        own.increment()
        assert concoord.remove(own)


def test_command_lists_and_tests(address: str) -> None:
    def listed(*words: str) -> list[tuple[str, str]]:
        objects = json.loads(run(address, "objects", "list", "--json", *words))
        return [(it["class"].rpartition(".")[2], it["name"]) for it in objects]

    assert listed("Log", "--prefix=n1", "--after=n1500", "--limit=1") == [("Log", "n1501")]
    assert listed("--prefix=z-") == [("Drawer", "z-eu"), ("Log", "z-eu")]
    assert listed("Drawer") == [("Drawer", name) for name in NAMES]
    run(address, "objects", "list", "--after=a", code=2)
    assert "exists" in run(address, "objects", "exists", "Drawer", "n0001")
    assert run(address, "objects", "exists", "Drawer", "n000", code=15) == ""
    missing = run(address, "objects", "exists", "Lock", "--json", code=15)
    assert json.loads(missing) == {"exists": False}


def test_gateway_lists_tests_and_removes(address: str, session) -> None:
    command = [*CONCOORD, "gateway", "-b", address, "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as gateway:
        try:
            url = gateway.stdout.readline().split()[-1]
            check_gateway(Api(url, token("--read=*7", "--admin=Drawer/http")), session)
        finally:
            gateway.kill()


def check_gateway(api: Api, session: concoord.Session) -> None:
    def names(query: str) -> list[str]:
        return [it["name"] for it in api.ask("GET", f"objects?{query}")]

    sevens = [name for name in NAMES if name.endswith("7")]
    assert names("") == 2 * sevens
    assert names("class=Log&limit=150") == sevens[:150]
    assert names("class=Drawer&prefix=n00&after=n0077") == ["n0087", "n0097"]
    assert names("after_class=drawer.Drawer&after_name=n2087&limit=2") == ["n2097", "n0007"]
    for query in "limit=0", "limit=1001", "limit=x", "after=a", "class=Log&after_name=a":
        assert api.ask("GET", f"objects?{query}") == "400 bad-request"
    assert api.ask("GET", "objects?class=Other") == "404 not-found"

    Drawers(name="http", session=session).add(1)
    exists, path = "objects/Drawer/exists?name=http", "objects/Drawer?name=http"
    assert api.ask("GET", exists) == {"exists": True}
    for _ in range(2):
        assert api.ask("DELETE", path, Idempotency_Key="once") == {"removed": True}
    assert api.ask("DELETE", path) == {"removed": False}
    assert api.ask("GET", exists) == {"exists": False}
    assert api.ask("GET", "objects/Drawer/exists?name=b") == "403 missing-right"
    assert api.ask("DELETE", "objects/Drawer?name=n0007") == "403 missing-right"


def test_local_objects_have_the_same() -> None:
    objects = LocalObjects(Drawer)
    objects.get(Drawer, "a").create(["b1", "b2", "b3", "c"])
    assert objects.get(Drawer, "read").all() == []
    assert (objects.exists(Drawer, "b3"), objects.exists(Drawer, "read")) == (True, False)
    assert (objects.remove(Drawer, "b3"), objects.remove(Drawer, "b3")) == (True, False)
    assert objects.names(Drawer, prefix="b", after="b1") == ["b2"]
    assert objects.get(Drawer, "b3").all() == []
