"""The driver for OpenStack's Tooz, with URLs such as `concoord://10.0.0.1:14000,10.0.0.2:14000`.

Options follow a `?`:

- `timeout`: how long a call may take (`30s`)
- `connect_timeout`: how long `start` waits for the cluster (`5s`)
- `key`: the file with the token
- `dns`: the DNS server to ask if the URL contains a domain name instead of addresses
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

from tooz import coordination, locking, utils
from tooz.coordination import Characteristics, CoordinatorResult

from concoord._base.duration import Duration, optional_seconds, to_seconds
from concoord._client.lock_proxy import native
from concoord._concoord import Client
from concoord.exception import (
    CallTimeoutError,
    ConcoordError,
    FenceError,
    LockLost,
    SessionExpiredError,
    UnreachableError,
)
from concoord.proxy.election import Election
from concoord.proxy.map import Map
from concoord.proxy.readwritelock import ReadWriteLock

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Self

__all__ = ["ConcoordDriver", "ConcoordLock"]

P = ParamSpec("P")
R = TypeVar("R")

_CALLERS = itertools.count(1)
"""Caller numbers. Each acquire has its own, because locks of Tooz are not reentrant."""

NOT_HELD = (FenceError, LockLost, SessionExpiredError, RuntimeError)
"""The exceptions of a release if the lock is no longer held."""

GROUPS = "tooz.groups"
NOT_STARTED = "the coordinator is not started"


class ConcoordLock(locking.Lock):
    """A lock that one holder acquires exclusively, or many share.

    The cluster releases it when the coordinator stops or dies.
    """

    def __init__(self, lock: Client, name: bytes) -> None:
        """Store the client for the lock, and its name."""
        super().__init__(name)
        self._lock = lock
        self._client: list[Client] = []
        """One client for each acquisition, the latest last.

        `__exit__` is native (`exit_last` in native_method.rs). It removes the last client of
        this list, releases through it, and calls `_failed` if that raises. `_client` and `_failed`
        are part of this interface.
        """
        self._latest = threading.local()
        """For each thread: the client of its latest acquisition."""

    def acquire(
        self,
        blocking: bool | Duration = True,
        shared: bool = False,
        timeout: Duration | None = None,
    ) -> bool:
        """Acquire the lock within `timeout`. A duration as `blocking` is also a timeout."""
        client = self._latest.client = self._lock.called_by(next(_CALLERS))
        try:
            return self._acquire(client, blocking, shared, timeout)
        except BaseException:
            self._abandon(client)
            raise

    def __enter__(
        self,
        blocking: bool | Duration = True,
        shared: bool = False,
        timeout: Duration | None = None,
    ) -> Self:
        """Acquire the lock, or raise `LockAcquireFailed`."""
        self._latest.client = None
        try:
            if self.acquire(blocking, shared, timeout):
                return self
        except BaseException:
            # A signal handler may raise an exception just after `acquire` has returned.
            if self._latest.client is not None:
                self._abandon(self._latest.client)
            raise
        message = f"Acquiring lock {self.name!r} failed"
        raise coordination.LockAcquireFailed(message)

    @native
    def __exit__(self, *_: object) -> None:
        """Release the lock if it is still held."""
        raise NotImplementedError  # never runs: `exit_last` in native_method.rs replaces it

    def _failed(self, error: Exception) -> None:
        """Raise the error of `__exit__`, unless it says that the lock was no longer held."""
        with _failures():
            if not isinstance(error, NOT_HELD):
                raise error

    def _acquire(
        self, client: Client, blocking: bool | Duration, shared: bool, timeout: Duration | None
    ) -> bool:
        if blocking is not True and blocking is not False:
            blocking, timeout = True, optional_seconds("blocking", blocking)
        with _failures():
            if not _acquire(client, "read" if shared else "write", blocking, timeout):
                return False
        self._client.append(client)
        return True

    def _abandon(self, client: Client) -> None:
        """Release what an interrupted call acquired, if it did."""
        if client in self._client:
            self._client.remove(client)
        with contextlib.suppress(*NOT_HELD):
            client.token()
            client.release()

    def release(self) -> bool:
        """Release the latest acquisition. Return whether the lock was still held."""
        return bool(self._client) and _release(self._client.pop())

    def break_(self) -> bool:
        """Release the lock for all holders. Return whether there were any."""
        with _failures():
            is_held = bool(self._lock.call("locked")) or self._lock.call("readers") > 0
            if is_held:
                self._lock.call("__concoordinit__")
        return is_held

    def is_still_owner(self) -> bool:
        """Ask the cluster whether the latest acquisition is still valid."""
        return bool(self._client) and _holds(self._client[-1])

    @property
    def acquired(self) -> bool:
        """Whether this object has acquired the lock and not released it."""
        return bool(self._client)

    @property
    def token(self) -> int:
        """The fencing token of the latest acquisition. It grows with each acquisition."""
        if not self._client:
            message = "the lock is not acquired"
            raise RuntimeError(message)
        return self._client[-1].token()


def _in_executor(
    method: Callable[Concatenate[ConcoordDriver, bytes, P], R],
) -> Callable[Concatenate[ConcoordDriver, bytes, P], CoordinatorResult[R]]:
    """Make a method of the driver return at once. Its first argument is the id of a group."""

    @functools.wraps(method)
    def submit(
        self: ConcoordDriver, group_id: bytes, *args: P.args, **kwargs: P.kwargs
    ) -> CoordinatorResult[R]:
        group = utils.to_binary(group_id)
        return self._submit(lambda: method(self, group, *args, **kwargs))

    return submit  # type: ignore[return-value] # callers may also pass `group_id` by name


class ConcoordDriver(coordination.CoordinationDriverCachedRunWatchers):
    """A coordinator whose groups, locks and elections are objects on ConCoord's replicas.

    They belong to the session of the coordinator, which stays alive in the background. So no
    heartbeat is needed.
    """

    CHARACTERISTICS = (
        Characteristics.NON_TIMEOUT_BASED,
        Characteristics.DISTRIBUTED_ACROSS_THREADS,
        Characteristics.DISTRIBUTED_ACROSS_PROCESSES,
        Characteristics.DISTRIBUTED_ACROSS_HOSTS,
        Characteristics.LINEARIZABLE,
        Characteristics.SEQUENTIAL,
        Characteristics.CAUSAL,
        Characteristics.SERIALIZABLE,
        Characteristics.SAME_VIEW_UNDER_PARTITIONS,
        Characteristics.SAME_VIEW_ACROSS_CLIENTS,
    )

    def __init__(self, member_id: bytes, parsed_url: Any, options: dict[str, Any]) -> None:
        """Store the options. `start` connects to the cluster."""
        super().__init__(utils.to_binary(member_id), parsed_url, options)
        settings = utils.collapse(options)
        self._bootstrap = parsed_url.netloc
        if given := [f"{name}={settings[name]}" for name in ("dns", "key") if name in settings]:
            self._bootstrap += "?" + "&".join(option.replace("&", "&&") for option in given)
        self._timeout = to_seconds("timeout", settings.get("timeout", 30))
        self._connect_timeout = to_seconds("connect_timeout", settings.get("connect_timeout", 5))
        self._client: Client | None = None
        # Not Tooz's own executor, which takes a second to stop.
        self._executor: ThreadPoolExecutor | None = None
        self._process = 0
        self._caller = next(_CALLERS)
        self._epochs: dict[bytes, int] = {}

    def _start(self) -> None:
        super()._start()
        with _failures(unreachable=CallTimeoutError):
            # Use a separate session, since later calls may take longer than this one.
            first = Client(self._bootstrap, self._connect_timeout, Map, GROUPS)
            try:
                first.call("size")
            finally:
                first.close()
            self._client = Client(self._bootstrap, self._timeout, Map, GROUPS)
        self._start_executor()

    def _start_executor(self) -> ThreadPoolExecutor:
        self._executor, self._process = ThreadPoolExecutor(1, "concoord-tooz"), os.getpid()
        return self._executor

    def _stop(self) -> None:
        self._epochs.clear()
        client, self._client = self._client, None
        if client is not None:
            with contextlib.suppress(ConcoordError):
                client.close()
        executor, self._executor = self._executor, None
        if executor is not None:
            executor.shutdown()
        super()._stop()

    @_in_executor
    def create_group(self, group_id: bytes) -> None:
        """Create a group. Raise `GroupAlreadyExist` if it exists."""
        if self._groups.call("put_if_absent", group_id, True) is not None:
            raise coordination.GroupAlreadyExist(group_id)

    @_in_executor
    def delete_group(self, group_id: bytes) -> None:
        """Delete a group without members."""
        with self._group_lock(group_id, "write") as guard:
            if self._members_of(group_id):
                raise coordination.GroupNotEmpty(group_id)
            guard(self._groups).call("remove", group_id)

    def get_groups(self) -> CoordinatorResult[list[bytes]]:
        """Return the ids of all groups."""
        return self._submit(lambda: list(self._groups.call("keys")))

    @_in_executor
    def join_group(
        self, group_id: bytes, capabilities: coordination.Capabilities | None = None
    ) -> None:
        """Join a group until `leave_group` is called or the session ends."""
        # Many members may join at the same time, but none while the group is deleted.
        with self._group_lock(group_id, "read") as guard:
            self._check_group(group_id)
            members = guard(self._object(Map, "members", group_id))
            encoded = utils.dumps(capabilities)
            if members.call("put_if_absent", self._member_id, encoded, True) is not None:
                raise coordination.MemberAlreadyExist(group_id, self._member_id)
        self._joined_groups.add(group_id)

    @_in_executor
    def leave_group(self, group_id: bytes) -> None:
        """Leave a group."""
        members = self._object(Map, "members", group_id)
        if members.call("remove", self._member_id) is None:
            raise coordination.MemberNotJoined(group_id, self._member_id)
        self._joined_groups.discard(group_id)

    @_in_executor
    def get_members(self, group_id: bytes) -> set[bytes]:
        """Return the ids of the members of a group."""
        return set(self._members_of(group_id))

    @_in_executor
    def get_members_with_capabilities(
        self, group_id: bytes
    ) -> dict[bytes, coordination.Capabilities | None]:
        """Return the members of a group, each with its capabilities."""
        return self._members_of(group_id)

    @_in_executor
    def get_member_capabilities(
        self, group_id: bytes, member_id: bytes
    ) -> coordination.Capabilities | None:
        """Return the capabilities of a member."""
        return self._capabilities(group_id, member_id)

    @_in_executor
    def get_member_info(self, group_id: bytes, member_id: bytes) -> dict[str, Any]:
        """Return a dict with the capabilities of a member."""
        return {"capabilities": self._capabilities(group_id, member_id)}

    @_in_executor
    def update_capabilities(self, group_id: bytes, capabilities: coordination.Capabilities) -> None:
        """Replace the capabilities of this member."""
        members = self._object(Map, "members", group_id)
        if not members.call("replace", self._member_id, utils.dumps(capabilities)):
            raise coordination.MemberNotJoined(group_id, self._member_id)

    def get_leader(self, group_id: bytes) -> CoordinatorResult[bytes]:
        """Return the id of the leader of a group, or `None`."""
        return self._submit(lambda: self._election(utils.to_binary(group_id)).call("leader"))

    def get_lock(self, name: bytes) -> ConcoordLock:
        """Return the lock of that name. All coordinators share it."""
        return ConcoordLock(self._object(ReadWriteLock, "lock", utils.to_binary(name)), name)

    def unwatch_elected_as_leader(self, group_id: bytes, callback: Any) -> None:
        """Remove a callback. Leave the election if it was the last one."""
        super().unwatch_elected_as_leader(group_id, callback)
        if group_id not in self._hooks_elected_leader:
            self.stand_down_group_leader(group_id)

    def stand_down_group_leader(self, group_id: bytes) -> bool:
        """Resign. Return whether this coordinator led. The next `run_watchers` campaigns again."""
        if self._epochs.pop(group_id, None) is None:
            return False
        with _failures():
            try:
                self._election(utils.to_binary(group_id)).call("resign")
            except NOT_HELD:
                return False
            return True

    def run_watchers(self, timeout: float | None = None) -> list[Any]:
        """Call the callbacks of group changes, and campaign in the watched elections."""
        return super().run_watchers(timeout) + self._campaign_in_all()

    def run_elect_coordinator(self) -> None:
        """Campaign in the watched elections, and call the callbacks of those that it wins."""
        self._campaign_in_all()

    def _campaign_in_all(self) -> list[Any]:
        groups = list(self._hooks_elected_leader)
        return [result for group_id in groups for result in self._campaign(group_id)]

    def _campaign(self, group_id: bytes) -> list[Any]:
        with _failures():
            election = self._election(utils.to_binary(group_id))
            if election.lost:
                # The next call raises `LockLost` once.
                with contextlib.suppress(LockLost):
                    election.call("epoch")
            if not election.call("campaign", self._member_id, 0):
                self._epochs.pop(group_id, None)
                return []
            epoch = election.token()
        # The same epoch means that this coordinator has led since the last check.
        if self._epochs.get(group_id) == epoch:
            return []
        self._epochs[group_id] = epoch
        event = coordination.LeaderElected(group_id, self._member_id)
        return self._hooks_elected_leader[group_id].run(event)

    def _members_of(self, group: bytes) -> dict[bytes, coordination.Capabilities | None]:
        self._check_group(group)
        items = self._object(Map, "members", group).call("items")
        return {member: _capabilities_of(encoded) for member, encoded in items}

    def _capabilities(self, group: bytes, member_id: bytes) -> coordination.Capabilities | None:
        member = utils.to_binary(member_id)
        encoded = self._object(Map, "members", group).call("get", member)
        if encoded is None:
            raise coordination.MemberNotJoined(group, member)
        return _capabilities_of(encoded)

    def _check_group(self, group: bytes) -> None:
        if not self._groups.call("contains", group):
            raise coordination.GroupNotCreated(group)

    @contextlib.contextmanager
    def _group_lock(self, group: bytes, mode: str) -> Iterator[Callable[[Client], Client]]:
        """Hold the lock of a group. Yield a function that guards the calls of a client by it.

        If the lock is lost, the cluster refuses the guarded calls, however late they arrive.
        """
        lock = self._object(ReadWriteLock, "gate", group).called_by(next(_CALLERS))
        with _failures():
            if not _acquire(lock, mode, True, None):
                message = f"the lock of group {group!r} was broken"
                raise coordination.ToozError(message)
            token = lock.token()
        try:
            yield lambda client: client.guarded(lock, token)
        finally:
            _release(lock)

    def _election(self, group: bytes) -> Client:
        return self._object(Election, "election", group)

    @property
    def _groups(self) -> Client:
        if self._client is None:
            raise coordination.ToozError(NOT_STARTED)
        return self._client.called_by(self._caller)

    def _object(self, proxy: type, kind: str, name: bytes) -> Client:
        # Ids are bytes, and names of objects are strings. Latin-1 maps each byte to one character.
        return self._groups.object(proxy, f"tooz.{kind}.{name.decode('latin-1')}")

    def _submit(self, function: Callable[[], R]) -> CoordinatorResult[R]:
        if self._executor is None:
            raise coordination.ToozError(NOT_STARTED)
        # A forked process lacks the thread of its parent's executor.
        executor = self._executor if self._process == os.getpid() else self._start_executor()
        return CoordinatorResult(executor.submit(function), _failures)


def _acquire(client: Client, mode: str, blocking: bool, timeout: Duration | None) -> bool:
    seconds = timeout if blocking and timeout is not None else -1
    return bool(client.call(f"acquire_{mode}", blocking, seconds))


def _release(client: Client) -> bool:
    with _failures():
        try:
            client.release()
        except NOT_HELD:
            return False
        return True


def _holds(client: Client) -> bool:
    with _failures():
        try:
            client.guarded(client, client.token()).call("locked")
        except NOT_HELD:
            return False
        return True


def _capabilities_of(encoded: bytes) -> coordination.Capabilities | None:
    capabilities: coordination.Capabilities | None = utils.loads(encoded)
    return capabilities


@contextlib.contextmanager
def _failures(unreachable: type[ConcoordError] = UnreachableError) -> Iterator[None]:
    """Convert ConCoord's exceptions to Tooz's exceptions."""
    try:
        yield
    except (UnreachableError, unreachable) as error:
        utils.raise_with_cause(coordination.ToozConnectionError, str(error), cause=error)
    except CallTimeoutError as error:
        utils.raise_with_cause(coordination.OperationTimedOut, str(error), cause=error)
    except ConcoordError as error:
        utils.raise_with_cause(coordination.ToozError, str(error), cause=error)
