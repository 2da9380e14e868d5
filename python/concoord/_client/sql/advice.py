"""Adds the cause and the next step to those errors of DuckDB that come from the copied tables."""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING

import duckdb

from concoord._client.sql.views import mentions

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._client.sql.copied_tables import Table

MEMORY_VARIABLE = "CONCOORD_SQL_MEMORY"

_LONG_DECIMAL = re.compile(r"DECIMAL\(\d+,([23]\d)\)")
"""Finds a type that leaves fewer digits before the point than a `BIGINT` has."""


@contextlib.contextmanager
def explaining(tables: list[Table], text: str) -> Iterator[None]:
    """Explain the errors of a block that runs the query in `text`."""
    try:
        yield
    except duckdb.OutOfMemoryException as error:
        advice = (
            f"Select fewer rows or columns, or allow more memory, as in {MEMORY_VARIABLE}=16GB."
        )
        raise _with_advice(error, advice) from None
    except duckdb.CatalogException as error:
        if "Table with name" not in str(error):
            raise
        # DuckDB's further lines suggest tables, but it knows only the tables that the query names.
        raise _with_advice(error, "`concoord sql` without a query lists the tables.") from None
    except duckdb.BinderException as error:
        mixtures = [it for table in tables for it in table.mixtures if mentions(text, it.name)]
        if not mixtures:
            raise
        raise _with_advice(error, "\n".join(it.message for it in mixtures)) from None
    except (duckdb.OutOfRangeException, duckdb.ConversionException) as error:
        lines = about_long_decimals(tables, text)
        if not lines or not re.search("DECIMAL|HUGEINT", str(error)):
            raise
        raise _with_advice(error, "\n".join(lines)) from None


def about_long_decimals(tables: list[Table], text: str) -> list[str]:
    """Return a line for each column of the query whose decimals leave little room for a sum."""
    return [
        f"A decimal in {table.name}.{name} has {found[1]} digits after the point, of 38 in all. "
        "Round the decimals in the query, with ::DECIMAL(38, 2)."
        for table in tables
        for name, sql_type in table.columns.items()
        if (found := _LONG_DECIMAL.search(sql_type)) and mentions(text, name)
    ]


def _with_advice(error: duckdb.Error, advice: str) -> duckdb.Error:
    reason = str(error).partition("\n")[0]
    return type(error)(f"{reason}\n{advice}")
