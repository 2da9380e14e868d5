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
    """Return the records that tell which client has changed an object, newest first.

    >>> alice = db.get(Account, "alice")
    >>> alice.deposit(50)
    50
    >>> for record in concoord.history(alice, since="1h", limit=1):
    ...     print(record.method, record.args, record.value)
    deposit (50,) 50

    The program needs the right `admin` on the object of `proxy`. The other parameters and the
    errors are those of `Session.history`.

    Returns:
        A `History`, for `for` or `async for`. Each item is a `HistoryRecord`.
    """
    client, class_name = proxy_parts(proxy)
    selection = (class_name, client.name, token)
    return History(
        client, selection, since=since, until=until, after=after, limit=limit, follow=follow
    )
