"""The parameters that the search functions for methods have up to cluster version 4.

A logged call of those versions must get the same `TypeError` for a wrong argument as in release
2.3. Python writes that error, and its text depends on the version of Python. So the present
functions first pass their arguments to the empty functions here. Never change these signatures.
"""

from __future__ import annotations

from typing import Any


def find(
    *,
    where: Any = None,
    start: Any = None,
    stop: Any = None,
    prefix: Any = None,
    reverse: Any = None,
    offset: Any = None,
    limit: Any = None,
    after: Any = None,
    call: Any = None,
    args: Any = None,
) -> None: ...


def count(
    *, where: Any = None, start: Any = None, stop: Any = None, prefix: Any = None
) -> None: ...


def distinct(
    *,
    where: Any = None,
    start: Any = None,
    stop: Any = None,
    prefix: Any = None,
    reverse: Any = None,
    offset: Any = None,
    limit: Any = None,
) -> None: ...
