"""At the cluster versions of old releases, this worker answers and stores what that of 2.1 does."""

import os
import sysconfig

import pytest
from long.released import builds
from support.scenarios import Workers, first_difference

pytestmark = [pytest.mark.long, pytest.mark.timeout(7200)]

SEEDS = int(os.environ.get("WORKER_SEEDS", "1000"))


@pytest.fixture(scope="module")
def old():
    use_our_packages = f"import sys; sys.path.append({sysconfig.get_path('purelib')!r})"
    with Workers(builds.python_of("2.1"), prelude=use_our_packages) as workers:
        yield workers


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize(("first_seed", "cached_objects"), enumerate([1, 4, 5000]))
def test_results_are_those_of_release_2_1(old, version, first_seed, cached_objects):
    with Workers(cached_objects=cached_objects) as new:
        assert first_difference(old, new, range(first_seed, SEEDS, 3), version) is None


def test_objects_move_from_version_1_to_2_as_in_release_2_1(old):
    with Workers(cached_objects=4) as new:
        assert first_difference(old, new, range(SEEDS // 20), 1, 2) is None
