"""The built-in objects, which every folder and every cluster has.

Import a class from `concoord.proxy`, and get an object with `db.get(Lock, name)`. Each proxy also
has the methods of a `Proxy`. For unit tests, the module `concoord.object` has the same classes for
objects in the memory of one process, whose calls can't wait.

A class with a namesake in Python's `threading` or `queue` behaves like that namesake, except as its
entry describes. A *caller* is one thread or asyncio task of a program. Waiting callers are served
in the order of their arrival, and one session may have 100,000 waiting calls. When a session ends,
the cluster releases everything that the session holds.

Each successful acquisition gets a fencing token, which a Python program finds in `Holder.token`.
The token is greater than all earlier fencing tokens of the cluster, even after a restore or
`concoord force-solo`. Tokens stay below 2⁵³, so store them in a 64-bit column.

Each replica keeps all built-in objects in memory. An object in its initial state, such as an empty
map, does not count as existing, so you need not remove it. But an object that you have created with
arguments, such as a queue with a `maxsize`, stays.

The method `__concoordinit__` resets an object, and takes it away from its holders. The method takes
the arguments of the constructor, so pass the size of a semaphore or a barrier again. Calls that
wait at a queue go on waiting. At a `Condition` or a `Barrier`, they raise an exception, and
elsewhere they return False.

A whole container may be larger than the limit of one value. A Python proxy then reads `keys()`,
`values()`, `items()` and `members()` in several requests, so the result may lack items that were
added or removed during the read.
"""
# Replicas, clients and type checkers read the methods here. For type checkers, proxies inherit from
# these classes: a `concoord.proxy.Counter` is used like a `concoord.object.Counter`.
# ruff: noqa: PYI029 - replicas read `__str__` and `__repr__` here

from collections.abc import Callable, Iterator
from typing import Any, Generic, Literal, Never, overload

from typing_extensions import TypeVar

from concoord._base.duration import Duration

# The types of items, keys and values, as in `Queue[Job]` and `Map[str, int]`. Only type checkers
# know them: for replicas, such a parameter is an `object`, and such a result is `Any`.
_T = TypeVar("_T", default=Any)
_K = TypeVar("_K", default=Any)
_V = TypeVar("_V", default=Any)
_D = TypeVar("_D")
_M = TypeVar("_M")

# Replicas run a `_call` method through the log, and a `_read` method without it, since that does
# not change the object. The client runs a `_local` method.
def _call(method: _M) -> _M: ...
def _read(method: _M) -> _M: ...
def _local(method: _M) -> _M: ...

# The roles of methods, each on one line above `_call`. Clients and the gateway derive from them
# what a caller holds, and how to undo a cancelled call. `role.rs` in the crate `concoord-protocol`
# explains them.
def _acquires(release: str, *, once: bool = False, shared: bool = False) -> Callable[[_M], _M]: ...
def _releases(
    *, by: Literal["caller", "session", "anyone"], completely: bool = False
) -> Callable[[_M], _M]: ...
def _reacquires(*, release: str, getter: str) -> Callable[[_M], _M]: ...
def _downgrades(*, exclusive: str, shared: str) -> Callable[[_M], _M]: ...
def _takes(*, put_back: str) -> Callable[[_M], _M]: ...
def _leases(*, release: str) -> Callable[[_M], _M]: ...

# The gateway requires a session for these calls, as for all that acquire or lease.
def _needs_session(method: _M) -> _M: ...
def _needs_session_if(parameter: str) -> Callable[[_M], _M]: ...

# A cluster above a quota refuses these calls: all, or those that would create their object. It
# allows `__concoordinit__` with small arguments for an existing object, since that empties it.
def _adds(method: _M) -> _M: ...
def _adds_if_new(method: _M) -> _M: ...

class _Described:
    """An object that describes its state."""

    def __repr__(self) -> str:
        """Return the state as a str."""
    def __str__(self) -> str:
        """Return the state as a str."""

class _Held(_Described):
    """An object that `with` acquires and releases."""

    def __enter__(self) -> int:
        """Acquire."""
    def __exit__(self, *_: object) -> None:
        """Release."""

