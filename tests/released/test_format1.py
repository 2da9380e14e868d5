"""This build restores what commit b9b70ff has written. `b9b70ff/contents.py` lists the objects."""

from __future__ import annotations

import contextlib
import importlib
import shutil
import struct
import subprocess
from typing import TYPE_CHECKING

import pytest
from released.readings import RELEASED
from released.stored_data import KEEP_SESSIONS, grow_to_three
from support.cluster import DURABLE, THIS_BUILD, Cluster

import concoord
from concoord.exception import LimitError

if TYPE_CHECKING:
    from collections.abc import Iterator

OLD = RELEASED / "b9b70ff"
RESTORE = ("snapshot", "restore", "backup", "--trust")


@pytest.fixture
def replicas(tmp_path, monkeypatch) -> Iterator[Cluster]:
    shutil.copytree(OLD, tmp_path, dirs_exist_ok=True)
    monkeypatch.syspath_prepend(OLD)
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    with Cluster(tmp_path, DURABLE, size=1) as replicas:
        replicas.environment["CONCOORD_TEST_CLOCK"] = str(tmp_path / "clock")
        yield replicas


def check_values(session: concoord.Session) -> None:
    """Compare all values. That takes the items out of the queues."""
    archive, contents = map(importlib.import_module, ("archive", "contents"))
    for name, (_, calls) in contents.OBJECTS.items():
        call = contents.proxy(name, session=session)._client.call
        for method, *arguments, result in calls:
            assert repr(call(method, *arguments)) == repr(result), (name, method)
    [error] = contents.proxy("Queue", "errors", session=session).get()
    assert repr(error) == "ValueError('outer', KeyError(1))"
    assert concoord.proxy_for(archive.Packed)(session=session, name="old").show() == ["word"]
    for name, title in ("", "default"), ("old", "named"):
        shown = concoord.proxy_for(archive.Archive)(session=session, name=name).show()
        assert shown == ([(title, contents.DAY)], [title], False, "<DSemaphore count=3>", 0)


def check_contents(replicas: Cluster) -> None:
    """Start the restored replica, and compare all values. Then let the old sessions end."""
    archive, contents = map(importlib.import_module, ("archive", "contents"))
    replicas.serve([0], "--session-timeout", "600")
    with contextlib.closing(concoord.Session(replicas.bootstrap)) as session:
        check_values(session)
        with pytest.raises(LimitError, match="count=2, not 3"):
            contents.proxy("CountDownLatch", session=session, count=3).getcount()
        # The vote in the backup and this one are a majority.
        mesh = contents.proxy("MeshMembership", session=session)
        assert mesh.notify_failure("web", 3, "c") == (True, 4)
    replicas.stop(0)

    replicas.serve([0], "--session-timeout", "1")
    with contextlib.closing(concoord.Session(replicas.bootstrap)) as session:
        # The backup has fewer than 1,000 steps, and so smaller fencing tokens.
        lock = contents.proxy("Lock", session=session)
        assert lock.acquire(timeout=30)
        assert lock.token > 1000
        first = concoord.proxy_for(archive.Archive)(session=session)
        assert first.enter()
        mesh = contents.proxy("MeshMembership", session=session)
        replicas.until(lambda: mesh.get_group_members("web") == ["a"])
    (replicas.folder / "clock.new").write_text(str(2 * 86400 * 1000))
    (replicas.folder / "clock.new").rename(replicas.folder / "clock")
    replicas.until(lambda: replicas.ask("call", "show").endswith(",1]}\n"))


def restore(replicas: Cluster, *options: str) -> None:
    process = replicas.launch(0, *RESTORE, "--no-serve", *options)
    assert "is restored" in replicas.line_of(process)
    assert process.wait() == 0


def test_backup_arrives_whole(replicas):
    restore(replicas)
    check_contents(replicas)


@pytest.mark.long
@pytest.mark.parametrize("is_first_missing", [True, False])
def test_backup_arrives_whole_at_three_replicas(replicas, is_first_missing):
    restore(replicas)
    replicas.serve([0], *KEEP_SESSIONS)
    grow_to_three(replicas)
    if is_first_missing:
        replicas.kill(0)
    with contextlib.closing(concoord.Session(replicas.bootstrap)) as session:
        check_values(session)


