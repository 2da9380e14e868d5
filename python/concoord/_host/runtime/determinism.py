"""Makes Python deterministic for replicated objects.

- All clocks show the time of the current log entry, and do not advance during a call.
- Random numbers and UUIDs are derived from the entry, the step, and a secret of the cluster. From
  cluster version 5 on, the secret includes a salt, which is new after each start of the cluster.
- Files to write, sockets, processes, threads and proxies raise `NonDeterministicError`.
- A module that a step imports has random numbers of its own, and sees the time 0: after a restart,
  another step is the first to import it.

`install` patches the standard library before the modules of hosted classes are imported. Code that
runs outside of steps has no secret, since it may run before the cluster exists. Nor do steps before
cluster version 4.
"""

from __future__ import annotations

import _thread
import contextlib
import copyreg
import datetime
import enum
import gc
import hashlib
import os
import random as random_module
import sys
import threading
import time as time_module
import uuid as uuid_module
from types import FunctionType
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from concoord._base import rules
from concoord._base.old_names import keep_old_name
from concoord._concoord import Worker
from concoord._host.runtime import blas
from concoord.exception import NonDeterministicError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from importlib.machinery import ModuleSpec

_REFUSED_EVENTS = (
    "os.", "shutil.", "socket.", "subprocess.", "pty.", "tempfile.", "_thread.",
    "_posixsubprocess.", "ctypes.dlopen", "signal.pthread_kill", "sqlite3.", "urllib.", "ftplib.",
    "http.", "imaplib.", "nntplib.", "poplib.", "smtplib.", "telnetlib.",
)  # fmt: skip

# These only read, and imports need them.
_HARMLESS_EVENTS = frozenset({"os.listdir", "os.scandir", "os.listxattr", "os.getxattr"})


class Draws:
    """A source of random bytes without a state that snapshots would have to include.

    The bytes are the output of a keyed hash of a counter. If `step` is set, the key is derived from
    it and the current entry at the next draw, since most steps draw nothing.
    """

    __slots__ = ("_buffer", "_count", "_key", "_seed", "_seeded", "secret", "step", "taken")

    def __init__(self) -> None:
        """Start before any entry."""
        self.taken = 0
        """How often random bytes have been requested."""
        self.secret = b""
        self.reset(b"")

    def reset(self, seed: bytes) -> None:
        """Restart from a seed. It is hashed at the next draw."""
        self.step: tuple[Any, ...] | None = None
        self._seeded: Draws | None = None
        self._seed, self._key, self._count, self._buffer = seed, b"", 0, b""

    def state(self) -> tuple[Any, ...]:
        """Return what `restore` needs to continue from here."""
        return (
            self.taken, self.step, self.secret, self._seeded,
            self._seed, self._key, self._count, self._buffer,
        )  # fmt: skip

    def restore(self, state: tuple[Any, ...]) -> None:
        """Undo all draws since `state`."""
        (
            self.taken, self.step, self.secret, self._seeded,
            self._seed, self._key, self._count, self._buffer,
        ) = state  # fmt: skip

    def take(self, size: int) -> bytes:
        """Return random bytes."""
        self.taken += 1
        if self.step is not None:
            self.reset(f"entry {_index}: {self.step}".encode())
        if len(self._buffer) < size:
            self._fill(size)
        elif size < 0 and rules.current.refuses_negative_draws:
            raise ValueError("negative argument not allowed")
        taken, self._buffer = self._buffer[:size], self._buffer[size:]
        return taken

    def _fill(self, size: int) -> None:
        """Extend the buffer to at least `size` bytes."""
        self._key = self._key or hashlib.blake2b(self._seed, key=self.secret).digest()
        buffer = bytearray(self._buffer)
        while len(buffer) < size:
            block = self._count.to_bytes(8, "little")
            buffer += hashlib.blake2b(block, key=self._key).digest()
            self._count += 1
        self._buffer = bytes(buffer)

    def count(self) -> int:
        """Return a small number that is greater than the last one since the seed."""
        self.take(hashlib.blake2b.MAX_DIGEST_SIZE)
        return self._count

    def seed_shared(self, seed: bytes) -> None:
        """Follow `random.seed` for the rest of the step. Secret bytes must not depend on that."""
        if not self.secret:
            self.reset(seed)
            return
        self.take(0)
        self._seeded = Draws()
        self._seeded.reset(seed)

    def take_shared(self, size: int) -> bytes:
        """Return random bytes for `random.random` and similar functions."""
        if self._seeded is None or self.step is not None:
            return self.take(size)
        self.taken += 1
        return self._seeded.take(size)

    def __reduce_ex__(self, _protocol: object) -> Any:
        """Pickle gets here from a stored `os.urandom`. No record may contain the secret."""
        if self is draws and stores_functions():
            return "draws"
        names = "_buffer", "_count", "_key", "_seed", "step", "taken"
        slots = {name: getattr(self, name) for name in names}
        return copyreg.__newobj__, (Draws,), (None, slots)  # type: ignore[attr-defined]

    def __setstate__(self, state: tuple[None, dict[str, Any]]) -> None:
        """Load the copy that a stored `os.urandom` was before cluster version 4."""
        self.secret, self._seeded = b"", None
        for name, value in state[1].items():
            setattr(self, name, value)


