"""Becomes the `conftest.py` in the root of a release. It reports to `PythonSuite`."""

import fnmatch
import os
import warnings
from pathlib import Path

import pytest

import concoord


def pytest_configure() -> None:
    assert Path(concoord.__file__).parent == Path(os.environ["OLD_SUITE_PACKAGE"])


@pytest.fixture(autouse=True)
def without_the_warning_of_lost_classes() -> None:
    """Ignore this warning of release 2.4, since some old tests turn all warnings into errors."""
    warnings.filterwarnings("ignore", ".*so the value loses its class")


def pytest_itemcollected(item: pytest.Item) -> None:
    # In release 2.3, only a test with this marker may start replicas. The hook that sets the marker
    # uses a private file of the package, and so is dropped.
    if item.config.pluginmanager.has_plugin("support.cluster_marker"):
        item.add_marker("cluster")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for pattern in os.environ["OLD_SUITE_EXCLUDED_CASES"].split():
        test, _, case = pattern.removesuffix("]").partition("[")
        cases = [it for it in items if fnmatch.fnmatch(it.nodeid.partition("[")[0], f"*/{test}")]
        excluded = [it for it in cases if fnmatch.fnmatch(it.callspec.id, case)]
        assert excluded or not cases, f"the exclusion {pattern} matches nothing"
        items[:] = [it for it in items if it not in excluded]


def pytest_collection_finish(session: pytest.Session) -> None:
    if session.config.option.collectonly:
        for item in session.items:
            # The release itself always skips some tests of CPython.
            if not getattr(item.obj, "__unittest_skip__", False):
                _write("alone" if _must_run_alone(item) else "listed", item.nodeid)


def pytest_collectreport(report: pytest.CollectReport) -> None:
    if report.skipped:
        _write("skipped", report.nodeid)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.when == "call" or not report.passed:
        _write("passed" if hasattr(report, "wasxfail") else report.outcome, report.nodeid)


def _must_run_alone(item: pytest.Item) -> bool:
    # All processes of pytest-xdist must collect the same names, so none may contain an address.
    return bool(item.get_closest_marker("alone")) or " at 0x" in item.nodeid


def _write(word: str, test: str) -> None:
    # The workers of pytest-xdist send their reports to the main process.
    if "PYTEST_XDIST_WORKER" not in os.environ:
        with open(os.environ["OLD_SUITE_REPORT"], "a") as report:
            print(word, test.partition("[")[0], file=report)
