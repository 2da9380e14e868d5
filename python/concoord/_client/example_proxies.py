"""Extra operators for the proxies of the example classes in `concoord.object`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NoReturn

if TYPE_CHECKING:
    from collections.abc import Generator

EXAMPLES = ("Bank", "BinaryTree", "JobManager", "MeshMembership", "NameserverCoord", "Stack")


def with_awaited_operators(proxy: Any, cls: type) -> Any:
    """Allow `await proxy.__len__()` and `await proxy.__contains__(x)`, if the class has them."""
    if hasattr(cls, "__len__"):
        proxy.__len__ = lambda self: _Operator(self, "__len__")
    if cls.__name__ == "BinaryTree":
        proxy.__contains__ = lambda self, data: _Operator(self, "__contains__", data)
    if cls.__name__ == "JobManager":
        proxy.__contains__ = lambda self, job: _Operator(self, "__contains__", job)
    return proxy


class _Operator:
    """A call that is made when it is awaited. With a coroutine, `in` would always be true."""

    def __init__(self, proxy: Any, *call: Any) -> None:
        self._proxy, self._call = proxy, call

    def __await__(self) -> Generator[Any, None, Any]:
        return (yield from self._proxy._call(*self._call).__await__())  # noqa: SLF001 - our proxy

    def __bool__(self) -> NoReturn:
        message = f"Python can't await this operator: write `await proxy.{self._call[0]}(...)`"
        raise TypeError(message)
