"""Fixtures for pytest, which finds them through the entry point of the package."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any

import pytest

from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


@pytest.fixture
def concoord_cluster() -> Iterator[Cluster]:
    """Start a cluster of three replicas for the test. It hosts all built-in objects."""
    with Cluster(3) as cluster:
        yield cluster


@pytest.fixture
def concoord_cluster_of() -> Iterator[Callable[..., Cluster]]:
    """Return a function that starts clusters, as in `concoord_cluster_of(Booking, durable=True)`.

    It accepts the arguments of `Cluster`. The clusters stop at the end of the test.
    """
    with contextlib.ExitStack() as clusters:

        def start(cls: str | type | list[str | type], size: int = 3, **options: Any) -> Cluster:
            return clusters.enter_context(Cluster(size, cls, **options))

        yield start