class Counter:
    """A counter: an int of any size. It starts at 0.

    Each event is the new value. Like Python's `str`, `text()` fails above about 4,300 digits.
    """

    def __init__(self, value: int = 0) -> None: ...
    @_adds_if_new
    @_call
    def __concoordinit__(self, value: int = 0) -> None:
        """Reset the counter to `value`."""
    @_adds_if_new
    @_call
    def increment(self, by: int = 1) -> None:
        """Add `by`."""
    @_adds_if_new
    @_call
    def decrement(self, by: int = 1) -> None:
        """Subtract `by`."""
    @_read
    def getvalue(self) -> int:
        """Return the value."""
    @_read
    def get(self) -> int:
        """Return the value."""
    @_adds_if_new
    @_call
    def set(self, value: int) -> None:
        """Set the value."""
    @_adds_if_new
    @_call
    def increment_and_get(self, by: int = 1) -> int:
        """Add `by` and return the new value."""
    @_adds_if_new
    @_call
    def decrement_and_get(self, by: int = 1) -> int:
        """Subtract `by` and return the new value."""
    @_adds_if_new
    @_call
    def get_and_increment(self, by: int = 1) -> int:
        """Add `by` and return the previous value."""
    @_adds_if_new
    @_call
    def get_and_decrement(self, by: int = 1) -> int:
        """Subtract `by` and return the previous value."""
    @_adds_if_new
    @_call
    def add_and_get(self, delta: int) -> int:
        """Add `delta` and return the new value."""
    @_adds_if_new
    @_call
    def get_and_add(self, delta: int) -> int:
        """Add `delta` and return the previous value."""
    @_adds_if_new
    @_call
    def get_and_set(self, value: int) -> int:
        """Set the value and return the previous one."""
    @_adds_if_new
    @_call
    def compare_and_set(self, expected: int, new: int) -> bool:
        """Set the value to `new` if it is `expected`. Return whether it was."""
    def __str__(self) -> str:
        """Return `The counter value is ` and the value."""

class AtomicLong(Counter):
    """A `Counter` under another name."""

class AtomicReference(Generic[_T]):
    """A value of any type. It starts as None.

    Each event is the new value.
    """

    def __init__(self, value: object = None) -> None: ...
    @_adds
    @_call
    def __concoordinit__(self, value: object = None) -> None:
        """Reset the object to `value`."""
    @_read
    def get(self) -> _T:
        """Return the value."""
    @_adds
    @_call
    def set(self, value: _T) -> None:
        """Set the value."""
    @_adds
    @_call
    def get_and_set(self, value: _T) -> _T:
        """Set the value and return the previous one."""
    @_adds
    @_call
    def compare_and_set(self, expected: _T, new: _T) -> bool:
        """Set the value to `new` if it equals `expected`. Return whether it did.

        The types must match, too: 1 equals neither 1.0 nor True. So must the order of the items in
        a dict.
        """

class _Queue(Generic[_T]):
    """The methods that most queues have."""

    @_takes(put_back="__concoordputback__")
    @_call
    def get(self, block: bool = True, timeout: Duration | None = None) -> _T:
        """Remove the next item and return it. If no item is available, wait for one.

        Raise queue.Empty if there is none after `timeout` seconds, or at once if `block` is False.
        """
    @_takes(put_back="__concoordputback__")
    @_call
    def get_nowait(self) -> _T:
        """Remove the next item and return it. Raise queue.Empty if none is available."""
    @_call
    def __concoordputback__(self, item: _T) -> None:
        """Put back an item that `get` has returned, even if the queue is full."""
    @_call
    def task_done(self) -> None:
        """Report that the work on an item from `get` is complete."""
    @_call
    def join(self) -> None:
        """Wait until `task_done` was called for every item."""
    @_read
    def qsize(self) -> int:
        """Return the number of items."""
    @_read
    def empty(self) -> bool:
        """Return whether the queue is empty."""
    @_read
    def full(self) -> bool:
        """Return whether the queue contains `maxsize` items."""
    def __len__(self) -> int:
        """Return the number of items."""

class Queue(_Queue[_T]):
    """A queue: first in, first out.

    An item is gone once `get` has handed it out, so the item is lost if your program ends just as
    `get` returns. If no item may be lost, use a `LockingQueue` or a job. If a `get` is interrupted
    or times out after the cluster has taken an item for it, that item returns to the front of the
    queue. Several items that return in this way may change their order.

    The events are `("put", size)` and `("get", size)`, with the new size.
    """

    def __init__(self, maxsize: int = 0) -> None: ...
    @_adds_if_new
    @_call
    def __concoordinit__(self, maxsize: int = 0) -> None:
        """Empty the queue and set its size. Waiting calls keep waiting."""
    @_adds
    @_call
    def put(self, item: _T, block: bool = True, timeout: Duration | None = None) -> None:
        """Add an item. If the queue is full, wait for space.

        Raise queue.Full if there is no space after `timeout` seconds, or at once if `block` is
        False.
        """
    @_adds
    @_call
    def put_nowait(self, item: _T) -> None:
        """Add an item. Raise queue.Full if there is no space."""

class PriorityQueue(Queue[_T]):
    """A queue that returns the smallest item first, and equal items in the order of `put`.

    The queue refuses an item that it can't compare. NaN counts as the greatest number, sets have no
    order, and a `Decimal` can be compared only with another `Decimal`.
    """

