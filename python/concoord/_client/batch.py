"""The batch of one proxy: calls that a thread collects in a `with` block, and sends together."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from concoord._base.block import refuse_in_block
from concoord._client.green import wait_for
from concoord.exception import TransactionError

if TYPE_CHECKING:
    from typing import Self

    from concoord._concoord import Client

_lock = threading.RLock()


class Batched(Protocol):
    """The parts of a proxy that a batch uses."""

    _client: Client
    _call: Any


class Call(NamedTuple):
    """The method and the arguments of a call."""

    method: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class Batch:
    """The calls that a thread makes in a `with` block. They are sent together at its end.

    Afterwards, `results` contains the result or the exception of each call, in the order of the
    calls. If calls raised exceptions, the end of the block raises the first of them. All calls have
    run then.
    """

    def __init__(self, proxy: Batched) -> None:
        """Create a batch for one proxy."""
        self._proxy = proxy
        self._outer: Batch | None = None
        self._calls: list[Call] = []
        self.results: list[Any] = []

    def __enter__(self) -> Self:
        """Collect the calls of this thread from now on."""
        batches = _batching(self._proxy).batches
        self._outer = batches.get(threading.get_ident())
        batches[threading.get_ident()] = self
        return self

    def __exit__(self, kind: object = None, *_: object) -> None:
        """Send the calls, and wait for their results. Drop the calls if the block raised."""
        batching = _batching(self._proxy)
        if self._outer is None:
            # The entry may be gone: closing a proxy with a borrowed session replaces its
            # `Batching`.
            batching.batches.pop(threading.get_ident(), None)
        else:
            batching.batches[threading.get_ident()] = self._outer
        if kind is not None or not self._calls:
            return
        with self._proxy._client.send(self._calls) as sent:  # noqa: SLF001 - private to users, not to this package
            ended = wait_for(sent)
            self.results = [value for _, value in ended]
        first = next((value for is_raised, value in ended if is_raised), None)
        if first is not None:
            raise first

    def add(self, call: Call) -> None:
        """Add a call."""
        refuse_in_block("a batch of one proxy")
        self._calls.append(call)


class Batching:
    """The `_call` of a proxy that has been used in batches."""

    def __init__(self, call: Any) -> None:
        """Forward each call to `call`, unless the calling thread is collecting a batch."""
        self._call = call
        self.batches: dict[int, Batch] = {}

    def __call__(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        """Make the call, or add it to the batch of this thread."""
        batch = self.batches.get(threading.get_ident())
        if batch is None:
            return self._call(method, *args, **kwargs)
        return batch.add(Call(method, args, kwargs))


def refuse_in_batch(proxy: Batched, what: str) -> None:
    """Raise an error while this thread collects the calls of a proxy."""
    call = proxy._call  # noqa: SLF001 - private to users, not to this package
    if isinstance(call, Batching) and threading.get_ident() in call.batches:
        raise TransactionError(f"{what} needs its result at once, and can't be used in a batch")


def _batching(proxy: Batched) -> Batching:
    with _lock:
        if not isinstance(proxy._call, Batching):  # noqa: SLF001 - private to users, not to this package
            proxy._call = Batching(proxy._call)  # noqa: SLF001 - private to users, not to this package
        batching: Batching = proxy._call  # noqa: SLF001 - private to users, not to this package
        return batching
