"""Folders and files of the repository."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
TESTS = ROOT / "tests"
CLASSES = TESTS / "classes"
"""The classes that tests host. Each file is a top-level module, as those of users are."""

CART = ROOT / "target/debug/cart"
"""The program of `examples/cart`, which embeds a replica."""