def crc32c(data: bytes, crc: int = 0) -> int:
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def backup_of(class_name: str) -> bytes:
    """Build a backup of a Stack or a Log, whose objects "" and "old" each have their name.

    All numbers are below 128, so each is one byte. A text or a list follows its length.
    """

    def sized(data: bytes) -> bytes:
        return bytes([len(data)]) + data

    def state_of(name: bytes) -> bytes:
        first_index = b"\0" if class_name == "Log" else b""
        return sized(first_index + b"\1" + sized(bytes([0x60 + len(name)]) + name))

    member = b"\1" + b"\0\x7f\0\0\1\x50" + bytes(6)
    view = b"\1\0" + bytes(3) + b"\1" + b"\1" + member + bytes(2)
    # Objects of the default class are stored without their class.
    name = sized(b"") + sized(b"old")
    directory = b"\1" + name + b"\1" + b"\1\1" + name + b"\1"
    objects = b"\2" + b"\0" + state_of(b"") + b"\1" + state_of(b"old")
    state = view + bytes(9) + directory + bytes(8) + objects
    dotted = f"concoord.object.{class_name.lower()}.{class_name}".encode()
    header = sized(dotted) + sized(b"") + bytes([1, 1, 0, 0, 9, 1, len(state), 0])
    start = b"CCRDSNAP" + struct.pack("<II", 1, len(header))
    checksum = crc32c(start + header)
    of_state = crc32c(bytes(8) + state, checksum)
    return start + struct.pack("<I", checksum) + header + struct.pack("<I", of_state) + state


@pytest.mark.parametrize(("class_name", "read"), [("Log", "read"), ("Stack", "get_stack")])
def test_default_class_may_be_built_in_or_hosted_by_now(replicas, class_name, read):
    (replicas.folder / "backup").write_bytes(backup_of(class_name))
    restore(replicas)
    replicas.serve([0])
    for name in "", "old":
        with concoord.connect(replicas.bootstrap, name=name) as restored:
            assert (type(restored).__name__, getattr(restored, read)()) == (class_name, [name])


@pytest.mark.default_ports
def test_damaged_backups_are_refused(replicas):
    whole = (OLD / "backup").read_bytes()
    assert b"archive.Archive" in subprocess.check_output(
        [*THIS_BUILD, "snapshot", "show", "-"], input=whole
    )
    for damaged, flaw in [
        (whole[:-1], "it is incomplete"),
        (whole + b"\0", "it is damaged"),
        (whole[:900] + bytes([whole[900] ^ 1]) + whole[901:], "it is damaged"),
        (whole[:12] + b"\xff" * 4 + whole[16:], "it is damaged"),
    ]:
        (replicas.folder / "backup").write_bytes(damaged)
        assert flaw in replicas.run(*RESTORE).stderr


@pytest.mark.default_ports
def test_restore_needs_trust_and_the_classes(replicas):
    assert "use --trust" in replicas.run(*RESTORE[:-1]).stderr
    assert "restore it, and export" in replicas.run("export", "--backup", "backup").stderr
    (replicas.folder / "archive.py").unlink()
    assert replicas.launch(0, *RESTORE).wait() != 0
    assert "no module named 'archive'" in replicas.log(0)


@pytest.mark.long
def test_replace_moves_the_data_only_if_the_classes_load_and_the_folder_is_free(replicas):
    def files(folder: str) -> dict[str, bytes]:
        return {it.name: it.read_bytes() for it in (replicas.folder / folder).iterdir()}

    restore(replicas)
    replicas.serve([0])
    place = "-a", replicas.host, "-p", "14001", "--data-dir", "0"
    assert "is in use" in replicas.run(*RESTORE, "--replace", "--no-serve", *place).stderr
    replicas.stop(0)

    before = files("0")
    (replicas.folder / "archive.py").unlink()
    failed = replicas.run(*RESTORE, "--replace", "--no-serve", *place)
    assert "no module named 'archive'" in failed.stderr
    assert files("0") == before

    shutil.copy(OLD / "archive.py", replicas.folder)
    restore(replicas, "--replace")
    assert files("0/replaced-1") == {it: before[it] for it in before if not it.startswith("lock")}


def test_old_default_folder_is_not_passed_over(replicas):
    host, port = replicas.bootstrap.split(":")
    (folder := replicas.folder / f"concoord-{host}-{port}").mkdir()
    (folder / "identity").write_text("ConCoord data folder, format 1\n")
    replicas.environment["XDG_STATE_HOME"] = str(replicas.folder)
    refused = replicas.run("replica", "-w", "-a", host, "-p", port, "-oarchive.Archive")
    assert (refused.returncode, "has format 1" in refused.stderr) == (10, True)

    place = "-a", host, "-p", port
    replicas.output(*RESTORE, "--replace", "--no-serve", "--data-dir", folder.name, *place)
    # A release before 3.0 has left no note of the folder beside the key file.
    shutil.rmtree(replicas.folder / "key.clusters")
    refused = replicas.run("replica", "-w", *place, "-oarchive.Archive")
    assert refused.returncode == 10
    assert f"start it with --data-dir {folder.name}" in refused.stderr