class DelayQueue(_Queue[_T]):
    """A queue whose items become available after a delay.

    A delay may be up to 10⁹ seconds. The queue has no `maxsize`, and its size includes the items
    that are held back. In all other respects, it behaves like a `Queue`.
    """

    @_call
    def __concoordinit__(self) -> None:
        """Empty the queue. Waiting calls keep waiting."""
    @_adds
    @_call
    def put(self, item: _T, delay: Duration = 0.0) -> None:
        """Add an item that becomes available after `delay` seconds."""
    @_adds
    @_call
    def put_nowait(self, item: _T, delay: Duration = 0.0) -> None:
        """Add an item that becomes available after `delay` seconds."""

class LockingQueue(Generic[_T]):
    """A queue whose items are leased until they are consumed.

    No item is lost when a program dies. `get` only reserves an item for you, and returns it with a
    token. The item stays in the queue until you call `consume` with that token, and returns to its
    place if the lease ends before.

    The events are `("put", 0)` for a new item, `("put", former_token)` for an item that returns,
    `("get", token)` and `("consume", token)`.
    """

    @_call
    def __concoordinit__(self) -> None:
        """Empty the queue. Leases expire. Waiting calls keep waiting."""
    @_adds
    @_call
    def put(self, item: _T) -> None:
        """Add an item."""
    @_adds
    @_call
    def put_all(self, items: list[_T] | tuple[_T, ...]) -> None:
        """Add the items of a list or tuple, in their order."""
    @_leases(release="release")
    @_call
    def get(
        self, block: bool = True, timeout: Duration | None = None, lease: Duration | None = None
    ) -> tuple[int, _T]:
        """Lease the next item. Return the fencing token of the lease and the item.

        If there is no item, wait for one. Raise queue.Empty if there is none after `timeout`
        seconds, or at once if `block` is False. The lease expires after `lease` seconds, if that is
        given, and at the end of the session.
        """
    @_read
    def holds(self, token: int) -> bool:
        """Return whether the lease is still valid."""
    @_call
    def consume(self, token: int) -> bool:
        """Remove the item. Return False if the lease has expired. The item then stays."""
    @_call
    def ack(self, token: int) -> bool:
        """Remove the item, as `consume` does."""
    @_call
    def release(self, token: int) -> bool:
        """Return the item to its place in the queue. Return False if the lease has expired."""
    @_call
    def renew(self, token: int, lease: Duration | None = None) -> bool:
        """Extend the lease to `lease` seconds from now, or to the end of the session.

        Return False if the lease has expired.
        """
    @_read
    def qsize(self) -> int:
        """Return the number of available items."""
    @_read
    def empty(self) -> bool:
        """Return whether no item is available."""
    @_read
    def leases(self) -> int:
        """Return the number of leased items."""
    def __len__(self) -> int:
        """Return the number of items, including leased ones."""

