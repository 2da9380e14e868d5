"""Classes that are added to a running cluster, renamed and removed."""

from __future__ import annotations

import asyncio
import contextlib
import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.dev import Api
from support.ledger_site import Site
from support.waiting import until

import concoord
from concoord.aio.ratelimiter import RateLimiter as AsyncRateLimiter
from concoord.exception import ConcoordError, ObjectRemovedError, RefusedError
from concoord.proxy.ratelimiter import RateLimiter
from concoord.proxy.schedule import Schedule

SCHEDULE = "concoord.object.schedule.Schedule"
COUNTER = "concoord.object.counter.Counter"

ROOM = """
import dataclasses

import concoord
from concoord.threadingobject.dlock import DLock

class Room:
    @dataclasses.dataclass
    class Post:
        text: str

    def __init__(self):
        self.posts, self.lock = [], DLock()

    def post(self, text):
        self.posts.append(self.Post(text))

    def post_later(self, seconds, text):
        concoord.call_later(seconds, "post", text)

    @concoord.readonly
    def texts(self):
        return [post.text for post in self.posts if isinstance(post, self.Post)]

    def acquire(self, _concoord_command):
        self.post("acquire")
        return self.lock.acquire(_concoord_command)

    def release(self, _concoord_command):
        return self.lock.release(_concoord_command)
"""
CART = """
class Cart:
    def __init__(self):
        self.count = 0

    def add(self):
        self.count += 1
        return self.count
"""


class Classes(Site):
    """A site whose developer runs any command."""

    def run(self, *words: str, code: int = 0, where: str = "dev") -> tuple[str, str]:
        process = self.command(where, *words, "-b", self.address())
        output, errors = process.communicate(timeout=60)
        assert process.returncode == code, output + errors
        return output, errors

    def json(self, *words: str, where: str = "dev"):
        return json.loads(self.run(*words, "--json", where=where)[0])

    def error(self, *words: str, code: int = 8, where: str = "dev") -> str:
        return self.run(*words, code=code, where=where)[1]

    def host_room(self) -> None:
        """Start a cluster whose default class is `chat.Room`."""
        for where in (0, "dev"):
            self.write(where, ROOM, "chat.py")
            self.write(where, CART, "shop.py")
        self.start(0, "-o", "chat.Room")

    def connect(self, cls: str, name: str = "lobby"):
        return concoord.connect(self.address(), cls=cls, name=name)

    def own_classes(self) -> dict[str, int]:
        classes = self.json("classes")["classes"]
        return {each["name"]: each["objects"] for each in classes if each["kind"] != "built-in"}

    def token(self, *rights: str) -> str:
        return self.run("key", "client", "app", *rights)[0].strip()

    @contextlib.contextmanager
    def gateway(self, *rights: str):
        words = ("gateway", "-b", self.address(), "--listen", "127.0.0.1:0")
        with self.command("dev", *words) as process:
            try:
                yield Api(process.stdout.readline().split()[-1], self.token(*rights))
            finally:
                process.kill()

    def restart(self, *options: str) -> list[str]:
        """Restart the first replica. Return its new warnings."""
        self.kill(0)
        before = len(self.log(0))
        self.start(0, *options)
        warnings = [line for line in self.log(0)[before:].splitlines() if "WARN" in line]
        # On a busy machine, the new worker takes seconds to start, which the replica reports.
        return [line for line in warnings if not line.endswith(" s behind")]


@pytest.fixture
def site(tmp_path):
    site = Classes(tmp_path)
    with site.cluster:
        yield site


def test_cluster_without_worker_gains_classes_once(site: Classes) -> None:
    site.start(0, "-o", COUNTER)
    site.write("dev", CART, "shop.py")
    words = ("upgrade", "shop.Cart", "Schedule")
    planned = site.json(*words, "--dry-run")
    assert (planned["added"], planned["upgraded"]) == (["shop.Cart", SCHEDULE], False)
    assert site.json(*words) == {**planned, "upgraded": True}
    assert site.json("call", "add", "--class", "shop.Cart") == {"returned": 1}
    nothing = {"changed": [], "upgraded": False, "added": [], "renamed": {}, "removed": []}
    assert site.json(*words) == nothing
    assert "every cluster has it" in site.run("upgrade", "Lock")[1]


