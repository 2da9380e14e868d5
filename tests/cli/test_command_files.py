"""Commands that write or read a file that the user names: `-`, pipes, devices and links."""

from __future__ import annotations

import json
import os
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from support.dev import CONCOORD
from support.needs import require

from concoord.proxy import Map
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

# Larger than the buffer of a pipe, and than a part of a backup.
VALUE = "x" * 1_500_000


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with Cluster(1) as cluster, Map(cluster.address, name="m") as stored:
        stored.put("key", VALUE)
        yield cluster.address


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run in an empty folder. Its link `stdout` stands in for that of the system."""
    monkeypatch.chdir(tmp_path)
    Path("stdout").symlink_to("/dev/fd/1")


def run(*words: str, code: int = 0, **options: Any) -> subprocess.CompletedProcess[bytes]:
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **options}
    done = subprocess.run([*CONCOORD, *words], check=False, timeout=50, **options)
    assert done.returncode == code, done.stderr
    return done


def show(backup: bytes) -> dict[str, Any]:
    return json.loads(run("snapshot", "show", "-", "--json", input=backup).stdout)


def files() -> list[str]:
    return sorted(path.name for path in Path().iterdir())


@pytest.mark.parametrize("name", ["-", "stdout"])
def test_backup_goes_to_standard_output_and_its_summary_does_not(address: str, name: str) -> None:
    saved = run("snapshot", "save", name, "-b", address, "--json")
    assert show(saved.stdout) == json.loads(saved.stderr)
    assert json.loads(saved.stderr)["signed_by"]
    with Path("redirected").open("w+b") as file:
        run("snapshot", "save", name, "-b", address, stdout=file)
        file.seek(0)
        assert show(file.read())["signed_by"]
    assert files() == ["redirected", "stdout"]
    assert Path("stdout").is_symlink()


def test_backup_passes_through_a_named_pipe(address: str) -> None:
    os.mkfifo("pipe")
    with ThreadPoolExecutor() as threads:
        shown = threads.submit(run, "snapshot", "show", "pipe")
        assert run("snapshot", "save", "pipe", "-b", address).stdout == shown.result().stdout
    assert Path("pipe").is_fifo()


def test_backup_is_written_to_an_inherited_descriptor(address: str) -> None:
    with Path("opened").open("w+b") as file:
        Path("link").symlink_to(f"/dev/fd/{file.fileno()}")
        saved = run("snapshot", "save", "link", "-b", address, "--json", pass_fds=[file.fileno()])
        assert show(file.read()) == json.loads(saved.stdout)


def test_device_is_written_to_and_its_errors_are_reported(address: str) -> None:
    require("root")
    try:
        for name in ("null", "full"):
            os.mknod(name, stat.S_IFCHR | 0o600, Path("/dev", name).stat().st_rdev)
            Path(name).open("wb").close()
    except OSError as error:
        pytest.skip(f"the temporary folder allows no devices: {error}")
    run("snapshot", "save", "null", "-b", address)
    assert b"No space left" in run("snapshot", "save", "full", "-b", address, code=1).stderr
    assert Path("null").is_char_device()
    assert Path("full").is_char_device()


def test_backup_fails_if_its_reader_has_left(address: str) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as pipe:
        failed = run("snapshot", "save", "-", "-b", address, stdout=pipe, code=1)
    assert b"standard output can't be written" in failed.stderr


def test_terminals_and_folders_are_refused(address: str) -> None:
    controller, terminal = os.openpty()
    with os.fdopen(controller), os.fdopen(terminal):
        saved = run("snapshot", "save", "-", "-b", address, stdout=terminal, code=1)
        shown = run("snapshot", "show", "-", stdin=terminal, code=1)
    assert b"it is a terminal" in saved.stderr
    assert b"it is a terminal" in shown.stderr
    assert b"not a regular file" in run("snapshot", "save", ".", "-b", address, code=1).stderr


def test_flaws_of_a_stream_are_found_without_reading_it_for_ever(address: str) -> None:
    backup = run("snapshot", "save", "-", "-b", address).stdout
    for flawed in (b"", backup[:-100], backup + b"x"):
        assert b"can't be used" in run("snapshot", "show", "-", input=flawed, code=1).stderr
    forged = backup[:-1] + bytes([backup[-1] ^ 1])
    assert b"changed after" in run("snapshot", "show", "-", input=forged, code=8).stderr
    Path("backup").write_bytes(backup)
    for endless in ("yes", "cat backup; yes"):
        with subprocess.Popen(["sh", "-c", endless], stdout=subprocess.PIPE) as writer:
            failed = run("snapshot", "show", "-", stdin=writer.stdout, code=1)
        assert b"standard input can't be used" in failed.stderr


def test_cluster_is_restored_from_a_pipe(address: str) -> None:
    save = [*CONCOORD, "snapshot", "save", "-", "-b", address]
    restore = [*CONCOORD, "snapshot", "restore", "-", "-a", address.partition(":")[0]]
    with (
        subprocess.Popen(save, stdout=subprocess.PIPE) as saving,
        subprocess.Popen(restore, stdin=saving.stdout, stdout=subprocess.PIPE) as replica,
    ):
        try:
            saving.stdout.close()
            restored = replica.stdout.readline().decode().removeprefix("REPLICA-").split()[0]
            with Map(restored, name="m") as stored:
                assert stored.get("key") == VALUE
        finally:
            replica.kill()


@pytest.mark.parametrize("command", ["snapshot save", "key client web -o", "key add --key"])
def test_link_stays_and_its_file_is_replaced(address: str, command: str) -> None:
    Path("store").mkdir()
    Path("link").symlink_to("store/file")
    words = [*command.split(), "link", *([] if "add" in command else ["-b", address])]
    key = run("key", "show", "--key", "keys").stdout
    # The file exists only the second time.
    for _ in range(2):
        run(*words, input=key)
        assert Path("link").is_symlink()
        assert [path.name for path in Path("store").iterdir()] == ["file"]
        assert Path("store/file").stat().st_mode & 0o777 == 0o600


def test_aws_keys_are_stored_behind_a_link(tmp_path: Path) -> None:
    Path("concoord").mkdir()
    Path("concoord/CONFIG").symlink_to("../dotfile")
    run("route53id", "ID", env={**os.environ, "XDG_CONFIG_HOME": str(tmp_path)})
    assert Path("dotfile").read_text() == "AWS_ACCESS_KEY_ID=ID\n"


@pytest.mark.parametrize("name", ["-", "stdout"])
def test_token_goes_to_standard_output(name: str) -> None:
    run("key", "show", "--key", "keys")
    with Path("redirected").open("w+") as file:
        run("key", "client", "web", "--key", "keys", "-o", name, stdout=file)
        file.seek(0)
        assert file.read().startswith("concoord-token-")
    assert files() == ["keys", "redirected", "stdout"]
    assert Path("stdout").is_symlink()
