from asyncio import AbstractEventLoop, Future
from collections.abc import Callable, Sequence
from os import PathLike
from types import TracebackType
from typing import Any, Final, TypeAlias, TypedDict, final, overload, type_check_only

from concoord._base.rules import Rules
from concoord._host.host import Host
from concoord._host.local_objects import Call, Key, LocalStep
from concoord._host.runtime.search_plans import Plan
from concoord._host.waits import ObjectWaits

__all__ = [
    "BUILTIN_CLASSES",
    "FINGERPRINT_BYTES_MAX",
    "FIRST_TIMER_NUMBER",
    "IS_PORTABLE",
    "JSON_MARK",
    "OPEN_FILES_FOLDER",
    "POLL_WAIT_SECONDS",
    "SOURCE_BYTES_MAX",
    "SPECIAL_METHODS",
    "TRANSACTION_CALLS_MAX",
    "ClassObjects",
    "Client",
    "Contents",
    "Definitions",
    "Gather",
    "KeptParts",
    "Linker",
    "LocalDriver",
    "LocalObject",
    "LoopCalls",
    "NativeMethod",
    "OtherReplicas",
    "PickleSpool",
    "PlainPickles",
    "RecordRange",
    "Running",
    "SentCalls",
    "Shadow",
    "StoredItems",
    "UnsentCalls",
    "Worker",
    "__version__",
    "basic_size",
    "before_fork",
    "builtin_interface",
    "builtin_roles",
    "check_path",
    "close_all",
    "compact_record",
    "convert_old_object",
    "decode",
    "decode_event",
    "descendants_of_thread",
    "encode",
    "encode_to_store",
    "encode_within",
    "fail_clients_of_folder",
    "has_address",
    "history_page",
    "index_key",
    "is_on_nfs",
    "names_folder",
    "parse_seconds",
    "plain_json",
    "run",
    "sort_key",
    "whole_pickle",
    "without_folder_addresses",
]

__version__: Final[str]
"""The version of this package."""

IS_PORTABLE: Final[bool]
"""Whether this build uses the portable alternatives to the facilities of Linux."""

OPEN_FILES_FOLDER: Final[str]
"""The folder that lists the open files of this process."""

BUILTIN_CLASSES: Final[list[str]]
"""The dotted names of the built-in classes."""

FIRST_TIMER_NUMBER: Final[int]
TRANSACTION_CALLS_MAX: Final[int]
JSON_MARK: Final[str]
"""The keyword argument that marks the arguments of a call as JSON."""

POLL_WAIT_SECONDS: Final[float]
"""How long a poll for events waits at most."""

SPECIAL_METHODS: Final[tuple[str, ...]]
"""The special methods that clients may call if the class defines them."""

FINGERPRINT_BYTES_MAX: Final[int]
"""Limit for the names and versions in a fingerprint, in bytes."""

SOURCE_BYTES_MAX: Final[int]
"""Limit for the source files of all hosted classes, in bytes."""

_Interface: TypeAlias = tuple[
    str, str, list[tuple[str, str, list[tuple[str, int, str | None, str]], str, bool]]
]