def test_mistakes_change_nothing(site: Classes) -> None:
    site.host_room()
    assert "it has Cart" in site.error("upgrade", "shop.Cart", "shop.Crat")
    assert "write module.Cart" in site.error("upgrade", "Cart")
    assert "concoord.object.stack.Stack" in site.error("upgrade", "Stack")
    with site.connect("chat.Room") as room:
        concoord.create(room)
    assert "--delete-objects" in site.error("upgrade", "--remove", "Room", "--dry-run")
    assert "is built in" in site.error("upgrade", "--remove", "Lock")
    assert "no hosted class" in site.error("upgrade", "--rename", "chat.Rom=chat.Room")
    assert "old.Name=new.Name" in site.error("upgrade", "--rename", "chat.Room", code=2)
    site.write("dev", ROOM.replace("Room", "Channel"), "chat.py")
    assert "--rename chat.Room=" in site.error("upgrade", "chat.Channel", code=4)
    assert "has no class shop.Cart" in site.error("call", "add", "--class", "shop.Cart")


@pytest.mark.long
def test_ready_made_class_is_added_without_the_other_sources(site: Classes) -> None:
    site.host_room()
    for is_first in (True, False):
        output, errors = site.run("upgrade", "Schedule", "RateLimiter", "--json", where="empty")
        assert json.loads(output)["upgraded"] == is_first
        assert "the cluster keeps its code of chat.Room" in errors
    assert not site.json("upgrade", "Room")["upgraded"]
    # The class may have moved to this module, so its stored code is not kept.
    site.write("empty", CART, "shop.py")
    assert "--rename chat.Room=" in site.error("upgrade", "shop.Cart", code=4, where="empty")


@pytest.mark.parametrize("new", ["chat.Channel", "rooms.live.Room", "rooms.live.Channel"])
@pytest.mark.long
def test_renamed_class_keeps_objects_timers_parked_calls_and_proxies(site: Classes, new) -> None:
    site.host_room()
    module, _, name = new.rpartition(".")
    (site.folder / "dev/chat.py").unlink()
    site.write("dev", ROOM.replace("Room", name), module.replace(".", "/") + ".py")
    with site.connect("chat.Room") as old, site.connect("chat.Room") as waiter:
        old.post("before")
        old.acquire()
        parked = ThreadPoolExecutor().submit(waiter.acquire)
        until(lambda: old.texts().count("acquire") == 2)
        old.post_later(3, "timer")
        words = ("upgrade", "--rename", f"Room={new}")
        assert site.json(*words)["renamed"] == {"chat.Room": new}
        assert not site.json(*words)["upgraded"]
        until(lambda: old.texts() == ["before", "acquire", "acquire", "timer"])
        assert not parked.done()
        old.release()
        parked.result(timeout=10)
    site.kill()
    site.start(0)
    with site.connect(new) as room, site.connect("chat.Room") as old:
        assert room.texts() == old.texts() == ["before", "acquire", "acquire", "timer"]
    assert site.json("call", "texts") == {"returned": []}


@pytest.mark.long
def test_former_name_is_kept_until_it_is_given_up(site: Classes) -> None:
    site.host_room()
    site.write("dev", ROOM.replace("Room", "Channel") + CART.replace("Cart", "Room"), "chat.py")
    site.run("upgrade", "--rename", "Room=Channel")
    assert "former name of chat.Channel" in site.error("upgrade", "chat.Room")
    assert "give up the former name" in site.run("upgrade", "--remove", "chat.Room")[1]
    site.run("upgrade", "chat.Room")
    assert site.json("call", "add", "--class", "chat.Room") == {"returned": 1}


