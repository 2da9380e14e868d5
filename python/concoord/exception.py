"""The exceptions of ConCoord.

All errors derive from `ConcoordError`, and from the matching built-in exception if there is one.
An error that leaves changes of its call in place is also a `PartlyRunError`.

If a method raises an exception on the replicas, the caller gets an exception of the same class if
the class is built-in or imported here. Otherwise it gets a `RemoteError` that is also derived from
the nearest built-in class. So `except ValueError` catches an exception whose class is derived from
`ValueError`.
"""

from __future__ import annotations

import builtins
import functools
from typing import Any

__all__ = [
    "AccessDeniedError",
    "BlockingReturn",
    "BootstrapError",
    "BrokenReferenceError",
    "CallCancelledError",
    "CallTimeoutError",
    "ClosedError",
    "CompactedError",
    "ConcoordError",
    "ConcoordWarning",
    "ConflictError",
    "DuplicateError",
    "EventsLostError",
    "FatalJobError",
    "FenceError",
    "FolderError",
    "HistoryLostError",
    "JobCancelledError",
    "JobFailedError",
    "JobInterrupted",
    "KeyspaceError",
    "LimitError",
    "LockLost",
    "NoHistoryError",
    "NoSuchJobError",
    "NoSuchMethodError",
    "NoSuchObjectError",
    "NonDeterministicError",
    "ObjectCrashedError",
    "ObjectRemovedError",
    "OverloadedError",
    "PartlyRunError",
    "QuotaError",
    "RateLimitedError",
    "RefusedError",
    "RemoteError",
    "ResultTooLargeError",
    "SessionExpiredError",
    "TooLargeError",
    "TransactionError",
    "UnblockingReturn",
    "UnreachableError",
    "WatchLostError",
]


class ConcoordError(Exception):
    """The base class of all errors between a proxy and its object."""


class ConcoordWarning(UserWarning):
    """A call has run, but probably not as intended, for example with a key of the wrong type."""


class PartlyRunError(Exception):
    """The method has begun, and what it has changed stays. Don't simply repeat the call.

    This is a second base class of the error, which keeps its own class and message. It overrides
    what that class promises, so catch it first. Only an atomic method or a transaction is undone.
    """


class BootstrapError(ConcoordError, ValueError):
    """The bootstrap contains no addresses. Write it as `"host:port, host:port"`."""


class FolderError(ConcoordError):
    """`concoord.open` can't use the folder, or can't install the classes in it."""


class UnreachableError(ConcoordError, ConnectionError):
    """No replica could be reached. The call was not executed."""


class CallTimeoutError(ConcoordError, TimeoutError):
    """No reply arrived in time. The call may or may not have taken effect."""


class OverloadedError(CallTimeoutError):
    """The cluster had no time for the call within its timeout. It has not run, and never will."""


class SessionExpiredError(ConcoordError, ConnectionError):
    """The cluster expired the session, because it did not hear from the client for too long.

    The call that raises this may or may not have taken effect. The next call opens a new session.
    """


class RefusedError(ConcoordError):
    """The call or request was refused. It has no effect, unless this is a `PartlyRunError`.

    For example, the object may have another class.
    """


class AccessDeniedError(RefusedError):
    """The client has no valid key or token, or its token does not allow the call.

    The message names the identity that was used, and the command that creates a suitable token.
    """


class NoSuchMethodError(RefusedError, AttributeError):
    """The object has no public method of that name."""


class FenceError(RefusedError):
    """The fencing token that guards the call is no longer valid. The call was not executed.

    This protects the data of the current holder from delayed calls of an earlier one.
    """


class QuotaError(RefusedError):
    """The cluster holds more than a quota allows, and the call may add data. It was not executed.

    The same call works again when data was deleted, or when `concoord quota` has raised the quota.
    """


class ConflictError(ConcoordError):
    """An edit, or a `compare_and_set` in a transaction, has not found the expected value.

    The edit or the transaction has no effect. Read the value again, and repeat it.
    """


class TransactionError(ConcoordError, RuntimeError):
    """A call can't be part of the transaction or batch, or its result was used too early."""


