"""The cluster version under which the worker runs the current request.

Replicas of two releases must compute the same results. So whatever a release changes in the
behaviour of hosted objects depends on this version: see `docs/compatibility.md`.
"""

from __future__ import annotations

V1, V2 = 1, 2
"""The versions of the releases 2.0 and 2.1."""

current = V1

is_worker = False
"""Whether this process is a worker. Clients and tests import hosted classes, too."""


def is_old_worker() -> bool:
    """Return whether this process must compute what a worker of release 2.0 does."""
    return is_worker and current < V2
