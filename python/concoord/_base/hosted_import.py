"""Lets `concoord.open` detect that it is called while a hosted module is being imported."""

from __future__ import annotations

import contextlib
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

is_hosted_import = ContextVar("is_hosted_import", default=False)


@contextlib.contextmanager
def hosted_import() -> Iterator[None]:
    """Mark the import of a module whose classes are to be hosted."""
    token = is_hosted_import.set(True)
    try:
        yield
    finally:
        is_hosted_import.reset(token)
