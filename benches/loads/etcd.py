"""One client of etcd on ConCoord and on etcd 3.5, on disk; 3 minutes."""

from argparse import Namespace
from collections.abc import Callable

from loads import locks


def options(add: Callable) -> None:
    locks.options(add)
    add("--rounds", default="3")


def run(options: Namespace) -> None:
    locks.run_generator("etcd", options, "--rounds", options.rounds)
