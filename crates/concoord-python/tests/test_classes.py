"""Classes that are added to a running cluster, renamed and removed."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from test_upgrade import Site, until

import concoord
from concoord.exception import ObjectRemovedError, RefusedError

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


@pytest.fixture
def site(tmp_path):
    site = Classes(tmp_path)
    yield site
    site.kill()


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
    assert "--delete-objects" in site.error("upgrade", "--remove", "Room", "--dry-run")
    assert "is built in" in site.error("upgrade", "--remove", "Lock")
    assert "no hosted class" in site.error("upgrade", "--rename", "chat.Rom=chat.Room")
    assert "old.Name=new.Name" in site.error("upgrade", "--rename", "chat.Room", code=2)
    site.write("dev", ROOM.replace("Room", "Channel"), "chat.py")
    assert "--rename chat.Room=" in site.error("upgrade", "chat.Channel", code=4)
    assert "has no class shop.Cart" in site.error("call", "add", "--class", "shop.Cart")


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


def test_former_name_is_kept_until_it_is_given_up(site: Classes) -> None:
    site.host_room()
    site.write("dev", ROOM.replace("Room", "Channel") + CART.replace("Cart", "Room"), "chat.py")
    site.run("upgrade", "--rename", "Room=Channel")
    assert "former name of chat.Channel" in site.error("upgrade", "chat.Room")
    assert "give up the former name" in site.run("upgrade", "--remove", "chat.Room")[1]
    site.run("upgrade", "chat.Room")
    assert site.json("call", "add", "--class", "chat.Room") == {"returned": 1}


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
        with pytest.raises(RefusedError, match="only the built-in classes"):
            room.texts()
    assert not site.json(*words)["upgraded"]
    site.kill()
    site.start(0, "--python", "/no/python")
    site.kill()
    site.start(0)
    site.run("upgrade", "chat.Room")
    with site.connect("chat.Room") as room:
        assert room.texts() == []
