"""The error for an argument of the wrong type names the argument."""

from __future__ import annotations

import re
import uuid

import pytest

import concoord
from concoord import aio, proxy
from concoord import object as local
from concoord.object.bank import Bank
from concoord.testing import Cluster, LocalObjects

# No call is sent to it.
ADDRESS = "127.0.0.1:1"

CONNECTING = {"bootstrap": ["127.0.0.1:1"], "timeout": None, "name": 42, "session": ADDRESS}
CLASSES = {
    "Map": proxy.Map,
    "Lock": proxy.Lock,
    "aio": aio.Lock,
    "hosted": concoord.proxy_for(Bank),
    "Jobs": proxy.Jobs,
    "aio.Jobs": aio.Jobs,
    "Schedule": proxy.Schedule,
    "aio.Schedule": aio.Schedule,
    "RateLimiter": lambda **arguments: proxy.RateLimiter(rate=1, **arguments),
    "aio.RateLimiter": lambda **arguments: aio.RateLimiter(rate=1, **arguments),
}


@pytest.mark.parametrize("cls", CLASSES)
@pytest.mark.parametrize("name", CONNECTING)
def test_proxies_name_the_wrong_argument(cls, name):
    valid = {} if name == "session" else {"bootstrap": ADDRESS}
    with pytest.raises(TypeError, match=f"^{name} must be "):
        CLASSES[cls](**valid | {name: CONNECTING[name]})


def lazy():
    return proxy.RateLimiter(ADDRESS, rate=1)


@pytest.mark.parametrize(
    ("name", "call"),
    [
        ("bootstrap", lambda: concoord.Session(("127.0.0.1", 1))),
        ("name", lambda: concoord.connect(ADDRESS, name=uuid.uuid4())),
        ("cls", lambda: concoord.connect(ADDRESS, cls=Bank)),
        ("on_lost", lambda: proxy.Lock(ADDRESS, on_lost=True)),
        ("callback", lambda: lazy().session.on_change("lost")),
        ("token", lambda: lazy().guarded_by(lazy(), "7")),
        ("token", lambda: aio.Map(ADDRESS).guarded_by(aio.Lock(ADDRESS), "7")),
        ("holder", lambda: aio.Map(ADDRESS).guarded_by("lock", 7)),
        ("per", lambda: proxy.RateLimiter(ADDRESS, rate=1, per=[1])),
        ("since", lambda: concoord.history(lazy(), since=[1])),
        ("timeout", lambda: lazy().session.lost_event.wait([1])),
        ("timeout", lambda: aio.Lock(ADDRESS)._client.call("acquire", True, [1])),
        ("ttl", lambda: local.Map().put(1, 2, ttl=b"1s")),
        ("size", lambda: Cluster(Bank)),
        ("object", lambda: Cluster(1, Bank())),
        ("options", lambda: Cluster(options="--quota 1GiB")),
        ("each of options", lambda: Cluster(options=["--session-timeout", 2])),
        ("replica", lambda: Cluster().status(0)),
        ("each group", lambda: Cluster().partition(0, [1, 2])),
        ("hours", lambda: Cluster().advance(hours="1")),
        ("each of classes", lambda: LocalObjects([Bank])),
        ("cls", lambda: LocalObjects(Bank).get("Bank")),
        ("name", lambda: LocalObjects(Bank).get(Bank, 4.2)),
        ("prefix", lambda: LocalObjects(Bank).names(Bank, 4)),
        ("seconds", lambda: LocalObjects(Bank).advance(None)),
    ],
)
def test_other_functions_name_the_wrong_argument(name, call):
    with pytest.raises(TypeError, match=f"^{re.escape(name)} must be "):
        call()


@pytest.mark.parametrize("name", ["Jobs", "RateLimiter", "Schedule"])
def test_ready_made_classes_are_found_like_built_in_ones(name):
    for package in proxy, aio:
        assert getattr(package, name).__module__ == f"{package.__name__}.{name.lower()}"
    with pytest.raises(AttributeError, match=rf"import it from concoord\.object\.{name.lower()}"):
        getattr(local, name)
