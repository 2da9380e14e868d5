"""Finds the steps that follow a failed one as further items of its *batch*.

They begin only after it has ended, as a reaction would. But they are the same code for other
items: in later turns of a `for` loop, or in siblings that have queued behind it.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from typing import TYPE_CHECKING

from concoord._jobs import sites

if TYPE_CHECKING:
    from concoord._jobs.ledger import Asker, Ledger, Try


def note_peers(failure: Try, earlier: list[Try]) -> None:
    """Note the threads and asyncio tasks that exist when a step fails."""
    if earlier and failure.asker.runner in earlier[-1].peers:
        # Listing them for each failure of a large batch would take quadratic time.
        failure.peers = earlier[-1].peers
        return
    peers: set[object] = set(threading.enumerate())
    with contextlib.suppress(RuntimeError):  # this thread has no event loop
        peers.update(asyncio.all_tasks())
    failure.peers = frozenset(peers)


def after(failure: Try, ledger: Ledger) -> dict[Try, Try]:
    """Return these steps. Each has the step with which its item has waited for the failed one."""
    tries = ledger.tries[:]
    own = [it for it in tries if it.asker == failure.asker]
    return {it: it for it in _later_turns(failure, own)} | _queued_siblings(failure, tries)


def _later_turns(failure: Try, own: list[Try]) -> list[Try]:
    loop = sites.loop_around(failure.site)
    inside = [it for it in own if loop and loop.has(it.site)]
    if not inside:
        return []
    first_failure = next(it for it in inside if it.error)
    usual = {it.site for it in inside if it.asked <= first_failure.asked} | {failure.site}
    found = []
    has_turned = False
    for step in inside[inside.index(failure) + 1 :]:
        has_turned = has_turned or step.site == failure.site
        if has_turned or step.site in usual:
            found.append(step)
    return found


def _queued_siblings(failure: Try, tries: list[Try]) -> dict[Try, Try]:
    first: dict[Asker, Try] = {}
    for step in tries:
        first.setdefault(step.asker, step)
    site = first.pop(failure.asker).site
    queued = {
        asker: step
        for asker, step in first.items()
        if step.site == site and step.asked > failure.ended and _has_begun_with(asker, failure)
    }
    return {it: queued[it.asker] for it in tries if it.asker in queued}


def _has_begun_with(asker: Asker, failure: Try) -> bool:
    """Return whether work was started together with the failed work, and not because of it."""
    if asker.strand is failure.asker.strand:
        return asker.runner in failure.peers
    # A pool may run its first function before the task has submitted the last.
    return asker.strand.is_pooled and asker.strand.site == failure.asker.strand.site
