"""Groups of nodes that monitor each other, with a method that waits for other calls."""

import math
import time
from datetime import timedelta
from numbers import Number
from typing import Any

import concoord
from concoord import readonly, wake
from concoord.exception import BlockingReturn

OMITTED: Any = object()
"""Proxies do not send this default. So they still work with the stored source of release 2.0."""


class Group:
    """A group. Its epoch grows with each change of its members."""

    def __init__(self, minsize: int) -> None:
        """Start without members."""
        self.minsize = minsize
        self.epoch = 0
        self.members: list[Any] = []
        self.votes: dict[Any, set[int]] = {}
        self.waiting: Any = {}
        """The parked calls of `wait`, each with its number from `call_when_lost`.

        It is a list, as in release 2.0, after a unit test has passed an unhashable command.
        """
        self.deadlines: dict[Any, int] = {}
        """Those with a timeout, each with its number from `call_later`."""
        self.owners: dict[Any, tuple[int, int | None]] = {}
        """The ephemeral members, each with its session and its number from `call_when_lost`."""

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Add the attributes that release 2.0 has not stored."""
        for name, value in {"deadlines": {}, "owners": {}, **state}.items():
            setattr(self, name, value)

    def remove(self, node: object) -> None:
        """Remove a member."""
        self.disown(node)
        self.start_epoch([each for each in self.members if each != node])

    def disown(self, node: object) -> None:
        """Make a member independent of any session."""
        if self.owners and (number := self.owners.pop(node, (0, None))[1]) is not None:
            concoord.cancel_later(number)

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
        if isinstance(self.waiting, list):
            self.waiting = [each for each in self.waiting if each != command]
            return
        if not _is_hashable(command):
            return
        for number in self.waiting.pop(command, None), self.deadlines.pop(command, None):
            if number is not None:
                concoord.cancel_later(number)


class MeshMembership:
    """Groups by name."""

    def __init__(self) -> None:
        """Start without groups."""
        self.groups: dict[Any, Group] = {}

    def add_group(self, gname: object, minsize: int) -> None:
        """Add a group that needs `minsize` members, unless it exists."""
        self.groups.setdefault(gname, Group(minsize))

    def remove_group(self, gname: object) -> None:
        """Remove a group; raise KeyError if it does not exist."""
        group = self.groups.pop(gname)
        group.wake_all(KeyError(gname))
        for node in list(group.owners):
            group.disown(node)

    def approve_join(
        self,
        gname: object,
        node: object,
        epochno: int,
        ephemeral: bool = OMITTED,
        _concoord_command: Any = None,
    ) -> tuple[bool, int]:
        """Add a member if `epochno` is the current epoch.

        Return whether the node is a member, and the new epoch. An ephemeral node leaves when the
        session of the caller ends.
        """
        group = self.groups[gname]
        if node not in group.members and epochno == group.epoch:
            group.start_epoch([*group.members, node])
        if node not in group.members:
            return False, group.epoch
        group.disown(node)
        if ephemeral is not OMITTED and ephemeral and _concoord_command is not None:
            group.owners[node] = _own(_concoord_command.client.session)
        return True, group.epoch

    def leave(self, gname: object, node: object) -> bool:
        """Remove a member; return whether it was one."""
        is_member = self.check_member(gname, node)
        if is_member:
            self.groups[gname].remove(node)
        return is_member

    def notify_failure(
        self, gname: object, epoch: int, failednode: object, _concoord_command: Any = None
    ) -> tuple[bool, int]:
        """Report a failed member. Return whether it is removed, and the epoch.

        The group removes a member once the number of clients that have reported it is at least half
        the number of members. The replica passes `_concoord_command`, which identifies the call and
        its client.
        """
        group = self.groups[gname]
        if failednode in group.members and epoch == group.epoch:
            votes = group.votes.setdefault(failednode, set())
            votes.add(_concoord_command.client.session if _concoord_command else 0)
            if len(votes) * 2 >= len(group.members):
                group.remove(failednode)
        return failednode not in group.members, group.epoch

    def wait(
        self, gname: object, timeout: float | None = OMITTED, _concoord_command: Any = None
    ) -> bool:
        """Wait until the group has `minsize` members. Return False after `timeout` seconds.

        `BlockingReturn(True)` makes the caller wait. After `wake`, its call returns True.
        """
        is_timeout = timeout is OMITTED or isinstance(timeout, (Number, timedelta))
        if isinstance(timeout, tuple) or (_concoord_command is None and not is_timeout):
            # Code for release 2.0 passes its command here.
            timeout, _concoord_command = None, timeout
        seconds = math.inf if timeout is None or timeout is OMITTED else timeout
        group = self.groups[gname]
        while len(group.members) < group.minsize:
            if seconds <= 0:
                return False
            if _concoord_command is not None:
                if seconds != math.inf:
                    timer = concoord.call_later(seconds, "_time_out", _concoord_command)
                    group.deadlines[_concoord_command] = timer
                if isinstance(group.waiting, list) or not _is_hashable(_concoord_command):
                    group.waiting = [*group.waiting, _concoord_command]
                else:
                    group.waiting[_concoord_command] = _forget_when_lost(_concoord_command)
                raise BlockingReturn(True)
            # A local object waits for other threads.
            time.sleep(0.01)  # concoord: ignore
            group, seconds = self.groups[gname], seconds - 0.01
        return True

    def _time_out(self, command: Any) -> None:
        self.__concoord_cancelled__(command)
        wake(command, False)

    def _lost(self, session: int) -> None:
        for group in self.groups.values():
            for node in [node for node, owner in group.owners.items() if owner[0] == session]:
                group.remove(node)

    def __concoord_lost__(self, session: int) -> None:
        """Take the place of `call_when_lost` in a cluster that has the version of release 2.0."""
        for group in self.groups.values():
            for command in [each for each in group.waiting if _session(each) == session]:
                group.forget(command)
        self._lost(session)

    __concoord_lost__.replaced_by = "_watch_sessions"  # type: ignore[attr-defined]

    def _watch_sessions(self) -> None:
        for group in self.groups.values():
            for node, (session, number) in group.owners.items():
                if number is None:
                    group.owners[node] = _own(session)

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
    def get_groups(self) -> list[Any]:
        """Return the names of the groups."""
        return list(self.groups)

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
    session = _session(command)
    return None if session is None else _call_when_lost(session, "__concoord_cancelled__", command)


def _session(command: Any) -> int | None:
    """Return the session of a command. The stand-in of a unit test may have none."""
    return getattr(getattr(command, "client", None), "session", None)


def _is_hashable(command: Any) -> bool:
    try:
        hash(command)
    except TypeError:
        return False
    return True


def _own(session: int) -> tuple[int, int | None]:
    return session, _call_when_lost(session, "_lost", session)


def _call_when_lost(session: int, method: str, argument: object) -> int | None:
    try:
        return concoord.call_when_lost(session, method, argument)
    except (AttributeError, RuntimeError):
        # The cluster has the version of release 2.0. It calls `__concoord_lost__` instead.
        return None
