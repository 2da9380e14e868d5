"""Finds out whether a timer or a sweep crashes workers. No client waits for either.

The cluster skips a step at which workers crash. But timers fire before the first step of an entry,
so they may be the cause of its crash. Each such skip is a strike against the first timer that is
due. A skipped `wake` is also one against the sweep.

After a strike against a timer, the next entry fires timers and does not sweep. So only one of the
two collects further strikes.
"""

from __future__ import annotations

import dataclasses

from concoord._host.waits import SKIPS_MAX


@dataclasses.dataclass
class Strikes:
    """The strikes since each kind of work has last succeeded. They are part of the state."""

    timers: int = 0
    sweep: int = 0

    def blame_timer(self) -> bool:
        """Count a strike against the first timer. Return whether it must be dropped."""
        self.timers = (self.timers + 1) % SKIPS_MAX
        if not self.timers:
            self.sweep = 0
        return not self.timers

    def blame_sweep(self) -> bool:
        """Count a strike against the sweep. Return whether its next part must be dropped."""
        self.sweep = (self.sweep + 1) % SKIPS_MAX
        return not self.sweep
