"""Workers import no planted modules, and inherit no credentials."""

from __future__ import annotations

import contextlib
import os
import py_compile
import subprocess
import sys
from pathlib import Path

import pytest
from support.frames import ADDR_NO_RANDOMIZE
from support.needs import require

import concoord
from concoord._concoord import IS_PORTABLE
from concoord.testing import Cluster

pytestmark = pytest.mark.default_ports

PROGRAM = Path(sys.executable).with_name("concoord")
OTHER_USER = 54321
PLANTED = "raise SystemExit('planted code ran')"
PROBE = """
import os

try:
    import optional_module
except ImportError:
    pass

PID = os.getpid()

class Probe:
    def pid(self):
        return PID
"""


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "probe.py").write_text(PROBE)
    monkeypatch.chdir(tmp_path)
    return tmp_path


@contextlib.contextmanager
def worker_process(**options):
    """Start a replica, and yield the folder of its worker in /proc."""
    command = [PROGRAM, "replica", "-o", "probe.Probe", "-a", "127.0.0.1", "--in-memory"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options) as replica:
        try:
            line = replica.stdout.readline()
            assert "connected" in line
            with concoord.connect(line.split()[0].removeprefix("REPLICA-")) as probe:
                yield Path(f"/proc/{probe.pid()}")
        finally:
            replica.kill()


def generate(name: str) -> tuple[int, str]:
    done = subprocess.run([PROGRAM, "object", "-o", name], capture_output=True, text=True)
    return done.returncode, done.stderr


@pytest.mark.parametrize("name", ["hashlib", "linecache", "sitecustomize", "concoord/__init__"])
@pytest.mark.long
def test_current_folder_replaces_no_installed_module(folder: Path, name: str) -> None:
    file = folder / f"{name}.py"
    file.parent.mkdir(exist_ok=True)
    file.write_text(PLANTED)
    with worker_process():
        assert generate("probe.Probe") == (0, "")
    with Cluster(1, "probe.Probe") as cluster:
        assert cluster.status()


@pytest.mark.cluster
def test_files_of_other_users_in_a_shared_folder_are_ignored(folder: Path) -> None:
    require("root")
    folder.chmod(0o1777)
    planted = folder / "optional_module.py"
    planted.write_text(PLANTED)
    os.chown(planted, OTHER_USER, -1)
    cache = f"__pycache__/probe.{sys.implementation.cache_tag}.pyc"
    unchecked = py_compile.PycInvalidationMode.UNCHECKED_HASH
    py_compile.compile(str(planted), cache, invalidation_mode=unchecked)
    with worker_process():
        assert "belongs to another user" in generate("optional_module.Class")[1]


def test_class_of_the_caller_of_sudo_is_found_in_a_shared_folder(folder: Path, monkeypatch) -> None:
    require("root")
    folder.chmod(0o1777)
    os.chown("probe.py", OTHER_USER, -1)
    monkeypatch.setenv("SUDO_UID", str(OTHER_USER))
    assert generate("probe.Probe") == (0, "")


@pytest.mark.parametrize("name", ["calendar", "time", "pytest", "email/dates"])
def test_error_says_that_the_module_of_a_class_is_shadowed(folder: Path, name: str) -> None:
    file = folder / f"{name}.py"
    file.parent.mkdir(exist_ok=True)
    file.write_text("class Calendar: pass")
    with (
        pytest.raises(RuntimeError, match=f"{name}.py is shadowed by"),
        Cluster(1, f"{name.replace('/', '.')}.Calendar"),
    ):
        pass


@pytest.mark.cluster
def test_worker_inherits_no_credentials() -> None:
    names = ["AWS_SECRET_ACCESS_KEY", "CONCOORD_KEY_OTHER", "CREDENTIALS_DIRECTORY"]
    environment = {**os.environ, **dict.fromkeys(names, "hunter2"), "SETTING": "kept"}
    with worker_process(env=environment) as process:
        inherited = (process / "environ").read_bytes().split(b"\0")
    assert [each for each in inherited if each.endswith((b"=hunter2", b"=kept"))] == [
        b"SETTING=kept"
    ]


@pytest.mark.cluster
def test_worker_inherits_no_open_files(folder: Path) -> None:
    secret = folder / "secret"
    with secret.open("w") as file, worker_process(pass_fds=[file.fileno()]) as process:
        assert secret not in [link.readlink() for link in (process / "fd").iterdir()]


@pytest.mark.cluster
def test_worker_of_a_replica_is_deterministic_without_a_restart() -> None:
    with worker_process() as worker:
        assert b"CONCOORD_WORKER" not in (worker / "environ").read_bytes()
        replica = Path("/proc", (worker / "stat").read_text().rpartition(")")[2].split()[1])
        flags = [int((it / "personality").read_text(), 16) for it in (worker, replica)]
        assert flags == [0 if IS_PORTABLE else ADDR_NO_RANDOMIZE, 0]