@final
class Client:
    """A client for one object. Clients of several objects may share a session."""

    def __new__(
        cls, bootstrap: str, timeout: float, proxy: type | None, name: str = "", /
    ) -> Client:
        """Connect. `proxy` is the proxy class that uses this client, if it is known."""
    def object(self, proxy: type, name: str, /) -> Client:
        """Return a client for another object that shares this session."""
    def without_object(self) -> Client:
        """Return a client of this session that names no object."""
    def shares_session(self, other: Client, /) -> bool:
        """Return whether both clients have the same session."""
    def is_only_user(self) -> bool:
        """Return whether no other client shares the session."""
    def holds_something(self) -> bool:
        """Return whether the session has an open call, or holds something of a built-in object."""
    def code_within(self, timeout: float, /) -> tuple[list[str], dict[str, bytes]]:
        """Return what `code` returns. Unlike `code`, this also returns while Python exits."""
    def create_again(self) -> None: ...
    def inner_call(
        self,
        count: int,
        method: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any] | None,
        /,
    ) -> list[Any]:
        """Encode a call for a transaction that has `count` others."""
    def guarded(self, holder: Client, token: int, /) -> Client:
        """Return a client whose calls run only while `holder`'s object is held under this token."""
    def created_with(self, init_arguments: dict[str, Any], /) -> Client:
        """Return a client that creates the object with these arguments if it does not exist."""
    @property
    def guard(self) -> tuple[str, str, int] | None:
        """The guard of the calls: class, name and fencing token of an object that must be held."""
    @property
    def creation(self) -> tuple[bytes, int] | None:
        """The encoded arguments for creating the object, and the cluster where it exists."""
    def with_parts(
        self, guard: tuple[str, str, int] | None, creation: tuple[bytes, int] | None, /
    ) -> Client:
        """Return a client with the `guard` and the `creation` of another one."""
    def release(self) -> None:
        """Release the latest acquisition of the caller, with the method that matches it."""
    def release_method(self) -> str:
        """Return the name of that method."""
    def know_token(self, token: int, /) -> None:
        """Record the caller's new fencing token, which the object has returned."""
    def token(self) -> int:
        """Return the fencing token of the caller's latest acquisition."""
    @property
    def lost(self) -> bool:
        """Whether any acquisition of the object is lost, or may be."""
    def on_lost(self, listener: Callable[[], Any], /) -> None:
        """Call `listener` in another thread when an acquisition is lost, or may be."""
    def called_by(self, thread: int, /) -> Client:
        """Return a client whose caller is not a thread, but has this number."""
    @property
    def name(self) -> str:
        """The name of the object. It is empty for the default object."""
    def known_addresses(self) -> list[str]:
        """Return the addresses at which the client would look for replicas now."""
    def key_file(self) -> str | None:
        """Return the file with the key or token, or `None` if that is the default file."""
    def health(self) -> tuple[str, float, int | None, int]:
        """Return the session's state, the seconds in it, the session number, and the losses."""
    @property
    def bootstrap(self) -> str:
        """The bootstrap that the client was created with."""
    @property
    def timeout(self) -> float:
        """How many seconds a call may take."""
    def call(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call a method of the object. Arguments that are `...` get their default there."""
    @staticmethod
    def lazy(bootstrap: str, timeout: float, proxy: type, name: str = "", /) -> Client:
        """Create a client that connects at its first call."""
    @staticmethod
    def patient(bootstrap: str, timeout: float, /) -> Client:
        """Create such a client without an object. It tries to connect for its whole timeout."""
    def wait_until_connected(self) -> None:
        """Connect now instead of at the first call."""
    def code(self) -> tuple[list[str], dict[str, bytes]]:
        """Return the hosted classes and their source files. This needs the cluster key."""
    def start(
        self,
        gather: Gather,
        calls: Sequence[tuple[int, tuple[str, tuple[Any, ...], dict[str, Any] | None]]],
        /,
    ) -> None:
        """Send calls together. Do not wait for the results, which arrive in `gather`."""
    def send(
        self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any] | None, /
    ) -> SentCalls:
        """Send a call, for a green thread that waits for its result."""
    def interface(self) -> _Interface:
        """Ask the replicas for the interface of the object."""
    @property
    def proxy(self) -> type | None:
        """The class of the proxy that uses this client, if it is known."""
    def with_class_name(self, class_name: str, /) -> Client:
        """Return a client for the same object, under another name of its class."""
    @property
    def class_name(self) -> str:
        """The dotted name of the class. It is empty for the default class."""
    @staticmethod
    def class_names_in(interfaces: bytes, /) -> list[str]:
        """Return the names of the classes in a result of `__concoordinterfaces__`."""
    def default_class(self) -> str:
        """Return the class of a proxy that names none."""
    def close(self) -> None:
        """End the session, for all clients that share it."""

@final
class NativeMethod:
    """A native method of a proxy class that acquires or releases.

    Signal handlers can't interrupt it between two steps.
    """

    __wrapped__: Callable[..., Any]
    def __new__(cls, function: Callable[..., Any], /) -> NativeMethod: ...
    @overload
    def __get__(self, proxy: None, owner: type | None = None, /) -> NativeMethod: ...
    @overload
    def __get__(self, proxy: object, owner: type | None = None, /) -> Callable[..., Any]: ...
    def __call__(self, proxy: object, /, *args: Any, **kwargs: Any) -> Any: ...

@final
class Gather:
    """The results of calls for which no thread waits."""

    def __new__(cls) -> Gather:
        """Create an empty collection."""
    def fileno(self) -> int:
        """Return a file descriptor that is readable while there are results."""
    def take(self) -> list[tuple[int, bool, Any]]:
        """Remove and return the results: number of the call, whether it raised, and the value."""

@final
class UnsentCalls:
    """The encoded calls of a batch, which wait to be sent together."""

    def __new__(cls, session: Client, task: int | None, /) -> UnsentCalls:
        """Start without calls. `task` is the number of the asyncio task that makes them, if any."""
    def add(
        self, client: Client, method: str, args: tuple[Any, ...], kwargs: dict[str, Any] | None, /
    ) -> int:
        """Encode a call of the client's object, and return the bytes of its arguments."""
    def send(self, *, is_ordered: bool) -> SentCalls:
        """Send the calls with one write, and start again without calls.

        Ordered calls keep their place in the batch. The replicas log them even if they only read.
        """
    def check_session(self) -> None:
        """Raise `SessionExpiredError` if the session in which calls were sent has ended."""

@final
class SentCalls:
    """Calls that one thread has sent together, and whose results it awaits."""

    def fileno(self) -> int:
        """Return a file descriptor that is readable when `results` should be called."""
    def results(self) -> list[tuple[bool, Any]] | None:
        """Return for each call whether it raised, and the value.

        Return None until all calls have ended.
        """
    def __enter__(self) -> SentCalls:
        """Return the object itself."""
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
        /,
    ) -> None:
        """If the block raised, cancel open calls and undo the others."""