@pytest.mark.long
def test_last_class_goes_with_its_parked_calls_and_comes_back(site: Classes) -> None:
    site.host_room()
    with site.connect("chat.Room") as room, site.connect("chat.Room") as waiter:
        room.post("lost")
        room.acquire()
        parked = ThreadPoolExecutor().submit(waiter.acquire)
        until(lambda: room.texts().count("acquire") == 2)
        words = ("upgrade", "--remove", "Room", "--delete-objects", "--python", "/no/python")
        assert site.json(*words)["removed"] == ["chat.Room"]
        with pytest.raises(ObjectRemovedError):
            parked.result(timeout=10)
        with pytest.raises(RefusedError, match=r"concoord upgrade chat\.Room"):
            room.texts()
        assert not site.json(*words)["upgraded"]
        site.run("upgrade", "chat.Room")
        assert room.texts() == []
        room.post("new")
    site.restart()
    assert site.json("call", "texts", "--name", "lobby") == {"returned": ["new"]}
    assert site.own_classes() == {"chat.Room": 1}


@pytest.mark.long
def test_cluster_without_its_default_class_needs_no_python_and_gains_members(site: Classes) -> None:
    site.host_room()
    site.run("upgrade", "--remove", "Room", "--delete-objects")
    (warning,) = site.restart("-o", "chat.Room")
    assert "`concoord upgrade chat.Room` adds it" in warning
    assert site.restart("--python", "/no/python") == []
    site.start(1, "-b", site.address(0), "--python", "/no/python")
    site.kill(1)
    site.start(1, "--python", "/no/python")
    assert site.json("call", "increment", "--class", "Counter")
    assert "has no default class" in site.error("call", "texts")
    assert site.json("status")["object"] == ""
    assert " hosts only built-in classes\n" in site.run("status")[0]
    assert site.json("objects") == [{"class": COUNTER, "name": ""}]
    site.run("snapshot", "save", "../backup")
    site.kill()
    site.write(2, CART, "shop.py")
    site.start(2, "-o", "shop.Cart", words=("snapshot", "restore", "../backup"))
    assert site.json("call", "add", "--class", "Cart") == {"returned": 1}


@pytest.mark.long
def test_replica_restarts_with_any_name_of_a_renamed_class(site: Classes) -> None:
    site.host_room()
    for where in (0, "dev"):
        site.write(where, ROOM, "live.py")
    site.run("upgrade", "--rename", "chat.Room=live.Room")
    assert site.restart() == site.restart("-o", "live.Room") == []
    (warning,) = site.restart("-o", "chat.Room")
    assert "chat.Room is a former name of live.Room" in warning
    site.start(1, "-b", site.address(0), "-o", "chat.Room")
    until(site.has_equal_digests)


@pytest.mark.parametrize("first", [COUNTER, "chat.Room"])
@pytest.mark.long
def test_restore_adds_classes_and_keeps_the_default_class(site: Classes, first: str) -> None:
    for where in (0, 1):
        site.write(where, ROOM, "chat.py")
    site.write(1, CART, "shop.py")
    site.start(0, "-o", first)
    write, read = (["increment"], "getvalue") if first == COUNTER else (["post", '["a"]'], "texts")
    site.run("call", *write)
    saved = site.json("call", read)
    site.run("snapshot", "save", "../backup")
    site.kill()
    site.start(1, "-o", "shop.Cart", "-o", SCHEDULE, words=("snapshot", "restore", "../backup"))
    for count in (1, 2):
        assert site.json("call", read) == saved
        assert site.json("call", "add", "--class", "Cart") == {"returned": count}
        assert site.json("objects", "list", "Schedule") == []
        site.kill()
        site.start(1)


@pytest.mark.long
def test_classes_are_listed_and_their_source_is_written(site: Classes) -> None:
    site.host_room()
    site.write("dev", ROOM.replace("Room", "Channel"), "chat.py")
    site.run("upgrade", "shop.Cart", "Schedule", "--rename", "Room=Channel")
    site.run("call", "texts", "--class", "Channel", "--name", "only read")
    site.run("call", "post", '["a"]', "--class", "Room", "--name", "lobby")
    listed = site.json("classes", "--write", "../copy")
    assert listed["classes"][0] == {
        "name": "chat.Channel",
        "kind": "hosted",
        "default": True,
        "objects": 1,
        "former_names": ["chat.Room"],
    }
    ready_made = {f"concoord/object/{it}.py" for it in ("schedule", "_timetable", "_migrations")}
    assert set(listed["code"]) == {"Python", "chat.py", "shop.py", *ready_made}
    assert site.json("status")["classes"] == ["chat.Channel", "shop.Cart", SCHEDULE]
    assert f" hosts chat.Channel, shop.Cart, {SCHEDULE}\n" in site.run("status")[0]
    row = site.run("classes")[0].splitlines()[1].split()
    assert row == ["chat.Channel", "hosted,", "default", "1", "chat.Room"]
    assert not site.json("upgrade", "Cart", where="copy")["upgraded"]
    assert "differs" in site.error("classes", "--write", "../0", code=1)
    assert (site.folder / "0/chat.py").read_text() == ROOM


