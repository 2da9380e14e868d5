"""The index of a job queue: a sorted set of texts, as a B+ tree whose pages are objects.

The root is an attribute of the queue, so a small index has no other page. A change touches one page
on each level. Full pages are split, and empty ones are removed.
"""

from __future__ import annotations

import bisect
import itertools

import concoord
from concoord.exception import QuotaError, RefusedError

KEYS_MAX = 256
"""A page with more keys is split. Three levels then hold at least two million entries."""

OVERFULL_FACTOR = 16
"""Above a quota, no page can be created. Pages then grow this much, so that jobs can still end."""


class JobPage:
    """A page of the index of a job queue. Only `Jobs` uses it."""

    def __init__(self) -> None:
        """Create an empty leaf."""
        self.keys: list[str] = []
        """In a leaf, the entries. Otherwise `keys[i]` is the least text of `children[i + 1]`."""
        self.children: list[str] = []
        """The names of the pages below."""

    def __getstate__(self) -> tuple[str, str]:
        """Join the texts. Each call pickles the pages that it changes, and the roots."""
        return "\n".join(self.keys), "\n".join(self.children)

    def __setstate__(self, state: tuple[str, str]) -> None:
        """Split them again."""
        self.keys, self.children = (text.splitlines() for text in state)

    def __concoord_removing__(self) -> None:
        """Refuse the removal: no worker would find the jobs of this page again."""
        if self.keys or self.children:
            message = "a page is part of a queue, and is removed with its last job"
            raise RefusedError(message)

    @concoord.internal
    def fill(self, keys: list[str], children: list[str]) -> None:
        """Replace the contents."""
        self.keys, self.children = keys, children

    @concoord.internal
    def drain(self) -> tuple[list[str], list[str]]:
        """Remove the page, and return its contents."""
        concoord.remove_self()
        return self.keys, self.children

    @concoord.internal
    def add(self, entry: str, spare: str) -> tuple[str, str] | None:
        """Add an entry. After a split, return the least text and the name of the upper half.

        The names of new pages begin with `spare`.
        """
        at = bisect.bisect_right(self.keys, entry)
        if not self.children:
            self.keys.insert(at, entry)
        elif split := _page(self.children[at]).add(entry, spare + "a"):
            self.keys.insert(at, split[0])
            self.children.insert(at + 1, split[1])
        if len(self.keys) <= KEYS_MAX:
            return None
        half = len(self.keys) // 2
        least = self.keys[half]
        try:
            _page(spare).fill(self.keys[half + bool(self.children) :], self.children[half + 1 :])
        except QuotaError:
            if len(self.keys) > OVERFULL_FACTOR * KEYS_MAX:
                raise
            return None
        del self.keys[half:], self.children[half + 1 :]
        return least, spare

    @concoord.internal
    def discard(self, entry: str) -> tuple[bool, bool]:
        """Remove an entry. Return whether it was there, and whether the page is empty now."""
        at = bisect.bisect_right(self.keys, entry)
        if not self.children:
            is_found = at > 0 and self.keys[at - 1] == entry
            if is_found:
                del self.keys[at - 1]
            return is_found, not self.keys
        is_found, is_empty = _page(self.children[at]).discard(entry)
        if is_empty:
            _page(self.children.pop(at)).drain()
            if self.keys:
                del self.keys[max(at - 1, 0)]
        return is_found, not self.children

    @concoord.internal
    @concoord.readonly
    def scan(self, prefix: str, limit: int, start: str = "") -> list[str]:
        """Return the first entries that begin with `prefix`, from `start` on."""
        start = max(start, prefix)
        if not self.children:
            at = bisect.bisect_left(self.keys, start)
            following = self.keys[at : at + limit]
            return list(itertools.takewhile(lambda it: it.startswith(prefix), following))
        found: list[str] = []
        for at in range(bisect.bisect_right(self.keys, start), len(self.children)):
            found += _page(self.children[at]).scan(prefix, limit - len(found), start)
            if len(found) == limit or at == len(self.keys) or not self.keys[at].startswith(prefix):
                break
        return found


def add_at_root(root: JobPage, entry: str, spare: str) -> None:
    """Add an entry to the tree. If the root splits, the tree gets another level."""
    if split := root.add(entry, spare):
        _page(spare + "b").fill(root.keys, root.children)
        root.fill([split[0]], [spare + "b", split[1]])


def discard_at_root(root: JobPage, entry: str) -> bool:
    """Remove an entry from the tree, and return whether it was there. The tree may lose levels."""
    is_found, _ = root.discard(entry)
    while len(root.children) == 1:
        root.fill(*_page(root.children[0]).drain())
    return is_found


def _page(name: str) -> JobPage:
    return concoord.get(JobPage, name)