@final
class LoopCalls:
    """The calls of the tasks of one event loop."""

    def __new__(cls) -> LoopCalls:
        """Start without calls."""
    def fileno(self) -> int:
        """Return a file descriptor that is readable when `exchange` should be called."""
    def start(
        self,
        event_loop: AbstractEventLoop,
        client: Client,
        caller: int,
        method: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any] | None,
        /,
    ) -> tuple[int, Future[Any]]:
        """Queue a call. Return its number and the future of its result.

        It is sent at the end of this turn of the event loop, or earlier.
        """
    def exchange(self) -> None:
        """Send the queued calls, and complete the futures of calls whose replies have arrived."""
    def taken(self, numbers: list[int], /) -> None:
        """Forget how to undo these calls, because their tasks have received the results."""
    def give_up(self, number: int, /) -> None:
        """Cancel a call, or undo it if it has ended."""

@final
class LocalObject:
    """A built-in object in this process."""

    def __new__(cls, class_: str, /) -> LocalObject:
        """Create an object of a built-in class."""
    def call(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call a method. If it has to wait, it waits for other threads of this process."""
    def snapshot(self) -> bytes:
        """Return the whole state."""
    def restore(self, snapshot: bytes, /) -> None:
        """Restore a state that `snapshot` returned."""

@final
class OtherReplicas:
    """Reads a page from another replica if the history of the leader is off or too short."""

    def __new__(cls, client: Client, /) -> OtherReplicas: ...
    @staticmethod
    def may_help(arguments: tuple[Any, ...], page: bytes | None, /) -> bool:
        """Return whether they may have more than this page, which is `None` without a history."""
    def improve(self, arguments: tuple[Any, ...], page: bytes | None, /) -> bytes | None:
        """Return the best page that there is."""

@final
class Worker:
    """The connection of a worker to its replica."""

    def __new__(cls) -> Worker:
        """Take over the socket that is standard input. The process now dies with the replica."""
    @staticmethod
    def disable_address_randomization() -> bool:
        """Fix the addresses of programs that this process executes. Return whether that is new."""
    @staticmethod
    def guard_clients(check: Callable[[], None], /) -> None:
        """Make all clients of this process call `check` before they connect or send."""
    def serve(self, host: Host, /) -> None:
        """Execute the requests of the replica with `host` until the connection is closed."""

@final
class PlainPickles:
    """What the driver pickles itself. Each method returns `None` for what it leaves to `pickle`."""

    def __new__(cls, host: object) -> PlainPickles: ...
    def dump(self, value: object) -> bytes | None: ...
    def load(self, pickled: bytes) -> Any: ...
    def copy(self, value: object) -> Any: ...
    def copy_mutable_parts(self, value: object) -> Any: ...

@final
class Linker:
    """Tells `pickle` which values in an opaque value are stored apart from it."""

    def persistent_id(self, value: object) -> int | None: ...

@final
class Shadow:
    """Finds, saves and undoes the changes of the values `roots`, whose record is their tuple."""

    def __new__(cls, host: object, shadow_host: object, roots: Sequence[object]) -> Shadow: ...
    def savepoint(self, roots: Sequence[object]) -> int:
        """Note the present state. The result is valid until the next save, or an earlier undo."""

    def undo(self, savepoint: int | None = None) -> list[Any]:
        """Return to a savepoint, by default to the last save, and return the roots of then."""

    def save(self, roots: Sequence[object]) -> tuple[bool, bytes]:
        """Return `True` and a whole record, or `False` and the bytes to append to the last one."""

def compact_record(record: bytes) -> bytes:
    """Return a patched record without the values that its patches have replaced."""

def whole_pickle(record: bytes) -> bytes:
    """Return the pickle of a record, which may have patches."""

@final
class PickleSpool:
    """Collects a pickle. A large one is kept in the data folder."""

    def append(self, piece: bytes, /) -> None: ...

@final
class Contents:
    """The parts of an object's record in memory."""

    def __new__(
        cls,
        instance: Any,
        waits: ObjectWaits | None,
        sessions_seen: int = 0,
        extra_records: Any = None,
    ) -> Contents: ...
    @property
    def instance(self) -> Any: ...
    @property
    def waits(self) -> ObjectWaits | None: ...
    @property
    def sessions_seen(self) -> int:
        """For how many ended sessions `__concoord_lost__` was called."""
    @property
    def extra_records(self) -> Any:
        """A dict with its entries in indexes, its mappings and its last migration, or `None`."""

@type_check_only
class _CallerFields(TypedDict):
    name: str
    host: str
    program: str
    session: int

@final
class Running:
    """The driver, as the running method sees it. The functions of `concoord` describe the rest."""

    @property
    def name(self) -> str: ...
    @property
    def class_name(self) -> str: ...
    @property
    def clock_ms(self) -> int: ...
    @property
    def waits(self) -> ObjectWaits | None:
        """The waits of its object, for one operation; `None` if it may only read."""
    def timer_number(self, last: int) -> int:
        """Return the number for a new timer. `last` is the highest one of the object."""
    def check_method(self, method: str, must_exist: bool) -> None:
        """Report a method of a timer that its object lacks."""
    def run_atomic(self, method: Any, keep_on: Any, function: Any, args: Any, kwargs: Any) -> Any:
        """Call the `function` behind an atomic `method`, and undo its effects if it fails."""
    def check_get(self, cls: type, name: str) -> None: ...
    def call(self, cls: type, name: str, method: str, args: Any, kwargs: Any) -> Any: ...
    def call_for_row(self, cls: type, name: str, method: str, args: Any) -> Any:
        """As `call`, for a result that goes only to a client."""
    def exists(self, cls: type, name: str) -> bool: ...
    def remove(self, cls: type, name: str) -> bool: ...
    def create(self, cls: type, name: str, args: Any, kwargs: Any) -> bool: ...
    def create_mapping(self) -> int | None:
        """Give its object a `SortedDict`, and return the number; `None` if it may only read."""
    def items(self, number: int) -> StoredItems: ...
    def index_entries(self, cls: type, index: str) -> RecordRange: ...
    def class_objects(self, cls: type) -> ClassObjects: ...
    def read_ahead(self, cls: type, names: list[str]) -> None: ...
    def remove_self(self) -> None: ...
    def erase_self(self) -> None: ...
    def enter(self, cls: type, name: str, function: Callable[[], object]) -> None: ...
    def hosted_class(self, name: str) -> type | None: ...
    def emit(self, value: object) -> None: ...
    def fencing_token(self) -> int: ...
    def caller(self) -> _CallerFields | None: ...

@type_check_only
class Clash(TypedDict):
    """The kinds of two values that Python could not compare."""

    kind: int
    stored_kind: int

@final
class RecordRange:
    """The entries of an index. Each is a pair of the name of an object and its key."""

    def scan(self, start: bytes, stop: bytes, is_reverse: bool, count: int) -> list[bytes]:
        """Return the first sort keys from `start` on and before `stop`."""
    def find(self, plan: Plan, offset: int, count: int) -> list[bytes]:
        """Return the sort keys of the first rows of a search, after `offset` others."""
    def count(self, plan: Plan, count: int) -> tuple[int, bytes | None]:
        """Count the first rows of a search. Also return the last sort key, if more rows follow."""
    def tally(
        self, plan: Plan, first: bytes, last: bytes, count: int
    ) -> tuple[list[int], bytes | None]:
        """Count the rows of each distinct value, from the value of one sort key to that of another.

        The list ends early after `count` rows. If it has only a part of the first value's number,
        the second result is the sort key after which that count continues.
        """
    def read_ahead(self, sort_keys: list[bytes]) -> None:
        """Fetch these records with one request."""
    def peek(self, sort_key: bytes) -> Any:
        """Load a pair from its record; `None` if there is none."""
    def clash(self, sort_key: bytes) -> Clash | None:
        """Return whether a key is of another kind than the stored ones that begin as it does."""

@final
class ClassObjects:
    """The objects of a class, in the order of their names. Bounds are names in UTF-8."""

    def names(
        self, start: bytes, stop: bytes, is_reverse: bool, offset: int, count: int
    ) -> list[str]:
        """Return the first names from `start` on and before `stop`, after `offset` others."""
    def count(
        self, start: bytes, stop: bytes, is_reverse: bool, count: int
    ) -> tuple[int, str | None]:
        """Count the first names of a range. Also return the last name, if more names follow."""
    def total(self) -> int:
        """Return the number of all objects. This reads nothing."""
    def exist(self, names: list[str]) -> list[bool]: ...
    def read(
        self, names: list[str], reader: Callable[[list[Any]], list[dict[str, Any]]]
    ) -> list[dict[str, Any]]:
        """Pass the instances of the first objects to `reader`, until their records take 2 MiB.

        `reader` must run no code of a user, and must not keep the instances.
        """

@final
class StoredItems:
    """The items of a `SortedDict`, as a `RecordRange` that can change. Each has key and value."""

    def scan(self, start: bytes, stop: bytes, is_reverse: bool, count: int) -> list[bytes]: ...
    def read_ahead(self, sort_keys: list[bytes]) -> None: ...
    def peek(self, sort_key: bytes) -> Any: ...
    def clash(self, sort_key: bytes) -> Clash | None: ...
    def get(self, sort_key: bytes) -> Any:
        """As `peek`, but it loads a pair once, and saves its changes when the method ends."""
    def length(self) -> int: ...
    def last(self) -> bytes:
        """Return the greatest sort key, or that of a deleted item above it. This reads nothing."""
    def next_key(self) -> int:
        """Return the least key that `SortedDict.append` may still use."""
    def set_next_key(self, key: int) -> None: ...
    def has(self, sort_key: bytes) -> bool: ...
    def put(self, sort_key: bytes, pair: tuple[Any, Any]) -> None: ...
    def delete(self, sort_key: bytes) -> bool:
        """Return whether the item existed."""
    def count(self, start: bytes, stop: bytes) -> int: ...
    def delete_range(self, start: bytes, stop: bytes, limit: int) -> int:
        """Delete the first items of a range, and return their number."""
    def clear(self) -> None: ...

def sort_key(value: object) -> bytes:
    """Return bytes that sort as the value does. Raise an error if it can't be a key."""

def index_key(values: tuple[object, ...]) -> bytes:
    """Join the sort keys of the values in an index. These may also be `None`."""

@final
class Definitions:
    """Numbers the classes and functions that pickles refer to."""

    def __new__(cls, note_keys: Callable[[Any], None]) -> Definitions:
        """`note_keys` gets each set, and each dict with a key that is no number or text."""
    def persistent_id(self, value: object) -> int | None: ...
    def found(self) -> list[Any]: ...

@final
class KeptParts:
    """Pickle's hooks for the parts of an object that an undo restores in place."""

    def persistent_id(self, value: object) -> int | None: ...
    def persistent_load(self, address: int) -> Any: ...

@final
class LocalDriver:
    """A driver without a replica. A step returns whether it has succeeded."""

    def __new__(cls, host: Host, rules: Rules) -> LocalDriver: ...
    def running(self) -> Running: ...
    def exists(self, key: Key) -> bool: ...
    def has_cascade(self, key: Key) -> bool: ...
    def names(self, class_name: str, prefix: str, after: str | None) -> list[str]: ...
    def wake_at(self) -> int | None: ...
    def wake(self, step: LocalStep) -> bool: ...
    def end_session(self, step: LocalStep) -> bool: ...
    def call(self, step: LocalStep, call: Call) -> bool: ...
    def read(self, step: LocalStep, call: Call) -> bool: ...
    def transaction(self, step: LocalStep, calls: list[Call]) -> bool: ...

def before_fork() -> None:
    """Copy the record of this process's locks, for a child process."""

def close_all() -> None:
    """Close all sessions of this process, so that the cluster releases their locks at once."""

def has_address(bootstrap: str, timeout_seconds: int) -> bool:
    """Return whether a bootstrap has an IP address, or a name whose look-up finds one in time."""

def fail_clients_of_folder(address: str, text: str, /) -> None:
    """Make all calls to the folder with this address raise `FolderError` with that text."""

def without_folder_addresses(text: str, /) -> str:
    """Replace the made-up address of a folder by the folder's path, or by `this folder`."""

def is_on_nfs(path: PathLike[str], /) -> bool:
    """Return whether a path is on the network file system NFS."""

def descendants_of_thread(thread: int) -> list[int]:
    """Return the ids of the processes that a thread has started, and of their descendants."""

def names_folder(place: str, /) -> bool:
    """Return whether a text names a data folder, and not the addresses of replicas."""

def check_path(path: str, /) -> None:
    """Raise `ValueError` for a path with quotes or blanks around it."""

def parse_seconds(text: str, /) -> float | None:
    """Return the seconds of a duration that is written as text; `None` if the text is invalid."""

def builtin_interface(class_: str, /) -> _Interface:
    """Return the interface of a built-in class."""

def builtin_roles(class_: str, /) -> tuple[list[tuple[str, str]], list[str], list[tuple[str, str]]]:
    """Return the fields of `Roles` for a built-in class."""

def convert_old_object(class_: str, state: bytes, /) -> bytes:
    """Convert the state that a built-in object has in a backup of format 1."""

def run(arguments: list[str], python: str, /) -> int:
    """Run the command line. Return its exit code."""

def encode(value: Any, /) -> bytes:
    """Return the bytes with which ConCoord sends a value.

    >>> data = concoord.encode({"cents": 1200})
    >>> concoord.decode(data)
    {'cents': 1200}

    An object can store these bytes unread, so the replicas don't need the class of the value.

    Raises:
        TypeError: The value can't be sent.
    """

def encode_within(value: Any, bytes_max: int, /) -> bytes | None:
    """Return what `encode` does, or `None` as soon as that exceeds the limit."""

def encode_to_store(value: Any, bytes_max: int, /) -> bytes | None:
    """As `encode_within`, for a job or an event. The two differ only before cluster version 6."""

def basic_size(value: Any, bytes_max: int, /) -> int | None:
    """Return the size of an encoding without common values, or `None` if it exceeds the limit."""

def history_page(
    encoded: bytes, /
) -> tuple[list[tuple[Any, ...]], str | None, str, bool, int, int | None, str]:
    """Return the records of a page, its next and latest positions, and four facts on its replica.

    These say whether it lacks records, between which milliseconds it has all, and its address.
    """

def plain_json(value: Any, /) -> str:
    """Return a value as plain JSON, as the gateway writes it."""

def decode_event(encoded: bytes, /) -> Any:
    """Decode the value of an event, as the result of a call would be."""

def decode(encoded: bytes, /) -> Any:
    """Return the value for bytes from `concoord.encode`.

    >>> concoord.decode(concoord.encode([1, "two"]))
    [1, 'two']

    This function imports no module of your program. An instance of a class that the program has not
    imported becomes a stand-in, such as a `standin.Record`.
    """
