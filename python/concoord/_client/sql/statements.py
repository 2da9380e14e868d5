"""Refuses each SQL statement that is not a query, and explains names that SQL reserves."""

from __future__ import annotations

import itertools
import re
from typing import TYPE_CHECKING

import duckdb

from concoord.exception import RefusedError

if TYPE_CHECKING:
    from collections.abc import Collection

_FIRST_WORDS = frozenset((
    "select", "from", "with", "values", "table", "describe", "desc", "summarize", "show",
    "pivot", "pivot_wider", "unpivot", "pivot_longer",
))  # fmt: skip
"""The words with which a query may begin."""

_QUERY_TYPES = frozenset(("SELECT", "EXPLAIN", "MULTI"))
"""DuckDB's types of statements that may be queries. A `PIVOT` has the type `MULTI`."""

_CHANGING_PART = re.compile(r" (as|materialized) \( (insert|update|delete|copy) ")
"""Finds a change in a `WITH` clause. DuckDB gives such a statement the type `SELECT`."""

_TOKEN = re.compile(rb"[\w\x80-\xff]+|.", re.DOTALL)

_READ_ONLY = (
    "SQL reads a copy of the objects, so it runs only queries, such as SELECT. To change an "
    "object, call one of its methods, or use concoord.edit or `concoord objects edit`"
)


def check(connection: duckdb.DuckDBPyConnection, query: str) -> None:
    """Raise `RefusedError` unless the text is one query, or DuckDB's error if it is not SQL."""
    statements = connection.extract_statements(query)
    if not statements:
        raise RefusedError("the query is empty: write one such as SELECT count(*) FROM Invoice")
    types = [it.type.name for it in statements]
    tokens = _tokens(query)
    is_change = _CHANGING_PART.search(" ".join(tokens)) is not None
    if is_change or not _QUERY_TYPES.issuperset(types) or not _begins_as_query(tokens):
        raise RefusedError(_READ_ONLY)
    if len(types) > 1:
        raise RefusedError(f"the text has {len(types)} queries: run each one separately")


def reserved_words(connection: duckdb.DuckDBPyConnection, query: str) -> set[str]:
    """Return the words of a text that can name a table only in quotes, in lower case."""
    keywords = connection.execute(
        "SELECT keyword_name FROM duckdb_keywords() "
        "WHERE keyword_category IN ('reserved', 'type_function')"
    ).fetchall()
    pairs = itertools.pairwise([*_tokens(query), ""])
    return {word for word, following in pairs if following != "by"} & {it for (it,) in keywords}


def quoting_advice(reserved: Collection[str], tables: Collection[str]) -> str:
    """Return a line of advice for each table whose name is one of the reserved words."""
    names = [it for it in tables if it.lower() in reserved]
    return "".join(f'\nSQL reserves the word {it}, so write the table as "{it}".' for it in names)


def quoted(name: str) -> str:
    """Return a name as a quoted identifier."""
    return '"' + name.replace('"', '""') + '"'


def _begins_as_query(tokens: list[str]) -> bool:
    # `EXPLAIN ANALYZE` runs the statement that follows it.
    skipped = {"explain", "analyze", "analyse", "(", ";"}
    return next((it for it in tokens if it not in skipped), "") in _FIRST_WORDS


def _tokens(query: str) -> list[str]:
    """Return the first word or sign of each token, in lower case. A quoted text gives its quote."""
    # DuckDB counts the positions in bytes.
    text = query.encode().lower()
    starts = [start for start, kind in duckdb.tokenize(query) if kind.name != "comment"]
    found = filter(None, (_TOKEN.match(text, start) for start in starts))
    return [it[0].decode(errors="replace") for it in found]