class Map(Generic[_K, _V]):
    """A dict that keeps its keys in the order of their insertion.

    Keys compare as in a `dict`, so 1, 1.0 and True are the same key. Unlike in a `dict`, NaN equals
    itself, and the two moments of a repeated hour are two keys.

    Keys of your own class, such as a frozen dataclass, compare by the name of the class and by the
    fields. After you add a field with a fixed default, a lookup still finds an old key of up to 4
    KiB, if the new field is among the last four fields that have their defaults in that key. After
    any other change of the class, a lookup misses the old keys, and raises `TypeError` or warns. To
    convert the keys, stop all other writers. Then read `items()`, call `clear()`, and store the
    items again with new keys.

    The events are `("put", key, value)` and `("remove", key)`.
    """

    # Replicas read the first of several overloads. Type checkers choose it only if the type of the
    # values is `Any`, so that the result is then `Any` and not `Any | None`.
    def __init__(self, items: dict[Any, Any] | None = None) -> None: ...
    @_adds
    @_call
    def __concoordinit__(self, items: dict[_K, _V] | None = None) -> None:
        """Replace all items by those of `items`."""
    @overload
    @_needs_session_if("ephemeral")
    @_adds
    @_call
    def put(
        self: Map[Any, Never],
        key: _K,
        value: _V,
        ephemeral: bool = False,
        ttl: Duration | None = None,
    ) -> Any:
        """Set the value of a key. Return the previous value, or None.

        The cluster removes the key after `ttl` seconds, if that is given. It removes an ephemeral
        key when the caller's session ends. The next `put` replaces both settings, whereas `replace`
        and `compare_and_set` keep them.
        """
    @overload
    def put(
        self, key: _K, value: _V, ephemeral: bool = False, ttl: Duration | None = None
    ) -> _V | None: ...
    @overload
    @_needs_session_if("ephemeral")
    @_adds
    @_call
    def put_if_absent(
        self: Map[Any, Never],
        key: _K,
        value: _V,
        ephemeral: bool = False,
        ttl: Duration | None = None,
    ) -> Any:
        """Set the value of a key if it is absent, and return None. Otherwise return its value."""
    @overload
    def put_if_absent(
        self, key: _K, value: _V, ephemeral: bool = False, ttl: Duration | None = None
    ) -> _V | None: ...
    @_adds
    @_call
    def replace(self, key: _K, value: _V) -> bool:
        """Set the value of a key if it is present. Return whether it was."""
    @_adds
    @_call
    def compare_and_set(self, key: _K, expected: _V, new: _V) -> bool:
        """Set the value of a key to `new` if it equals `expected`. Return whether it did.

        The types must match, too: 1 equals neither 1.0 nor True. So must the order of the items in
        a dict.
        """
    @overload
    @_call
    def remove(self: Map[Any, Never], key: _K) -> Any:
        """Remove a key. Return its value, or None if it is absent."""
    @overload
    def remove(self, key: _K) -> _V | None: ...
    @overload
    @_call
    def pop(self: Map[Any, Never], key: _K, default: object = ...) -> Any:
        """Remove a key and return its value, or `default` if it is absent.

        Without `default`, raise KeyError if the key is absent.
        """
    @overload
    def pop(self, key: _K) -> _V: ...
    @overload
    def pop(self, key: _K, default: _D) -> _V | _D: ...
    @overload
    @_adds
    @_call
    def setdefault(self: Map[Any, Never], key: _K, default: object = None) -> Any:
        """Return the value of a key. Set it to `default` first if the key is absent."""
    @overload
    def setdefault(self, key: _K, default: _V) -> _V: ...
    @_adds
    @_call
    def update(self, items: dict[_K, _V]) -> None:
        """Set the values of all keys of a dict."""
    @_call
    def clear(self) -> None:
        """Remove all keys."""
    @overload
    @_read
    def get(self: Map[Any, Never], key: _K, default: object = None) -> Any:
        """Return the value of a key, or `default` if it is absent."""
    @overload
    def get(self, key: _K) -> _V | None: ...
    @overload
    def get(self, key: _K, default: _D) -> _V | _D: ...
    @_read
    def keys(self) -> list[_K]:
        """Return the keys."""
    @_read
    def values(self) -> list[_V]:
        """Return the values."""
    @_read
    def items(self) -> list[tuple[_K, _V]]:
        """Return the keys and values as pairs."""
    @_read
    def page(self, after: int = 0, of: str = "items") -> tuple[int | None, list[Any]]:
        """Return the `after` of the next page, and one page of `keys`, `values` or `items`.

        On the last page, `after` is None. Lists that are larger than a reply can only be read in
        pages.
        """
    @_read
    def contains(self, key: _K) -> bool:
        """Return whether a key is present."""
    @_read
    def size(self) -> int:
        """Return the number of keys."""
    def __getitem__(self, key: _K) -> _V:
        """Return the value of a key. Raise KeyError if it is absent."""
    def __iter__(self) -> Iterator[_K]:
        """Iterate over the keys, page by page."""
    def __len__(self) -> int:
        """Return the number of keys."""
    def __contains__(self, key: object) -> bool:
        """Return whether a key is present."""
    def __str__(self) -> str:
        """Return the items, as the str of a dict."""

class Log(Generic[_T]):
    """A list of entries, numbered from 0.

    A number is never used again, even after you have removed entries. The events are
    `("append", number, entry)` and `("trim", first)`.
    """

    @_call
    def __concoordinit__(self) -> None:
        """Remove all entries. The next one has the number 0."""
    @_adds
    @_call
    def write(self, entry: _T) -> int:
        """Replace all entries by `entry`. Return its number."""
    @_adds
    @_call
    def append(self, entry: _T) -> int:
        """Append an entry. Return its number."""
    @_read
    def read(self, start: int = 0, limit: int | None = None) -> list[_T]:
        """Return the entries from the number `start` on, at most `limit` of them.

        Entries that `trim` has removed are skipped.
        """
    @_call
    def trim(self, before: int) -> int:
        """Remove the entries with numbers below `before`. Return how many were removed."""
    @_read
    def first(self) -> int:
        """Return the number of the first remaining entry."""
    @_read
    def next(self) -> int:
        """Return the number of the next entry that will be appended."""
    def __len__(self) -> int:
        """Return the number of entries."""
    def __str__(self) -> str:
        """Return the entries, as the str of a list."""

