"""The module `concoord.exception` has the exceptions of ConCoord.

Each error derives from `ConcoordError`, and from the matching built-in exception if there is one.
The class of an error tells you whether the failed call had an effect. One rule comes first: an
error that is also a `PartlyRunError` may have left changes, whatever its other class says.

If your own method raises an exception, the caller gets an exception of the same class, provided
that the class is built in or the caller has imported it. Otherwise the caller gets a `RemoteError`
that also derives from the nearest built-in class. So `except ValueError` catches each exception
whose class derives from `ValueError`.

Most examples cause their exception. Some errors need a failure or a special setup of the cluster.
The example of such an error shows a handler around a call that succeeds.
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
    """The base class of all errors between a proxy and its object.

    >>> from concoord.exception import ConcoordError
    >>> try:
    ...     db.get(Order, 99).cents
    ... except ConcoordError as error:
    ...     print("the call has failed with", type(error).__name__)
    the call has failed with NoSuchObjectError

    Effect: The subclass tells whether the call has run.

    Remedy: Catch a subclass where you can handle its cause. Catch this class to report any failure
    of ConCoord, for example as the status 503 of a web service.
    """


class ConcoordWarning(UserWarning):
    """A call has run, but probably not as you intended.

    >>> import warnings
    >>> from concoord.exception import ConcoordWarning
    >>> class Till:
    ...     def __concoord_removing__(self):
    ...         raise KeyError("a bug")
    >>> till = LocalObjects(Till).get(Till)
    >>> _ = concoord.create(till)
    >>> with warnings.catch_warnings():
    ...     warnings.simplefilter("error", ConcoordWarning)
    ...     concoord.remove(till, force=True)  # the hook has not done its work
    Traceback (most recent call last):
    concoord.exception.ConcoordWarning: ...

    Effect: The call has run.

    Remedy: Correct what the message names. To find such calls in tests, turn the warning into an
    exception with `warnings.simplefilter("error", ConcoordWarning)`. The option `-W error` alone
    does not do that. For a call with asyncio or in a batch, the exception goes to
    `sys.unraisablehook`. Warnings from timers appear only in the replicas' logs.
    """


class PartlyRunError(Exception):
    """A second base class of an error that has occurred after the method had begun.

    >>> import itertools
    >>> from concoord.exception import PartlyRunError
    >>> class Printer:  # not atomic
    ...     def blank_pages(self):
    ...         self.was_used = True
    ...         return itertools.repeat(" " * 100_000)  # too large for a reply
    >>> printer = LocalObjects(Printer).get(Printer)
    >>> try:
    ...     printer.blank_pages()
    ... except PartlyRunError:
    ...     print("the call has failed, but was_used is", printer.was_used)
    the call has failed, but was_used is True

    The error keeps its own class and its message. For example, a method that is not atomic has met
    the error halfway, or the result of a method can't be sent.

    Effect: What the method has changed stays, whatever the other class of the error promises.

    Remedy: Catch this class before the other classes, and read the object before you repeat the
    call. Use `concoord.atomic`, so that an exception in a method undoes the method.
    """


class BootstrapError(ConcoordError, ValueError):
    """The text that should have the addresses of replicas contains no valid address.

    >>> concoord.open("data/shop")
    Traceback (most recent call last):
    concoord.exception.BootstrapError: ...

    Effect: Nothing was sent.

    Remedy: Write addresses as `"host:port,host:port"`. Begin the path of a folder with `.`, `/` or
    `~`.
    """


class FolderError(ConcoordError):
    """`concoord.open` can't use the folder, or can't install your classes in it.

    >>> concoord.open("./shop.py", shop)  # a file instead of a folder
    Traceback (most recent call last):
    concoord.exception.FolderError: ...

    Calls raise this error, too, if their folder was deleted or replaced while it was open.

    Effect: A refused upgrade leaves the folder unchanged.

    Remedy: Follow the message, which names the reason and the next step.
    """


class UnreachableError(ConcoordError, ConnectionError):
    """No replica could be reached.

    >>> from concoord.testing import Cluster
    >>> with Cluster(1, shop) as cluster:
    ...     cluster.replicas[0].kill()
    ...     with concoord.open(cluster.address, timeout=0.5) as db:
    ...         db.get(Account, "alice").deposit(50)
    Traceback (most recent call last):
    concoord.exception.UnreachableError: ...

    Effect: The call has not run.

    Remedy: Repeat the call later. If the error persists, check the addresses, and run
    `concoord status`.
    """


class CallTimeoutError(ConcoordError, TimeoutError):
    """No reply arrived within the timeout of the session.

    >>> from concoord.exception import CallTimeoutError
    >>> order = db.get(Order, 4)
    >>> try:
    ...     created = concoord.create(order, "eve", cents=700)
    ... except CallTimeoutError:
    ...     created = concoord.create(order, "eve", cents=700)  # safe to repeat
    >>> order.cents
    700

    Effect: Unknown. The call may have run or not.

    Remedy: Repeat the call if it is safe to repeat. A repeated call is a new call, so both calls
    may take effect. Otherwise read the object or its history to learn the outcome, but a call that
    you don't find there may still be under way.
    """


class OverloadedError(CallTimeoutError):
    """The cluster could not run this call within its timeout, for other calls or for a restore.

    >>> import time
    >>> from concoord.exception import OverloadedError
    >>> alice = db.get(Account, "alice")
    >>> try:
    ...     alice.deposit(50)
    ... except OverloadedError:
    ...     time.sleep(5)
    ...     alice.deposit(50)  # the first deposit has not run
    50

    Effect: The call has not run, and never will.

    Remedy: Repeat the call after a pause. `concoord top` shows which methods take the time.
    """


class SessionExpiredError(ConcoordError, ConnectionError):
    """The cluster has ended the session, because it did not hear from the program for too long.

    >>> from concoord.exception import SessionExpiredError
    >>> alice = db.get(Account, "alice")
    >>> try:
    ...     alice.deposit(50)
    ... except SessionExpiredError:
    ...     print("the deposit may have run, and the balance is", alice.balance)
    50

    Effect: Unknown. The call may have run or not. The locks of the session are released.

    Remedy: Treat the call as after a `CallTimeoutError`, and acquire your locks again. The next
    call opens a new session by itself.
    """


class RefusedError(ConcoordError):
    """The cluster has refused the call, for example because the object has another class.

    >>> from concoord.exception import RefusedError
    >>> from concoord.proxy import Map
    >>> try:
    ...     db.get(Map, "videos").put("intro", bytes(20_000_000))
    ... except RefusedError as error:
    ...     print("refused with", type(error).__name__)
    refused with TooLargeError

    Effect: None, unless the error is also a `PartlyRunError`.

    Remedy: Correct what the message names. The subclasses stand for the usual reasons.
    """


class AccessDeniedError(RefusedError):
    """The program has no valid key or token, or its token does not allow the call.

    >>> from concoord.exception import AccessDeniedError
    >>> try:
    ...     db.get(Account, "alice").deposit(50)
    ... except AccessDeniedError:
    ...     print("the token of this program does not allow deposits")
    50

    Effect: The call has not run.

    Remedy: Give the program a token with the missing right. The message names the identity that the
    program has used, and the command that creates a suitable token.
    """


class NoSuchMethodError(RefusedError, AttributeError):
    """The object has no public method of that name.

    >>> class Account:  # a newer version of the class, which the cluster does not have yet
    ...     __module__ = "shop"
    ...
    ...     def freeze(self):
    ...         self.is_frozen = True
    >>> with concoord.proxy_for(Account)("127.0.0.1:14000", name="alice") as alice:
    ...     alice.freeze()
    Traceback (most recent call last):
    concoord.exception.NoSuchMethodError: ...

    A replica reports this error. A proxy that can tell by itself that the method is missing raises
    a plain `AttributeError`, and sends no call. That is the case for a misspelled name with
    `Session.get`, `concoord.connect` or `LocalObjects`. Catch `AttributeError` to handle both.

    Effect: The call has not run.

    Remedy: Check the name. If you have just added the method, install the new code with
    `concoord upgrade`. Clients can't call a method with `concoord.internal`.
    """


class FenceError(RefusedError):
    """A call through `concoord.guarded_by` came after its lock was released or lost.

    >>> from concoord.proxy import Lock
    >>> lock = db.get(Lock, "payroll")
    >>> with lock:
    ...     alice = concoord.guarded_by(db.get(Account, "alice"), lock)
    >>> alice.deposit(50)  # the lock is already released
    Traceback (most recent call last):
    concoord.exception.FenceError: ...

    The refusal protects the data of the present holder from the delayed calls of an earlier holder.

    Effect: The call has not run.

    Remedy: Stop the work that the lock has protected. To continue, acquire the lock again, create a
    new guarded proxy, and read the data again.
    """


class QuotaError(RefusedError):
    """The cluster holds more data than a quota allows, and the call might add data.

    >>> from concoord.exception import QuotaError
    >>> try:
    ...     db.get(Account, "alice").deposit(50)
    ... except QuotaError:
    ...     print("the cluster is full, so the deposit has not run")
    50

    Effect: The call has not run.

    Remedy: Remove data, or raise the quota with `concoord quota`. Then repeat the call.
    """


class ConflictError(ConcoordError):
    """An edit, or a `compare_and_set` in a transaction, has not found the expected value.

    >>> concoord.edit(db.get(Order, 1), {"cents": 0}, expect={"cents": 999})
    Traceback (most recent call last):
    concoord.exception.ConflictError: ...

    Effect: None. The whole edit or transaction was undone.

    Remedy: Read the value again, and repeat the edit or the transaction with that value.
    """


class TransactionError(ConcoordError, RuntimeError):
    """A call can't be part of a transaction or a batch, or its result was used too early.

    >>> with db.transaction():
    ...     if db.get(Account, "alice").deposit(50) > 100:
    ...         print("rich")
    Traceback (most recent call last):
    concoord.exception.TransactionError: ...

    Effect: If the error ends the block of a transaction, none of its calls runs. In a batch, the
    calls that were already sent stay in effect.

    Remedy: Move the call out of the block, and read results from `results` after the block. If one
    call depends on the result of another, make both calls in an atomic method.
    """


class LockLost(ConcoordError):  # noqa: N818 - an event rather than an error
    """The caller no longer holds its lock. Another caller may hold the lock already.

    >>> from concoord.exception import LockLost
    >>> from concoord.proxy import Lock
    >>> lock = db.get(Lock, "backup")
    >>> try:
    ...     with lock, concoord.open("./data", shop) as other:
    ...         _ = concoord.remove(other.get(Lock, "backup"))
    ... except LockLost as error:
    ...     print(error.reason, error.is_own)
    released False

    The attribute `reason` is one of these strings:

    - `"session ended"`: the cluster has expired the session, or the program has closed it.
    - `"released"`: another client has released or reinitialized the lock.
    - `"given up"`: the caller has cancelled a call that would have acquired the lock again, such as
      `wait` of a condition.
    - `"release unanswered"`: the release got no reply in time. The cluster still applies it.
    - `"forked"`: the parent process holds the lock.

    Effect: The work that the caller has done since the loss was not protected by the lock.

    Remedy: Stop that work, and acquire the lock again. Protect writes with `concoord.guarded_by`,
    so that they are refused after a loss.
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
    """A `Semaphore` or a similar object exists, and was created with another limit.

    >>> from concoord.proxy import Semaphore
    >>> printers = db.get(Semaphore, "printers", value=2)
    >>> db.get(Semaphore, "printers", value=3)
    Traceback (most recent call last):
    concoord.exception.LimitError: ...

    Effect: None. The object keeps its limit.

    Remedy: Pass the same limit in all programs, or omit the limit to use the object as it is.
    """