draws = Draws()
_system_bytes = os.urandom
_index = -1
_time_ns = 0
_rewound_ns = 0
"""By how much operators have set the time back. The monotonic clocks are ahead by this."""
_guarded = False
_in_step = False
"""Whether a step is running. Unlike `_guarded`, it stays true inside `unguarded`."""
_is_reading = False


class Code(enum.Enum):
    """Where the code comes from that a worker loads."""

    NEW = enum.auto()
    """From the files of this host, for a new cluster or an upgrade."""
    STORED = enum.auto()
    """From the cluster. An earlier release may have accepted it."""


_apart_depth = 0
"""How many blocks of `Apart` are open."""
_loading: Code | None = None


@contextlib.contextmanager
def loading(code: Code) -> Iterator[None]:
    """Import the hosted classes and create the first objects. The cluster version is unknown."""
    global _loading
    _loading = code
    _name_today()
    try:
        yield
    finally:
        _loading = None
        _name_today()


def is_loading() -> bool:
    """Return whether the hosted classes are being imported."""
    return _loading is not None


def check_version_3(feature: str) -> None:
    """Raise an error if replicas of release 2.1 may run the same step."""
    if not rules.current.has_indexes and not is_loading():
        raise RuntimeError(f"{feature} needs cluster version 3: see `concoord status`")


def is_version_1() -> bool:
    """Return whether the running code of a hosted class can use only what release 2.0 has."""
    return not rules.current.has_records and not is_loading()


def follow_rules(secret: bytes) -> None:
    """Adapt to the rules of another cluster version."""
    set_secret(secret)
    _name_today()


def set_secret(secret: bytes) -> None:
    """Use another key for the random numbers of later steps."""
    if secret != draws.secret:
        draws.secret = secret
        draws.reset(b"")


def stores_functions() -> bool:
    """Return whether pickles may contain lambdas, and the functions that are replaced here."""
    return rules.current.stores_functions or is_loading()


_datetime_today: Any = None


def _name_today() -> None:
    # A method is pickled by the name of its function. Release 2.2 has a lambda there.
    if _datetime_today:
        _datetime_today.__name__ = "today" if stores_functions() else "<lambda>"


class Replacement(NamedTuple):
    """A deterministic function that has replaced a function of the standard library."""

    module: str
    name: str
    function: object


replacements: dict[int, Replacement] = {}
"""The replaced functions of the standard library, keyed by the `id` of each replacement."""


def set_rewound(rewound_ms: int) -> None:
    """Follow `concoord clock reset`, before the next entry or read."""
    global _time_ns, _rewound_ns
    _time_ns -= rewound_ms * 1_000_000 - _rewound_ns
    _rewound_ns = rewound_ms * 1_000_000


def begin(index: int, time_ms: int) -> None:
    """Begin a log entry. From now on, non-deterministic operations are refused."""
    global _index, _time_ns, _guarded, _in_step, _is_reading
    _is_reading = False
    _index, _time_ns, _guarded, _in_step = index, time_ms * 1_000_000, True, True
    draws.reset(b"entry %d" % index)


def begin_read(time_ms: int) -> None:
    """Begin calls that only read. They see `time_ms`, unless an earlier call saw a later time."""
    global _time_ns, _guarded, _in_step, _is_reading
    _is_reading = True
    _time_ns, _guarded, _in_step = max(_time_ns, time_ms * 1_000_000), True, True
    if draws.secret:
        # Two replicas must not give their clients the same token. No read is repeated elsewhere.
        draws.reset(_system_bytes(16))


def is_reading() -> bool:
    """Return whether the running calls only read, and so are not in the log."""
    return _is_reading


def entry_index() -> int:
    """Return the index of the current entry."""
    return _index


