"""`concoord.guarded_by`, which makes the calls of any proxy depend on a valid fencing token."""

from __future__ import annotations

from typing import Any, TypeVar, cast

from concoord._client.base_proxy import check_token
from concoord._client.object_proxy import BaseObjectProxy
from concoord._client.remote_existence import proxy_parts
from concoord._values.in_process import InProcess

T = TypeVar("T")


def guarded_by(proxy: T, holder: object, token: int | None = None) -> T:
    """Return a proxy of the same object whose calls run only while the lock `holder` is held.

    This does what `Proxy.guarded_by` does, but for all kinds of proxies. The proxies of
    `Session.get` need this function, because they have no methods besides the object's methods.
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
