"""Runs the saved inputs of the Python targets without the fuzzer."""

import importlib
from pathlib import Path

import pytest
from support.paths import ROOT

TARGETS = sorted(it.stem for it in Path(__file__).parent.glob("targets/*.py"))


@pytest.mark.parametrize("name", TARGETS)
def test_corpus_passes(name):
    lines = (ROOT / f"fuzz/corpus/{name}.hex").read_text().splitlines()
    assert lines
    for line in lines:
        importlib.import_module(f"fuzzing.targets.{name}").run(bytes.fromhex(line))
