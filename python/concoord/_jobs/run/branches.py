"""The state of a `job.race` or `job.timeout`, as far as the steps inside need it.

A *branch* is one of the functions that compete in a race. `races.py` runs the branches.
"""

from __future__ import annotations

import contextvars
import dataclasses
import time
from typing import Any, NamedTuple


class Ending(NamedTuple):
    """How a step or a branch has ended: with a value, or with an exception."""

    value: Any = None
    error: BaseException | None = None


class Win(NamedTuple):
    """The key of a branch that has ended, and how it ended.

    Only the first `Win` of a race counts.
    """

    key: str
    ending: Ending


@dataclasses.dataclass(eq=False)
class Race:
    """A set of branches. The first branch that ends decides the outcome."""

    name: str
    catch_up_until: float
    """Until this monotonic time, a branch delays new steps while other branches still replay."""
    branches: list[Branch] = dataclasses.field(default_factory=list)
    wins: list[Win] = dataclasses.field(default_factory=list)
    """The ends of the branches in their order.

    It is a list, since threads may end at the same time.
    """
    is_over: bool = False

    def end(self, win: Win) -> None:
        """Note that a branch has ended. From now on, no branch of this race begins a step."""
        self.wins.append(win)
        self.is_over = True

    @property
    def is_catching_up(self) -> bool:
        """Whether a branch is still replaying, and so might win without any new step."""
        if self.is_over or time.monotonic() > self.catch_up_until:
            return False
        return not all(it.has_caught_up for it in self.branches)


@dataclasses.dataclass(eq=False)
class Branch:
    """One function of a race. It runs in its own thread or asyncio task."""

    race: Race
    prefix: str
    """The prefix for the names of the branch's steps. It makes these names unique in the job."""
    outer: Branch | None
    """The branch that contains this branch's race, if races are nested."""
    has_caught_up: bool = False
    """Whether the branch has finished its replay, and has reached a new step."""

    @property
    def lineage(self) -> list[Branch]:
        """The branch itself, followed by the branches that enclose it."""
        return [self, *self.outer.lineage] if self.outer else [self]

    @property
    def has_lost(self) -> bool:
        """Whether the branch's race, or a race that encloses it, is over."""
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
