"""A plugin of pytest that marks the tests which need a cluster. `make check` runs the others.

A test gets the marker `cluster` if it, one of its fixtures or one of their helpers names a class
that starts replicas. Any other test with a replica must have that marker in its source: without
it, the start of the replica fails. The guard does not see the replicas of child processes.
"""

from __future__ import annotations

import functools
import inspect
import os
import shlex
import sys
import types
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

import concoord.testing
from support.cluster import Cluster
from support.dev import Dev
from support.folders import Project
from support.machine import Machine
from support.paths import ROOT
from support.pods import Pods

if TYPE_CHECKING:
    from collections.abc import Iterator

STARTERS = Cluster, Dev, Machine, Pods, Project, concoord.testing.Cluster
STARTING_COMMANDS = {"replica", "dev", "restore"}

STARTING_FIXTURES = {"concoord_cluster", "concoord_cluster_of"}
"""The fixtures of the package. They import `Cluster` only when they run, so no global names it."""

FOLDERS = ROOT / "tests", ROOT / "examples"
"""The places of fixtures and helpers."""

_unmarked_test: str | None = None
"""The running test, if it lacks the marker."""


def pytest_configure() -> None:
    sys.addaudithook(_refuse_replicas)


def pytest_itemcollected(item: pytest.Function) -> None:
    fixtures = [each[-1].func for each in item._fixtureinfo.name2fixturedefs.values()]
    has_starting_fixture = not STARTING_FIXTURES.isdisjoint(item.fixturenames)
    if has_starting_fixture or any(map(names_a_starter, [item.function, *fixtures])):
        item.add_marker(pytest.mark.cluster)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Function) -> Iterator[None]:
    global _unmarked_test
    is_marked = item.get_closest_marker("cluster") or item.get_closest_marker("long")
    _unmarked_test = None if is_marked else item.nodeid
    try:
        return (yield)
    finally:
        _unmarked_test = None


def _refuse_replicas(event: str, arguments: tuple) -> None:
    if event != "subprocess.Popen" or not _unmarked_test:
        return
    words = list(map(os.fsdecode, arguments[1]))
    if STARTING_COMMANDS.intersection(words) and "--help" not in words:
        advice = f"give {_unmarked_test} the marker `cluster`, since it runs {shlex.join(words)}"
        pytest.fail(advice)


@functools.cache
def names_a_starter(function: types.FunctionType) -> bool:
    found = [inspect.unwrap(function)]
    for each in found:
        if inspect.isclass(each) and issubclass(each, STARTERS):
            return True
        if _is_helper(each):
            found += [it for it in _used_by(each) if it not in found]
    return False


@functools.cache
def _is_helper(function_or_class: object) -> bool:
    file = getattr(sys.modules.get(function_or_class.__module__), "__file__", None)
    return file is not None and any(map(Path(file).is_relative_to, FOLDERS))


@functools.cache
def _used_by(helper: type | types.FunctionType) -> list[type | types.FunctionType]:
    """Return the bases and methods of a class, or the functions and classes that code names."""
    if inspect.isclass(helper):
        values = [*helper.__bases__, *vars(helper).values()]
    else:
        values = list(_named_values(helper))
    functions = [inspect.unwrap(it) for it in values if inspect.isfunction(it)]
    return [*filter(inspect.isfunction, functions), *filter(inspect.isclass, values)]


def _named_values(function: types.FunctionType) -> Iterator[object]:
    """Yield the globals that a function names, and what it names in those that are modules."""
    names = set(_names_in(function.__code__))
    scopes, modules = [function.__globals__], set()
    for scope in scopes:
        for value in map(scope.get, names & scope.keys()):
            yield value
            if inspect.ismodule(value) and value not in modules:
                modules.add(value)
                scopes.append(vars(value))


def _names_in(code: types.CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _names_in(constant)