def time_ms() -> int:
    """Return the time of the current entry, in milliseconds since 1970."""
    return _time_ns // 1_000_000


def end() -> None:
    """End the entry or the reads."""
    global _guarded, _in_step
    _guarded = _in_step = False


@contextlib.contextmanager
def unguarded() -> Iterator[None]:
    """Allow I/O, threads and processes in a block, even during a step. Proxies stay refused."""
    global _guarded
    before, _guarded = _guarded, False
    try:
        yield
    finally:
        _guarded = before


class Apart:
    """A `with` block that is isolated from the running step, with its own time and randomness.

    Objects are loaded and saved in such a block, because that runs code of their classes at moments
    that differ between replicas.
    """

    def __enter__(self) -> None:
        """Set the current step aside."""
        global _index, _time_ns, _rewound_ns, _guarded, _apart_depth
        _apart_depth += 1
        self._before = _index, _time_ns, _rewound_ns, _guarded, _in_step, draws.state()
        _index, _time_ns, _rewound_ns, _guarded, draws.step = 0, 0, 0, False, ("apart",)
        # One replica may load an object before the version rises, and another one afterwards.
        draws.secret = b""

    def __exit__(self, *_: object) -> None:
        """Continue the step."""
        global _index, _time_ns, _rewound_ns, _guarded, _in_step, _apart_depth
        _apart_depth -= 1
        _index, _time_ns, _rewound_ns, _guarded, _in_step, state = self._before
        draws.restore(state)


def is_apart() -> bool:
    """Return whether the running code is in a block of `Apart`."""
    return _apart_depth > 0


def install() -> None:
    """Patch the standard library, permanently."""
    modules = time_module, os, random_module, uuid_module
    originals = {module: dict(vars(module)) for module in modules}
    _install_time()
    _install_datetime()
    _install_random()
    _install_uuid()
    for module, before in originals.items():
        for name, function in vars(module).items():
            if function is not before.get(name) and not isinstance(function, type):
                replacements[id(function)] = Replacement(module.__name__, name, function)
    _install_threads()
    _install_imports()
    Worker.guard_clients(_refuse_proxy)
    sys.addaudithook(_audit)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if not _guarded:
        return
    if event == "open":
        # The flags, since `os.open` has no mode.
        flags = arguments[2]
        if isinstance(flags, int) and flags & (os.O_WRONLY | os.O_RDWR | os.O_CREAT):
            _refuse(f"open {arguments[0]!r} for writing")
    elif event.startswith(_REFUSED_EVENTS) and not _is_harmless(event, arguments):
        _refuse(f"do this ({event})")


def _is_harmless(event: str, arguments: tuple[Any, ...]) -> bool:
    if event == "ctypes.dlopen" and rules.current.opens_loaded_libraries:
        return _is_loaded(arguments[0])
    return event in _HARMLESS_EVENTS


def _is_loaded(library: str | None) -> bool:
    """Return whether this process has loaded a library. Opening it again then runs no code."""
    import ctypes

    try:
        with unguarded():
            ctypes.CDLL(library, os.RTLD_NOLOAD)
    except OSError:
        return False
    return True


def _refuse_proxy() -> None:
    if _in_step and (rules.current.isolates_steps or _loading is Code.NEW):
        message = (
            "a replicated object can't use a proxy: each replica would make the call, and the "
            "cluster would wait for itself. Make both calls in the client"
        )
        raise NonDeterministicError(message)


def _refuse(action: str) -> NoReturn:
    message = (
        f"a replicated object can't {action}: each replica would do it, with different results"
    )
    raise NonDeterministicError(message)


def _install_monotonic_clocks() -> None:
    def seconds(*_clock: object) -> float:
        return (_time_ns + _rewound_ns) / 1_000_000_000

    def nanoseconds(*_clock: object) -> int:
        return _time_ns + _rewound_ns

    for name in ("monotonic", "perf_counter", "process_time", "thread_time"):
        setattr(time_module, name, _twin(seconds))
        setattr(time_module, f"{name}_ns", _twin(nanoseconds))

    def clock_gettime_ns(clock: object = None) -> int:
        return _time_ns if clock == time_module.CLOCK_REALTIME else nanoseconds()

    patch: Any = time_module
    patch.clock_gettime_ns = clock_gettime_ns
    patch.clock_gettime = lambda clock=None: clock_gettime_ns(clock) / 1_000_000_000
    real_times = os.times

    def times() -> os.times_result:
        if is_version_1():
            return real_times()
        return os.times_result((seconds(), 0.0, 0.0, 0.0, seconds()))

    os.times = times


