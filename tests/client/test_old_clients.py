"""A client of release 2.x is refused, and learns how to upgrade."""

import socket
import struct

import pytest
from support.frames import Reader, frame
from support.scripted import socket_name

PREAMBLE = b"\xc0\xcdcncrd\x02"
NO_TOKEN = bytes(2)
REFUSED = 3


def welcome_for(address, version):
    """Greet a replica of this host as a client whose highest protocol version is `version`."""
    with socket.socket(socket.AF_UNIX) as link:
        link.connect(socket_name(address))
        # A client without a class, a session, a password and an origin.
        hello = bytes(3 + 32 + 5) + bytes([1, version])
        link.sendall(NO_TOKEN + PREAMBLE + frame(hello))
        (length,) = struct.unpack_from("<I", link.recv(12, socket.MSG_WAITALL))
        return Reader(link.recv(length, socket.MSG_WAITALL))


@pytest.mark.parametrize("version", [1, 5])
def test_old_client_is_told_the_upgrade_steps(shared, version):
    welcome = welcome_for(shared.addresses[0], version)
    assert welcome.varint() == REFUSED
    assert "stop all replicas, install 3.x" in welcome.text()