class RateLimitedError(ConcoordError):
    """A `RateLimiter` can't grant the request within its timeout.

    >>> from concoord.proxy import RateLimiter
    >>> exports = db.get(RateLimiter, "exports", rate=1, per="1d")
    >>> granted = exports.acquire("ada")
    >>> exports.acquire("ada", timeout=0)
    Traceback (most recent call last):
    concoord.exception.RateLimitedError: ...

    The attribute `retry_after` has the seconds after which the limiter would grant the request,
    unless other requests come first.

    Effect: The request has used no units.

    Remedy: Try again after `retry_after`, or pass a longer `timeout`.
    """

    def __init__(self, message: str = "", retry_after: float = 0) -> None:
        """Create the exception with a message and the time to wait."""
        super().__init__(message)
        self.retry_after = retry_after


class NoSuchJobError(ConcoordError, LookupError):
    """The queue has no job with that id. A finished job may have been deleted.

    >>> jobs.handle("unknown").status()
    Traceback (most recent call last):
    concoord.exception.NoSuchJobError: ...

    Effect: None.

    Remedy: Check the id and the name of the queue. To keep finished jobs longer, call
    `Jobs.keep_finished`.
    """


class JobFailedError(ConcoordError):
    """You have asked for the result of a dead job. The message contains the job's last error.

    >>> @jobs.task(max_attempts=1)
    ... def average(job, prices):
    ...     return sum(prices) / len(prices)
    >>> with LocalJobs(jobs):
    ...     average.start([]).result()
    Traceback (most recent call last):
    concoord.exception.JobFailedError: ...ZeroDivisionError...

    Effect: The job has ended. The steps that it has completed stay in effect.

    Remedy: Correct the cause, and run the job again with `Handle.retry` or `concoord jobs retry`.
    """


