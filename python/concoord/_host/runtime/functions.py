"""The functions of `concoord` that need the driver, whose `calls/functions.rs` does the work."""

from __future__ import annotations

import collections.abc
import functools
import gc
from typing import TYPE_CHECKING, Any, Never, TypeVar, cast, overload

from concoord._base import rules
from concoord._base.facets import Kind, declared, kind_of
from concoord._base.interface import ATOMIC, ATOMIC_CLASS, is_declared_explicit
from concoord._base.old_names import keep_old_name
from concoord._client import object_fields
from concoord._host.old_versions import version5_operators
from concoord._host.old_versions.version5_operators import (  # noqa: F401 - pickles name them here
    _Indexed,
    _NoLengthError,
)
from concoord._host.runtime import atomic_classes, copies, determinism, scope
from concoord._host.runtime.callers import Caller
from concoord._host.runtime.timers import add_timer, check_timer
from concoord._values import forwarding, frozen, items
from concoord._values.forwarding import NOT_GIVEN
from concoord._values.in_process import InProcess
from concoord._values.iterators import as_argument, is_iterator
from concoord._values.marks import Mark

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._concoord import Running
    from concoord._values.forwarding import ObjectName

    Exceptions = type[Exception] | tuple[type[Exception], ...]

F = TypeVar("F", bound="Callable[..., Any]")
T = TypeVar("T")

SESSIONS = range(1 << 64)

_NO_ITERATORS = copies.IMMUTABLE | {list, tuple, dict}
_ITSELF = Mark.ITSELF
_RUNNING: Any = object()
"""Stands for the object whose method is running. `None` can't: `one` may return `None`."""

NOT_IN_CONSTRUCTOR = "a constructor can't use other objects: store the name, and get it in a method"
NOT_WITHOUT_CALL = "a constructor also runs without a call of a client: use {} in a method"


def running_for(function: str, in_constructor: str = NOT_IN_CONSTRUCTOR) -> Running:
    """Return the driver, or raise the error for a function that needs it."""
    if scope.running is not None:
        return scope.running
    if determinism.is_version_1():
        message = f"{function} needs ConCoord 2.1 or later on all replicas"
    elif determinism.is_loading():
        message = in_constructor.format(function)
    else:
        message = (
            f"{function} works only in methods of replicated objects. In a test, call them through "
            "concoord.testing.LocalObjects"
        )
    raise RuntimeError(message)


@overload
def atomic(method: F) -> F: ...
@overload
def atomic(*, keep_on: Exceptions) -> Callable[[F], F]: ...
def atomic(method: Any = NOT_GIVEN, *, keep_on: Exceptions = ()) -> Any:
    """Make the methods of a class all or nothing, and let them call other objects.

    >>> @concoord.atomic
    ... class Shelf:
    ...     def __init__(self):
    ...         self.books = 1
    ...
    ...     def take(self, count):
    ...         self.books -= count
    ...         if self.books < 0:
    ...             raise ValueError("too few books")
    >>> shelf = LocalObjects(Shelf).get(Shelf, "novels")
    >>> shelf.take(5)
    Traceback (most recent call last):
    ValueError: too few books
    >>> shelf.books
    1

    If an atomic method raises an exception, nothing has happened: no object was changed, created or
    removed, no timer was set or cancelled, no call was woken, and no event was published. An atomic
    method can use other objects through `concoord.get`.

    If your method calls an atomic method and catches its exception, only the changes of that inner
    method are undone. Lists, dicts, sets and instances are restored in place. A value that defines
    its own pickling, such as a numpy array, is replaced by a copy, so read it from `self` again. In
    a constructor, catching the exception of an atomic method of `self` undoes no change of `self`.

    Each atomic call first records the state of its object, so the cost of the call grows with the
    size of the object. In an atomic class, that also holds for a public method that you call
    through `self`. So begin the names of helper methods with `_`. An object that can't be pickled
    refuses all atomic calls.

    Args:
        method: A class, or a single method. On a class, the decorator marks each public method that
            is not read-only, and each method that a timer calls. That includes inherited methods,
            and the methods of subclasses. Constructors, migrations and hooks such as
            `__concoord_removing__` stay as they are. A property or an operator is atomic when a
            client or another object calls it.
        keep_on: An exception class, or a tuple of them, after which a single method keeps its
            changes. Replicas don't support this yet, and the call raises `RuntimeError`.
    """
    kept = keep_on if isinstance(keep_on, tuple) else (keep_on,)
    if not all(isinstance(it, type) and issubclass(it, Exception) for it in kept):
        raise TypeError(f"keep_on takes an exception class or a tuple of them, not {keep_on!r}")
    if method is NOT_GIVEN:
        return functools.partial(atomic, keep_on=kept)
    if not isinstance(method, type):
        return _atomic_function(method, is_implied=False, keep_on=kept)
    if kept:
        raise TypeError(f"keep_on is for a single method, not for the class {method.__name__}")
    setattr(method, ATOMIC_CLASS, True)
    mark_atomic_class(method)
    return method