@pytest.mark.long
def test_short_name_works_unless_it_is_ambiguous(site: Classes) -> None:
    site.host_room()
    site.write("dev", CART.replace("Cart", "Room") + CART.replace("Cart", "Counter"), "inn.py")
    site.run("upgrade", "shop.Cart", "inn.Room", "inn.Counter")
    (site.folder / "token").write_text(site.token("--call", "Cart/*"))
    (site.folder / "token").chmod(0o600)
    assert site.json("call", "add", "--class", "Cart", "--key", "../token") == {"returned": 1}
    assert site.json("objects", "list", "Cart") == [{"class": "shop.Cart", "name": ""}]
    assert site.json("call", "add", "--class", "Counter") == {"returned": 1}
    assert site.json("objects", "remove", "Cart") == {"removed": True}
    assert 'no class "Unknown"' in site.error("objects", "list", "Unknown")
    for words in ["call", "add", "--class"], ["objects", "list"], ["upgrade", "--remove"]:
        assert "write chat.Room or inn.Room" in site.error(*words, "Room")
    assert (
        "write chat.Room or inn.Room"
        in site.command("dev", "object", "-o", "Room").communicate()[1]
    )
    site.command("dev", "object", "-o", "Cart").communicate()
    assert "shop.Cart" in (site.folder / "dev/shopproxy.py").read_text()


@pytest.mark.long
def test_gateway_and_old_tokens_follow_the_classes(site: Classes) -> None:
    site.host_room()
    with site.gateway("--call", "chat.Room/*", "--call", "Cart/*") as api:
        assert api.ask("POST", "call/Room/post?name=a", ["old"]) is None
        assert api.ask("POST", "call/Cart/add") == "404 not-found"
        site.write("dev", ROOM.replace("Room", "Channel"), "chat.py")
        site.run("upgrade", "shop.Cart", "--rename", "Room=Channel")
        assert api.ask("POST", "call/Cart/add") == 1
        for name in ("Room", "chat.Room", "Channel", "chat.Channel"):
            assert api.ask("GET", f"call/{name}/texts?name=a") == ["old"]
        site.run("upgrade", "--remove", "Channel", "--delete-objects")
        # Until the gateway reads the classes again, the replica denies the call instead.
        until(lambda: api.ask("POST", "call/Channel/post", ["late"]) == "404 not-found")
        until(lambda: api.ask("GET", "openapi.json")["tags"][0]["name"] == "Cart")


def test_call_of_a_missing_ready_made_class_names_the_command(site: Classes) -> None:
    site.start(0, "-o", COUNTER)
    advice = r"add it with `concoord upgrade \S*(Schedule|RateLimiter)`"

    async def acquire() -> None:
        async with AsyncRateLimiter(site.address(), rate=1, per=1) as limiter:
            await limiter.acquire()

    with pytest.raises(ConcoordError, match=advice):
        Schedule(site.address(), every=1)
    with pytest.raises(ConcoordError, match=advice):
        RateLimiter(site.address(), rate=1, per=1).acquire()
    with pytest.raises(ConcoordError, match=advice):
        asyncio.run(acquire())
    assert f"`concoord upgrade {SCHEDULE}`" in site.error("call", "take", "--class", "Schedule")
    assert f"`concoord upgrade {SCHEDULE}`" in site.error("objects", "remove", "Schedule", "x")
    with site.gateway("--call", "*") as api:
        connection = api.send("POST", "call/Schedule/take")
        with contextlib.closing(connection):
            assert "`concoord upgrade Schedule`" in json.load(connection.getresponse())["detail"]