class Membership(Generic[_T]):
    """A list of members. A member stays until it is removed, or until its session ends.

    If a member was added or has joined several times, the latest call decides how long it stays.
    The events are `("join", member)` and `("leave", member)`.
    """

    @_call
    def __concoordinit__(self) -> None:
        """Remove all members."""
    @_adds
    @_call
    def add(self, member: _T) -> bool:
        """Add a member until it is removed. Return whether it is new."""
    @_needs_session
    @_adds
    @_call
    def join(self, member: _T) -> bool:
        """Add a member until the caller's session ends. Return whether it is new.

        An existing member now belongs to the caller's session.
        """
    @_call
    def remove(self, member: _T) -> None:
        """Remove a member. Raise KeyError if it does not exist."""
    @_call
    def leave(self, member: _T) -> bool:
        """Remove a member. Return whether it existed."""
    @_read
    def members(self) -> list[_T]:
        """Return the members, the oldest first."""
    @_read
    def page(self, after: int = 0) -> tuple[int | None, list[_T]]:
        """Return the `after` of the next page, and one page of the members.

        On the last page, `after` is None. Lists that are larger than a reply can only be read in
        pages.
        """
    @_read
    def get_size(self) -> int:
        """Return the number of members."""
    def __len__(self) -> int:
        """Return the number of members."""
    def __contains__(self, member: object) -> bool:
        """Return whether a member exists."""
    def __str__(self) -> str:
        """Return the members, as the str of a list."""

class _Lock(_Held):
    """The methods that all locks have."""

    @_call
    def __concoordinit__(self) -> None:
        """Release the lock. Waiting calls return False."""
    @_read
    def locked(self) -> bool:
        """Return whether a caller holds the lock."""

class _ReentrantLock(_Lock):
    """The methods of a lock that its holder may acquire again."""

    @_acquires("release")
    @_call
    def acquire(self, blocking: bool = True, timeout: Duration = -1) -> bool:
        """Acquire the lock, waiting for at most `timeout` seconds, or without limit if it is -1.

        The holder may acquire it again. Return whether the lock was acquired.
        """
    @_releases(by="caller")
    @_call
    def release(self) -> None:
        """Release the lock once. Raise RuntimeError if the caller does not hold it.

        After the last release, the caller that has waited longest gets the lock.
        """

class Lock(_Lock):
    """A lock. The cluster releases it when the session of its holder ends.

    Any thread of the program that holds the lock may release it. Another program may not.
    """

    @_acquires("release")
    @_call
    def acquire(self, blocking: bool = True, timeout: Duration = -1) -> bool:
        """Acquire the lock, waiting for at most `timeout` seconds, or without limit if it is -1.

        Return whether the lock was acquired. The proxy's `token` is then the fencing token.
        """
    @_needs_session
    @_releases(by="session")
    @_call
    def release(self) -> None:
        """Release the lock. The caller that has waited longest gets it.

        Raise RuntimeError if no thread of this session holds it.
        """

class RLock(_ReentrantLock):
    """A reentrant lock. The cluster releases it when the session of its holder ends.

    A holder that acquires the lock again keeps its fencing token.
    """

    # Declared again, because the `release` of a `Condition` needs no session.
    @_needs_session
    @_releases(by="caller")
    @_call
    def release(self) -> None:
        """Release the lock once. Raise RuntimeError if the caller does not hold it.

        After the last release, the caller that has waited longest gets the lock.
        """

class ReadWriteLock(_Lock):
    """A lock that many callers hold to read, or one holds to write. It is fair to both.

    While a writer is waiting, new readers wait behind that writer. A caller that already holds the
    lock acquires it again at once, except that `acquire_write` raises RuntimeError for a reader.
    """

    @_acquires("release_read", shared=True)
    @_call
    def acquire_read(self, blocking: bool = True, timeout: Duration = -1) -> bool:
        """Acquire the lock to read. Return whether it was acquired.

        Wait for at most `timeout` seconds, or without limit if it is -1.
        """
    @_acquires("release_write")
    @_call
    def acquire_write(self, blocking: bool = True, timeout: Duration = -1) -> bool:
        """Acquire the lock to write. Return whether it was acquired.

        Wait for at most `timeout` seconds, or without limit if it is -1.
        """
    @_releases(by="caller")
    @_call
    def release_read(self) -> None:
        """Release the lock once. Raise RuntimeError if the caller does not hold it to read."""
    @_releases(by="caller")
    @_call
    def release_write(self) -> None:
        """Release the lock once. Raise RuntimeError if the caller does not hold it to write."""
    @_downgrades(exclusive="release_write", shared="release_read")
    @_call
    def downgrade(self) -> int:
        """Exchange the lock to write for the lock to read, held once, without releasing it.

        Return the new fencing token. Raise RuntimeError if the caller does not hold the lock to
        write.
        """
    @_read
    def readers(self) -> int:
        """Return the number of callers that hold the lock to read."""