def mark_atomic_class(cls: type) -> None:
    """Give an atomic class, or a subclass of one, its atomic methods."""
    atomic_classes.mark_methods(cls, _implied_atomic)


def _implied_atomic(function: Any) -> Any:
    is_atomic = without_atomic(function) is not function
    return function if is_atomic else _atomic_function(function, is_implied=True)


def _atomic_function(
    method: Callable[..., Any], *, is_implied: bool, keep_on: tuple[type[BaseException], ...] = ()
) -> Callable[..., Any]:
    """Wrap a function. `is_implied` says that the decorator is on its class."""

    @functools.wraps(method)
    def run(*args: Any, **kwargs: Any) -> Any:
        # Outside of a replicated state there is nothing to undo.
        if scope.running is None and not determinism.is_version_1():
            return method(*args, **kwargs)
        if is_implied and not rules.current.has_atomic_classes:
            return method(*args, **kwargs)
        # A hook that saves or loads the object may call its methods. That is no part of any call.
        if is_implied and (scope.current is not scope.running or determinism.is_apart()):
            return method(*args, **kwargs)
        running = scope.running or running_for("concoord.atomic")
        is_outermost = frozen.begin_atomic()
        try:
            return running.run_atomic(run, keep_on, method, args, kwargs)
        finally:
            if is_outermost:
                frozen.end_atomic()

    setattr(run, ATOMIC, True)
    return run