class LockLost(ConcoordError):  # noqa: N818 - an event rather than an error
    """The caller no longer holds the lock. Another caller may hold it already.

    `reason` is one of:

    - `"session ended"`: the cluster expired the session, or the client closed it.
    - `"released"`: another client released or reinitialized the object.
    - `"given up"`: the caller cancelled a call that would have acquired the lock again, such as
      `wait` of a condition.
    - `"release unanswered"`: the release got no reply in time. The cluster still applies it.
    - `"forked"`: the parent process holds it.
    """

    def __init__(self, message: str = "", reason: str = "") -> None:
        """Create the exception with a message and a reason."""
        super().__init__(message)
        self.reason = reason

    @property
    def is_own(self) -> bool:
        """Whether the caller itself caused the loss."""
        return self.reason in ("given up", "release unanswered", "forked")


class LimitError(ConcoordError, ValueError):
    """The object exists, and was created with another limit."""


class RateLimitedError(ConcoordError):
    """A `RateLimiter` did not grant the request within its timeout.

    `retry_after` is the number of seconds after which it would, unless other requests come first.
    """

    def __init__(self, message: str = "", retry_after: float = 0) -> None:
        """Create the exception with a message and the time to wait."""
        super().__init__(message)
        self.retry_after = retry_after


class NoSuchJobError(ConcoordError, LookupError):
    """The queue has no job with that id. A finished job may have been deleted."""


class JobFailedError(ConcoordError):
    """The job is dead, so it has no result. The message contains its last error."""


class JobCancelledError(ConcoordError):
    """The job was cancelled, so it has no result."""


class FatalJobError(ConcoordError):
    """Another attempt would not help. If a task raises this, its job is dead at once."""


class JobInterrupted(BaseException):
    """Ends a task whose job sleeps or waits, or is no longer held by this worker. Let it pass."""


class CallCancelledError(RefusedError):
    """The call was cancelled. It was not executed, or it no longer waits."""


class NoHistoryError(RefusedError):
    """The replica keeps no history: it runs with `--history 0`, or the cluster has release 2.0."""


class HistoryLostError(ConcoordError, LookupError):
    """The replica lacks records that a loop over the history should get. The loop can continue."""


class WatchLostError(ConcoordError, LookupError):
    """The watch missed changes. Read the object and watch it again."""


class EventsLostError(ConcoordError, LookupError):
    """The cluster no longer has all events after the reader's position, or never had that position.

    Start a reader without a position, and then read the object again.
    """


class KeyspaceError(ConcoordError, ValueError):
    """A `Keyspace` has refused a call, and has not changed."""


class CompactedError(KeyspaceError):
    """A `Keyspace` no longer has the revision. Read the present keys, and continue from there."""


class ObjectCrashedError(RefusedError):
    """The call was skipped: it crashed Python or never ended, or its method is blocked.

    A method that calls a blocked one gets this error, too. So does each call of an object that
    can't be loaded.
    """


class DuplicateError(ConcoordError, ValueError):
    """Another object has the same key in a unique index. The call was undone."""

    index = ""
    """The name of the index, such as `by_email`."""


class BrokenReferenceError(ConcoordError, ValueError):
    """The call would leave an object that refers to a missing one. It was undone."""

    index = ""
    """The name of the index with that reference, such as `by_author`. It is empty if the name of a
    new object is still taken by a cascade."""


class NoSuchObjectError(ConcoordError, LookupError):
    """The object does not exist, and its class needs `concoord.create`."""


class ObjectRemovedError(ConcoordError, LookupError):
    """The object was removed while the call waited for it."""


class TooLargeError(RefusedError, ValueError):
    """The arguments of the call are too large, or a transaction exceeds a limit."""


class ResultTooLargeError(ConcoordError, ValueError, PartlyRunError):
    """The result is too large for a reply. The call was executed."""


class ClosedError(ConcoordError, ValueError):
    """The proxy is closed."""


class NonDeterministicError(ConcoordError, RuntimeError):
    """A method of a replicated object tried something that has another result on each replica.

    Examples are writing a file, opening a socket, and starting a process or a thread.
    """


