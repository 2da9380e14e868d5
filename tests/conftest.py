"""Fixtures for all tests."""

from __future__ import annotations

import collections
import contextlib
import fcntl
import os
import shutil
import uuid
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from hypothesis import settings
from support import needs
from support.bank import Bank
from support.cluster import Cluster
from support.folders import Project
from support.forked_workers import Template
from support.frames import WorkerProcess, start_as_a_replica_does
from support.ledger_site import Site
from support.office import Office
from support.waiting import until

import concoord
import concoord.proxy
from concoord._concoord import BUILTIN_CLASSES

if TYPE_CHECKING:
    from collections.abc import Iterator

# No deadline, because the duration of an example depends mostly on the machine.
settings.register_profile("concoord", deadline=None)
settings.load_profile("concoord")

# The workers refuse code themselves, so the check only adds warnings. A test that reads them
# sets this attribute on its own cluster.
Cluster.checks_classes = False


def pytest_configure(config: pytest.Config) -> None:
    # As a plugin, it also gets the tests in `examples`.
    config.pluginmanager.import_plugin("support.cluster_marker")
    config.pluginmanager.import_plugin("support.pages")  # for its fixture


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    _mark_long_cases(items)
    _group(items)


def _mark_long_cases(items: list[pytest.Function]) -> None:
    cases = collections.Counter()
    for item in items:
        if marker := item.get_closest_marker("long_after"):
            cases[item.function] += 1
            if cases[item.function] > marker.args[0]:
                item.add_marker(pytest.mark.long)


def _group(items: list[pytest.Function]) -> None:
    """Group the tests that one process of pytest-xdist runs one after the other.

    Usually a file is a group. All tests that use the default ports of 127.0.0.1 share one group.
    Otherwise a replica could take the port of another test's killed replica.
    """
    for item in items:
        shares_ports = item.get_closest_marker("default_ports")
        item.add_marker(pytest.mark.xdist_group("ports" if shares_ports else item.path.stem))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Add the skipped tests to the list of `scripts/test`."""
    if path := os.environ.get(needs.SKIPPED_VARIABLE):
        with open(path, "a") as skipped:
            for report in terminalreporter.stats.get("skipped", []):
                reason = report.longrepr[2].removeprefix("Skipped: ")
                test = report.nodeid.removeprefix("tests/").partition("@")[0]
                print(reason, test, sep="\t", file=skipped)


@pytest.fixture(scope="session", autouse=True)
def first_in_path(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A folder at the start of the PATH."""
    folder = tmp_path_factory.mktemp("programs")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(folder), prepend=os.pathsep)
        yield folder


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    """A folder for programs that use `concoord.open`. No process may outlive the test."""
    project = Project(tmp_path)
    yield project
    until(lambda: not project.processes(), 20)


@pytest.fixture(autouse=True)
def _hidden_programs(first_in_path: Path) -> None:
    needs.hide_programs(first_in_path)


@pytest.fixture(scope="session", autouse=True)
def _own_keys(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Use neither the files of the user nor those of another process of pytest-xdist."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        yield


@pytest.fixture(autouse=True)
def _own_default_folders(_own_keys: None) -> Iterator[None]:
    """Keep a replica from finding the data folder or the members of another test."""
    shutil.rmtree(f"{os.environ['XDG_CONFIG_HOME']}/concoord/keys.members", ignore_errors=True)
    for note in Path(os.environ["XDG_CONFIG_HOME"]).glob("concoord/keys.clusters/*.note"):
        with contextlib.suppress(FileNotFoundError, BlockingIOError), note.open() as file:
            # The note of a running replica is locked.
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            if "\nclass " in file.read():
                note.unlink()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", f"{os.environ['XDG_STATE_HOME']}/{uuid.uuid4().hex}")
        yield


@pytest.fixture(scope="session", autouse=True)
def _quick_inner_pytest() -> Iterator[None]:
    """Keep Hypothesis out of each pytest that a test starts, where it can take seconds to load."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTEST_ADDOPTS", "-p no:hypothesispytest", prepend=" ")
        yield


@pytest.fixture(scope="session", autouse=True)
def _forked_workers(
    first_in_path: Path, _own_keys: None, _quick_inner_pytest: None
) -> Iterator[None]:
    """Make `WorkerProcess` quick. The template needs the variables that these fixtures set."""
    with contextlib.closing(Template(start_as_a_replica_does)) as WorkerProcess.template:
        yield


@pytest.fixture
def worker() -> Iterator[WorkerProcess]:
    """A worker that hosts a TenCounter."""
    with WorkerProcess() as worker:
        yield worker


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Start replicas as processes, and kill them after the test."""
    with Cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def cluster_of_file() -> Iterator[Cluster]:
    with Cluster() as cluster:
        cluster.start("concoord.object.counter.Counter", 3)
        yield cluster


@pytest.fixture
def shared(cluster_of_file: Cluster) -> Iterator[Cluster]:
    """Three replicas for all tests of a file that kill nothing. Each test finds no objects."""
    yield cluster_of_file
    assert all(replica.poll() is None for replica in cluster_of_file.replicas)
    with contextlib.closing(concoord.Session(cluster_of_file.bootstrap)) as session:
        for dotted in BUILTIN_CLASSES:
            cls = getattr(concoord.proxy, dotted.rpartition(".")[2])
            for name in session.objects(cls):
                concoord.remove(cls(session=session, name=name))


@pytest.fixture
def bank(tmp_path: Path) -> Iterator[Bank]:
    """One running replica with an archive."""
    with Bank(tmp_path / "bank") as opened:
        opened.open()
        yield opened


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """Start durable replicas whose class the test changes, and kill them after it."""
    site = Site(tmp_path)
    with site.cluster:
        yield site


@pytest.fixture
def office(tmp_path: Path) -> Iterator[Office]:
    """Replicas whose methods hang, crash or are slow on request. `open` starts them."""
    with Office(tmp_path) as office:
        yield office