@atomic
def call_atomically(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a function as if it were an atomic method of the current object."""
    return function(*args, **kwargs)


def without_atomic(function: Any) -> Any:
    """Return the function behind `atomic`. Other decorators stay: they may change the result."""
    return function.__wrapped__ if function.__code__ is call_atomically.__code__ else function


def get(
    cls: type[T] = NOT_GIVEN, name: ObjectName = NOT_GIVEN, /, *extra: Never, **arguments: Any
) -> T:
    """Return another object in a method. Calls of that object become part of the running call.

    >>> @concoord.atomic
    ... class Bank:
    ...     def transfer(self, payer, payee, amount):
    ...         concoord.get(Account, payee).deposit(amount)
    ...         concoord.get(Account, payer).withdraw(amount)
    >>> db = LocalObjects(Bank, Account)
    >>> db.get(Bank).transfer("alice", "bob", 30)
    Traceback (most recent call last):
    ValueError: not enough money
    >>> db.get(Account, "bob").balance
    0

    An atomic method may call any method of the other object that does not wait. A read-only method
    may call only read-only methods. Arguments and results are copies. The first call that may
    change the other object creates that object.

    Calls may nest 32 deep, and may form a cycle. One call of a client may use 10,000 objects. A
    token's rights are checked only for the client's own call.

    Args:
        cls: The exact class of the object, which the folder or the cluster must host. If your class
            lists other classes in its attribute `__concoord_needs__`, they are hosted together with
            your class.
        name: The name of the object, which is `""` by default. An int or a UUID stands for its
            text. You may also pass the name as a keyword.
        *extra: Not allowed. Pass the arguments of the constructor as keywords.
        **arguments: The arguments of the constructor. With arguments, `get` creates the object now,
            unless the object exists. After a positional name, the keyword `name` goes to the
            constructor, too.

    Returns:
        A proxy of the object.

    Raises:
        RuntimeError: The caller is neither an atomic nor a read-only method, and no such method has
            called it. Outside of methods, use `Session.get`.
    """
    # These errors are those of Python for `get(cls, name="", **arguments)`, as logged calls expect.
    if extra:
        given = 2 + len(extra)
        raise TypeError(f"get() takes from 1 to 2 positional arguments but {given} were given")
    if cls is NOT_GIVEN:
        if "cls" not in arguments:
            raise TypeError("get() missing 1 required positional argument: 'cls'")
        cls = arguments.pop("cls")
    elif "cls" in arguments:
        raise TypeError("get() got multiple values for argument 'cls'")
    if name is NOT_GIVEN:
        name = arguments.pop("name", "")
    elif "name" in arguments and not rules.current.passes_name_to_constructor:
        raise TypeError("get() got multiple values for argument 'name'")
    if not rules.current.has_facets and arguments:
        raise TypeError(f"get() got an unexpected keyword argument {next(iter(arguments))!r}")
    is_converted = type(name) is not str and rules.current.has_facets
    text: Any = forwarding.name_text(name) if is_converted else name
    (scope.running or running_for("concoord.get")).check_get(cls, text)
    reference = Reference(cls, text)
    if arguments and is_declared_explicit(cls):
        raise TypeError(f"objects of {cls.__name__} need concoord.create(proxy, ...)")
    if arguments:
        reference._concoord_create((), arguments)  # noqa: SLF001 - private only to hide it from users
    return cast("T", reference)


def hosted_class(name: str, function: str) -> type[Any]:
    """Return a ready-made class in the version that the cluster has stored, for that function."""
    cls = running_for(function).hosted_class(name)
    if cls is None:
        message = f"{function} needs the class {name}: add it with `concoord upgrade {name}`"
        raise RuntimeError(message)
    return cls


def object_name(proxy: object = _RUNNING, /) -> str:
    """Return the name of an object. This function makes no call.

    >>> concoord.object_name(db.one(Order.by_customer, "ada"))
    '1'

    Args:
        proxy: The proxy of the object. In a method, omit the proxy to get the name of the object
            whose method is running.

    Returns:
        The name, as a string. An object that was fetched without a name has the name `""`.
    """
    if proxy is not _RUNNING:
        if not rules.current.has_field_searches:
            raise TypeError("object_name() takes 0 positional arguments but 1 was given")
        return object_fields.name_of(proxy)
    if determinism.is_version_1():
        running_for("concoord.object_name")
    return scope.current.name


def remove_self() -> None:
    """Remove the object whose method is running, when that method ends.

    >>> @concoord.atomic
    ... class Coupon:
    ...     def redeem(self):
    ...         concoord.remove_self()
    >>> db = LocalObjects(Coupon)
    >>> coupon = db.get(Coupon, "spring")
    >>> concoord.create(coupon)
    True
    >>> coupon.redeem()
    >>> concoord.exists(coupon)
    False

    The timers and the waiting calls of the object end, too. The hook `__concoord_removing__` does
    not run.

    Raises:
        RuntimeError: No method is running.
    """
    running_for("concoord.remove_self").remove_self()


def caller() -> Caller:
    """Return the client whose call is running.

    >>> @concoord.atomic
    ... class Page:
    ...     def edit(self):
    ...         return f"edited by {concoord.caller().name}"
    >>> db = LocalObjects(Page)
    >>> db.caller = concoord.Caller(name="web")
    >>> db.get(Page, "home").edit()
    'edited by web'

    Returns:
        A `Caller`. A call through `concoord.get` has the caller of the outer call.

    Raises:
        RuntimeError: The running code has no caller, because it is a timer, a hook, a call of
            `concoord.call_when_lost`, or a constructor that one of these has called. Pass the
            caller to that code as an argument.
    """
    fields = running_for("concoord.caller", NOT_WITHOUT_CALL).caller()
    if fields is None:
        raise RuntimeError(
            "concoord.caller needs the call of a client. Timers, hooks and the calls of "
            "call_when_lost have none: pass them the caller as an argument"
        )
    return Caller(**fields)


def fencing_token() -> int:
    """Return a new fencing token, with which your own class can act as a lock.

    >>> @concoord.atomic
    ... class Lease:
    ...     def take(self):
    ...         self.token = concoord.fencing_token()
    ...         return self.token
    ...
    ...     def __concoord_guards__(self, token):
    ...         return token == self.token
    >>> db = LocalObjects(Lease, Account)
    >>> lease = db.get(Lease, "payroll")
    >>> alice = concoord.guarded_by(db.get(Account, "alice"), lease, lease.take())
    >>> alice.deposit(50)
    50

    A client passes the token to `concoord.guarded_by`. Each guarded call then runs only if the
    method `__concoord_guards__(self, token)` of the issuing object returns True. The due timers of
    that object fire before the check, so a guarded read costs as much as a write. The check may
    read only its own object, and can't use `concoord.get`, `concoord.caller` or
    `concoord.log_time`.

    Such a guard can't protect a built-in object. Any client may use the token if it has the right
    `--read` for the issuing object. Tokens keep growing after a removal, an upgrade or a restore.
    But a restore brings back the object's old state, so an old token may be valid again.

    Returns:
        An int that is greater than all tokens that the objects of this class have issued.

    Raises:
        RuntimeError: No method is running.
    """
    return running_for("concoord.fencing_token", NOT_WITHOUT_CALL).fencing_token()


def emit(value: object, /) -> None:
    """Publish an event of the object whose method is running.

    >>> @concoord.atomic
    ... class Door:
    ...     def open(self):
    ...         concoord.emit("opened")
    >>> db = LocalObjects(Door)
    >>> db.get(Door, "front").open()
    >>> db.emitted(Door, "front")
    ['opened']

    Programs read the events with `concoord.events`. The event is published when the call, timer or
    hook ends, unless that code raises an exception. One call may emit 10,000 events, of 4 MiB
    together.

    Args:
        value: Anything that a method can return. The value is copied at once.

    Raises:
        RuntimeError: The running code is a constructor, a read-only method or a migration.
    """
    running_for("concoord.emit", NOT_WITHOUT_CALL).emit(value)


def call_when_lost(session: int, method: str, /, *args: Any, **kwargs: Any) -> int:
    """Call a method of the current object when the session of a client ends.

    >>> @concoord.atomic
    ... class Room:
    ...     def __init__(self):
    ...         self.guests = []
    ...
    ...     def enter(self, guest):
    ...         self.guests.append(guest)
    ...         concoord.call_when_lost(concoord.caller().session, "_leave", guest)
    ...
    ...     def _leave(self, guest):
    ...         self.guests.remove(guest)
    >>> db = LocalObjects(Room)
    >>> db.get(Room, "lobby").enter("ada")
    >>> db.end_session()
    >>> db.get(Room, "lobby").guests
    []

    Use this function in a method, to clean up after a client that has exited or crashed.

    The hook `__concoord_lost__(self, session)` reports the same, but makes the replicas load and
    write every object of the class whenever any client ends. To replace the hook, first install a
    version that has both, with a migration that calls this function for each stored session. Then
    install a version without the hook.

    If your class works like a lock, define `__concoord_holders__(self)`, which changes nothing, and
    returns a dict from each holding session to the `time.time()` of its acquisition.
    `concoord locks` then shows the holders of each object that has a pending `call_when_lost`.

    Args:
        session: The number of the session, usually `concoord.caller().session`. If the session has
            ended already, the method is never called.
        method: The name of the method. Its result is ignored.
        *args: The positional arguments of the method.
        **kwargs: The keyword arguments of the method.

    Returns:
        A number for `concoord.cancel_later`.

    Raises:
        TypeError: `session` is no number of a session, or `method` is no string.
    """
    check_timer("call_when_lost", method, must_exist=True)
    if isinstance(scope.current, scope.Separate) and not scope.current.sees_session_ends:
        raise RuntimeError("call_when_lost needs ConCoord 2.1 or later on all replicas")
    if type(session) is not int or session not in SESSIONS or not isinstance(method, str):
        raise TypeError("call_when_lost needs a session, as an int, and the name of a method")
    return add_timer(session, method, args, kwargs, is_lost_call=True)


class Reference(InProcess):
    """An object that `get` has returned. A subclass adds the operators of its class."""

    __slots__ = ("_concoord_class", "_concoord_name")

    _concoord_name: str

    def __new__(cls, hosted: type, _name: str) -> Any:
        """Choose the class, also for a reference that is unpickled."""
        return object.__new__(_reference_class(hosted, rules.current))

    def __init__(self, cls: type, name: str) -> None:
        """Refer to the object with that name."""
        object.__setattr__(self, "_concoord_class", cls)
        object.__setattr__(self, "_concoord_name", name)

    def __getattr__(self, method: str) -> Any:
        """Return a method, or a copy of an attribute."""
        if rules.current.has_facets and not method.startswith("_"):
            if forwarding.public_method(self._concoord_class, method) is None:
                self._concoord_check(method)
            return forwarding.attribute(self, method)
        if method.startswith("_") or not callable(getattr(self._concoord_class, method, None)):
            message = f"{self!r} has no public method '{method}'; its attributes are out of reach"
            raise AttributeError(message)
        return functools.partial(_call, self, method)

    def _concoord_check(self, attribute: str) -> None:
        """Raise `AttributeError`, for `hasattr`, if this method may not use other objects."""
        try:
            running_for("concoord.get").check_get(self._concoord_class, self._concoord_name)
        except RuntimeError as error:
            raise AttributeError(f"'{attribute}' of {self!r} is out of reach: {error}") from None

    def _concoord_send(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        kwargs = {name: _as_argument(it) for name, it in kwargs.items()}
        return _call(self, method, *map(_as_argument, args), **kwargs)

    def _concoord_object_name(self) -> str:
        return self._concoord_name

    def _concoord_exists(self) -> bool:
        return running_for("concoord.get").exists(self._concoord_class, self._concoord_name)

    def _concoord_create(self, args: Any, kwargs: Any) -> bool:
        determinism.check_version_3("concoord.create")
        running = running_for("concoord.get")
        return running.create(self._concoord_class, self._concoord_name, args, kwargs)

    def _concoord_remove(self) -> bool:
        return running_for("concoord.get").remove(self._concoord_class, self._concoord_name)

    def __eq__(self, other: object) -> bool:
        """Return whether both refer to the same object."""
        return isinstance(other, Reference) and self.__reduce__() == other.__reduce__()

    def __hash__(self) -> int:
        """Hash only the name, since the address of the class may differ between replicas."""
        return hash(self._concoord_name)

    def __reduce__(self) -> Any:
        """Pickle only the class and the name, so an object may keep a reference."""
        return Reference, (self._concoord_class, self._concoord_name)

    def __repr__(self) -> str:
        """Return the class and the name."""
        return f"<{self._concoord_class.__qualname__} {self._concoord_name!r:.200}>"


def follow_rules() -> None:
    """Give the references in memory the classes that they would get if they were loaded now."""
    for each in gc.get_objects():
        if type.__subclasscheck__(Reference, type(each)):
            cls = _reference_class(each._concoord_class, rules.current)  # noqa: SLF001 - the class is in this module
            object.__setattr__(each, "__class__", cls)


@functools.lru_cache(maxsize=1024)
def _reference_class(cls: type, current: rules.Rules) -> type[Reference]:
    """Return a subclass of `Reference` with the operators of `cls`.

    It keeps the name `Reference`, because the stored lists of types contain that name.
    """
    members: dict[str, Any] = {"__slots__": (), "__module__": Reference.__module__}
    members["_concoord_pickled_as"] = Reference
    if current.forwards_all_operators:
        members |= _operators_of(cls)
    else:
        members |= version5_operators.operators_of(cls, _call)
    # `__getattr__` would find these, too, but examine the class for each call.
    for name in sorted({it for base in cls.__mro__ for it in vars(base) if it[:1] != "_"}):
        if current.has_facets and kind_of(cls, name) is Kind.ORDINARY:
            members[name] = _method(name)
    return cast("type[Reference]", type(Reference.__name__, (Reference,), members))


def _operators_of(cls: type) -> dict[str, Any]:
    members = forwarding.special_methods(cls)
    members["__bool__"] = forwarding.truth
    members["__str__"] = forwarding.text
    members["__setattr__"] = members["__delattr__"] = forwarding.refuse_assignment
    # These inherited loops lack `@readonly`, but use only `[]` and `len`. So they can run here.
    for name in "__iter__", "__reversed__":
        if declared(cls, name) is vars(collections.abc.Sequence)[name]:
            members[name] = declared(cls, name)
    return members


def _method(name: str) -> property:
    return property(lambda reference: functools.partial(_call_method, reference, name))


def _call_method(reference: Reference, method: str, /, *args: Any, **kwargs: Any) -> Any:
    if kwargs or method in items.CALLS or not _NO_ITERATORS.issuperset(map(type, args)):
        return forwarding.call(reference, method, *args, **kwargs)
    cls, name = reference._concoord_class, reference._concoord_name  # noqa: SLF001 - private only to hide it from users
    running = scope.running or running_for("concoord.get")
    result = running.call(cls, name, method, args, kwargs)
    return reference if result is _ITSELF else result


def _as_argument(value: Any) -> Any:
    """Read an iterator, unless it can be pickled. Then it arrives as a copy."""
    return value if not is_iterator(value) or copies.can_copy(value) else as_argument(value)


def _call(reference: Reference, method: str, /, *args: Any, **kwargs: Any) -> Any:
    cls, name = reference._concoord_class, reference._concoord_name  # noqa: SLF001 - private only to hide it from users
    return running_for("concoord.get").call(cls, name, method, args, kwargs)


keep_old_name(__name__)
