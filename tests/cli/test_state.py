"""`concoord objects show`: the state, timers and waiters of objects, also over HTTP."""

from __future__ import annotations

import collections
import contextlib
import datetime
import functools
import io
import json
import os
import pickle
import subprocess
import time
import tracemalloc
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import jsonschema
import pytest
from cabinet import EVIL, Cabinet, Frozen, samples
from support.dev import CONCOORD, Api
from support.waiting import until
from test_finding_objects import run, token

import concoord
from concoord._host.state import state_tree
from concoord.proxy import Counter, LockingQueue, Map, PriorityQueue
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

Cabinets = concoord.proxy_for(Cabinet)


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with Cluster(1, [Cabinet]) as cluster:
        yield cluster.address


@pytest.fixture
def session(address: str) -> Iterator[concoord.Session]:
    with contextlib.closing(concoord.Session(address)) as session:
        yield session


@pytest.fixture(scope="module")
def admin(address: str) -> Iterator[Api]:
    command = [*CONCOORD, "gateway", "-b", address, "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as gateway:
        try:
            yield Api(gateway.stdout.readline().split()[-1], token("--admin=*"))
        finally:
            gateway.kill()


def state(api: Api, cls: str, name: str, *path: str | int, offset: int = 0) -> Any:
    query = urllib.parse.urlencode({"name": name, "path": json.dumps(path), "offset": offset})
    return api.ask("GET", f"objects/{cls}/state?{query}")


def texts(node: dict) -> dict[str, str]:
    return {child["key"]: child["text"] for child in node["children"]}


def nodes(node: dict, path: tuple = ()) -> Iterator[tuple[tuple, dict]]:
    yield path, node
    for child in node.get("children", []):
        yield from nodes(child, (*path, child["step"]))


def test_attributes_of_all_kinds_are_shown(admin: Api, session) -> None:
    Cabinets(name="all", session=session).fill()
    root = state(admin, "Cabinet", "all")
    assert (root["type"], root["truncated"]) == ("Cabinet", False)
    assert {**texts(root), "lock": ""} == {
        "lock": "",
        "scalars": "[None, True, -70000, 18446744073709551616, 1.5, …]",
        "text": repr(EVIL),
        "surrogate": r"'\ud800'",
        "color": "Color.RED",
        "pair": "Pair(left=1, right=2)",
        "slotted": "Slotted(count=3)",
        "frozen": "Frozen(first=1, second='b')",
        "model": "Model(title='t', when=2027-01-31T10:00:00+01:00, _secret=7)",
        "attributed": "Attributed(size=4)",
        "set": "set(5)",
        "deque": "deque([6])",
        "counts": "defaultdict('a': 1)",
        "times": "[2027-01-31T01:02:03.000004-02:30, 2027-01-31, 01:02:00, 1 day, 0:00:05]",
        "decimal": "1.10",
        "uuid": "80000000-0000-0000-0000-000000000000",
        "path": "PosixPath('/a/b')",
        "keys": "{1: 'number', '1': 'text', (2, 3): 'tuple'}",
        "reserved": "{'$ref': 0}",
        "error": "ValueError(args=('x',))",
    }
    document = admin.ask("GET", "openapi.json")
    jsonschema.validate(root, {**document, "$ref": "#/components/schemas/StateNode"})
    for path, node in nodes(root):
        assert state(admin, "Cabinet", "all", *path)["text"] == node["text"], path


def test_large_parts_are_opened_piece_by_piece(admin: Api, session) -> None:
    Cabinets(name="large", session=session).grow(250)
    assert [it["truncated"] for it in state(admin, "Cabinet", "large")["children"][1:]] == [
        True
    ] * 3

    def pages(attribute: str) -> Iterator[dict]:
        node = {"next": 0}
        while "next" in node:
            yield (node := state(admin, "Cabinet", "large", attribute, offset=node["next"]))

    steps = [child["step"] for page in pages("numbers") for child in page["children"]]
    assert steps == [f"n{number}" for number in range(250)]
    assert "".join(page["text"].strip("'…") for page in pages("long")) == "ä" * 25_000
    assert int("".join(page["text"].strip("…") for page in pages("huge")), 16) == 1 << 100_000
    assert state(admin, "Cabinet", "large", "numbers", offset=2**32 - 1)["children"] == []


def test_cycles_and_deep_nesting_end(admin: Api, session) -> None:
    Cabinets(name="deep", session=session).entangle(5000)
    root = state(admin, "Cabinet", "deep")
    assert texts(root)["me"] == "<cycle>"
    assert max(len(path) for path, _ in nodes(root)) == 3
    assert state(admin, "Cabinet", "deep", "chain", *["rest"] * 150)["type"] == "Link"


def test_state_needs_admin_and_creates_nothing(admin: Api, address: str, session) -> None:
    cabinet = Cabinets(name="rights", session=session)
    cabinet.fill()
    cabinet.remind("the secret")
    caller = Api(admin.url, token("--call=*", "--admin=Cabinet/other"))
    committed = admin.ask("GET", "status")["committed"]
    assert state(admin, "Cabinet", "missing") == "404 not-found"
    assert state(admin, "Cabinet", "rights", "counts", "missing") == "404 not-found"
    assert texts(state(admin, "Counter", "missing")) == {"value": "0"}
    assert state(admin, "Cabinet", "rights", "<timers>", 0, "args", "0")["text"] == "'the secret'"
    for _ in range(50):
        assert state(admin, "Cabinet", "rights", "counts")["size"] == 1
    # The session of the token and a checkpoint may have taken entries.
    assert admin.ask("GET", "status")["committed"] - committed < 10
    assert "missing" not in session.objects(Cabinet)
    assert "missing" not in session.objects(Counter)

    assert state(caller, "Cabinet", "rights") == state(caller, "Map", "") == "403 missing-right"
    described = caller.ask("GET", "objects/Cabinet?name=rights")
    (timer,) = described["timers"]
    assert timer == {"method": "fill", "due": pytest.approx(time.time() + 3600, abs=60)}
    assert "secret" not in json.dumps(described)
    assert "TIMER  DUE IN\nfill   59 min" in run(address, "objects", "show", "Cabinet", "rights")
    for query in "path=a", "path=[-1]", "path=[[]]", "offset=-1", f"offset={2**63}", "other=1":
        assert admin.ask("GET", f"objects/Cabinet/state?name=rights&{query}") == "400 bad-request"


def test_hosted_object_names_its_holders_and_waiters(admin: Api, address: str, session) -> None:
    def described() -> dict:
        return admin.ask("GET", "objects/Cabinet?name=door")

    door = Cabinets(name="door", session=session)
    door.enter()
    with Cabinets(address, name="door") as other, ThreadPoolExecutor() as pool:
        waiting = pool.submit(other.enter)
        until(lambda: described()["parked"] == 1)
        (holder,), (waiter,) = described()["holders"], described()["waiters"]
        shown = run(address, "objects", "show", "Cabinet", "door")
        door.leave()
        waiting.result()
        (second,) = described()["holders"]
        other.leave()
    assert second["session"] == waiter["session"]
    assert time.time() - 60 < holder["since"] < waiter["since"] < second["since"] <= time.time()
    assert "_since_ms" not in texts(state(admin, "Cabinet", "door", "lock"))
    assert holder["process"] == waiter["process"] == os.getpid()
    assert (waiter["method"], described()["waiters"]) == ("enter", [])
    assert [line.split()[0] for line in shown.splitlines()[-2:]] == ["holds", "waits"]


def test_built_in_objects_show_their_items_and_timers(admin: Api, session) -> None:
    entries = Map(name="m", session=session)
    for number in range(150):
        entries.put(number, {"n": [number]}, ttl=1000 - number)
    entries.put("7", Frozen(1))
    entries.put("large", "x" * 100_000)
    first, rest = state(admin, "Map", "m", "items"), state(admin, "Map", "m", "items", offset=100)
    assert (first["size"], first["next"], rest["truncated"]) == (152, 100, False)
    assert texts(first)["3"] == "{'n': [3]}"
    assert texts(rest)["'large'"] == "<100005 bytes>"
    for path, text in [(["7", "second"], "'b'"), ([7, "n", 0], "7"), (["8", "n", "0"], "8")]:
        assert state(admin, "Map", "m", "items", *path)["text"] == text
    assert state(admin, "Map", "m", "items", "large", offset=99_998)["text"] == "'xx'"
    for path in ["other"], ["items", "other"], ["items", 152], ["items", "large", 0]:
        assert state(admin, "Map", "m", *path) == "404 not-found"
    described = admin.ask("GET", "objects/Map?name=m")
    assert (described["timer_count"], len(described["timers"])) == (150, 100)
    assert described["timers"][0]["due"] == pytest.approx(time.time() + 851, abs=30)

    Map(name="small", session=session).put(7, "a")
    assert texts(state(admin, "Map", "small")) == {"items": "dict(7: 'a')"}

    for queue in PriorityQueue, LockingQueue:
        queue(name="q", session=session).put((1, "a"))
        assert texts(state(admin, queue.__name__, "q", "items")) == {"0": "(1, 'a')"}


def test_command_prints_a_tree_and_how_to_open_the_rest(address: str, session) -> None:
    cabinet = Cabinets(name="tree", session=session)
    cabinet.fill()
    cabinet.grow(250)
    show = address, "objects", "show", "Cabinet", "tree", "--state"
    shown = run(*show)
    assert shown.replace("\n", "").isprintable()
    assert "\n  pair: Pair(left=1, right=2)\n" in shown
    assert "\n    'n19': 19\n    … 230 more: --path numbers --offset 20\n" in shown
    assert run(*show, "--path", "numbers", "--offset", "249") == "dict (250)\n  'n249': 249\n"
    assert run(*show, "--path", "keys.1") == "'text'\n"
    assert json.loads(run(*show, "--path", '["keys", 2]', "--json"))["text"] == "'tuple'"
    run(*show, "--path", "other", code=7)
    run(*show[:-1], "--path", "keys", code=2)


def test_no_code_of_a_class_runs() -> None:
    ran: list[str] = []
    names = "repr str format iter len bool getitem getattribute getattr missing getstate dir"
    names += " contains index abs lt rshift sizeof"

    def trap(name: str) -> Any:
        return lambda *_: ran.append(name) or 1 / 0

    traps = {f"__{name}__": trap(name) for name in names.split()}
    traps |= {name: trap(name) for name in ("items", "keys", "isoformat", "utcoffset", "encode")}
    traps |= {"__class__": property(trap("class")), "balance": property(trap("balance"))}
    meta_names = "__eq__", "__hash__", "__repr__", "__getattribute__", "__instancecheck__"
    meta = type("Meta", (type,), {name: trap(name) for name in meta_names})
    arguments = {
        object: (),
        dict: ({"a": 1},),
        collections.OrderedDict: (),
        collections.defaultdict: (trap("factory"),),
        list: ([1],),
        tuple: ([1],),
        set: ([1],),
        collections.deque: (),
        str: ("a",),
        bytes: (b"a",),
        int: (1 << 1000,),
        float: (1.5,),
        datetime.date: (2027, 1, 31),
        datetime.tzinfo: (),
        ValueError: ("a",),
    }
    values = [meta("Trap", (base,), traps)(*args) for base, args in arguments.items()]
    values += [datetime.datetime(2027, 1, 31, tzinfo=values[-2]), type(values[0])]
    hidden = meta("Hidden", (), {"__dict__": property(trap("dict"))})()
    root = {"values": values, "hidden": hidden}
    ran.clear()
    for path, _ in list(nodes(state_tree.show(root, {}, [], 0))):
        assert state_tree.show(root, {}, path, 0) is not None
        assert state_tree.show(root, {}, [*path, "missing"], 0) is None
    assert ran == []


def test_pickles_stay_as_they_are() -> None:
    noted = ValueError()
    noted.code = 7
    root = [*samples().values(), functools.partial(max, 1), io.BytesIO(), io.StringIO(), noted]
    before = pickle.dumps(root)
    shown = state_tree.show(root, {}, [], 0)
    assert shown["children"][-1]["text"] == "ValueError(args=(), code=7)"
    assert pickle.dumps(root) == before


def test_ordered_dict_has_its_own_order() -> None:
    cache = collections.OrderedDict(a=1, b=2, c=3)
    cache.move_to_end("a")
    assert list(texts(state_tree.show(cache, {}, [], 1)).items()) == [("'c'", "3"), ("'a'", "1")]


def test_cost_follows_what_is_shown() -> None:
    million = dict.fromkeys(range(1_000_000), "x" * 1_000_000)
    root = [[million, list(million), set(million)] * 100] * 100
    tracemalloc.start()
    try:
        shown = state_tree.show(root, {}, [], 0)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(list(nodes(shown))) == 1101
    assert peak < 2 << 20
