"""Which proxy may end a session, and what closing does to the others.

The proxy or `Session` that has connected owns the session, and closing it ends the session. A proxy
that got its session through `session=` or `guarded_by` borrows it. Closing a borrower replaces its
client by a closed one, and leaves the session to its other users.

A closed borrower of a lock must not leave the lock held for as long as the session lasts. So it
releases what the closing caller has acquired. It can't release for other threads and tasks, which
may be using the lock, so these can still release it themselves.
"""

from __future__ import annotations

import enum

from concoord._concoord import Client
from concoord.exception import ConcoordError


class Ownership(enum.Enum):
    """The relation of a proxy to its session."""

    OWNED = enum.auto()
    BORROWED = enum.auto()
    RETURNED = enum.auto()
    """The proxy has borrowed the session, and is closed."""


def closed_client(proxy: type, like: Client) -> Client:
    """Return a client for the same object that never connects. Its calls raise `ClosedError`."""
    client = Client.lazy(like.bootstrap, like.timeout, proxy, like.name)
    client.close()
    return client


def held_token(client: Client) -> int:
    """Return the fencing token of the caller's latest acquisition, or 0 if it holds nothing."""
    try:
        return client.token()
    except (RuntimeError, ConcoordError):
        return 0


def earlier_token(client: Client) -> int:
    """Return the token that the caller already holds when a borrowing proxy is created, or 0.

    Closing that proxy releases only the acquisitions with later tokens.
    """
    # A lost lock is reported only once, and the proxy that acquired it must get that report. So
    # don't call `token` after a loss.
    return 0 if client.lost else held_token(client)


def has_to_release(client: Client) -> bool:
    """Return whether the caller holds the object, or has lost it and not released it yet."""
    try:
        client.token()
    except ConcoordError:
        return True
    except RuntimeError:
        return False
    return True