class JobCancelledError(ConcoordError):
    """You have asked for the result of a job that was cancelled.

    >>> handle = invoice.start("bob")
    >>> handle.cancel()
    True
    >>> handle.result()
    Traceback (most recent call last):
    concoord.exception.JobCancelledError: ...

    Effect: The job has ended. The steps that it has completed stay in effect.

    Remedy: If you still need the result, run the job again with `Handle.retry`.
    """


class FatalJobError(ConcoordError):
    """Raise this error in a task if another attempt would not help.

    >>> from concoord.exception import FatalJobError
    >>> @jobs.task
    ... def charge(job, card):
    ...     raise FatalJobError(f"the card {card} has expired")
    >>> with LocalJobs(jobs) as local:
    ...     handle = charge.start("4242")
    ...     local.run()
    ...     handle.status()
    'dead'

    Effect: The job is dead at once, whatever attempts it has left.

    Remedy: Correct the cause, and run the job again with `Handle.retry`.
    """


class JobInterrupted(BaseException):
    """Ends the run of a task whose job sleeps or waits, or has left this worker.

    >>> from concoord.exception import JobInterrupted
    >>> @jobs.task
    ... def remind(job):
    ...     try:
    ...         job.sleep("grace period", days=3)
    ...     except JobInterrupted:
    ...         print("the job leaves the worker")
    ...         raise
    >>> with LocalJobs(jobs) as local:
    ...     handle = remind.start()
    ...     local.run()
    ...     handle.status()
    the job leaves the worker
    'sleeping'

    Effect: The job keeps its stored steps. Unless the job has ended, a worker continues it later.

    Remedy: Let this exception pass. `except Exception` does not catch it. If you catch
    `BaseException` in a task, raise the exception again.
    """


