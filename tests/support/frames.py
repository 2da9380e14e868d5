"""An independent implementation of the frames between a replica and its worker.

`concoord_protocol::message` defines them in Rust: a header of twelve bytes (length, CRC-32C,
zeros), then a message in postcard's encoding. The second implementation makes sure that tests of
the worker detect changes of the format.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import socket
import struct
import subprocess
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, NamedTuple

from concoord._concoord import decode, encode
from support.paths import CLASSES

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from support.forked_workers import Template

WARNINGS_TAG = b"\xdacc\x00\x09"
VERSION = 6
"""The cluster version, unless a test names another one."""
ADDR_NO_RANDOMIZE = 0x0040000  # <sys/personality.h>


def _table():
    for byte in range(256):
        crc = byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
        yield crc


_TABLE = list(_table())


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def frame(message: bytes) -> bytes:
    length = struct.pack("<I", len(message))
    return length + struct.pack("<II", crc32c(length + message), 0) + message


def varint(number: int) -> bytes:
    out = b""
    while number > 0x7F:
        out += bytes([number & 0x7F | 0x80])
        number >>= 7
    return out + bytes([number])


def text(data: str | bytes) -> bytes:
    data = data.encode() if isinstance(data, str) else data
    return varint(len(data)) + data


def arguments(args=(), kwargs=None) -> bytes:
    if not args and not kwargs:
        return b""
    return b"\x82" + encode(list(args)) + encode(kwargs or {})


COUNTER = "tencounter.TenCounter"
"""The default class, unless a test names another one."""


class Load(bytes):
    """A frame that comes with the socket of the store."""


def load(*names: str, cached_objects: int = 1000) -> Load:
    classes = varint(len(names)) + b"".join(map(text, names))
    cache = varint(1) + varint(cached_objects)
    return Load(frame(varint(0) + classes + varint(0) + text(names[0]) + cache))


class CallInfo(NamedTuple):
    """The caller, sequence number and object of a call."""

    session: int = 1
    sequence: int = 0
    """0 stands for the number of the call."""
    thread: int = 0
    of: str = ""
    name: str = ""
    origin: tuple[str, str, str] = ("web", "host", "program")
    guard: tuple[str, str, int] | None = None
    may_create: bool = True
    """False above a quota."""


def decode_result(encoded: bytes):
    """Only the gateway reads a common value in plain JSON, so that becomes a stand-in here."""
    return decode(encoded.replace(b"concoord.common\x64json", b"concoord.normal\x64json"))


def _returned(value) -> bytes:
    return varint(0) + text(encode(value))


QUERIES = {
    "query describe": lambda _: varint(0) + _returned(True) + _returned(False),
    "query names": lambda info: (
        b"\1\1\1" + text(info.of) + text("") + b"\1" + text(info.name) + b"\5"
    ),
    "query state": lambda _: varint(4) + b"\0\0" + _returned(False) + b"\0",
    "query waits": lambda _: varint(5) + _returned({"parked": 1}) + _returned(False) + b"\0",
    "query held": lambda _: varint(6) + b"\0",
    "query failed timers": lambda _: varint(7) + b"\0",
    "query later failed timers": lambda info: varint(7) + b"\1" + text(info.of) + text(info.name),
}
"""The encodings of a `Query`, by the names that tests use as methods."""


class Block(NamedTuple):
    """A blocked method."""

    of: str
    method: str
    name: str | None
    """The object; `None` for all of the class."""


def _blocks(blocks: list[Block]) -> bytes:
    out = varint(len(blocks))
    for block in blocks:
        out += text(block.of) + text(block.method)
        out += b"\0" if block.name is None else b"\1" + text(block.name)
    return out


def _context(info: CallInfo) -> bytes:
    origin = text(b"\1" + b"".join(map(text, info.origin)))
    if info.guard is None:
        return origin + b"\0"
    of, name, token = info.guard
    return origin + b"\1" + text(of) + text(name) + varint(token)


def _step(method: str, info: CallInfo, given) -> bytes:
    """Encode a `HostedStep`. The method is its label."""
    call = varint(info.session) + varint(info.sequence)
    name = text(info.of) + text(info.name)
    steps = {
        "__concoordremove__": varint(2) + name,
        "__concoordlost__": varint(4) + varint(info.session),
        "__concoordcancel__": varint(5) + call,
        "__concoordwake__": varint(6),
        "turn of 1": varint(13) + varint(1),
        "turn of 100": varint(13) + varint(100),
        "__concoordskipped__": varint(7),
        "skipped wake": varint(11) + b"\0",
        "skipped end of session": varint(11) + b"\1" + varint(info.session),
    }
    kind = varint({"__concoordcreate__": 1, "delete object": 8}.get(method, 0))
    call += varint(info.thread) + name + text(method)
    if method == "set blocks":
        return varint(14) + _blocks(given[0])
    if method == "transaction":
        parts = [_step(part, info, rest) for part, *rest, info in given[0]]
        return varint(12) + call + bytes(3) + varint(len(parts)) + b"".join(parts)
    call += text(arguments(*given)) + _context(info)
    if method in QUERIES:
        return varint(9) + call + QUERIES[method](info)
    if not info.may_create:
        return varint(10) + call + varint(1) + text(encode(OverflowError("above a quota")))
    return steps.get(method, kind + call)


def _calls(calls, of: str, *, notes: bool = False) -> bytes:
    """Encode `HostedCall`s. The number of each is also its first fencing token."""
    out = varint(len(calls))
    for number, (method, *given) in calls:
        info = given.pop() if given and isinstance(given[-1], CallInfo) else CallInfo()
        info = info._replace(sequence=info.sequence or number, of=info.of or of)
        out += varint(number) + varint(number) + bytes([notes]) + _step(method, info, given)
    return out


_NOT_REWOUND = b"\0"
"""A field at the end of some requests. Workers of earlier releases ignore it."""

_NO_SALT = b"\0"
"""The field after `_NOT_REWOUND` in requests that may change objects."""


def apply(
    index: int, time_ms: int, calls, clock_ms=0, version=VERSION, of=COUNTER, *, notes=False
) -> bytes:
    times = varint(index) + varint(time_ms) + varint(clock_ms)
    steps = _calls(calls, of, notes=notes)
    return frame(varint(1) + times + bytes([version]) + steps + _NOT_REWOUND + _NO_SALT)


def read(calls, time_ms=0, version=VERSION, of=COUNTER) -> bytes:
    return frame(varint(2) + varint(time_ms) + bytes([version]) + _calls(calls, of) + _NOT_REWOUND)


class Restore(bytes):
    """A frame that is followed by a state."""

    state: bytes


Tables = dict[str, dict[bytes, tuple[int, bytes]]]
"""The records of a store: the version and the value for each key of each table."""


class Open(bytes):
    """A frame after which the worker reads these tables."""

    tables: Tables


def restore(state: bytes | Tables) -> Restore | Open:
    if isinstance(state, dict):
        opened = Open(frame(varint(8)))
        opened.tables = state
        return opened
    made = Restore(frame(varint(4)))
    made.state = state
    return made


def migrate(state: bytes, version: int = VERSION) -> Restore:
    made = Restore(frame(varint(6) + varint(1) + varint(0) + varint(0) + bytes([version])))
    made.state = state
    return made


class StateRequest(bytes):
    """A frame that asks for a state."""

    number: int


FOR_CORE = 0
"""The number of `SnapshotId::Core`."""


def _state_request(kind: int, number: int, rest: bytes = b"") -> StateRequest:
    made = StateRequest(frame(varint(kind) + varint(FOR_CORE) + varint(number) + rest))
    made.number = number
    return made


def snapshot(number: int) -> StateRequest:
    return _state_request(3, number)


def normalize(number: int, version: int = VERSION) -> StateRequest:
    return _state_request(5, number, bytes([version]))


def export(number: int) -> StateRequest:
    return _state_request(7, number)


def save_changes(number: int, version: int = VERSION) -> StateRequest:
    made = StateRequest(frame(varint(9) + varint(number) + bytes([version])))
    made.number = number
    return made


def stored(number: int) -> bytes:
    return frame(varint(10) + varint(number))


class Skip(NamedTuple):
    """A unit that the log skips."""

    place: int | None
    """The number of a timer, hook or load in its step; `None` for the step itself."""
    blocks: list[Block]
    """All blocks from there on."""


def skip(number: int, skips: list[Skip]) -> bytes:
    """Skip units of the step with this number."""
    out = varint(14) + varint(number) + varint(len(skips))
    for each in skips:
        out += b"\1" if each.place is None else b"\0" + varint(each.place)
        out += _blocks(each.blocks)
    return frame(out)


def export_page(
    number: int, of: str, keys: list[bytes], version: int = VERSION, *, is_last=False
) -> StateRequest:
    part = varint(1) if is_last else varint(0) + varint(len(keys)) + b"".join(map(text, keys))
    return _state_request(11, number, text(of) + part + bytes([0, 0, version]))


def export_objects(number: int, worker: WorkerProcess, of: str, names) -> StateRequest:
    if not worker.is_of_2_1:
        return export_page(number, of, [b"o" + it.encode() for it in names], worker.version)
    page = text(of) + varint(len(names)) + b"".join(map(text, names)) + bytes([0, worker.version])
    return _state_request(11, number, page)


def describe_types(number: int, of: str, listed: bytes) -> StateRequest:
    return _state_request(11, number, text(of) + varint(2) + text(listed) + bytes([0, 0, VERSION]))


def compare_types(described: bytes) -> Restore:
    made = Restore(frame(varint(15) + bytes([VERSION])))
    made.state = described
    return made


def migrate_page(page: bytes, version: int = VERSION, upgrade: int = 1) -> Restore:
    fields = varint(upgrade) + bytes([0, 0, version]) + _NOT_REWOUND + _NO_SALT
    made = Restore(frame(varint(12) + fields))
    made.state = page
    return made


NO_SUCH_METHOD, FENCED, CANCELLED, OBJECT_CRASHED = 4, 6, 7, 10
"""The numbers of these variants of `Refusal`."""


class Fenced(NamedTuple):
    object: str
    token: int


class Raised(NamedTuple):
    error: BaseException


class Refused(NamedTuple):
    kind: int
    message: bytes


class Noted(NamedTuple):
    """Notes for the history."""

    notes: bytes


class Parked(NamedTuple):
    """The call is parked."""


class Woken(NamedTuple):
    """A parked call has ended."""

    session: int
    sequence: int
    outcome: object


class Emitted(NamedTuple):
    """An object has published an event."""

    of: str
    name: str
    value: object
    place: int


class Erased(NamedTuple):
    """A step has removed children of an erased object."""

    names: list[tuple[str, str]]


class Written(NamedTuple):
    size: int
    has_sets: bool


SKIPPED_UNIT = object()
TIMERS_LEFT = object()


class Reader:
    """Decodes postcard."""

    def __init__(self, data: bytes) -> None:
        self.data = memoryview(data)

    def take(self, size: int) -> bytes:
        taken, self.data = bytes(self.data[:size]), self.data[size:]
        assert len(taken) == size
        return taken

    def varint(self) -> int:
        number = shift = 0
        while True:
            byte = self.take(1)[0]
            number |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return number

    def bytes(self) -> bytes:
        return self.take(self.varint())

    def text(self) -> str:
        return self.bytes().decode()

    def list(self, item) -> list:
        return [item() for _ in range(self.varint())]

    def option(self, item):
        return item() if self.varint() else None

    def result(self, ok):
        return Raised(RuntimeError(self.text())) if self.varint() else ok()

    def without_warnings(self) -> bytes:
        """Read the bytes of an outcome, and skip its warnings."""
        encoded = self.bytes()
        if not encoded.startswith(WARNINGS_TAG):
            return encoded
        rest = encoded.removeprefix(WARNINGS_TAG)
        size = {0x78: 1, 0x79: 2}[rest[0]]
        return rest[1 + size + int.from_bytes(rest[1 : 1 + size], "big") :]

    def outcome(self):
        kind = self.varint()
        if kind == 0:
            return decode_result(self.without_warnings())
        if kind == 1:
            return Raised(decode(self.without_warnings()))
        kind = self.varint()
        if kind in {CANCELLED, OBJECT_CRASHED}:
            return Refused(kind, b"")
        if kind == FENCED:
            return Fenced(self.text(), self.varint())
        return Refused(kind, self.bytes() + (self.bytes() if kind == NO_SUCH_METHOD else b""))

    def done(self):
        kind, number = self.varint(), self.varint()
        if kind == 0:
            return (number, self.outcome())
        if kind == 4:
            return (number, Noted(self.bytes()))
        if kind == 1:
            return (number, Parked())
        if kind == 5:
            return (number, SKIPPED_UNIT)
        if kind == 7:
            return (number, TIMERS_LEFT)
        if kind == 6:
            return (number, Erased(self.list(lambda: (self.text(), self.text()))))
        if kind == 3:
            return (number, Emitted(self.text(), self.text(), decode(self.bytes()), self.varint()))
        return (number, Woken(self.varint(), self.varint(), self.outcome()))

    def parameter(self):
        return (self.text(), self.varint(), self.option(self.text), self.text())

    def method(self):
        parts = (self.text(), self.text(), self.list(self.parameter), self.text())
        return (*parts, bool(self.varint()))

    def answer(self):
        kind = self.varint()
        if kind == 0:
            interface = lambda: (self.text(), self.text(), self.list(self.method))  # noqa: E731
            part = lambda: (self.text(), self.text())  # noqa: E731
            code = self.list(interface), dict(self.list(part)), dict(self.list(part))
            self.list(self.text)  # the warnings
            if self.data:  # release 2.2 sends no platform
                self.list(part)
            if self.data:  # releases 2.x don't say whether the code needs a renewal
                self.varint()
            return ("loaded", *code)
        if kind == 1:
            return ("not loaded", self.text())
        if kind == 2:
            return ("done", self.list(self.done), self.option(self.varint))
        if kind == 3:
            written = lambda: Written(self.varint(), bool(self.varint()))  # noqa: E731
            return ("snapshot", self.snapshot_number(), self.result(written))
        if kind == 4:
            return ("restored", self.result(lambda: None))
        if kind == 6:
            return ("checkpoint due",)
        return ("normalized", self.snapshot_number(), self.result(lambda: None))

    def changes(self):
        """Decode the changes of tables: each key with its record, or with `None`."""

        def table():
            name, cleared = self.text(), self.list(self.bytes)
            assert not cleared
            record = lambda: (self.varint(), self.bytes())  # noqa: E731
            return name, dict(self.list(lambda: (self.bytes(), self.option(record))))

        return dict(self.list(table))

    def snapshot_number(self) -> int:
        assert self.varint() == FOR_CORE
        return self.varint()


def _read(pipe: int) -> bytes:
    with open(pipe, "rb") as file:
        return file.read()


def _write(pipe: int, state: bytes) -> None:
    with contextlib.suppress(BrokenPipeError), open(pipe, "wb") as file:
        file.write(state)


SECRET_TABLE = "secret of the cluster"


class Store:
    """Answers the reads of a worker."""

    def __init__(self) -> None:
        self.tables: Tables = {}
        self.read: list[bytes] = []
        """The keys of all records that the worker has read."""
        self.requests = 0
        self.listed_keys = 0
        """How many keys the worker has read from ranges."""
        self.failure: str | None = None
        self.secret = b""
        """The secret of the cluster. With none, random numbers are those of version 3."""

    def write(self, changes) -> None:
        for name, records in changes.items():
            table = {**self.tables.get(name, {}), **records}
            self.tables = {**self.tables, name: {key: it for key, it in table.items() if it}}

    def serve(self, connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as requests:
            while length := int.from_bytes(requests.read(8), "little"):
                answer = self._answer(Reader(requests.read(length)))
                if answer is None:
                    return
                connection.sendall(len(answer).to_bytes(8, "little") + answer)

    def _answer(self, request: Reader) -> bytes | None:
        name, kind = request.text(), request.varint()
        table = self.tables.get(name, {})
        self.requests += 1
        if name == SECRET_TABLE:
            parts = [b"\1" + varint(0) + text(self.secret)]
        elif kind == 0:
            keys = request.list(request.bytes)
            self.read += keys
            found = [table.get(key) for key in keys]
            parts = [b"\1" + varint(it[0]) + text(it[1]) if it else b"\0" for it in found]
        elif kind == 1:
            self.failure = request.text()
            return None
        elif kind == 3:
            parts = [bytes([key in table]) for key in request.list(request.bytes)]
        else:
            first, second, count = request.bytes(), request.bytes(), request.varint()
            if request.data:
                is_reverse, count = count, request.varint()
                keys = sorted((key for key in table if first <= key < second), reverse=is_reverse)
            else:  # release 2.1 sends a prefix and a start
                keys = sorted(key for key in table if key.startswith(first) and key >= second)
            parts = [text(key) for key in keys[:count]]
            self.listed_keys += len(parts)
        return varint(len(parts)) + b"".join(parts)


def start_as_a_replica_does(command: list[str], env: dict[str, str], **options) -> subprocess.Popen:
    """Start a worker with fixed hashes and addresses, which saves its restart."""
    fixed = {"PYTHONHASHSEED": "0", "TZ": "UTC", "LC_ALL": "C.UTF-8"}
    if sys.platform != "linux":
        return subprocess.Popen(command, env=env | fixed, **options)
    personality = ctypes.CDLL(None).personality
    before = personality(ADDR_NO_RANDOMIZE)
    try:
        return subprocess.Popen(command, env=env | fixed, **options)
    finally:
        personality(before)


class WorkerProcess:
    """A worker, with the test in the role of its replica."""

    is_of_2_1 = False

    template: Template | None = None
    """If it is set, workers are its forks, unless a test passes `start`."""

    def __init__(
        self,
        name: str | None = COUNTER,
        *more: str,
        folder: Path = CLASSES,
        version: int = VERSION,
        cached_objects: int = 1000,
        start: Callable[..., subprocess.Popen] | None = None,
    ) -> None:
        self.socket, theirs = socket.socketpair()
        self.socket.settimeout(30)
        environment = {**os.environ, "PYTHONPATH": str(folder)}
        with theirs:
            if start is None and self.template and self.template.fits(str(folder)):
                self.process = self.template.fork(theirs, str(folder))
            else:
                self.process = (start or start_as_a_replica_does)(
                    [sys.executable, "-m", "concoord._host.worker"],
                    stdin=theirs,
                    stdout=subprocess.DEVNULL,
                    env=environment,
                )
        self.pending = bytearray()
        self.threads = ThreadPoolExecutor()
        self.states: dict[int, Future[bytes]] = {}
        self.has_sets = False
        self.number = 0
        self.index = 0
        self.version = version
        self.store = Store()
        self.is_checkpoint_due = False
        self.exit_code = 0
        self.notes: list[tuple[int, Noted]] | None = None
        """The notes of all steps so far. Only if this is a list, the worker takes any."""
        self.steps_with_skips: list[int] = []
        """The numbers of the steps that have reported a skipped unit."""
        self.steps_with_timers_left: list[int] = []
        """The numbers of the steps that have reported due timers which are left unfired."""
        self.of = name
        self.wake_at: int | None = None
        if name is not None:
            self.loaded = self.ask(load(name, *more, cached_objects=cached_objects))

    def __enter__(self) -> WorkerProcess:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()
        try:
            assert self.process.wait(timeout=30) == self.exit_code, (
                "the worker ends when the connection is closed"
            )
        finally:
            self.process.kill()
            self.process.wait()
            self.threads.shutdown()

    def ask(self, *frames: bytes):
        for each in frames:
            self.send(each)
        answers = [self.answer() for _ in frames]
        return answers[0] if len(answers) == 1 else answers

    def send(self, frame: bytes) -> None:
        """Send a frame, with a pipe for the state that it asks for or brings."""
        if isinstance(frame, Open):
            self.store.tables = frame.tables
        if isinstance(frame, Load):
            ours, theirs = socket.socketpair()
            threading.Thread(target=self.store.serve, args=[ours], daemon=True).start()
            with theirs:
                assert socket.send_fds(self.socket, [frame], [theirs.fileno()]) == len(frame)
            return None
        if not isinstance(frame, StateRequest | Restore):
            return self.socket.sendall(frame)
        from_, to = os.pipe()
        theirs, ours = (to, from_) if isinstance(frame, StateRequest) else (from_, to)
        sent = socket.send_fds(self.socket, [frame], [theirs])
        assert sent == len(frame)
        os.close(theirs)
        if isinstance(frame, StateRequest):
            self.states[frame.number] = self.threads.submit(_read, ours)
        else:
            self.threads.submit(_write, ours, frame.state)
        return None

    def answer(self):
        answer = self.answer_without_state()
        return self._with_state(*answer) if answer[0] == "snapshot" else answer

    def answer_without_state(self):
        header = self.receive(12)
        length, crc, zeros = struct.unpack("<III", header)
        body = self.receive(length)
        assert (crc, zeros) == (crc32c(header[:4] + body), 0)
        reader = Reader(body)
        answer = reader.answer()
        assert not reader.data
        if answer == ("checkpoint due",):
            self.is_checkpoint_due = True
            return self.answer_without_state()
        return answer

    def _with_state(self, kind, number, written):
        state = self.states.pop(number).result(30)
        if isinstance(written, Raised):
            return (kind, number, written)
        assert len(state) == written.size
        self.has_sets = written.has_sets
        return (kind, number, state)

    def receive_frame(self) -> bytes:
        """Return the next message without decoding it."""
        (length,) = struct.unpack_from("<I", self.receive(12))
        return self.receive(length)

    def receive(self, size: int) -> bytes:
        while len(self.pending) < size:
            more = self.socket.recv(1 << 16)
            assert more, "the worker closed the connection"
            self.pending += more
        taken = bytes(self.pending[:size])
        del self.pending[:size]
        return taken

    def apply(self, *calls, index: int | None = None, time_ms: int | None = None, clock_ms=0):
        """Apply the calls as one entry, and return their outcomes."""
        self.index = self.index + 1 if index is None else index
        time_ms = 1_700_000_000_000 + self.index if time_ms is None else time_ms
        entry = self.index, time_ms, self._numbered(calls), clock_ms, self.version, self.of
        self.send(apply(*entry, notes=self.notes is not None))
        done = []
        # Results may arrive in several parts.
        while not done or done[-1][0] < self.number or isinstance(done[-1][1], Woken | Emitted):
            kind, part, self.wake_at = self.answer()
            assert kind == "done"
            for number, progress in part:
                if progress is SKIPPED_UNIT:
                    self.steps_with_skips.append(number)
                elif progress is TIMERS_LEFT:
                    self.steps_with_timers_left.append(number)
                elif isinstance(progress, Noted):
                    self.notes.append((number, progress))
                else:
                    done.append((number, progress))
        return [outcome for _, outcome in done]

    def call(self, method: str, *args, **kwargs):
        (outcome,) = self.apply((method, args, kwargs))
        return outcome

    def read(self, method: str, *args):
        kind, [(_, outcome)], _ = self.ask(
            read(self._numbered([(method, args)]), 0, self.version, self.of)
        )
        assert kind == "done"
        return outcome

    def checkpoint(self, *, is_stored: bool = True):
        """Return the changes of a checkpoint; `None` if it is incomplete, or why it has failed."""
        self.number += 1
        answer = self.ask(save_changes(self.number, self.version))
        if answer[:2] == ("done", []):
            self.wake_at, answer = answer[2], self.answer()
        assert answer == ("normalized", self.number, None)
        _, _, changes = self.answer()
        if isinstance(changes, Raised) or self.has_sets:
            return changes if isinstance(changes, Raised) else None
        changes = Reader(changes).changes()
        if is_stored:
            self.store.write(changes)
            self.send(stored(self.number))
        return changes

    def migrate_from(self, old: WorkerProcess, names=("",)) -> Raised | None:
        """Migrate objects of another worker, as an upgrade does."""
        old.snapshot()
        page = old.snapshot(lambda number: export_objects(number, old, old.of, names))
        assert self.ask(restore(self.store.tables)) == ("restored", None)
        _, result = self.ask(migrate_page(page, self.version))
        if result is None:
            self.snapshot()
        return result

    def snapshot(self, request=None) -> bytes | Tables:
        """Return the state for `restore`: the tables after a checkpoint, or a block."""
        if request is None and self.version > 1:
            changes = self.checkpoint()
            assert isinstance(changes, dict), changes
            return self.store.tables
        request = request or snapshot
        kind, number, state = self.ask(request(7))
        assert (kind, number) == ("snapshot", 7)
        assert isinstance(state, bytes), state
        return state

    def normalize(self) -> bytes | Tables:
        if self.version > 1:
            return self.snapshot()
        assert self.ask(normalize(7, self.version)) == ("normalized", 7, None)
        kind, _, state = self.answer()
        assert kind == "snapshot"
        assert isinstance(state, bytes), state
        return state

    def _numbered(self, calls):
        numbered = []
        for call in calls:
            self.number += 1
            numbered.append((self.number, call))
        return numbered