def _install_time() -> None:
    real = {name: getattr(time_module, name) for name in ("localtime", "gmtime", "strftime")}

    def seconds(*_clock: object) -> float:
        return _time_ns / 1_000_000_000

    def nanoseconds(*_clock: object) -> int:
        return _time_ns

    patch: Any = time_module
    patch.time, patch.time_ns = _twin(seconds), _twin(nanoseconds)
    _install_monotonic_clocks()
    patch.gmtime = lambda secs=None: real["gmtime"](seconds() if secs is None else secs)
    patch.localtime = lambda secs=None: real["localtime"](seconds() if secs is None else secs)
    asctime, ctime = patch.asctime, patch.ctime
    patch.ctime = lambda secs=None: ctime(seconds() if secs is None else secs)
    patch.asctime = lambda t=None: asctime(patch.localtime() if t is None else t)
    patch.strftime = lambda form, t=None: real["strftime"](
        form, patch.localtime() if t is None else t
    )
    sleep = patch.sleep

    def guarded_sleep(secs: float) -> None:
        if _guarded:
            message = "a replicated object can't sleep: time does not advance during a call"
            raise NonDeterministicError(message)
        sleep(secs)

    patch.sleep = guarded_sleep


def _twin(function: Any) -> Any:
    """Return an equal function that can be stored under another name."""
    twin = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
    twin.__qualname__ = function.__qualname__
    return twin


