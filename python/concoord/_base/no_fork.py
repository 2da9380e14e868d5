"""A lock that keeps other threads from forking.

`import concoord` loads this module, because its hooks must exist before a fork begins. If a hook is
registered during a fork, Python runs only its second half, which would release a free lock.
"""

import os
import threading

no_fork = threading.RLock()
"""While a thread holds this lock, a fork of another thread waits."""

os.register_at_fork(
    before=no_fork.acquire, after_in_parent=no_fork.release, after_in_child=no_fork.release
)
