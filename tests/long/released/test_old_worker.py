"""In old cluster versions, this build's worker returns and stores the same as the old workers.

It is compared with the worker of 2.1 for cluster versions 1 and 2, with the worker of 2.2 for
version 3, of 2.3 for version 4, and of 2.4 for version 5.
"""

import os
import sysconfig
from collections.abc import Callable
from typing import NamedTuple

import pytest
from long.released import builds
from support import scenarios
from support.frames import Skip
from support.scenarios import Aspect, Workers, first_difference, with_jobs_of

from concoord._base import rules

pytestmark = [pytest.mark.long, pytest.mark.timeout(7200)]

SEEDS = int(os.environ.get("WORKER_SEEDS", "300"))

USE_OUR_PACKAGES = f"import sys; sys.path.append({sysconfig.get_path('purelib')!r})\n"

CACHES = pytest.mark.parametrize(("first_seed", "cached_objects"), [(0, 1), (1, 4), (2, 5000)])
"""Runs a test with three sizes of the object cache. Each size gets a third of the seeds."""


@pytest.fixture(scope="module")
def of_2_1():
    with Workers(builds.python_of("2.1"), prelude=USE_OUR_PACKAGES, is_of_2_1=True) as workers:
        yield workers


@pytest.fixture(scope="module")
def of_2_2():
    with Workers(builds.python_of("2.2"), prelude=USE_OUR_PACKAGES) as workers:
        yield workers


@pytest.fixture(scope="module")
def of_2_3():
    with Workers(builds.python_of("2.3"), prelude=USE_OUR_PACKAGES) as workers:
        yield workers


@pytest.fixture(scope="module")
def of_2_4():
    with Workers(builds.python_of("2.4"), prelude=USE_OUR_PACKAGES) as workers:
        yield workers


@pytest.fixture
def old_jobs(tmp_path):
    return with_jobs_of(builds.COMMITS["2.1"], tmp_path)


@pytest.fixture
def jobs_of(tmp_path):
    return lambda release: with_jobs_of(builds.COMMITS[release], tmp_path)


@pytest.mark.parametrize("version", [1, 2])
@CACHES
def test_results_are_those_of_release_2_1(of_2_1, old_jobs, version, first_seed, cached_objects):
    with Workers(cached_objects=cached_objects, prelude=old_jobs) as new:
        assert first_difference(of_2_1, new, range(first_seed, SEEDS, 3), version) is None