class Semaphore(_Held):
    """A semaphore. The cluster releases the permits of a session when it ends.

    Each acquired permit has its own fencing token. Any caller may call `release`, even in another
    program. But release a permit in the thread or asyncio task that has acquired it, or you may
    free the permit of another holder. `release` frees the first of these permits that exists: the
    permit whose token guards the call, the caller's latest permit, the latest permit of the
    caller's session, and the oldest permit of any holder.

    A reset takes all permits from their holders, whose `release` then frees nothing and raises
    `LockLost`. If another caller releases in a former holder's place, the semaphore frees one
    permit too many, and warns. Removing a semaphore forgets all its holders.

    `count` is another name for `value`.
    """

    def __init__(self, value: int = 1, count: int | None = None) -> None: ...
    @_call
    def __concoordinit__(self, value: int = 1, count: int | None = None) -> None:
        """Reset the semaphore to `value` permits. Waiting calls return False.

        `count` is another name for `value`.
        """
    @_acquires("release")
    @_call
    def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> bool:
        """Acquire a permit, waiting for at most `timeout` seconds.

        Return whether a permit was acquired.
        """
    @_releases(by="anyone")
    @_call
    def release(self, n: int = 1) -> None:
        """Release `n` permits, or create new ones if fewer are acquired."""
    @_read
    def getvalue(self) -> int:
        """Return the number of free permits."""

class BoundedSemaphore(Semaphore):
    """A semaphore that raises ValueError if more permits are released than were acquired."""

    @_releases(by="anyone")
    @_call
    def release(self, n: int = 1) -> None:
        """Release `n` permits. Raise ValueError if fewer are acquired."""

class Event(_Described):
    """A flag that callers can wait for. It starts cleared.

    `set` wakes all waiting calls, even if `clear` follows at once. The events that readers get are
    `("set",)` and `("clear",)`.
    """

    @_call
    def __concoordinit__(self) -> None:
        """Clear the event. Waiting calls return False."""
    @_call
    def set(self) -> None:
        """Set the event. All waiting calls return True."""
    @_call
    def clear(self) -> None:
        """Clear the event. Later calls of `wait` wait again."""
    @_read
    def is_set(self) -> bool:
        """Return whether the event is set."""
    @_call
    def wait(self, timeout: Duration | None = None) -> bool:
        """Wait until the event is set, for at most `timeout` seconds. Return whether it is set."""

class Condition(_ReentrantLock):
    """A condition variable with its own reentrant lock.

    Unlike in Python, a `wait` that is interrupted leaves the caller without the lock. If a notified
    caller dies before it has the lock again, the condition notifies the next waiting caller.
    """

    def __init__(self, lock: None = None) -> None: ...
    @_call
    def __concoordinit__(self, lock: None = None) -> None:
        """Reset the condition.

        Calls that wait for the lock return False. Calls that wait to be notified raise
        RuntimeError. `lock` must be None, because a condition always has its own lock.
        """
    @_releases(by="caller", completely=True)
    @_call
    def release_all(self) -> None:
        """Release the lock completely, however many times the caller has acquired it."""
    @_reacquires(release="release_all", getter="gettoken")
    @_call
    def wait(self, timeout: Duration | None = None) -> bool:
        """Release the lock, wait to be notified, and acquire the lock again.

        Wait for at most `timeout` seconds. Return whether the call was notified. The lock then has
        a new fencing token. Raise RuntimeError if the caller does not hold the lock.
        """
    @_local
    def wait_for(self, predicate: Callable[[], Any], timeout: Duration | None = None) -> Any:
        """Wait until `predicate()` is true, for at most `timeout` seconds. Return its last result.

        The predicate runs in this process. The caller must hold the lock, as for `wait`, and holds
        it whenever the predicate runs.
        """
    @_call
    def notify(self, n: int = 1) -> None:
        """Wake the `n` calls that have waited longest. The caller must hold the lock."""
    @_call
    def notify_all(self) -> None:
        """Wake all waiting calls. The caller must hold the lock."""
    @_call
    def notifyAll(self) -> None:  # noqa: N802 - Python's old name
        """Do the same as `notify_all`."""
    @_read
    def gettoken(self) -> int | None:
        """Return the fencing token of the lock's holder, or None."""

class Barrier(_Described):
    """A barrier that `parties` callers pass together. It can be used repeatedly.

    The barrier breaks if a waiting caller times out, stops waiting, or loses its session. `action`
    must be None: let the caller whose `wait` returns 0 do that work. `count` is another name for
    `parties`. On a proxy for asyncio, `parties`, `n_waiting` and `broken` are methods.
    """

    def __init__(
        self,
        parties: int = 1,
        action: None = None,
        timeout: Duration | None = None,
        count: int | None = None,
    ) -> None: ...
    @_call
    def __concoordinit__(
        self,
        parties: int = 1,
        action: None = None,
        timeout: Duration | None = None,
        count: int | None = None,
    ) -> None:
        """Set the number of callers, as `parties` or `count`, and the default `timeout` of `wait`.

        Waiting calls raise BrokenBarrierError. `action` must be None: the caller whose `wait`
        returns 0 can do the work instead.
        """
    @_call
    def wait(self, timeout: Duration | None = None) -> int:
        """Wait until `parties` callers have arrived. Return an index in the order of arrival.

        Raise BrokenBarrierError if the barrier is broken or reset. The barrier breaks if a caller
        waits for longer than `timeout` seconds.
        """
    @_call
    def reset(self) -> None:
        """Reset the barrier. Waiting calls raise BrokenBarrierError."""
    @_call
    def abort(self) -> None:
        """Break the barrier. Waiting and later calls raise BrokenBarrierError."""
    @property
    def parties(self) -> int:
        """The number of callers that pass together."""
    @property
    def n_waiting(self) -> int:
        """The number of waiting callers."""
    @property
    def broken(self) -> bool:
        """Whether the barrier is broken."""