class CallCancelledError(RefusedError):
    """The program has cancelled the call.

    >>> from concoord.exception import CallCancelledError
    >>> try:
    ...     db.get(Account, "alice").deposit(50)
    ... except CallCancelledError:
    ...     print("the deposit was cancelled, and has not run")
    50

    Effect: The call has not run, or it no longer waits.

    Remedy: Repeat the call if you still need it.
    """


class NoHistoryError(RefusedError):
    """The replica keeps no history, because it runs with `--history 0`.

    >>> from concoord.testing import Cluster
    >>> with Cluster(1, options=["--history", "0"]) as cluster:
    ...     with concoord.open(cluster.address) as db:
    ...         list(db.history())
    Traceback (most recent call last):
    concoord.exception.NoHistoryError: ...

    Effect: None. Reading the history changes nothing.

    Remedy: Start the replicas of a current release without `--history 0`. The history begins at
    that start.
    """


class HistoryLostError(ConcoordError, LookupError):
    """A loop over the history has reached a gap: the replica lacks some of the records.

    >>> from concoord.exception import HistoryLostError
    >>> db.get(Account, "alice").deposit(50)
    50
    >>> records = db.history(Account, "alice", limit=1)
    >>> while True:
    ...     try:
    ...         for record in records:
    ...             print(record.method, record.args)
    ...         break
    ...     except HistoryLostError:
    ...         print("some records are missing here")
    deposit (50,)

    Besides the deletion of the oldest records, a restore or `concoord force-solo` leaves a gap. So
    does a replica that has caught up by copying data, whose disk is slow, damaged or nearly full,
    or that has run no methods because its packages differed, as in a rolling update.

    Effect: None. The loop will not get the missing records.

    Remedy: Continue the same loop to read the records after the gap. To keep more records, give the
    replicas a greater `--history`.
    """


