"""The sessions of this process with one data folder. Closes those that the program has dropped.

A session is *dropped* if the program has neither closed it nor kept anything that can make a call
with it. Its folder stays open until the program ends, so that timers continue to fire.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._base.no_fork import no_fork
from concoord.exception import ConcoordError

if TYPE_CHECKING:
    from concoord._concoord import Client

_SESSION_WORDS = (b"call_when_lost", b"__concoord_lost__", b"threadingobject")
"""A hosted class needs one of these names to keep anything until a session ends."""

_HARMLESS_CLASSES = tuple(
    f"concoord.object.{it}" for it in ("job", "storedjob", "schedule", "ratelimiter")
)
"""Prefixes of the names of the ready-made classes that every folder hosts.

These classes keep something only for loops and waits, which refer to their session.
"""

_QUERY_SECONDS = 2


class Sessions:
    """Keeps one client of each session, so that no session ends merely because it is dropped."""

    def __init__(self) -> None:
        """Start without sessions."""
        self._in_use: list[Client] = []
        self._dropped: list[Client] = []
        """The dropped sessions that may be closed later."""
        self._lasting: list[Client] = []
        """The dropped sessions that stay open until the program ends."""
        self._has_dropped_any = False

    def add(self, client: Client) -> None:
        """Add the session of a client."""
        with no_fork:
            self._in_use.append(client.without_object())

    def find(self, client: Client) -> Client | None:
        """Return the client that is kept here for the session of `client`, if there is one."""
        return next((it for it in self._in_use if it.shares_session(client)), None)

    def keep_folder_open(self) -> bool:
        """Return whether the program has left any session unclosed."""
        with no_fork:
            self._in_use = [it for it in self._in_use if not _is_closed(it)]
            return bool(self._in_use) or self._has_dropped_any

    def close_dropped(self) -> None:
        """Close the dropped sessions whose end changes no object."""
        unused = self._take_unused()
        # A session that has made no call holds nothing.
        begun = next((it for it in unused if it.health()[2] is not None), None)
        try:
            must_last = begun is not None and _classes_see_session_ends(begun)
        except ConcoordError:
            with no_fork:
                self._dropped += unused
            return
        if must_last:
            self._lasting += unused
            return
        for client in unused:
            client.close()

    def _take_unused(self) -> list[Client]:
        """Remove and return the dropped sessions that hold nothing of built-in objects."""
        with no_fork:
            for client in [it for it in self._in_use if it.is_only_user()]:
                self._in_use.remove(client)
                if not _is_closed(client):
                    self._dropped.append(client)
                    self._has_dropped_any = True
            unused = [it for it in self._dropped if not it.holds_something()]
            self._dropped = [it for it in self._dropped if it not in unused]
            return unused


def _is_closed(client: Client) -> bool:
    return client.health()[0] == "closed"


def _classes_see_session_ends(client: Client) -> bool:
    """Return whether the folder's stored code may keep something until a session ends."""
    classes, sources = client.code_within(_QUERY_SECONDS)
    texts = {file: it for file, it in sources.items() if not file.startswith("concoord/")}
    others = [it for it in classes if not it.startswith(_HARMLESS_CLASSES)]
    modules = {it.rpartition(".")[0].replace(".", "/") for it in others}
    # The source of any other ready-made class, or of an installed package, is not searched.
    if not all(f"{it}.py" in texts or f"{it}/__init__.py" in texts for it in modules):
        return True
    return any(word in text for text in texts.values() for word in _SESSION_WORDS)
