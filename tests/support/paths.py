"""Folders and files of the repository."""

import importlib.util
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
TESTS = ROOT / "tests"
CLASSES = TESTS / "classes"
"""The classes that tests host. Each file is a top-level module, as those of users are."""

CART = ROOT / "target/debug/cart"
"""The program of `examples/cart`, which embeds a replica."""

_PACKAGE = importlib.util.find_spec("concoord")
CONCOORD = [sys.executable, str(Path(_PACKAGE.origin).with_name("__main__.py"))] if _PACKAGE else []
"""The command of the installed package, if any. It starts sooner than `python -m concoord`."""
