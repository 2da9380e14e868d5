"""Three durable replicas, each of any release. It needs only the standard library."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

HERE = Path(__file__).parent
PATIENCE_SECONDS = 120
THIS_BUILD = (sys.executable, "-m", "concoord")
CLASSES = [
    "-odepot.Depot",
    "-oconcoord.object.schedule.Schedule",
    "-oconcoord.object.ratelimiter.RateLimiter",
]


class Replicas(contextlib.ExitStack):
    """Replica `n` has the data folder `n` and the log `n.log`. All run in one folder.

    A *program* is the list of words that runs the command `concoord` of a release.
    """

    def __init__(self, folder: Path, addresses: Sequence[str] = ()) -> None:
        super().__init__()
        self.folder = folder
        self.addresses = list(addresses) or [self._reserve() for _ in range(3)]
        self.boot = ",".join(self.addresses)
        self.key_file = folder / "key"
        self.environment = {
            **os.environ,
            "CONCOORD_KEY_FILE": str(self.key_file),
            "CONCOORD_TEST_CLOCK": str(folder / "clock"),
            "PYTHONDONTWRITEBYTECODE": "1",
        }
        self.processes: dict[int, subprocess.Popen[str]] = {}

    def _reserve(self) -> str:
        """Reserve a port, also for the time in which its replica is down."""
        reservation = self.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{reservation.getsockname()[1]}"

    def spawn(self, log: str, *command: Any) -> subprocess.Popen[str]:
        """Start a process that is killed at the end. Its messages are appended to `LOG.log`."""
        with (self.folder / f"{log}.log").open("a") as file:
            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=file,
                text=True,
                cwd=self.folder,
                env=self.environment,
            )
        self.callback(self.enter_context(process).kill)
        return process

    def line_of(self, process: subprocess.Popen[str]) -> str:
        """Wait for the next line that a process prints."""
        line = process.stdout.readline()
        assert line, f"{process.args} has ended with {process.wait()}\n{self.logs()}"
        return line.strip()

    def launch(self, n: int, *command: str) -> subprocess.Popen[str]:
        """Start `concoord replica` or `concoord snapshot restore`, and do not wait."""
        host, port = self.addresses[n].split(":")
        place = ["-a", host, "-p", port, "--data-dir", str(n), "--peer-death", "none"]
        self.processes[n] = self.spawn(str(n), *command, *place)
        return self.processes[n]

    def start(self, numbers: Sequence[int], program: Sequence[str], *options: str) -> None:
        """Start replicas, and wait until they serve."""
        boot = ["-b", self.boot] if "," in self.boot else []
        for n in numbers:
            self.launch(n, *program, "replica", *boot, *options)
        for n in numbers:
            self.line_of(self.processes[n])

    def stop(self, n: int, how: signal.Signals = signal.SIGTERM) -> None:
        process = self.processes.pop(n)
        process.send_signal(how)
        assert process.wait(PATIENCE_SECONDS) in (0, -signal.SIGKILL), self.logs()

    def attempt(
        self, *words: str, program: Sequence[str] = THIS_BUILD
    ) -> subprocess.CompletedProcess:
        """Run a command that may fail."""
        return subprocess.run(
            [*program, *words],
            capture_output=True,
            text=True,
            check=False,
            cwd=self.folder,
            env=self.environment,
            timeout=PATIENCE_SECONDS,
        )

    def run(self, *words: str, program: Sequence[str] = THIS_BUILD) -> str:
        """Run a command that must succeed, and return its output."""
        done = self.attempt(*words, program=program)
        assert done.returncode == 0, f"{words}: {done.stderr}\n{self.logs()}"
        return done.stdout

    def log(self, n: int) -> str:
        return (self.folder / f"{n}.log").read_text()

    def logs(self) -> str:
        """Return the end of each log, for the message of a failure."""
        files = sorted(self.folder.glob("*.log"))
        return "\n".join(f"== {file}\n{file.read_text()[-3000:]}" for file in files)

    def until(self, is_done: Callable[[], Any]) -> Any:
        """Wait for a true result, and return it."""
        end = time.monotonic() + PATIENCE_SECONDS
        while not (result := is_done()):
            assert time.monotonic() < end, self.logs()
            time.sleep(0.05)
        return result

    def status(self) -> dict[str, Any]:
        boot = ",".join(self.addresses[n] for n in self.processes)
        output = self.attempt("status", "--json", "-b", boot).stdout
        return json.loads(output) if output else {"members": [], "diverged": [], "version": None}

    def compare(self) -> dict[str, Any]:
        """Wait until the running replicas have applied the same entry. Return the status then.

        Fail if they differ, or ever have: a diverged replica soon installs the state of the others.
        """

        def level_status() -> dict[str, Any] | None:
            status = self.status()
            assert not status["diverged"], f"diverged: {status['diverged']}"
            members = [each for each in status["members"] if each.get("digest")]
            if len(members) < len(self.processes) or len({it["applied"] for it in members}) > 1:
                return None
            assert len({each["digest"] for each in members}) == 1, f"diverged: {members}"
            return status

        status = self.until(level_status)
        for n in self.processes:
            assert "diverged" not in self.log(n), self.log(n)
            metrics = request(self.addresses[n], "GET", "/metrics").splitlines()
            for name in "concoord_diverged", "concoord_diverged_removals":
                assert f"{name} 0" in metrics, f"replica {n}: {name}"
        return status

    def gateway(self) -> str:
        """Start a gateway, and return its address."""
        words = ["gateway", "-b", self.boot, "--listen", "127.0.0.1:0"]
        return self.line_of(self.spawn("gateway", *THIS_BUILD, *words)).rpartition("//")[2]


def request(address: str, method: str, path: str, body: Any = None, **headers: str) -> str:
    """Send an HTTP request, and return the text of the answer."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=PATIENCE_SECONDS)) as link:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        link.request(method, path, None if body is None else json.dumps(body), named)
        return link.getresponse().read().decode()
