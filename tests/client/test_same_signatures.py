"""The proxies for asyncio have the members of those for threads, with the same parameters."""

import importlib
import inspect

import pytest

import concoord.aio
import concoord.proxy
from concoord._concoord import BUILTIN_CLASSES

CLASSES = [
    *(f":{name.rpartition('.')[2]}" for name in BUILTIN_CLASSES),
    *".jobs:Jobs .jobs:Handle .jobs:Task .schedule:Schedule .schedule:Run".split(),  # noqa: SIM905
    ".ratelimiter:RateLimiter",
]

ONLY_FOR_THREADS = {"batch", "lost_event"}
"""An event loop sends its calls together anyway, and must not wait for the event of a thread."""

ONLY_FOR_ASYNCIO = {"state"}


def parameters_by_member(package, path, omitted):
    module, name = path.split(":")
    cls = getattr(importlib.import_module(package.__name__ + module), name)
    names = {it for it in dir(cls) if not it.startswith("_")} - omitted
    # Programs don't create runs. A property that makes a call is a method for asyncio.
    members = {it: getattr(cls, it) for it in (names if name == "Run" else {*names, "__init__"})}
    members = {name: getattr(it, "fget", it) for name, it in members.items()}
    return {name: callable(it) and parameters(it) for name, it in members.items()}


def parameters(function):
    return [
        (it.name, it.kind, it.default) for it in inspect.signature(function).parameters.values()
    ]


@pytest.mark.parametrize("path", CLASSES)
def test_both_proxies_have_the_same_members_and_parameters(path):
    for_threads = parameters_by_member(concoord.proxy, path, ONLY_FOR_THREADS)
    assert parameters_by_member(concoord.aio, path, ONLY_FOR_ASYNCIO) == for_threads
