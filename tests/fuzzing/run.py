#!/usr/bin/env python
"""Runs the target `FUZZ_TARGET` with Atheris. `scripts/fuzz` starts it.

The fuzzer follows the branches of the Python code, but not those of the extension module.
"""

import importlib
import os
import sys

import atheris

with atheris.instrument_imports(include=["concoord", "fuzzing"]):
    target = importlib.import_module(f"fuzzing.targets.{os.environ['FUZZ_TARGET']}")
atheris.Setup(sys.argv, target.run)
atheris.Fuzz()
