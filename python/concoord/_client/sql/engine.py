"""Runs a query in DuckDB, on the files that the command `concoord sql` has written.

Each table is a view of one file. DuckDB reads that file in pieces whenever the query runs, so no
table has to fit into memory. `tables.rs` in `concoord-cli` defines the files.
"""

from __future__ import annotations

import glob
import json
import os
from typing import TYPE_CHECKING, Any

import duckdb

from concoord._client.sql import statements

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

_MEMORY_VARIABLE = "CONCOORD_SQL_MEMORY"

_MEMORY = "512MB"
"""Beyond this much memory, DuckDB sorts, groups and joins on the disk."""

_THREADS_MAX = 4
"""Each thread of DuckDB needs about a quarter of `_MEMORY` for a large sort or join."""

_BUFFER_BYTES_MIN = 1 << 20


def connect(folder: Path) -> duckdb.DuckDBPyConnection:
    """Return a new database in memory. It keeps its temporary files in a private folder."""
    config: dict[str, Any] = {
        # By itself, DuckDB would download an extension for a query that mentions a URL.
        "autoinstall_known_extensions": False,
        "autoload_known_extensions": False,
        "custom_extension_repository": str(folder / "no-extensions"),
        "temp_directory": str(folder / "spilled"),
    }
    if memory := os.environ.get(_MEMORY_VARIABLE):
        config["memory_limit"] = memory
    else:
        config["memory_limit"] = _MEMORY
        config["threads"] = min(os.cpu_count() or 1, _THREADS_MAX)
    try:
        connection = duckdb.connect(config=config)
    except duckdb.Error as error:
        if not memory:
            raise
        message = f"{_MEMORY_VARIABLE} must be a size such as 4GB, not {memory!r:.80}"
        raise ValueError(message) from error
    connection.execute("SET GLOBAL TimeZone = 'UTC'")
    # Otherwise an unknown table would stand for a variable of this module.
    connection.execute("SET python_enable_replacements = false")
    connection.execute("SET enable_progress_bar = false")
    connection.execute("SET lock_configuration = true")
    return connection


def run(
    connection: duckdb.DuckDBPyConnection,
    folder: Path,
    copy_tables: Callable[[str], None],
    query: str,
    params: object = None,
) -> duckdb.DuckDBPyRelation:
    """Return the relation of a query. `copy_tables` writes the tables that a text names."""
    try:
        statements.check(connection, query)
    except duckdb.ParserException as error:
        reserved = statements.reserved_words(connection, query)
        if not reserved:
            raise
        # This copies no rows, and only finds the names of the classes.
        copy_tables("")
        advice = statements.quoting_advice(reserved, _description(folder)["class_tables"])
        raise duckdb.ParserException(f"{error}{advice}") from None
    copy_tables(query)
    for table in _description(folder)["tables"]:
        _add_table(connection, folder, table)
    try:
        return connection.sql(query, params=params)
    except duckdb.CatalogException as error:
        if "Table with name" not in str(error):
            raise
        advice = "`concoord sql` without a query lists the tables."
        # DuckDB's further lines suggest tables, but it knows only those that the query names.
        reason = str(error).partition("\n")[0]
        raise duckdb.CatalogException(f"{reason}\n{advice}") from None


def _description(folder: Path) -> Any:
    return json.loads((folder / "tables.json").read_bytes())


def _add_table(connection: duckdb.DuckDBPyConnection, folder: Path, table: Any) -> None:
    # These two methods quote the names themselves.
    connection.read_json(
        glob.escape(str(folder / table["file"])),
        format="newline_delimited",
        records="true",
        columns={column["name"]: column["type"] for column in table["columns"]},
        maximum_object_size=table["line_bytes_max"] + _BUFFER_BYTES_MIN,
        hive_partitioning=False,
    ).create_view(table["name"])
