"""Collects the events of hosted objects until their call, timer or hook has ended."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from concoord.exception import TooLargeError

if TYPE_CHECKING:
    from concoord._host.waits import Key

EVENTS_MAX = 10_000
"""How many events one call may emit, with its inner calls."""

BYTES_MAX = 4 << 20
"""How many bytes their values may take together."""


class Emitted(NamedTuple):
    """An event."""

    key: Key
    value: bytes
    place: int
    """How many events its call has emitted before."""
    total: int
    """The bytes of these and of its own value."""


class Outbox(list[Emitted]):
    """The events of calls that have succeeded, then those of the running one.

    It is a list, so that `src/worker/steps.rs` sees without a call that it is empty.
    """

    _published = 0

    def add(self, key: Key, value: bytes) -> None:
        """Add an event of the running call."""
        place = len(self) - self._published
        total = len(value) + (self[-1].total if place else 0)
        if place == EVENTS_MAX:
            message = f"a call may emit at most {EVENTS_MAX:,} events"
            raise TooLargeError(message)
        if total > BYTES_MAX:
            message = f"the events of a call may take at most 4 MiB, not {total:,} bytes"
            raise TooLargeError(message)
        self.append(Emitted(key, value, place, total))

    def end_call(self, has_succeeded: bool, /) -> None:
        """Keep the events of the running call, or drop them."""
        if not has_succeeded:
            del self[self._published :]
        self._published = len(self)

    def take(self, has_succeeded: bool, /) -> list[Emitted]:
        """End the running call. Return all events that are published, and forget them."""
        self.end_call(has_succeeded)
        published, self[:], self._published = self.copy(), [], 0
        return published
