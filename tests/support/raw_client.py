"""A client that announces any protocol version, and returns the bytes of its results."""

from __future__ import annotations

import os
import socket
import struct

from concoord._concoord import IS_PORTABLE
from support.frames import Reader, arguments, frame, text, varint

PREAMBLE = b"\xc0\xcdcncrd\x02"
NO_TOKEN = bytes(2)
OPEN = 0
CALL = 1
OPENED = 0
REPLY = 2
RETURNED = 0
RAISED = 1


def socket_name(address: str) -> str:
    """Return the name at which clients look for the Unix socket of a replica."""
    return f"/tmp/concoord-{os.geteuid()}/{address}" if IS_PORTABLE else f"\0concoord/{address}"


class RawClient:
    """A session at a replica of this host and user."""

    def __init__(self, address: str, version: int) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.settimeout(30)
        self._socket.connect(socket_name(address))
        # A client without a class, a session, a password and an origin.
        hello = bytes(3 + 32 + 5) + bytes([1, version])
        self._socket.sendall(NO_TOKEN + PREAMBLE + frame(hello))
        assert self._receive().varint() == 0, "the client is welcome"
        self._socket.sendall(frame(varint(OPEN)))
        self._session = self._answer(OPENED).varint()
        self._sequence = 0

    def call(self, name: str, method: str, *args: object, ending: int = RETURNED) -> bytes:
        """Call an object of the default class."""
        self._sequence += 1
        # It acknowledges nothing, and has no thread and no guard.
        head = varint(CALL) + varint(self._session) + varint(self._sequence) + bytes(4)
        call = text("") + text(name) + text(method) + text(arguments(args))
        self._socket.sendall(frame(head + call + bytes(1)))
        reply = self._answer(REPLY)
        assert (reply.varint(), reply.varint()) == (self._sequence, ending)
        return reply.bytes()

    def close(self) -> None:
        self._socket.close()

    def _answer(self, kind: int) -> Reader:
        while (answer := self._receive()).varint() != kind:
            pass
        return answer

    def _receive(self) -> Reader:
        (length,) = struct.unpack_from("<I", self._socket.recv(12, socket.MSG_WAITALL))
        return Reader(self._socket.recv(length, socket.MSG_WAITALL))
