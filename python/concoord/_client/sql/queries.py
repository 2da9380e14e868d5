"""`db.sql`, for threads and for asyncio."""

from __future__ import annotations

import functools
import weakref
from typing import TYPE_CHECKING

from concoord._base.argument_types import check_type
from concoord._base.batch_block import BatchBlock
from concoord._base.block import open_block
from concoord._client.sql.copies import Copier, PrivateFolder
from concoord._client.sql.installation import require_duckdb

if TYPE_CHECKING:
    from duckdb import DuckDBPyRelation

    from concoord._concoord import Client


def query_in_thread(client: Client, query: str, params: object) -> DuckDBPyRelation:
    """Copy the tables of a query, and return its relation."""
    if isinstance(block := open_block(), BatchBlock):
        block.catch_up()
    return _relation(Copier(client), query, params)


async def query_in_task(client: Client, query: str, params: object) -> DuckDBPyRelation:
    """Like `query_in_thread`, but also run the query, and do all that outside of the event loop."""
    import asyncio

    if isinstance(block := open_block(), BatchBlock):
        await block.catch_up_awaited()
    copier = Copier(client)

    def run() -> DuckDBPyRelation:
        relation = _relation(copier, query, params)
        # A relation is lazy, so the query would otherwise run when the task fetches the rows.
        return relation.materialize()

    try:
        return await asyncio.to_thread(run)
    except asyncio.CancelledError:
        copier.cancel()
        raise


def _relation(copier: Copier, query: str, params: object) -> DuckDBPyRelation:
    check_type("query", query, str, "a str such as 'SELECT count(*) FROM Invoice'")
    require_duckdb()
    from concoord._client.sql import engine

    folder = PrivateFolder()
    try:
        connection = engine.connect(folder.path)
        copy_tables = functools.partial(copier.copy, folder)
        relation = engine.run(connection, folder.path, copy_tables, query, params)
    except BaseException:
        folder.delete()
        raise
    # The relation keeps its connection alive, and so does each relation that is derived from it.
    weakref.finalize(connection, folder.delete)
    return relation
