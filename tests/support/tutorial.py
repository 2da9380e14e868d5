"""Runs the commands and the Python calls that the original ConCoord teaches in its tutorial.

This is a separate program, so that it can use the tutorial's ports in its own network: `unshare
--net python tutorial.py`.
"""

from __future__ import annotations

import doctest
import fcntl
import os
import re
import shlex
import socket
import struct
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

PORTS = (14000, 14001)
PAGE = Path(__file__).parents[2] / "docs/guide/original.md"

_REPLICA = "concoord replica -o concoord.object.counter.Counter"
REPLICAS = (
    f"{_REPLICA} -a 127.0.0.1 -p 14000",
    f"{_REPLICA} -b 127.0.0.1:14000 -a 127.0.0.1 -p 14001",
)
NAME_SERVERS = (
    f"sudo {_REPLICA} -a 127.0.0.1 -n counterdomain.com",
    f"sudo {_REPLICA} -a 127.0.0.1 -b 127.0.0.1:14000 -n counterdomain.com",
)
QUERIES = (
    "dig -t a counterdomain.com",
    "dig -t srv _concoord._tcp.counterdomain.com",
    "dig -t txt counterdomain.com",
    "dig -t ns counterdomain.com",
    "dig -t txt counterdomain.com @127.0.0.1",
)
ROUTE_53 = (
    "concoord route53id MADEUPID",
    "concoord route53key made-up-key",
    f"{_REPLICA} -n counterdomain.com -r",
)

_CONNECT = """\
>>> from concoord.proxy.counter import Counter
>>> c = Counter("127.0.0.1:14000, 127.0.0.1:14001")
"""
COUNT = f"""{_CONNECT}\
>>> c.increment()
>>> c.increment()
>>> c.getvalue()
2
"""
RESET = f"""{_CONNECT}\
>>> c.increment()
>>> c.__concoordinit__()
>>> c.increment()
>>> c.getvalue()
1
"""


def set_loopback_up() -> None:
    """Enable the loopback device, which is down in a new network."""
    get_flags, set_flags, up = 0x8913, 0x8914, 1
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        request = struct.pack("16sh14x", b"lo", 0)
        flags = struct.unpack("16sh14x", fcntl.ioctl(any_socket, get_flags, request))[1]
        if not flags & up:
            fcntl.ioctl(any_socket, set_flags, struct.pack("16sh14x", b"lo", flags | up))


def start(stack: ExitStack, command: str) -> subprocess.Popen[str]:
    """Run a command of the tutorial until its replica serves."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    replica = subprocess.Popen(
        shlex.split(command), stdout=subprocess.PIPE, text=True, env={**os.environ, "PATH": path}
    )
    stack.callback(replica.wait)
    stack.callback(replica.kill)
    line = replica.stdout.readline()
    assert re.fullmatch(r"REPLICA-127\.0\.0\.1:1400[01] connected\.\n", line), line
    return replica


def run(code: str) -> None:
    """Run lines of Python. Each must print the expected output."""
    test = doctest.DocTestParser().get_doctest(code, {}, "tutorial", None, 0)
    runner = doctest.DocTestRunner()
    runner.run(test, clear_globs=False)
    assert (runner.failures, runner.tries) == (0, code.count(">>> "))
    test.globs["c"].close()


def await_two_voters() -> None:
    """Wait until both replicas know that both vote."""

    def is_whole(port: int) -> bool:
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", port, timeout=5)) as link:
            link.request("GET", "/metrics")
            lines = link.getresponse().read().decode().splitlines()
            return {"concoord_voters 2", "concoord_ready 1"} <= set(lines)
        return False

    deadline = time.monotonic() + 60
    while not (is_whole(14000) and is_whole(14001)):
        assert time.monotonic() < deadline, "the restarted replica has not joined"
        time.sleep(0.05)


def run_page() -> None:
    """Run the page of the manual that has these commands."""
    with ExitStack() as stack:
        for command in REPLICAS:
            start(stack, command)
        run(PAGE.read_text().partition("```pycon")[2].partition("```")[0])


def main() -> None:
    """Run the tutorial, and check that any one of its replicas suffices."""
    set_loopback_up()
    run_page()
    with ExitStack() as stack:
        replicas = [start(stack, command) for command in REPLICAS]
        run(COUNT + RESET)
        for index, command in enumerate(REPLICAS):
            replicas[index].kill()
            replicas[index].wait()
            run(RESET)
            if index == 0:
                replicas[index] = start(stack, command)
                await_two_voters()
                run(RESET)


if __name__ == "__main__":
    # The commands would continue with a data folder of the user, if one has a counter.
    with tempfile.TemporaryDirectory() as os.environ["XDG_STATE_HOME"]:
        main()