class BlockingReturn(Exception):  # noqa: N818 - the name of the first ConCoord
    """Raised by a method of a replicated object to make its caller wait.

    The call waits until another call wakes it with `concoord.wake` or `UnblockingReturn`. It then
    returns `returnvalue`, unless the other call passes another value.
    """

    def __init__(self, returnvalue: Any = None) -> None:
        """Create the exception with the later result of the call."""
        super().__init__(returnvalue)
        self.returnvalue = returnvalue


class UnblockingReturn(Exception):  # noqa: N818 - as above
    """Raised by a method of a replicated object to return and to wake other calls.

    The keys of `unblockeddict` are the commands of the calls to wake. If the value is `True`, the
    call returns the value of its `BlockingReturn`. If it is an exception, the call raises it. The
    call returns any other value. Commands that no longer wait are ignored.
    """

    def __init__(
        self, returnvalue: Any = None, unblockeddict: dict[Any, Any] | None = None
    ) -> None:
        """Create the exception with the result of the call and the calls to wake."""
        super().__init__(returnvalue, unblockeddict)
        self.returnvalue = returnvalue
        self.unblockeddict = dict(unblockeddict or {})


class RemoteError(ConcoordError):
    """An exception whose class this program has not imported.

    It has the `args` and the attributes of the original, and is derived from the same built-in
    classes. `str()` returns the name of the original class and the message.
    """

    module: str
    """The module of the original class."""
    name: str
    """The name of the original class."""
    traceback: str
    """The traceback on the replica, as text."""

    def __init__(self, *args: object) -> None:
        """Create an error without the name of an original class."""
        super().__init__(*args)
        self.module = ""
        self.name = ""
        self.traceback = ""

    @staticmethod
    def _of(
        module: str,
        name: str,
        args: tuple[Any, ...],
        traceback: str,
        bases: tuple[str, ...] = (),
        attributes: dict[str, Any] | None = None,
    ) -> RemoteError:
        """Create an error that is also derived from the named built-in classes."""
        try:
            error = _remote_class(bases)(*args)
        except TypeError:  # a class takes other arguments, or can't be combined
            error = RemoteError(*args)
        vars(error).update(attributes or {})
        error.module, error.name, error.traceback = module, name, traceback
        return error

    def _parts(self) -> tuple[str, str, tuple[Any, ...], list[str], list[tuple[str, Any]]]:
        """Return module, name, arguments, built-in bases, and attributes."""
        bases = [base.__name__ for base in type(self).__bases__ if base.__module__ == "builtins"]
        excluded = {"module", "name", "traceback"}
        attributes = [(name, value) for name, value in vars(self).items() if name not in excluded]
        return self.module, self.name, self.args, bases, attributes

    def __str__(self) -> str:
        """Return the name of the original class and the message."""
        message = super().__str__()
        name = f"{self.module}.{self.name}".strip(".")
        return f"{name}: {message}" if name and message else name or message

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the error with the name of the original class."""
        module, name, args, bases, attributes = self._parts()
        return RemoteError._of, (module, name, args, self.traceback, tuple(bases), dict(attributes))


@functools.lru_cache(maxsize=64)
def _remote_class(bases: tuple[str, ...]) -> type[RemoteError]:
    """Create a subclass of `RemoteError` that is also derived from the named built-in classes."""
    named = [vars(builtins).get(name) for name in bases[:4]]
    known = tuple(each for each in named if isinstance(each, type) and issubclass(each, Exception))
    if not known:
        return RemoteError
    return type("RemoteError", (RemoteError, *known), {"__module__": __name__})


class FailedCall(Exception):  # noqa: N818 - callers get the exception inside
    """How replicas report a failed transaction: the position of a call, and its exception."""


class RemoteTraceback(Exception):  # noqa: N818 - only the cause of an error
    """The traceback on the replica. It is the `__cause__` of the exception that is raised here."""

    def __str__(self) -> str:
        """Return the text, separated from the local traceback."""
        return f'\n"""\n{self.args[0] if self.args else ""}"""'
