"""Replicas as processes, for tests and benchmarks. It needs only the standard library."""

from __future__ import annotations

import contextlib
import functools
import http.client
import itertools
import json
import os
import re
import select
import signal
import subprocess
import sys
from typing import TYPE_CHECKING, Any

from support.paths import CLASSES, CONCOORD
from support.waiting import attempts

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    Process = subprocess.Popen[str]

THIS_BUILD = tuple(CONCOORD)

DURABLE = "--data-dir={n}"
NEVER_ALONE = "--peer-death=none"
"""With this option, replicas that are killed one after the other all stay members."""

PATIENCE_SECONDS = 120
START_SECONDS = 600

_HOSTS = itertools.cycle(range(2, 255))
_STORAGE_OPTIONS = ("-w", "--data-dir", "--in-memory")

SKIP_IN_SILENCE = "skip_during_silence"


class Cluster(contextlib.ExitStack):
    """Replicas with the numbers 0, 1 and so on, and the processes around them. All end with it.

    The cluster has its own loopback address, so no other process can get the port of a killed
    replica. The survivors would connect to it.

    Args:
        folder: where all processes run. It has their classes, their key, and logs such as `0.log`.
            Without it, they find the classes of `tests/classes`, and log to standard error.
        options: for each start of a replica. `{n}` stands for its number, and `{host}` for `host`.
        size: so many replicas have their addresses in advance. Later ones take a free port.
        program: the words that run `concoord`, of any release.
    """

    checks_classes = True
    """Whether first starts and upgrades run `concoord check`, which costs a start of Python."""

    defaults_to_memory = True
    """Whether a replica gets `--in-memory` if no option says where its data is."""

    def __init__(
        self,
        folder: Path | None = None,
        *options: str,
        size: int = 0,
        program: Sequence[object] = THIS_BUILD,
    ) -> None:
        super().__init__()
        self.folder, self.options, self.program = folder, options, program
        # Only Linux has all addresses of loopback. Elsewhere, give it those of 127.0.0.0/24, and
        # run the tests in one process.
        subnet = os.getpid() & 0xFFFF if sys.platform == "linux" else 0
        high, low = subnet.to_bytes(2, "big")
        self.host = f"127.{high}.{low}.{next(_HOSTS)}"
        self.addresses = [f"{self.host}:{14000 + n}" for n in range(size)]
        self.environment = {"CONCOORD_KEY_FILE": str(folder / "key")} if folder else {}
        """The variables that new processes get in addition to those of this one."""
        self.replicas: list[Process] = []
        """The latest process of each replica."""
        self.running: set[int] = set()
        """The replicas that should run, since nobody has stopped them."""
        self._spawned: list[Process] = []
        self.callback(self._kill_all)

    @property
    def bootstrap(self) -> str:
        return ", ".join(self.addresses)

    # Replicas. Their keyword arguments are those of `launch`.

    def start(self, name: str, count: int = 1, *options: str, **how: Any) -> None:
        """Add replicas of a class one after the other, and wait until each serves."""
        for _ in range(count):
            self.serve([len(self.addresses)], "-o", name, *options, **how)

    def restore(self, file: Path, name: str | None, folder: Path, *options: str) -> None:
        """Add a replica that begins a cluster with the state in a backup."""
        n, named = len(self.addresses), ["-o", name] if name else []
        self.launch(n, "snapshot", "restore", file, *named, *options, folder=folder)
        self._await_serving(n)

    def serve(self, numbers: Sequence[int], *options: str, **how: Any) -> None:
        """Start or restart these replicas at once, and wait until they serve."""
        if len(numbers) > 1 and not self.replicas:
            self.output("key", "show")  # creates the key that the founders share
        for n in numbers:
            has_peers = self.addresses[:n] or self.addresses[n + 1 :]
            boot = ["-b", self.bootstrap] if has_peers else []
            self.launch(n, "replica", *boot, *options, **how)
        for n in numbers:
            self._await_serving(n)

    def launch(
        self, n: int, *words: object, program: Sequence[object] = (), folder: Path | None = None
    ) -> Process:
        """Run `replica` or `snapshot restore` as replica `n`, and do not wait."""
        assert n <= len(self.replicas), "replicas have their first starts in order"
        host, port = self.addresses[n].split(":") if n < len(self.addresses) else (self.host, "")
        options = [option.format(n=n, host=host) for option in self.options]
        options += ["-a", host, "-p", port] if port else ["-a", host]
        program = tuple(map(str, program or self.program))
        has_place = any(str(it).startswith(_STORAGE_OPTIONS) for it in (*words, *options))
        if not has_place and self.defaults_to_memory and _knows_in_memory(program):
            options.append("--in-memory")
        process = self.spawn(n, *program, *words, *options, folder=folder)
        self.replicas[n : n + 1] = [process]
        self.running.add(n)
        return process

    def stop(self, n: int, how: signal.Signals = signal.SIGTERM) -> None:
        """End a replica, which must not have failed."""
        self.running.discard(n)
        self.replicas[n].send_signal(how)
        assert self.replicas[n].wait(PATIENCE_SECONDS) in (0, -signal.SIGKILL), self.logs()

    def kill(self, n: int) -> None:
        """End a replica as in a crash."""
        self.stop(n, signal.SIGKILL)

    def restart(self, *options: str) -> None:
        """Kill all replicas, and then start them again."""
        numbers = sorted(self.running)
        for n in numbers:
            self.kill(n)
        self.serve(numbers, *options)

    # Commands and other processes.

    def run(
        self, *words: object, program: Sequence[object] = (), folder: Path | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run a command that may fail."""
        command = [str(word) for word in (*(program or self.program), *words)]
        return subprocess.run(command, capture_output=True, check=False, **self._setting(folder))

    def output(self, *words: object, **how: Any) -> str:
        """Run a command that must succeed."""
        done = self.run(*words, **how)
        assert done.returncode == 0, f"{done.args}: {done.stderr}\n{self.logs()}"
        return done.stdout

    def ask(self, *words: object, **how: Any) -> str:
        """Return the output of a command that needs the addresses of the replicas."""
        return self.output(*words, "-b", self.bootstrap, **how)

    def spawn(
        self, log: object, *command: object, folder: Path | None = None, **options: Any
    ) -> Process:
        """Start any program, with pipes for input and output. `options` are those of `Popen`."""
        with contextlib.ExitStack() as stack:
            file = self.folder and stack.enter_context((self.folder / f"{log}.log").open("a"))
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": file}
            options = {**pipes, **self._setting(folder), **options}
            process = subprocess.Popen([str(word) for word in command], **options)
        self._spawned.append(process)
        return process

    def line_of(self, process: Process) -> str:
        """Wait for the next line that a process prints."""
        line = process.stdout.readline()
        assert line, f"{process.args} has ended with {process.wait()}\n{self.logs()}"
        return line.strip()

    def gateway(self, *options: str) -> str:
        """Start a gateway, and return its address."""
        words = "gateway", "-b", self.bootstrap, "--listen", "127.0.0.1:0", *options
        return self.line_of(self.spawn("gateway", *self.program, *words)).rpartition("//")[2]

    # What the replicas report.

    def status(self, n: int | None = None) -> dict[str, Any]:
        """Ask one replica, which must answer. By default ask all; none may answer."""
        if n is not None:
            return json.loads(self.output("status", "--json", "-b", self.addresses[n]))
        boot = ",".join(self.addresses[it] for it in sorted(self.running))
        output = self.run("status", "--json", "-b", boot).stdout
        return json.loads(output) if output else {"members": [], "diverged": [], "version": 0}

    def leader(self) -> int:
        """Wait for a leader, and return its number."""

        def find() -> list[str]:
            return [it["address"] for it in self.status()["members"] if it["role"] == "leader"]

        return self.addresses.index(self.until(find)[0])

    def metrics(self, n: int, timeout: float = PATIENCE_SECONDS) -> dict[str, int]:
        """Return the integer metrics of a replica; none if it does not answer."""
        try:
            text = request(self.addresses[n], "GET", "/metrics", timeout=timeout)
        except (OSError, http.client.HTTPException):
            return {}
        return {name: int(value) for name, value in re.findall(r"(?m)^(\S+) (\d+)$", text)}

    def compare(self) -> dict[str, Any]:
        """Wait until the running replicas have applied the same entry. Return the status then.

        Fail if they differ, or ever have: a diverged replica soon installs the state of the others.
        """

        def level_status() -> dict[str, Any] | None:
            status = self.status()
            assert not status["diverged"], f"diverged: {status['diverged']}"
            # Releases before 2.3 list no differences. A skip is no difference between copies.
            found = [it for it in status.get("differences", []) if it["kind"] != SKIP_IN_SILENCE]
            assert not found, f"diverged: {found}"
            members = [each for each in status["members"] if each.get("digest")]
            if len(members) < len(self.running) or len({it["applied"] for it in members}) > 1:
                return None
            assert len({each["digest"] for each in members}) == 1, f"diverged: {members}"
            return status

        status = self.until(level_status)
        for n in self.running:
            assert "diverged" not in self.log(n), self.log(n)
            for name in "concoord_diverged", "concoord_diverged_removals":
                assert self.metrics(n).get(name) == 0, f"replica {n}: {name}"
        return status

    def log(self, name: object) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def logs(self) -> str:
        """Return the end of each log, for the message of a failure."""
        files = sorted(self.folder.glob("*.log")) if self.folder else []
        return "\n".join(f"== {file}\n{self.log(file.stem)[-3000:]}" for file in files)

    def until(self, is_done: Callable[[], Any], seconds: float = PATIENCE_SECONDS) -> Any:
        """Wait for a true result, and return it. A failure shows the logs."""
        for _ in attempts(seconds):
            if result := is_done():
                return result
        raise AssertionError(f"the wait has timed out\n{self.logs()}")

    def _await_serving(self, n: int) -> None:
        has_output, _, _ = select.select([self.replicas[n].stdout], [], [], START_SECONDS)
        assert has_output, f"replica {n} does not serve\n{self.logs()}"
        line = self.line_of(self.replicas[n])
        connected = re.fullmatch(r"(?:REPLICA|WITNESS)-([\d.]+:\d+) connected\.", line)
        assert connected, line
        self.addresses[n : n + 1] = [connected[1]]

    def _setting(self, folder: Path | None) -> dict[str, Any]:
        inherited = {**os.environ, "PYTHONPATH": str(CLASSES)}
        if folder := folder or self.folder:
            del inherited["PYTHONPATH"]
        if not self.checks_classes:
            inherited["CONCOORD_CHECKED"] = "1"
        return {"cwd": folder, "env": inherited | self.environment, "text": True}

    def _kill_all(self) -> None:
        with contextlib.ExitStack() as waits:
            for process in {*self._spawned, *self.replicas}:
                waits.enter_context(process).kill()


def request(
    address: str,
    method: str,
    path: str,
    body: Any = None,
    timeout: float = PATIENCE_SECONDS,
    **headers: str,
) -> str:
    """Send an HTTP request, and return the text of the answer."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=timeout)) as link:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        link.request(method, path, None if body is None else json.dumps(body), named)
        return link.getresponse().read().decode()


@functools.cache
def _knows_in_memory(program: tuple[str, ...]) -> bool:
    """Return false for a program of 2.x, whose replicas are in memory without an option."""
    if program[-len(THIS_BUILD) :] == tuple(map(str, THIS_BUILD)):
        return True
    shown = subprocess.run([*program, "replica", "--help"], capture_output=True, check=False)
    return b"--in-memory" in shown.stdout