def _install_datetime() -> None:
    global _datetime_today

    def now(cls: Any, tz: datetime.tzinfo | None = None) -> Any:
        at = cls.fromtimestamp(_time_ns // 1_000_000_000, tz)
        return at.replace(microsecond=_time_ns // 1_000 % 1_000_000)

    def utcnow(cls: Any) -> Any:
        return now(cls, datetime.UTC).replace(tzinfo=None)

    def today(cls: Any) -> Any:
        return cls.fromtimestamp(_time_ns // 1_000_000_000)

    _datetime_today = lambda cls: now(cls)  # noqa: E731 - see `_name_today`
    _set_class_methods(datetime.datetime, now=now, utcnow=utcnow, today=_datetime_today)
    _set_class_methods(datetime.date, today=today)


def _set_class_methods(cls: type, **functions: Any) -> None:
    """Replace methods of a compiled class, which refuses `setattr`.

    The class itself must stay: compiled packages, such as pandas, rely on its layout.
    """
    (attributes,) = gc.get_referents(vars(cls))
    for name, function in functions.items():
        # The interpreter may still refer to the replaced method, so that must stay alive.
        function.replaced = attributes.get(name)
        attributes[name] = classmethod(function)
    (getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache)()  # noqa: SLF001


def _install_imports() -> None:
    """Run the code of a module apart from the step that imports it.

    A worker runs this code once, in whichever step needs the module first. That is another step on
    a replica that has restarted since. So it must see nothing of the step, and use up nothing.
    """
    bootstrap: Any = sys.modules["_frozen_importlib"]
    load = bootstrap._load_unlocked  # noqa: SLF001 - all imports of new modules pass through it

    def load_apart(spec: ModuleSpec) -> Any:
        global _time_ns
        if _loading is not None:
            with unguarded():
                return load(spec)
        # Release 2.0 had loaded all of ConCoord before the first step.
        is_own = spec.name.startswith("concoord._")
        if _in_step and not rules.current.isolates_steps and not is_own:
            return load(spec)
        time_ns, step_draws = _time_ns, draws.state()
        _time_ns = 0
        draws.secret = b""
        draws.reset(f"import {spec.name}".encode())
        try:
            with unguarded():
                module = load(spec)
                blas.limit_for(module)
                return module
        finally:
            _time_ns = time_ns
            draws.restore(step_draws)

    bootstrap._load_unlocked = load_apart  # noqa: SLF001


def _install_random() -> None:
    patch: Any = random_module
    real: Any = random_module.Random
    os.urandom = draws.take
    patch._urandom = draws.take  # noqa: SLF001 - what SystemRandom and so `secrets` draw from
    if hasattr(os, "getrandom"):
        os.getrandom = lambda size, flags=0: draws.take(size)

    class Random(real):  # type: ignore[misc]
        """A generator that is seeded from the current entry unless a seed is given."""

        def __init__(self, x: Any = None) -> None:
            super().__init__(x)

        def seed(self, a: Any = None, version: int = 2) -> None:
            super().seed(int.from_bytes(draws.take(32), "little") if a is None else a, version)

    class Shared(real):  # type: ignore[misc]
        """The generator behind `random.random` and similar functions. It has no state."""

        def random(self) -> float:
            return float((int.from_bytes(draws.take_shared(7), "little") >> 3) * 2.0**-53)

        def getrandbits(self, k: int) -> int:
            size = (k + 7) // 8
            return int.from_bytes(draws.take_shared(size), "little") >> (size * 8 - k)

        def randbytes(self, n: int) -> bytes:
            return draws.take_shared(n)

        def seed(self, a: Any = None, version: int = 2) -> None:
            self.gauss_next = None
            if a is not None:
                draws.seed_shared(f"seed {a!r}".encode())

        def gauss(self, mu: float = 0.0, sigma: float = 1.0) -> float:
            # The base class would store a second number, which snapshots do not include.
            self.gauss_next = None
            return float(super().gauss(mu, sigma))

        def getstate(self) -> Any:
            _refuse("save the state of `random`: use an instance of random.Random")

        def setstate(self, state: Any) -> None:
            _refuse("set the state of `random`: use an instance of random.Random")

    Random.__module__, Random.__qualname__ = "random", "Random"
    patch.Random = Random
    shared = Shared(0)
    original = patch.random.__self__
    for name, function in list(vars(random_module).items()):
        if getattr(function, "__self__", None) is original:
            setattr(random_module, name, getattr(shared, name))
    draws.reset(b"")


def _install_uuid() -> None:
    patch: Any = uuid_module

    def uuid1(node: int | None = None, clock_seq: int | None = None) -> uuid_module.UUID:
        # The timestamp counts 100 ns since 1582-10-15. The node has the bit that marks random ones.
        ticks = _time_ns // 100 + 0x01B21DD213814000
        node = int.from_bytes(draws.take(6), "big") | 1 << 40 if node is None else node
        clock_seq = int.from_bytes(draws.take(2), "big") if clock_seq is None else clock_seq
        fields = (
            ticks & 0xFFFFFFFF, ticks >> 32 & 0xFFFF, ticks >> 48 & 0x0FFF,
            clock_seq >> 8 & 0x3F, clock_seq & 0xFF, node,
        )  # fmt: skip
        return uuid_module.UUID(fields=fields, version=1)

    patch.uuid1 = uuid1
    patch.uuid4 = lambda: uuid_module.UUID(bytes=draws.take(16), version=4)
    patch.getnode = lambda: 1 << 40
    if sys.version_info >= (3, 14):
        # Python's own `uuid6` and `uuid7` store the last timestamp, which snapshots do not include.
        for name, function in ("uuid6", _uuid6), ("uuid7", _uuid7), ("uuid8", patch.uuid8):
            setattr(patch, name, _guard_uuid(name, function))


def _uuid6(node: int | None = None, clock_seq: int | None = None) -> uuid_module.UUID:
    first = uuid_module.uuid1(node, clock_seq)
    # The clock stands still, so the count of draws takes the place of its ticks.
    high, low = divmod(first.time + draws.count(), 1 << 12)
    return uuid_module.UUID(int=high << 80 | low << 64 | first.int % (1 << 64), version=6)


def _uuid7() -> uuid_module.UUID:
    # A counter of 22 bits, split around the variant field, keeps the UUIDs of one step in order.
    high, low = divmod(draws.count() % (1 << 22), 1 << 10)
    tail = int.from_bytes(draws.take(7), "big") >> 4
    return uuid_module.UUID(int=time_ms() << 80 | high << 64 | low << 52 | tail, version=7)


def _guard_uuid(name: str, function: Any) -> Any:
    def guarded(*args: Any, **kwargs: Any) -> Any:
        if not (rules.current.has_all_uuids or is_loading()):
            _refuse(f"call uuid.{name}")
        return function(*args, **kwargs)

    return guarded


def _install_threads() -> None:
    # Audit events report the start of a thread only from Python 3.12 on.
    for module in (_thread, threading):
        for name in ("start_new_thread", "start_new", "_start_new_thread",
                     "start_joinable_thread", "_start_joinable_thread"):  # fmt: skip
            if hasattr(module, name):
                setattr(module, name, _guard_thread(getattr(module, name)))


def _guard_thread(start: Any) -> Any:
    def guarded(*args: Any, **kwargs: Any) -> Any:
        if _guarded:
            _refuse("start a thread")
        return start(*args, **kwargs)

    return guarded


keep_old_name(__name__)
