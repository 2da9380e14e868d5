"""Runs the calls of a client's transaction within one step, and undoes all of them if one fails.

The transaction is a savepoint around its calls, like that of an atomic method (`atomic_host.py`).
It saves each object before the first call that may change it, so plain methods are undone, too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._host.atomic_host import AtomicHost
from concoord._interface import CREATE

if TYPE_CHECKING:
    from concoord._host.host import Step
    from concoord._host.waits import Key


class TransactionHost(AtomicHost):
    """The objects of a worker, which a client may call together."""

    def begin_transaction(self, keys: list[Key], /) -> None:
        """Begin a transaction on these objects, after `begin_step`."""
        # Late timers and hooks run first. They must not be undone, or see half a transaction.
        if self._is_ending or self._has_overdue_timers or self._hooked:
            step = self._draws.step
            for key in dict.fromkeys(keys):
                self._do_share_of(key)
            self._draws.step = step
        self._leave()
        self._used.clear()
        self._open_savepoint()
        self._transactions = 1

    def begin_part(self, step: Step, /) -> bool:
        """Begin one of its calls. Return whether it only reads.

        Random numbers continue, so equal calls get different ones.
        """
        self._finish_removals()
        self._leave()
        self._detach_woken()
        *_, method, key = step
        assert key is not None  # noqa: S101 - for type checkers
        if method in self._classes[key[0]].read_only:
            return True
        if method != CREATE or self._peek(key) is None:
            self._resume(key, step)
            self._save(key)
        return False

    def end_transaction(self, is_committed: bool, /) -> None:
        """Keep the effects of all calls, or undo them."""
        self._transactions = 0
        savepoint = self._savepoints.pop()
        if not is_committed:
            self._undo(savepoint)
