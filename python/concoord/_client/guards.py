"""`concoord.guarded_by`, which makes the calls of any proxy depend on a valid fencing token."""

from __future__ import annotations

from typing import Any, TypeVar, cast

from concoord._client.base_proxy import check_token
from concoord._client.object_proxy import BaseObjectProxy
from concoord._client.remote_existence import proxy_parts
from concoord._values.in_process import InProcess

T = TypeVar("T")


def guarded_by(proxy: T, holder: object, token: int | None = None) -> T:
    """Return a proxy whose calls run only while the caller still holds a lock.

    >>> from concoord.proxy import Lock
    >>> lock = db.get(Lock, "payroll")
    >>> with lock:
    ...     alice = concoord.guarded_by(db.get(Account, "alice"), lock)
    ...     alice.deposit(50)
    50
    >>> alice.deposit(50)
    Traceback (most recent call last):
    concoord.exception.FenceError: ...

    The replicas check the lock when they run a call. So a delayed call of a former holder can't
    take effect: that call raises `FenceError`.

    A copy of a guarded proxy, even a pickled copy, keeps the fencing token. A second `guarded_by`
    replaces the first. If you guard one lock by another, you can still release the inner lock after
    you have lost the outer lock. `guarded_by(lock, lock, token).release()` releases the acquisition
    that has this token.

    Args:
        proxy: The proxy to guard. Unlike `Proxy.guarded_by`, this function takes every kind of
            proxy, including a result of `Session.get`.
        holder: The proxy of the lock, or of your own object that issues fencing tokens.
        token: The fencing token that must still be valid. The default is the token with which the
            caller holds the lock. Your own objects have no default.

    Returns:
        Another proxy of the same object. `proxy` itself stays unguarded.

    Raises:
        TypeError: `token` is missing, and `holder` is no lock.
    """
    given: Any = proxy
    if isinstance(proxy, InProcess):
        return cast("T", given._guarded_by(holder, token))  # noqa: SLF001 - private to users, not to this package
    check_token(token)
    client, _ = proxy_parts(proxy)
    holding, _ = proxy_parts(holder)
    if token is None:
        if not hasattr(type(holder), "token") or isinstance(holder, BaseObjectProxy):
            raise TypeError(f"guarded_by needs the fencing token of this {type(holder).__name__}")
        token = cast("Any", holder).token
    if isinstance(proxy, BaseObjectProxy):
        return cast("T", type(given)(client.guarded(holding, token)))
    return cast("T", given._guarded_copy(holding, token))  # noqa: SLF001 - private to users, not to this package
