"""The branches of `job.race` and `job.timeout`, as their steps see them."""

from __future__ import annotations

import contextvars
import dataclasses
import time
from typing import Any, NamedTuple


class Ending(NamedTuple):
    """What a step returns, or what it raises."""

    value: Any = None
    error: BaseException | None = None


class Win(NamedTuple):
    """How the first branch has ended."""

    key: str
    ending: Ending


@dataclasses.dataclass(eq=False)
class Race:
    """Branches of which the first to end counts."""

    name: str
    catch_up_until: float
    """Until this monotonic time, a thread with new work waits for those that still replay."""
    branches: list[Branch] = dataclasses.field(default_factory=list)
    wins: list[Win] = dataclasses.field(default_factory=list)
    """Only the first one counts. Threads may append at the same time."""
    is_over: bool = False

    def end(self, win: Win) -> None:
        """Note the end of a branch. From now on, none begins a step."""
        self.wins.append(win)
        self.is_over = True

    @property
    def is_catching_up(self) -> bool:
        """Whether a branch may still win by what earlier runs have stored."""
        if self.is_over or time.monotonic() > self.catch_up_until:
            return False
        return not all(it.has_caught_up for it in self.branches)


@dataclasses.dataclass(eq=False)
class Branch:
    """A part of a task that runs in a thread or an asyncio task of its own."""

    race: Race
    prefix: str
    """The names of its steps begin with this, so they differ from all outside of the race."""
    outer: Branch | None
    has_caught_up: bool = False

    @property
    def lineage(self) -> list[Branch]:
        """The branch itself, and those that enclose it."""
        return [self, *self.outer.lineage] if self.outer else [self]

    @property
    def has_lost(self) -> bool:
        """Whether its race is over, or one that encloses it."""
        return any(it.race.is_over for it in self.lineage)


current: contextvars.ContextVar[Branch | None] = contextvars.ContextVar("branch", default=None)


def has_lost() -> bool:
    """Return whether the caller belongs to a race that is over."""
    branch = current.get()
    return branch is not None and branch.has_lost


def full_name(name: str) -> str:
    """Return the name under which a step of the caller is stored."""
    branch = current.get()
    return branch.prefix + name if branch else name
