"""`MeshMembership.wait` outside a cluster, where the caller passes the command itself."""

from types import SimpleNamespace

import pytest

from concoord.exception import BlockingReturn
from concoord.object.meshmembership import MeshMembership


def test_mesh_takes_a_command_in_each_position_and_forgets_it():
    mesh = MeshMembership()
    mesh.add_group("db", 1)
    mesh.add_group("web", 1)
    calls = [SimpleNamespace(client=SimpleNamespace(session=each)) for each in range(2)]
    calls += [object(), ("client", 1), "command"]
    for wait in (
        lambda: mesh.wait("web", calls[0]),
        lambda: mesh.wait("web", None, calls[1]),
        lambda: mesh.wait("web", _concoord_command=calls[2]),
        lambda: mesh.wait("web", calls[3]),
        lambda: mesh.wait("web", calls[4]),
    ):
        with pytest.raises(BlockingReturn):
            wait()
    assert mesh.wait("web", 0) is False
    mesh.__concoord_cancelled__(calls[0])
    mesh.__concoord_lost__(1)
    assert mesh.groups["web"].waiting == calls[2:]
