"""At the cluster versions of old releases, this worker answers and stores what that of 2.1 does."""

import os
import sysconfig

import pytest
from long.released import builds
from support.scenarios import Workers, first_difference, with_jobs_of_2_1

from concoord._host import rules

pytestmark = [pytest.mark.long, pytest.mark.timeout(7200)]

SEEDS = int(os.environ.get("WORKER_SEEDS", "1000"))


@pytest.fixture(scope="module")
def old():
    use_our_packages = f"import sys; sys.path.append({sysconfig.get_path('purelib')!r})"
    with Workers(builds.python_of("2.1"), prelude=use_our_packages) as workers:
        yield workers


@pytest.fixture
def prelude(tmp_path):
    return with_jobs_of_2_1(tmp_path)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize(("first_seed", "cached_objects"), [(0, 1), (1, 4), (2, 5000)])
def test_results_are_those_of_release_2_1(old, prelude, version, first_seed, cached_objects):
    with Workers(cached_objects=cached_objects, prelude=prelude) as new:
        assert first_difference(old, new, range(first_seed, SEEDS, 3), version) is None


def test_objects_move_from_version_1_to_2_as_in_release_2_1(old, prelude):
    with Workers(cached_objects=4, prelude=prelude) as new:
        assert first_difference(old, new, range(SEEDS // 20), 1, 2) is None


def rule_of_version_3(name):
    return 2, f"rules.VERSION_2 = dataclasses.replace(rules.VERSION_2, {name}=True)"


UNUSED_RULES = {"reads_deferred_annotations", "has_all_uuids"}
"""These concern only Python 3.14 and later."""

UNUSED_RULES |= {"has_indexes", "adapts_values", "checks_timers"}
"""No scenario has an index, or changes a model or the parameters of a timer."""

PLANTED = {
    **{
        name: rule_of_version_3(name)
        for name, is_old in vars(rules.VERSION_2).items()
        if not is_old and name not in UNUSED_RULES
    },
    "arguments are shared": (2, "Host.copy = lambda _, value: value"),
    "woken calls follow an undo": (2, "Host.detached = lambda _, value: value"),
    "timers of a failed constructor stay": (2, "ObjectWaits.stop_timers_after = lambda *_: None"),
    "locks outlive their session": (1, "ObjectWaits.end_session = lambda *_: None"),
}

IMPORTS = """
import dataclasses
from concoord._host import rules
from concoord._host.host import Host
from concoord._host.waits import ObjectWaits
"""


@pytest.mark.parametrize("name", PLANTED)
def test_planted_change_is_found(old, prelude, name):
    version, change = PLANTED[name]
    with Workers(prelude=prelude + IMPORTS + change) as new:
        assert first_difference(old, new, range(300), version) is not None