class WatchLostError(ConcoordError, LookupError):
    """A watch from `Proxy.watch` has missed changes, for example because it has fallen behind.

    >>> from concoord.proxy import Map
    >>> prices = db.get(Map, "prices")
    >>> prices.put("tea", 300)
    >>> changes = prices.watch()
    >>> concoord.remove(prices)
    True
    >>> next(changes)
    Traceback (most recent call last):
    concoord.exception.WatchLostError: ...

    Effect: The watch has ended.

    Remedy: Start a new watch, and then read the object again. Or use `concoord.events`, whose
    reader can continue from its position.
    """


class EventsLostError(ConcoordError, LookupError):
    """The cluster no longer has all events after the reader's position, or never had that position.

    >>> alice = db.get(Account, "alice")
    >>> saved_position = 10**15  # this cluster has never had that position
    >>> concoord.events(alice, after=saved_position).next(timeout=60)
    Traceback (most recent call last):
    concoord.exception.EventsLostError: ...

    Effect: None. The reader can't get the missing events.

    Remedy: Start a reader without a position, and then read the object again. If the reader was too
    slow, keep more events with `concoord quota --events`. If the error follows a failover, look in
    `concoord status` for objects whose copies differ.
    """


class KeyspaceError(ConcoordError, ValueError):
    """A `Keyspace`, the object behind etcd's API, has refused a call.

    >>> from concoord.proxy import Keyspace
    >>> db.get(Keyspace, "settings").put("color", "red", lease=7)
    Traceback (most recent call last):
    concoord.exception.KeyspaceError: ...lease not found...

    Effect: The keyspace has not changed.

    Remedy: Correct what the message names.
    """


class CompactedError(KeyspaceError):
    """A `Keyspace` no longer has the revision that the call asks for.

    >>> from concoord.proxy import Keyspace
    >>> settings = db.get(Keyspace, "settings")
    >>> old_revision = settings.put("color", "red")["revision"]
    >>> new_revision = settings.put("color", "blue")["revision"]
    >>> _ = settings.compact(new_revision)
    >>> settings.get("color", old_revision)
    Traceback (most recent call last):
    concoord.exception.CompactedError: ...

    Effect: The keyspace has not changed.

    Remedy: Read the present keys, and continue from their revision.
    """


class ObjectCrashedError(RefusedError):
    """The cluster has skipped the call, because it crashed Python or never ended, or is blocked.

    >>> from concoord.exception import ObjectCrashedError
    >>> try:
    ...     db.get(Account, "alice").deposit(50)
    ... except ObjectCrashedError:
    ...     print("deposits are out of order, see: concoord calls list")
    50

    A method that calls a blocked method gets this error, too. So does each call of an object that
    can't be loaded.

    Effect: None, unless the error is also a `PartlyRunError`.

    Remedy: `concoord calls list` shows the methods that are blocked, or have hung or crashed.
    Correct the method, install it with `concoord upgrade`, and end a block with
    `concoord calls unblock`. For an object that can't be loaded, the message has the reason.
    """


class DuplicateError(ConcoordError, ValueError):
    """The call would give an object a key that another object has in a unique `Index`.

    >>> from concoord.exception import DuplicateError
    >>> @concoord.atomic
    ... class User:
    ...     by_email = concoord.Index("email", unique=True)
    ...
    ...     def __init__(self, email):
    ...         self.email = email
    >>> db = LocalObjects(User)
    >>> _ = db.get(User, 1, email="ada@example.com")
    >>> try:
    ...     db.get(User, 2, email="ada@example.com")
    ... except DuplicateError as error:
    ...     print(error.index)
    by_email

    Effect: None. The call was undone.

    Remedy: Choose another value, or find the object that has the key with `Session.one`.
    """

    index = ""
    """The name of the index, such as `by_email`."""