class DoubleBarrier(_Described):
    """A barrier that `parties` callers enter together and leave together, repeatedly.

    Once enough callers have entered, a latecomer enters without waiting, unless the others have
    begun to leave. A caller that times out or loses its session counts as having left. `count` is
    another name for `parties`.
    """

    def __init__(self, parties: int = 1, count: int | None = None) -> None: ...
    @_call
    def __concoordinit__(self, parties: int = 1, count: int | None = None) -> None:
        """Reset the barrier, for `parties` callers. Waiting calls return False.

        `count` is another name for `parties`.
        """
    @_call
    def enter(self, timeout: Duration | None = None) -> bool:
        """Wait until `parties` callers can enter, for at most `timeout` seconds.

        Return whether the caller has entered. Raise RuntimeError if it had entered before.
        """
    @_call
    def leave(self, timeout: Duration | None = None) -> bool:
        """Leave, and wait until all callers have left, for at most `timeout` seconds.

        Return whether all have left. Raise RuntimeError if the caller has not entered.
        """
    @_read
    def parties(self) -> int:
        """Return the number of callers that enter together."""
    @_read
    def n_within(self) -> int:
        """Return the number of callers that have entered."""
    @_read
    def n_waiting(self) -> int:
        """Return the number of callers that wait to enter."""

class CountDownLatch(_Described):
    """A counter that callers can wait for to reach zero.

    The events are `("count", count)`.
    """

    def __init__(self, count: int = 0) -> None: ...
    @_call
    def __concoordinit__(self, count: int = 0) -> None:
        """Set `count`. Waiting calls return False."""
    @_call
    def try_set(self, count: int) -> bool:
        """Set the count if it is zero. Return whether it was."""
    @_call
    def count_down(self, n: int = 1) -> int:
        """Subtract `n`, but not below zero. Return the count."""
    @_call
    def wait(self, timeout: Duration | None = None) -> bool:
        """Wait until the count is zero, for at most `timeout` seconds.

        Return whether the count is zero.
        """
    @_read
    def getcount(self) -> int:
        """Return the count."""

class Election(_Held):
    """An election. Candidates lead one at a time, in the order in which they campaigned.

    The winner leads until it resigns or its session ends. The events are `("lead", value, epoch)`
    for a new leader or a new value, and `("resign", epoch)`.
    """

    @_call
    def __concoordinit__(self) -> None:
        """Remove the leader. Waiting calls return False."""
    @_acquires("resign", once=True)
    @_call
    def campaign(self, value: object = None, timeout: Duration | None = None) -> bool:
        """Wait to become the leader, for at most `timeout` seconds.

        Return whether the caller leads. `value` describes the caller, for `leader` and
        `candidates`. If the caller leads already, this replaces its value.
        """
    @_call
    def proclaim(self, value: object) -> None:
        """Replace the value of the leader.

        Raise RuntimeError if the caller's session does not lead.
        """
    @_releases(by="session")
    @_call
    def resign(self) -> None:
        """Stop leading. The next candidate becomes the leader.

        Raise RuntimeError if the caller's session does not lead.
        """
    @_read
    def leader(self) -> Any:
        """Return the value of the leader, or None."""
    @_read
    def epoch(self) -> int | None:
        """Return the epoch of the leader, which is its fencing token, or None."""
    @_read
    def candidates(self) -> list[Any]:
        """Return the values of the waiting candidates, in order."""

