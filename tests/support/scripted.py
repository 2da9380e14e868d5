"""A replica in a thread of the test, for tests of proxies without a cluster."""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import threading

from concoord._base.interface import interface_of
from concoord._concoord import IS_PORTABLE, decode, encode
from support.frames import Reader, frame, text, varint

NO_SUCH_METHOD = 4


def socket_name(address: str) -> str:
    """Return the name at which clients look for the Unix socket of a replica."""
    network = "" if IS_PORTABLE else f"{os.stat('/proc/self/ns/net').st_ino}-"
    return f"/tmp/concoord-{os.geteuid() or os.environ.get('SUDO_UID', 0)}/{network}{address}"


def _free_socket_name(address: str) -> str:
    """Return the name of a replica's Unix socket, after removing an old file with that name."""
    name = socket_name(address)
    os.makedirs(os.path.dirname(name), mode=0o700, exist_ok=True)
    with contextlib.suppress(FileNotFoundError):
        os.remove(name)
    return name


class ScriptedReplica:
    """Serves an object of a class. A call of `hang` gets no reply."""

    def __init__(self, cls: type, interface=None) -> None:
        self.object = cls()
        self.interface = interface or interface_of(cls)
        self.sessions: list[int] = []
        self.hanging = threading.Event()
        # Clients use the Unix socket. The TCP socket only reserves the address.
        self._reserved = socket.create_server(("127.0.0.1", 0))
        self.port = self._reserved.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        self.listener = socket.create_server(_free_socket_name(self.address), family=socket.AF_UNIX)
        self._connections: list[socket.socket] = []
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def __enter__(self):
        return self

    def __exit__(self, *_: object) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        self._reserved.close()
        self._threads[0].join(10)
        for connection in self._connections:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(10)
            assert not thread.is_alive()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self.listener.accept()
            except OSError:
                return
            self._connections.append(connection)
            thread = threading.Thread(target=self._serve, args=(connection,))
            self._threads.append(thread)
            thread.start()

    def _serve(self, connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as incoming:
            try:
                incoming.read(int.from_bytes(incoming.read(2), "little"))  # the token
                assert incoming.read(8) == b"\xc0\xcdcncrd\x02"
                hello = self._message(incoming)
                hello.varint()
                wanted = hello.text() if hello.varint() else self.interface.name
                if wanted != self.interface.name:
                    refusal = f"this cluster hosts {self.interface.name}"
                    connection.sendall(frame(varint(3) + text(refusal)))
                    return
                connection.sendall(frame(self._welcome()))
                while (request := self._message(incoming)) is not None:
                    if answer := self._answer(request):
                        connection.sendall(frame(answer))
            except OSError:
                pass  # the client closed the connection, or the test has ended

    def _message(self, incoming) -> Reader | None:
        header = incoming.read(12)
        if len(header) < 12:
            return None
        return Reader(incoming.read(struct.unpack_from("<I", header)[0]))

    def _welcome(self) -> bytes:
        here = text(f"127.0.0.1:{self.port}")
        members = varint(1) + here
        return (
            varint(0) + varint(1) + here + varint(1) + here + members
            + text(self.interface.name) + varint(10_000) + varint(1)
        )  # fmt: skip

    def _answer(self, request: Reader) -> bytes | None:
        kind = request.varint()
        if kind == 0:
            self.sessions.append(len(self.sessions) + 1)
            return varint(0) + varint(len(self.sessions))
        if kind == 1:
            _, sequence, _ = (request.varint() for _ in range(3))
            for _ in range(request.varint()):
                request.varint()  # the acknowledged calls
            request.varint()  # the thread
            assert request.varint() == 0, "no guard is expected"
            request.text(), request.text()  # the object
            method, encoded = request.text(), request.bytes()
            if method == "hang":
                self.hanging.set()
                return None
            return varint(2) + varint(sequence) + self._outcome(method, encoded)
        if kind in (2, 3):
            return varint(kind + 2) + varint(request.varint())
        if kind == 4:
            return None  # a cancel has no reply
        return varint(6) + self._interface()

    def _outcome(self, method: str, encoded: bytes) -> bytes:
        args, kwargs = decode(encoded) if encoded else ([], {})
        if method == "refused":
            return varint(2) + varint(NO_SUCH_METHOD) + text("C") + text(method)
        if method == "__concoordinit__":
            self.object = type(self.object)(*args, **kwargs)
            return varint(0) + text(encode(None))
        try:
            return varint(0) + text(encode(getattr(self.object, method)(*args, **kwargs)))
        except Exception as error:
            return varint(1) + text(encode(error))

    def _interface(self) -> bytes:
        name, doc, methods = self.interface
        out = text(name) + text(doc) + varint(len(methods))
        for method, doc, parameters, returns, read_only in methods:
            out += text(method) + text(doc) + varint(len(parameters))
            for parameter, kind, default, annotation in parameters:
                encoded_default = varint(0) if default is None else varint(1) + text(default)
                out += text(parameter) + varint(kind) + encoded_default + text(annotation)
            out += text(returns) + varint(read_only)
        return out
