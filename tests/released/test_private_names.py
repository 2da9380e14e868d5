"""Stored objects name private modules and attributes of ConCoord, which must therefore stay.

`test_stored_data.py` does the same for generated and pickled proxies.
"""

from __future__ import annotations

import importlib
import pickle
import pickletools

import pytest

import concoord
from concoord._host import waits
from concoord._host.runtime.functions import Reference

QUEUE = "queue collections OrderedDict"

# As release 2.0 writes them. Clusters do not store the source of these classes.
LOCKS = {
    "DBarrier": "count",
    "DBoundedSemaphore": "count holders _initial",
    "DCondition": "lock concoord.threadingobject.drlock DRLock holder notified count",
    "DLock": "holder notified",
    "DRLock": "holder notified count",
    "DSemaphore": "count holders",
}


def names_in(value: object) -> str:
    operations = pickletools.genops(pickle.dumps(value, 5))
    return " ".join(text for _, text, _ in operations if isinstance(text, str) and text)


@pytest.mark.parametrize("name", LOCKS)
def test_locks_inside_objects_keep_their_attributes(name):
    module = f"concoord.threadingobject.{name.lower()}"
    lock = getattr(importlib.import_module(module), name)()
    assert names_in(lock) == f"{module} {name} {QUEUE} {LOCKS[name]}"


@pytest.mark.parametrize(
    ("cls", "fields"),
    [
        (waits.Client, "session thread"),
        (waits.Command, "client clientcommandnumber command"),
        (waits.Parked, "command key value queue since_ms"),
        (waits.Timer, "due number key method args kwargs"),
    ],
)
def test_tuples_keep_their_module_and_the_order_of_their_fields(cls, fields):
    assert (names_in(cls), " ".join(cls._fields)) == (f"concoord._waits {cls.__name__}", fields)


def test_values_that_objects_may_store_since_release_2_1_keep_their_names():
    assert names_in(Reference(int, "")) == "concoord._host.other_objects Reference builtins int"
    assert names_in(concoord.Caller()) == "concoord Caller name host program session"
