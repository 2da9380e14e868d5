"""Runs a query in DuckDB, on the files that the command `concoord sql` has written.

Each table is a view of one file. DuckDB reads that file in pieces whenever the query runs, so no
table has to fit into memory.
"""

from __future__ import annotations

import contextlib
import enum
import os
from typing import TYPE_CHECKING, Any

import duckdb

from concoord._client.sql import advice, decimals, statements, views
from concoord._client.sql.references import References

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from concoord._client.sql.copied_tables import CopiedTables, Table

_NAMES_OF_USER = "user", "current_user", "session_user", "current_role"
"""DuckDB takes a missing column with such a name for a function, which returns `'duckdb'`."""

_AMBIGUOUS_CALL = "Could not choose a best candidate function"


def connect() -> duckdb.DuckDBPyConnection:
    """Return a new database in memory."""
    config: dict[str, Any] = {
        # By itself, DuckDB would download an extension for a query that mentions a URL.
        "autoinstall_known_extensions": False,
        "autoload_known_extensions": False,
        "custom_extension_repository": os.devnull,
        # DuckDB's temporary files have names, so they would remain after a kill.
        "temp_directory": "",
    }
    if memory := os.environ.get(advice.MEMORY_VARIABLE):
        config["memory_limit"] = memory
    try:
        connection = duckdb.connect(config=config)
    except duckdb.Error as error:
        if not memory:
            raise
        message = f"{advice.MEMORY_VARIABLE} must be a size such as 4GB, not {memory!r:.80}"
        raise ValueError(message) from error
    connection.execute("SET GLOBAL TimeZone = 'UTC'")
    # Otherwise an unknown table would stand for a variable of this module.
    connection.execute("SET python_enable_replacements = false")
    connection.execute("SET enable_progress_bar = false")
    connection.execute("SET lock_configuration = true")
    return connection


def copy_for(
    connection: duckdb.DuckDBPyConnection, query: str, copy_tables: Callable[[str], CopiedTables]
) -> list[Table]:
    """Check a query, and return its tables. `copy_tables` copies the tables that a text names."""
    try:
        statements.check(connection, query)
    except duckdb.ParserException as error:
        reserved = statements.reserved_words(connection, query)
        if not reserved:
            raise
        # This copies no rows, and only finds the names of the classes.
        quoting = statements.quoting_advice(reserved, copy_tables("").class_tables())
        raise duckdb.ParserException(f"{error}{quoting}") from None
    return decimals.with_one_scale(copy_tables(query).tables())


@contextlib.contextmanager
def running(
    connection: duckdb.DuckDBPyConnection, tables: list[Table], query: str, params: object = None
) -> Iterator[duckdb.DuckDBPyRelation]:
    """Yield the relation of a query, and explain the errors of the block that uses it."""
    params = _without_enums(params)
    references = References(connection, query) if any(it.mixtures for it in tables) else None
    for name in _NAMES_OF_USER:
        if views.mentions(query, name):
            error = f"error('no table of the query has the column {name}')"
            connection.execute(f'CREATE MACRO "{name}"() AS {error}::VARCHAR')
    with advice.explaining(tables, query):
        relation = _bind(connection, tables, references, query, params)
        yield views.show_as_json(relation, tables, references) if references else relation


def _bind(
    connection: duckdb.DuckDBPyConnection,
    tables: list[Table],
    references: References | None,
    query: str,
    params: object,
) -> duckdb.DuckDBPyRelation:
    """Return the relation of a query.

    A column without values has the type NULL, which suits nearly any expression. Functions such as
    `month` need a type, so a column becomes a `TIMESTAMP` if that resolves such a call.
    """

    def create_views(as_times: set[tuple[str, str]], *, reads_file: bool) -> None:
        for table in tables:
            columns = [column for name, column in as_times if name == table.name]
            views.create(connection, table, references, columns, reads_file=reads_file)

    def attempt(as_times: set[tuple[str, str]]) -> duckdb.DuckDBPyRelation | duckdb.Error:
        if decimals.may_round(tables, query, params):
            create_views(as_times, reads_file=False)
            decimals.refuse_rounding(connection, query, params)
        create_views(as_times, reads_file=True)
        try:
            return connection.sql(query, params=params)
        except duckdb.BinderException as error:
            return error

    times: set[tuple[str, str]] = set()
    result = attempt(times)
    while isinstance(result, duckdb.Error):
        if _AMBIGUOUS_CALL not in str(result):
            raise result
        for column in sorted(_empty_columns(tables, query) - times):
            other = attempt({*times, column})
            is_resolved = not isinstance(other, duckdb.Error)
            if is_resolved or (_AMBIGUOUS_CALL in str(other) and str(other) != str(result)):
                times.add(column)
                result = other
                break
        else:
            raise result
    return result


def _empty_columns(tables: list[Table], query: str) -> set[tuple[str, str]]:
    return {
        (table.name, name)
        for table in tables
        for name, sql_type in table.columns.items()
        if sql_type == '"NULL"' and views.mentions(query, name)
    }


def _without_enums(value: Any) -> Any:
    """Replace each member of an enum by its value, as in the tables."""
    if isinstance(value, enum.Enum):
        return _without_enums(value.value)
    if type(value) in {list, tuple}:
        return type(value)(map(_without_enums, value))
    if type(value) is dict:
        return {key: _without_enums(it) for key, it in value.items()}
    return value
