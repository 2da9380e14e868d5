"""Checks that DuckDB is installed. Call `require_duckdb` before importing `engine.py`."""

from __future__ import annotations

import re

_VERSION_MIN = (2, 0)

_ADVICE = "pip install 'concoord-rs[sql]'"


def require_duckdb() -> None:
    """Raise an `ImportError` that says what to install, if DuckDB is missing or too old."""
    try:
        import duckdb
    except ImportError as error:
        raise ImportError(f"SQL needs the package duckdb: {_ADVICE}", name="duckdb") from error
    version = tuple(map(int, re.findall(r"\d+", duckdb.__version__)[:2]))
    if version < _VERSION_MIN:
        needed = ".".join(map(str, _VERSION_MIN))
        message = f"SQL needs duckdb {needed} or newer, not {duckdb.__version__}: {_ADVICE}"
        raise ImportError(message, name="duckdb")
