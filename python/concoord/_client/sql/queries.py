"""`db.sql`, for threads and for asyncio."""

from __future__ import annotations

import functools
import weakref
from typing import TYPE_CHECKING

from concoord._base.argument_types import check_type
from concoord._base.batch_block import BatchBlock
from concoord._base.block import open_block
from concoord._client.sql.copied_tables import CopiedTables
from concoord._client.sql.copies import Copier
from concoord._client.sql.installation import require_duckdb

if TYPE_CHECKING:
    from duckdb import DuckDBPyRelation

    from concoord._concoord import Client


def query_in_thread(client: Client, query: str, params: object) -> DuckDBPyRelation:
    """Copy the tables of a query, and return its relation."""
    if isinstance(block := open_block(), BatchBlock):
        block.catch_up()
    return _relation(Copier(client), query, params, is_lazy=True)


async def query_in_task(client: Client, query: str, params: object) -> DuckDBPyRelation:
    """Like `query_in_thread`, but also run the query, and do all that outside of the event loop."""
    import asyncio

    if isinstance(block := open_block(), BatchBlock):
        await block.catch_up_awaited()
    copier = Copier(client)
    try:
        # A lazy relation would run the query when the task fetches the rows.
        return await asyncio.to_thread(_relation, copier, query, params, is_lazy=False)
    except asyncio.CancelledError:
        copier.cancel()
        raise


def _relation(copier: Copier, query: str, params: object, *, is_lazy: bool) -> DuckDBPyRelation:
    check_type("query", query, str, "a str such as 'SELECT count(*) FROM Invoice'")
    require_duckdb()
    from concoord._client.sql import advice, engine

    copy = CopiedTables()
    try:
        connection = engine.connect()
        tables = engine.copy_for(connection, query, functools.partial(copier.copy, copy))
        with engine.running(connection, tables, query, params) as relation:
            # Only this block can explain an overflow.
            is_lazy = is_lazy and not advice.about_long_decimals(tables, query)
            result = relation if is_lazy else relation.materialize()
    except BaseException:
        copy.close()
        raise
    # The relation keeps its connection alive, and so does each relation that is derived from it.
    weakref.finalize(connection, copy.close)
    return result