def test_objects_move_from_version_1_to_2_as_in_release_2_1(of_2_1, old_jobs):
    with Workers(cached_objects=4, prelude=old_jobs) as new:
        assert first_difference(of_2_1, new, range(SEEDS // 20), 1, 2) is None


@CACHES
def test_results_are_those_of_release_2_2(of_2_2, jobs_of, first_seed, cached_objects):
    with Workers(cached_objects=cached_objects, prelude=jobs_of("2.2")) as new:
        assert first_difference(of_2_2, new, range(first_seed, SEEDS, 3), 3) is None


def test_objects_move_from_version_2_to_3_as_in_release_2_2(old_jobs):
    with (
        Workers(builds.python_of("2.2"), prelude=USE_OUR_PACKAGES + old_jobs) as old,
        Workers(cached_objects=4, prelude=old_jobs) as new,
    ):
        assert first_difference(old, new, range(SEEDS // 20), 2, 3) is None


@CACHES
def test_results_are_those_of_release_2_3(of_2_3, jobs_of, first_seed, cached_objects):
    with Workers(cached_objects=cached_objects, prelude=jobs_of("2.3")) as new:
        assert first_difference(of_2_3, new, range(first_seed, SEEDS, 3), 4) is None


def test_objects_move_from_version_3_to_4_as_in_release_2_3(of_2_3, jobs_of):
    with Workers(cached_objects=4, prelude=jobs_of("2.3")) as new:
        assert first_difference(of_2_3, new, range(SEEDS // 20), 3, 4) is None


@CACHES
def test_results_are_those_of_release_2_4(of_2_4, jobs_of, first_seed, cached_objects):
    with Workers(cached_objects=cached_objects, prelude=jobs_of("2.4")) as new:
        assert first_difference(of_2_4, new, range(first_seed, SEEDS, 3), 5) is None


class Plant(NamedTuple):
    """A deliberate bug in this build's worker, which tests the comparison itself.

    The comparison must find the bug even if it looks only at `aspects`, such as results or records.
    """

    version: int
    code: str = ""
    """Python code that plants the bug. It runs in the worker at its start, after `PLANT_TOOLS`."""
    rewrite: Callable = lambda request: request
    """Changes each request to the worker. That simulates a bug in the worker's Rust code."""
    aspects: tuple[Aspect, ...] = (Aspect.RESULTS,)


PLANT_TOOLS = f"""
import dataclasses
import concoord
import {rules.__name__} as rules
from concoord._host.host import Host
from concoord._host.waits import ObjectWaits

def replace(owner, name, new):
    'Give `new` the old value as its first argument. A name that has gone is an error.'
    old = getattr(owner, name)
    setattr(owner, name, lambda *args, **kwargs: new(old, *args, **kwargs))
"""


def replaced(version, name, new, aspects=(Aspect.RESULTS,)):
    """Plant a bug by replacing the function `name`.

    `new` gets the original as its first argument.
    """
    owner, _, attribute = name.rpartition(".")
    return Plant(version, f"replace({owner}, {attribute!r}, {new})", aspects=aspects)


def rule_of_version_3(name):
    code = f"rules.VERSION_2 = dataclasses.replace(rules.VERSION_2, {name}=True)"
    return Plant(2, code, aspects=tuple(Aspect))


def without_rule_of_version_4(name):
    code = f"rules.VERSION_4 = dataclasses.replace(rules.VERSION_4, {name}=False)"
    return Plant(4, code, aspects=tuple(Aspect))


def misread(method, change):
    """Plant a bug by changing each request that calls this method."""
    return Plant(3, rewrite=lambda it: change(*it) if it[0] == method else it)


def ignored_blocks(*methods):
    def change(method, blocks, info):
        return method, [it for it in blocks if it.method not in methods], info

    return misread(scenarios.SET_BLOCKS, change)


def ignored_skips(request):
    is_second = isinstance(request, Skip) and request.place == 2
    return request._replace(place=1000) if is_second else request


UNUSED_RULES = {"reads_deferred_annotations", "has_all_uuids"}
"""The flags of `Rules` that no scenario can detect. These two need Python 3.14 or later."""

UNUSED_RULES |= {"has_indexes", "adapts_values", "checks_timers"}
"""No scenario of version 2 has an index, or changes a model or the parameters of a timer."""

USED_RULES_OF_VERSION_4 = [
    "contains_load_failures",  # a removal first loads its object, and the log may skip that
    "repeats_jobs_of_timers",  # the jobs of timers have other step keys
    "sends_common_values",  # an `OrderedDict` is a valid result instead of an error
    "has_facets",  # a generator method runs instead of being refused
]
"""The flags of version 4 that affect the scenarios.

The other flags change nothing in them, partly because their store has no secret.
"""

NOTHING = "lambda *_: None"
UNCOPIED = "lambda _old, _host, value: value"

PLANTED = {
    **{
        name: rule_of_version_3(name)
        for name, is_old in vars(rules.VERSION_2).items()
        if not is_old and getattr(rules.VERSION_3, name) and name not in UNUSED_RULES
    },
    **{name: without_rule_of_version_4(name) for name in USED_RULES_OF_VERSION_4},
    # Only the bugs of this group depend on private methods of the worker.
    "arguments are shared": replaced(2, "Host.copy", UNCOPIED),
    "woken calls follow an undo": replaced(2, "Host.detached", UNCOPIED),
    "timers of a failed constructor stay": replaced(2, "ObjectWaits.stop_timers_after", NOTHING),
    "locks outlive their session": replaced(1, "ObjectWaits.end_session", NOTHING),
    "failed timers are not listed": replaced(3, "ObjectWaits.failed_timers", "lambda *_: []"),
    # Bugs in indexes and in the items of a `SortedDict`.
    "unique keys repeat": replaced(3, "concoord.Index", "lambda old, *names, **_: old(*names)"),
    "methods find too many rows": replaced(
        3, "concoord.find", "lambda old, *given, limit=None, **more: old(*given, **more)"
    ),
    "clients find rows in one order": misread(
        scenarios.FIND, lambda find, _, search, info: (find, (), search | {"reverse": False}, info)
    ),
    "items outlive clear": replaced(3, "concoord.SortedDict.clear", NOTHING),
    "popped items stay stored": replaced(
        3, "concoord.SortedDict.__delitem__", NOTHING, (Aspect.RECORDS,)
    ),
    "restores fail": misread(
        scenarios.RESTORE, lambda restore, _, info: (restore, ("", b"no pickle", []), info)
    ),
    # Bugs in blocked methods, failed timers and skipped calls.
    "blocks miss calls": ignored_blocks("wait"),
    "blocks miss inner calls": ignored_blocks("inner"),
    "blocks miss timers": ignored_blocks(*scenarios.TIMERS),
    "blocks miss hooks": ignored_blocks(*scenarios.HOOKS),
    "blocks miss loads": ignored_blocks("__load__"),
    "a retry discards": misread(scenarios.RETRY, lambda _, *rest: (scenarios.DISCARD, *rest)),
    "discarding retries": misread(scenarios.DISCARD, lambda _, *rest: (scenarios.RETRY, *rest)),
    "a skipped unit runs": Plant(3, rewrite=ignored_skips),
    # Bugs in events.
    "events are empty": replaced(3, "concoord.emit", "lambda old, _: old([])", (Aspect.EVENTS,)),
}


@pytest.mark.parametrize("name", PLANTED)
def test_planted_change_is_found(request, jobs_of, name):
    plant = PLANTED[name]
    release = {3: "2.2", 4: "2.3"}.get(plant.version, "2.1")
    old = request.getfixturevalue(f"of_{release.replace('.', '_')}")
    prelude = jobs_of(release) + PLANT_TOOLS + plant.code
    with Workers(prelude=prelude, rewrite=plant.rewrite) as new:
        assert first_difference(old, new, range(300), plant.version, aspects=plant.aspects)
