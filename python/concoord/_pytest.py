"""The plugin for pytest, which finds it through the entry point of the package.

Each run of pytest loads this module, so only the fixtures import `concoord.testing`.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any

import pytest

from concoord._host import findings
from concoord._tools import differences

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import ModuleType

    from concoord.testing import Cluster


@pytest.fixture
def concoord_cluster() -> Iterator[Cluster]:
    """Start a cluster of three replicas for the test. It hosts all built-in objects."""
    from concoord.testing import Cluster

    with Cluster(3) as cluster:
        yield cluster


@pytest.fixture
def concoord_cluster_of() -> Iterator[Callable[..., Cluster]]:
    """Return a function that starts clusters, as in `concoord_cluster_of(Booking, durable=True)`.

    It accepts the arguments of `Cluster`. The clusters stop at the end of the test. If the copies
    of an object have differed, the summary of pytest names it.
    """
    from concoord.testing import Cluster

    with contextlib.ExitStack() as clusters:

        def start(
            cls: str | type | ModuleType | list[str | type | ModuleType],
            size: int = 3,
            **options: Any,
        ) -> Cluster:
            cluster = Cluster(size, cls, **options)
            cluster._seeks_differences = True  # noqa: SLF001 - private to users, not to this package
            clusters.enter_context(cluster)
            clusters.callback(
                differences.report,
                [cluster.object, *cluster.other_classes],
                lambda: "".join(replica.log for replica in cluster.replicas),
            )
            return cluster

        yield start


def pytest_configure(config: pytest.Config) -> None:
    """Collect what `concoord check` finds when test clusters start."""
    collector = findings.Collector()
    findings.collectors.append(collector)
    config.add_cleanup(lambda: findings.collectors.remove(collector))
    config.pluginmanager.register(_Summary(collector))


class _Summary:
    """Shows each finding once, at the end of the run."""

    def __init__(self, collector: findings.Collector) -> None:
        self._collector = collector
        self._reported: dict[str, str] = {}

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        # With pytest-xdist, only the reports reach the process that prints the summary.
        if new := self._collector.take():
            vars(report)["concoord_findings"] = new
        self._reported |= getattr(report, "concoord_findings", {})

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        titles = self._reported | self._collector.take()
        for title in sorted(set(titles.values())):
            terminalreporter.section(title, yellow=True)
            terminalreporter.line("\n".join(it for it in titles if titles[it] == title))
