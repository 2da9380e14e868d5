"""Reads the history of the object of a proxy."""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._client.history_records import History
from concoord._client.remote_existence import proxy_parts

if TYPE_CHECKING:
    from datetime import datetime

    from concoord._base.duration import Duration


def history(
    proxy: object,
    *,
    token: str | None = None,
    since: datetime | Duration | None = None,
    until: datetime | Duration | None = None,
    after: str | None = None,
    limit: int | None = None,
    follow: bool = False,
) -> History:
    """Return which client changed a proxy's object, for `for` or `async for`, newest first.

    >>> for record in concoord.history(alice, since="1h"):
    ...     print(record.time, record.method, record.args, record.value)

    It needs the right `admin` on the object. `Session.history` explains the options.
    """
    client, class_name = proxy_parts(proxy)
    selection = (class_name, client.name, token)
    return History(
        client, selection, since=since, until=until, after=after, limit=limit, follow=follow
    )
