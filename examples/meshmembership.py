"""Groups of nodes that monitor each other, with a method that waits for other calls."""

from typing import Any

import concoord
from concoord import readonly, wake
from concoord.exception import BlockingReturn


class Group:
    """A group. Its epoch grows with each change of its members."""

    def __init__(self, minsize: int) -> None:
        """Start without members."""
        self.minsize = minsize
        self.epoch = 0
        self.members: list[Any] = []
        self.votes: dict[Any, set[int]] = {}
        self.waiting: dict[Any, int | None] = {}
        """The parked calls of `wait`, each with its number from `call_when_lost`."""

    def start_epoch(self, members: list[Any]) -> None:
        """Start an epoch with these members. Wake the callers of `wait` if there are `minsize`."""
        self.members, self.votes = members, {}
        self.epoch += 1
        if len(members) >= self.minsize:
            self.wake_all(True)

    def wake_all(self, result: object) -> None:
        """End all calls of `wait`."""
        for command in list(self.waiting):
            self.forget(command)
            wake(command, result)

    def forget(self, command: Any) -> None:
        """Forget a call of `wait`, if it is one of this group."""
        if (number := self.waiting.pop(command, None)) is not None:
            concoord.cancel_later(number)


class MeshMembership:
    """Groups by name."""

    def __init__(self) -> None:
        """Start without groups."""
        self.groups: dict[Any, Group] = {}

    def add_group(self, gname: object, minsize: int) -> None:
        """Add a group that needs `minsize` members."""
        self.groups.setdefault(gname, Group(minsize))

    def remove_group(self, gname: object) -> None:
        """Remove a group; raise KeyError if it does not exist."""
        self.groups.pop(gname).wake_all(KeyError(gname))

    def approve_join(self, gname: object, node: object, epochno: int) -> tuple[bool, int]:
        """Add a member if `epochno` is the current epoch.

        Return whether the node is a member, and the new epoch.
        """
        group = self.groups[gname]
        if node not in group.members and epochno == group.epoch:
            group.start_epoch([*group.members, node])
        return node in group.members, group.epoch

    def notify_failure(
        self, gname: object, epoch: int, failednode: object, _concoord_command: Any
    ) -> tuple[bool, int]:
        """Report a failed member. Return whether it is removed, and the epoch.

        The group removes a member once the number of clients that have reported it is at least half
        the number of members. The replica passes `_concoord_command`, which identifies the call and
        its client.
        """
        group = self.groups[gname]
        if failednode in group.members and epoch == group.epoch:
            votes = group.votes.setdefault(failednode, set())
            votes.add(_concoord_command.client.session)
            if len(votes) * 2 >= len(group.members):
                group.start_epoch([each for each in group.members if each != failednode])
        return failednode not in group.members, group.epoch

    def wait(self, gname: object, _concoord_command: Any) -> bool:
        """Wait until the group has `minsize` members.

        `BlockingReturn(True)` makes the caller wait. After `wake`, its call returns True.
        """
        group = self.groups[gname]
        if len(group.members) < group.minsize:
            group.waiting[_concoord_command] = _forget_when_lost(_concoord_command)
            raise BlockingReturn(True)
        return True

    def __concoord_cancelled__(self, command: Any) -> None:
        """Forget a call of `wait` whose client stopped waiting. The worker calls this method."""
        for group in self.groups.values():
            group.forget(command)

    def __concoord_migrate__(self) -> None:
        """Convert the lists of calls that release 2.0 has stored. An upgrade calls this method."""
        for group in self.groups.values():
            if isinstance(group.waiting, list):
                group.waiting = {each: _forget_when_lost(each) for each in group.waiting}

    @readonly
    def check_member(self, gname: object, node: object) -> bool:
        """Return whether a node is a member."""
        return node in self.groups[gname].members

    @readonly
    def get_group_members(self, gname: object) -> list[Any]:
        """Return the members, the oldest first."""
        return self.groups[gname].members

    @readonly
    def get_group_epoch(self, gname: object) -> int:
        """Return the epoch, 0 at first."""
        return self.groups[gname].epoch

    @readonly
    def get_group_state(self, gname: object) -> tuple[int, int, list[Any]]:
        """Return `minsize`, the epoch and the members."""
        group = self.groups[gname]
        return group.minsize, group.epoch, group.members


def _forget_when_lost(command: Any) -> int | None:
    """Treat a call as cancelled when its session ends. Return a number for `cancel_later`."""
    try:
        return concoord.call_when_lost(command.client.session, "__concoord_cancelled__", command)
    except (AttributeError, RuntimeError):
        # The cluster has the version of release 2.0. It forgets the call when the group wakes it.
        return None