class Keyspace:
    """Keys with revisions and leases. etcd's clients use the object with the name `etcd`.

    Keys and values are bytes; a str is taken as UTF-8. An entry is the tuple `(key, value,
    create_revision, mod_revision, version, lease)`. `key` selects one key, with `end` those before
    that, and with `prefix` all that start with it. A call with `within` refuses a lease that has a
    key outside of these prefixes.

    The events are `("put", key, value, revision)` and `("delete", key, revision)`.
    """

    @_call
    def __concoordinit__(self) -> None:
        """Delete all keys and leases. The revision does not go back."""
    @_read
    def get(self, key: bytes | str, revision: int = 0) -> bytes | None:
        """Return the value of a key, now or at a past revision. Return None if it is absent."""
    @_adds
    @_call
    def put(
        self,
        key: bytes | str,
        value: bytes | str = b"",
        lease: int = 0,
        previous: bool = False,
        keep_value: bool = False,
        keep_lease: bool = False,
        within: list[bytes | str] | None = None,
    ) -> dict[str, Any]:
        """Set a key. Return the new `revision`, and with `previous` the old entry in `entries`."""
    @_call
    def delete(
        self, key: bytes | str, end: bytes | str = b"", prefix: bool = False, previous: bool = False
    ) -> dict[str, Any]:
        """Delete keys. Return their `count`, the `revision`, and with `previous` the `entries`."""
    @_read
    def range(
        self,
        key: bytes | str,
        end: bytes | str = b"",
        prefix: bool = False,
        revision: int = 0,
        limit: int = 0,
        keys_only: bool = False,
        count_only: bool = False,
        sort_by: str = "key",
        descending: bool = False,
        min_create_revision: int = 0,
        max_create_revision: int = 0,
        min_mod_revision: int = 0,
        max_mod_revision: int = 0,
        rest: object = None,
    ) -> dict[str, Any]:
        """Return the `entries` of keys, whether there are `more`, their `count` and the `revision`.

        A result above 512 KiB has a `rest`. Pass it with the same arguments to get the next part.
        That also continues the `entries` of a write.
        """
    @_adds
    @_call
    def txn(
        self,
        compare: list[Any] | None = None,
        success: list[Any] | None = None,
        failure: list[Any] | None = None,
    ) -> dict[str, Any]:
        """Run the requests of `success` if all comparisons hold, and else those of `failure`.

        A comparison is like `("a", "version", "==", 0)`, and a request like `("put", {"key": "a",
        "value": "1"})`. Return whether it has `succeeded`, the `results` and the `revision`.
        """
    @_call
    def deleting_txn(
        self,
        compare: list[Any] | None = None,
        success: list[Any] | None = None,
        failure: list[Any] | None = None,
    ) -> dict[str, Any]:
        """Run a `txn` without puts. A cluster above its quota allows that."""
    @_read
    def reading_txn(
        self,
        compare: list[Any] | None = None,
        success: list[Any] | None = None,
        failure: list[Any] | None = None,
    ) -> dict[str, Any]:
        """Run a `txn` that only reads. It needs no log entry."""
    @_read
    def changes(
        self,
        start: int,
        key: bytes | str,
        end: bytes | str = b"",
        prefix: bool = False,
        previous: bool = False,
        until: int | None = None,
        position: int = 0,
    ) -> dict[str, Any]:
        """Return the `changes` of keys from the revision `start` on, complete up to `revision`.

        Each is an entry, and with `previous` the one before it, or else None. A deletion has the
        version 0. A long result has a `position`: pass it with the `start` after `revision` to get
        the next part.
        """
    @_adds
    @_call
    def grant(self, ttl: int, lease: int = 0) -> dict[str, Any]:
        """Create a lease for `ttl` seconds, at least 2. Return its id as `lease`, and its `ttl`.

        The ids are numbered in order, and a client of etcd's API that guesses an id can read the
        lease's time, or revoke the lease while it has no keys. To prevent that, pass a random id as
        `lease`.
        """
    @_call
    def renew(self, lease: int, within: list[bytes | str] | None = None) -> dict[str, Any]:
        """Start the time of a lease again. Return its `ttl`, which is 0 if it has ended."""
    @_call
    def revoke(self, lease: int, within: list[bytes | str] | None = None) -> int:
        """End a lease, and delete its keys. Return the revision."""
    @_call
    def lease(self, lease: int) -> dict[str, Any] | None:
        """Return the `ttl` and the `remaining` seconds of a lease, or None if it has ended."""
    @_read
    def lease_keys(
        self, lease: int, after: bytes | str = b"", within: list[bytes | str] | None = None
    ) -> list[bytes]:
        """Return up to 512 KiB of the keys of a lease that follow the key `after`."""
    @_read
    def leases(self, after: int | None = None) -> dict[int, int]:
        """Return the id and the `ttl` of up to 20,000 leases that follow the id `after`."""
    @_call
    def compact(self, revision: int) -> int:
        """Delete the versions that ended up to a revision. Return the present revision."""
    @_call
    def limit_history(self, size: int | None) -> None:
        """Set how many bytes old versions may take. `None` restores the default."""
    @_call
    def fit_history(self, size: int) -> None:
        """Set the limit of old versions, unless `limit_history` has set it. For `--etcd`."""
    @_call
    def advance(self, revision: int) -> int:
        """Continue with a new revision of at least this one, and compact up to it. Return it."""
    @_adds
    @_call
    def load(self, entries: list[Any]) -> int:
        """Add entries of another store, with revisions before that of `advance`. Return how many.

        It omits those whose lease is absent. Watchers see none of them.
        """
    @_call
    def configure(self, name: str, value: str | None = None) -> None:
        """Set or delete one of the settings that the replicas with `--etcd` share."""
    @_read
    def info(self) -> dict[str, Any]:
        """Return the `revision`, the `compacted` one, the sizes, and the `settings`."""
    def __len__(self) -> int:
        """Return the number of keys."""
