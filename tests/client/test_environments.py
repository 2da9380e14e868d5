"""ConCoord in a subinterpreter, in a sandbox, and with the clocks and volumes of a host."""

from __future__ import annotations

import ctypes
import os
import platform
import subprocess
import sys

import pytest
from support.dev import CONCOORD
from support.needs import require

import concoord
from concoord._concoord import IS_PORTABLE
from concoord.proxy import Lock

IN_SUBINTERPRETER = """
import sys, _xxsubinterpreters as interpreters
interpreter = interpreters.create()
interpreters.run_string(interpreter, sys.argv[1])
if sys.argv[2] == "destroyed":
    interpreters.destroy(interpreter)
"""

# Like Docker, this seccomp filter lets the system call `personality` fail with EPERM.
IN_SANDBOX = """
import ctypes, os, struct, sys
LOAD_NUMBER, IF_EQUAL, RETURN, FAIL, ALLOW = 0x20, 0x15, 0x06, 0x50001, 0x7FFF0000
NO_NEW_PRIVILEGES, SECCOMP, FILTER = 38, 22, 2
steps = [
    (LOAD_NUMBER, 0, 0, 0), (IF_EQUAL, 0, 1, int(sys.argv[1])),
    (RETURN, 0, 0, FAIL), (RETURN, 0, 0, ALLOW),
]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
prctl = ctypes.CDLL(None).prctl
assert prctl(NO_NEW_PRIVILEGES, 1, 0, 0, 0) == 0
assert prctl(SECCOMP, FILTER, struct.pack("HP", len(steps), ctypes.addressof(code))) == 0
os.execv(sys.executable, [sys.executable, "-m", "concoord", *sys.argv[2:]])
"""
PERSONALITY = {"x86_64": "135", "aarch64": "92"}.get(platform.machine())


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="its subinterpreters refuse the extension")
@pytest.mark.parametrize("end", ["destroyed", "left"])
def test_program_with_a_subinterpreter_ends(cluster, end):
    cluster.start("concoord.object.counter.Counter", 1, "--session-timeout", "600")
    code = f"from concoord.proxy import Lock; (lock := Lock({cluster.bootstrap!r})).acquire()"
    subprocess.run([sys.executable, "-c", IN_SUBINTERPRETER, code, end], check=True, timeout=20)
    assert not Lock(cluster.bootstrap).locked()


@pytest.mark.skipif(not PERSONALITY, reason="the number of the system call is not known")
def test_replica_warns_if_a_sandbox_makes_the_order_of_sets_differ(cluster, tmp_path):
    (tmp_path / "shop.py").write_text("class Shop: ...")
    words = "replica", "-o", "shop.Shop", "-a", cluster.host, "--in-memory"
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    command = [sys.executable, "-c", IN_SANDBOX, PERSONALITY, *words]
    with subprocess.Popen(command, cwd=tmp_path, **pipes) as replica:
        line = replica.stdout.readline()
        replica.terminate()
        log = replica.stderr.read()
    assert "connected" in line, log
    is_affected = sys.version_info < (3, 12) and not IS_PORTABLE
    assert ("this sandbox forbids fixed memory addresses" in log) == is_affected, "the warning"


def test_os_times_has_the_time_of_the_log(cluster, tmp_path):
    source = "import os, time\nclass Watch:\n def at(self): return os.times()[4] - time.time()\n"
    (tmp_path / "watch.py").write_text(source)
    cluster.start("watch.Watch", folder=tmp_path)
    with concoord.connect(cluster.bootstrap) as watch:
        assert watch.at() == 0, "the clocks differ"


def test_volume_of_another_user_is_refused_with_advice(cluster, tmp_path):
    def give_up_the_right_to_change_any_mode():
        drop_capability, fowner = 24, 3
        assert ctypes.CDLL(None).prctl(drop_capability, fowner, 0, 0, 0) == 0

    require("root")
    tmp_path.chmod(0o777)
    os.chown(tmp_path, 4242, 4242)
    words = "replica", "-o", "concoord.object.counter.Counter", "-a", cluster.host
    errors = subprocess.run(
        [*CONCOORD, *words, "--data-dir", tmp_path],
        preexec_fn=give_up_the_right_to_change_any_mode,
        capture_output=True,
        text=True,
        check=False,
        timeout=20,
    ).stderr
    assert f"--data-dir {tmp_path}/data" in errors, errors