class BrokenReferenceError(ConcoordError, ValueError):
    """The call would leave an object that refers to a missing object.

    >>> from concoord.exception import BrokenReferenceError
    >>> @concoord.atomic
    ... class Card:
    ...     by_account = concoord.Index("account", references=Account)
    ...
    ...     def __init__(self, account):
    ...         self.account = account
    >>> db = LocalObjects(Card, Account)
    >>> try:
    ...     db.get(Card, "4242", account="nobody")
    ... except BrokenReferenceError as error:
    ...     print(error.index)
    by_account

    The call has named a parent that does not exist in an `Index` with `references`, or has removed
    a parent that still has children.

    Effect: None. The call was undone.

    Remedy: Create the parent before its children, and remove the children before their parent. With
    `on_remove="cascade"`, the removal of a parent removes its children.
    """

    index = ""
    """The name of the index with that reference, such as `by_author`. It is empty if the name of a
    new object is still taken by a cascade."""


class NoSuchObjectError(ConcoordError, LookupError):
    """The object does not exist, and the call can't create it.

    >>> db.get(Order, 99).cents
    Traceback (most recent call last):
    concoord.exception.NoSuchObjectError: ...

    A call can't create an object whose constructor needs arguments, or whose class has
    `__concoord_explicit__ = True`. An edit never creates an object.

    Effect: The call has not run.

    Remedy: Check the name, or create the object first with `concoord.create`.
    """


class ObjectRemovedError(ConcoordError, LookupError):
    """The object was removed while the call waited at it, for example for a lock.

    >>> import time
    >>> from concurrent.futures import ThreadPoolExecutor
    >>> from concoord.proxy import Queue
    >>> parcels = db.get(Queue, "parcels")
    >>> with ThreadPoolExecutor() as pool:
    ...     waiting = pool.submit(parcels.get)  # creates the queue, and waits for an item
    ...     while not concoord.remove(parcels):
    ...         time.sleep(0.01)
    >>> waiting.result()
    Traceback (most recent call last):
    concoord.exception.ObjectRemovedError: ...

    Effect: The call no longer waits, and has not got what it waited for.

    Remedy: Give up, or repeat the call. The repeated call uses a new object of the same name.
    """


class TooLargeError(RefusedError, ValueError):
    """The arguments of the call are too large, or a transaction or a search exceeds a limit.

    >>> from concoord.proxy import Map
    >>> db.get(Map, "videos").put("intro", bytes(20_000_000))
    Traceback (most recent call last):
    concoord.exception.TooLargeError: ...

    An atomic method also raises this error if its result takes more than 4 MiB.

    Effect: None, unless the error is also a `PartlyRunError`.

    Remedy: Split the work into several calls. The message names the limit. If the calls of a
    transaction need not be atomic, use `Session.batch`.
    """


class ResultTooLargeError(ConcoordError, ValueError, PartlyRunError):
    """The result of the call is too large for a reply.

    >>> import itertools
    >>> class Printer:
    ...     def blank_pages(self):
    ...         return itertools.repeat(" " * 100_000)  # never ends
    >>> LocalObjects(Printer).get(Printer).blank_pages()
    Traceback (most recent call last):
    concoord.exception.ResultTooLargeError: ...

    Effect: The call has run, and the changes of a method that is not atomic stay. An atomic method
    is undone. It raises `TooLargeError` instead, unless its result is an iterator.

    Remedy: Let the method return its result in parts. Repeat the call only if it is safe to repeat.
    """


class ClosedError(ConcoordError, ValueError):
    """The proxy or its session is closed.

    >>> with concoord.open("./data", shop) as db:
    ...     alice = db.get(Account, "alice")
    >>> alice.deposit(50)
    Traceback (most recent call last):
    concoord.exception.ClosedError: ...

    Effect: A call that began after the close has not run. A call that was under way may have run or
    not.

    Remedy: Keep the session open for as long as you use its proxies, or open a new session.
    """


class NonDeterministicError(ConcoordError, RuntimeError):
    '''A method has tried something that would have another result on each replica.

    >>> from pathlib import Path
    >>> from concoord.testing import Cluster
    >>> _ = Path("./receipts.py").write_text("""
    ... class Receipt:
    ...     def save(self):
    ...         open("./receipt.txt", "w")
    ... """)
    >>> with Cluster(1, "receipts.Receipt") as cluster:
    ...     with concoord.connect(cluster.address) as receipt:
    ...         receipt.save()
    Traceback (most recent call last):
    concoord.exception.NonDeterministicError: ...

    Examples are writing a file, opening a socket, and starting a process or a thread.
    `LocalObjects` does not refuse these actions, so test for them with a `Cluster`.

    Effect: The method has run up to that point. An atomic method is undone, and the changes of any
    other method stay.

    Remedy: Do that work in the calling program, or in a job that the method starts with
    `concoord.start_job`. `concoord check` finds such code before it runs.
    '''


