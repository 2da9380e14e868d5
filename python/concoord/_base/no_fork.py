"""The locks for which a fork waits. While a thread holds one of them, no other thread forks.

`import concoord` loads this module, because its hooks must exist before a fork begins. If a hook is
registered during a fork, Python runs only its second half, which would release a free lock.
"""

from __future__ import annotations

import os
import threading


def _lock_against_forks() -> threading.RLock:
    lock = threading.RLock()
    os.register_at_fork(
        before=lock.acquire, after_in_parent=lock.release, after_in_child=lock.release
    )
    return lock


no_fork = _lock_against_forks()
"""For a thread that opens or closes a file which a forked child must not inherit."""

one_local_step = _lock_against_forks()
"""For a thread that runs a step of `LocalObjects`.

Threads take turns, since the functions of `concoord` know only one driver at a time.
"""
