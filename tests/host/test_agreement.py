"""Workers agree at the latest version, whatever their caches, restarts and ways to save objects."""

import os

import pytest
from support.frames import VERSION
from support.scenarios import Workers, first_difference, with_jobs_of

SEEDS = int(os.environ.get("WORKER_SEEDS", "200"))

FEW_AND_MANY = [
    range(1, 4),
    pytest.param(range(SEEDS), marks=[pytest.mark.long, pytest.mark.timeout(3600)]),
]

GENERAL_PATH = """
from concoord._host.state.records import Apart, RecordFormat, Separate, pickling
copies, load = {}, RecordFormat.load

from concoord._host.state import plain
plain.global_name = plain.of_constant = plain.of_data_only = lambda cls: None

def dump(self, contents):
    with Apart(), Separate(""):
        pickled = pickling.dumps(self.to_value(contents))
    copies[pickled] = load(self, "", pickled)
    return pickled

RecordFormat.dump = dump
RecordFormat.load = lambda self, name, it: copies.pop(it, None) or load(self, name, it)
"""
"""Leaves all instances to `pickle`. Data-only objects get the trial load of the others, too."""


@pytest.mark.heavy
@pytest.mark.parametrize("seeds", FEW_AND_MANY)
@pytest.mark.parametrize("prelude", [GENERAL_PATH, ""], ids=["general", "short"])
@pytest.mark.long_after(1)
def test_workers_with_different_caches_and_restarts_agree(seeds, prelude):
    with Workers(cached_objects=1) as one, Workers(cached_objects=5000, prelude=prelude) as other:
        assert first_difference(one, other, seeds, VERSION) is None


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("first", [1, 2, 3, 4])
def test_workers_agree_while_the_version_is_raised(first, tmp_path):
    prelude = with_jobs_of("3f7954e", tmp_path)
    with (
        Workers(cached_objects=1, prelude=prelude) as one,
        Workers(cached_objects=5000, prelude=prelude) as other,
    ):
        assert first_difference(one, other, range(SEEDS // 20), first, VERSION) is None