class BlockingReturn(Exception):  # noqa: N818 - the name of the first ConCoord
    """Raise this exception in a method to make its caller wait.

    >>> from concoord.exception import BlockingReturn
    >>> class Gate:
    ...     def __init__(self):
    ...         self.is_open = False
    ...         self.waiting = []
    ...
    ...     def enter(self, _concoord_command):
    ...         if not self.is_open:
    ...             self.waiting.append(_concoord_command)
    ...             raise BlockingReturn("welcome, after a wait")
    ...         return "welcome"
    ...
    ...     def open(self):
    ...         self.is_open = True
    ...         while self.waiting:
    ...             concoord.wake(self.waiting.pop())
    >>> gate = LocalObjects(Gate).get(Gate)
    >>> gate.open()
    >>> gate.enter()
    'welcome'

    The call waits until another call wakes it, with `concoord.wake` or `UnblockingReturn`. The call
    then returns `returnvalue`, unless the other call passes another value. `LocalObjects` can't
    make a call wait, so test the wait itself with a `Cluster`.

    Effect: The changes of the method stay, even if the method is atomic. The object serves other
    calls during the wait.
    """

    def __init__(self, returnvalue: Any = None) -> None:
        """Create the exception with the later result of the call."""
        super().__init__(returnvalue)
        self.returnvalue = returnvalue


class UnblockingReturn(Exception):  # noqa: N818 - as above
    """Raise this exception in a method to return `returnvalue` and to wake waiting calls.

    >>> from concoord.exception import BlockingReturn, UnblockingReturn
    >>> class Gate:
    ...     def __init__(self):
    ...         self.waiting = []
    ...
    ...     def wait(self, _concoord_command):
    ...         self.waiting.append(_concoord_command)
    ...         raise BlockingReturn
    ...
    ...     def open(self):
    ...         woken = dict.fromkeys(self.waiting, "come in")
    ...         self.waiting = []
    ...         raise UnblockingReturn(f"{len(woken)} callers woken", woken)
    >>> LocalObjects(Gate).get(Gate).open()
    '0 callers woken'

    `concoord.wake` wakes a call without ending the method.

    The keys of `unblockeddict` are the commands of the calls to wake. Each call returns the value
    of its key, or raises that value if it is an exception. If the value is `True`, and the call has
    given its `BlockingReturn` a value, the call returns that one.

    Effect: The method returns normally. Commands that no longer wait are ignored.
    """

    def __init__(
        self, returnvalue: Any = None, unblockeddict: dict[Any, Any] | None = None
    ) -> None:
        """Create the exception with the result of the call and the calls to wake."""
        super().__init__(returnvalue, unblockeddict)
        self.returnvalue = returnvalue
        self.unblockeddict = dict(unblockeddict or {})


class RemoteError(ConcoordError):
    '''A method has raised an exception whose class this program has not imported.

    >>> from pathlib import Path
    >>> from concoord.exception import RemoteError
    >>> from concoord.testing import Cluster
    >>> _ = Path("./cinema.py").write_text("""
    ... class SoldOutError(ValueError):
    ...     pass
    ... class Show:
    ...     def book(self):
    ...         raise SoldOutError("no seat is free")
    ... """)
    >>> with Cluster(1, "cinema.Show") as cluster, concoord.connect(cluster.address) as show:
    ...     try:
    ...         show.book()
    ...     except RemoteError as error:
    ...         print(error, isinstance(error, ValueError))
    cinema.SoldOutError: no seat is free True

    The error has the `args` and the attributes of the original exception, and derives from the same
    built-in classes. `str()` returns the name of the original class and the message.

    Effect: The method has run up to the exception. An atomic method is undone, and the changes of
    any other method stay.

    Remedy: Import the module of the exception's class before the call, and you get that class. Or
    catch the built-in base class.
    '''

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
