"""Tools for tests: objects and jobs in the test's own process, and clusters on this host.

`LocalObjects` and `LocalJobs` need no replica, so use them for most tests. A `Cluster` has real
replicas, which a test can kill, pause and partition.

With pytest, the fixture `concoord_cluster` is a `Cluster` of three replicas with the built-in
classes. The fixture `concoord_cluster_of` is a function that starts a cluster for your own classes,
as in `concoord_cluster_of(Account, durable=True)`. Both fixtures stop their clusters at the end of
the test. `pytest -p no:concoord` turns the fixtures off.
"""

from __future__ import annotations

import contextlib
import datetime
import itertools
import json
import math
import os
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, SupportsIndex

from concoord._base.argument_types import check_type, wrong_type
from concoord._base.duration import Duration, to_seconds, with_units
from concoord._base.interface import module_name
from concoord._client.proxy import Proxy
from concoord._host.findings import checking
from concoord._host.local_objects import LocalObjects
from concoord._jobs.client.local import LocalJobs
from concoord._tools import children, differences
from concoord._values.module_classes import classes_of
from concoord.proxy import Counter

if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Self

__all__ = ["Cluster", "LocalJobs", "LocalObjects", "Replica"]

COUNTER = "concoord.object.counter.Counter"
CHECK_READONLY = "CONCOORD_CHECK_READONLY"
"""Makes workers check that read-only methods change nothing."""

_PROGRAM = (sys.executable, str(Path(__file__).with_name("__main__.py")))
"""The `concoord` command. With `-m`, Python would import from the current folder first."""

_CLOCK = "clock"
"""The file that tells the replicas how many milliseconds their clocks are ahead."""

_HOSTS = itertools.count()
_POLL_SECONDS = 0.05
_STORAGE_OPTIONS = ("-w", "--writetodisk", "--data-dir", "--in-memory")
"""The interval at which `leader` asks the replicas."""


class Replica:
    """One replica of a `Cluster`: a process with its own address.

    >>> from concoord.testing import Cluster
    >>> with Cluster(1, durable=True) as cluster:
    ...     replica = cluster.replicas[0]
    ...     replica.pause()
    ...     replica.resume()
    ...     replica.kill()
    ...     print(replica.alive)
    ...     replica.restart()
    ...     print(replica.alive, "Traceback" in replica.log)
    ...     replica.stop()
    False
    True False

    The attribute `address` has the host and the port of the replica.
    """

    def __init__(self, cluster: Cluster, host: str, port: int, files: Path) -> None:
        """Store the address and the folder. `Cluster` starts the process."""
        self.host = host
        self.address = f"{host}:{port}"
        self._cluster = cluster
        self._port = port
        self._data = files / "data"
        self._log = files / "log"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def log(self) -> str:
        """The log of the replica so far."""
        return self._log.read_text(errors="replace") if self._log.exists() else ""

    @property
    def alive(self) -> bool:
        """Whether the process exists. A paused process is alive, too."""
        return self._process is not None and self._process.poll() is None

    def kill(self) -> None:
        """Kill the process with SIGKILL, as in a crash."""
        self._signal(signal.SIGKILL)
        self._end()

    def stop(self) -> None:
        """Stop the replica, and wait for its end. Without `durable`, it leaves the cluster."""
        self._signal(signal.SIGTERM)
        self._signal(signal.SIGCONT)
        self._end()

    def pause(self) -> None:
        """Suspend the process. Its connections stay open, but it does not answer."""
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Continue the process after `pause`."""
        self._signal(signal.SIGCONT)

    def restart(self) -> None:
        """Start the replica again at its address, and wait until it serves calls.

        A replica that is alive is killed first. Without `durable`, the replica starts without its
        data, and gets the data from the other replicas. If a majority is dead, use
        `Cluster.restart` instead, because a single replica would wait for the others.
        """
        if self.alive:
            self.kill()
        self._launch()
        self._await_serving()

    def _launch(self) -> None:
        command = [*self._command(), f"--parent={os.getpid()}"]
        environment = _environment(clock=self._data.parent.with_name(_CLOCK))
        with self._log.open("ab") as log:
            self._process = children.start(command, environment, log)

    def _command(self) -> list[str]:
        cluster = self._cluster
        others = [each.address for each in cluster.replicas if each is not self and each.alive]
        command = [*_PROGRAM, "replica", "-o", cluster.object]
        command += [word for name in cluster.other_classes for word in ("-o", name)]
        command += ["-a", self.host, "-p", str(self._port), *cluster.options]
        if cluster._seeks_differences:  # noqa: SLF001 - the class is in this module
            command += differences.options(cluster.options, cluster.replicas.index(self))
        if cluster.separate_hosts:
            command += ["--peer-death", "none"]
        if cluster.durable:
            command += ["-w", "--data-dir", str(self._data)]
        elif not any(os.fsdecode(it).startswith(_STORAGE_OPTIONS) for it in cluster.options):
            command.append("--in-memory")
        return [*command, "-b", ",".join(others)] if others else command

    def _await_serving(self) -> None:
        end = time.monotonic() + self._cluster.timeout
        process = self._running()
        assert process.stdout is not None  # noqa: S101 - it is a pipe
        output = b""
        while b"connected.\n" not in output:
            remaining = end - time.monotonic()
            if remaining <= 0 or not select.select([process.stdout], [], [], remaining)[0]:
                self.kill()
                message = f"{self.address} did not serve within {self._cluster.timeout} s"
                raise TimeoutError(f"{message}:\n{self.log}")
            more = os.read(process.stdout.fileno(), 4096)
            if not more:
                self._end()
                message = f"{self.address} ended with exit code {process.returncode}"
                raise RuntimeError(f"{message}:\n{self.log}")
            output += more

    def _signal(self, number: int) -> None:
        self._running().send_signal(number)

    def _end(self) -> None:
        process = self._running()
        try:
            process.wait(self._cluster.timeout)
        finally:
            if process.stdout is not None:
                process.stdout.close()

    def _running(self) -> subprocess.Popen[bytes]:
        if self._process is None:
            message = f"{self.address} was never started"
            raise RuntimeError(message)
        return self._process

    def __repr__(self) -> str:
        """Return the address, and whether the process is alive."""
        return f"<Replica at {self.address}: {'alive' if self.alive else 'dead'}>"


class Cluster:
    """A cluster of replicas for a test, as processes on this host.

    >>> from concoord.testing import Cluster
    >>> with Cluster(3, shop) as cluster, concoord.open(cluster.address) as db:
    ...     alice = db.get(Account, "alice")
    ...     alice.deposit(50)
    ...     cluster.advance(days=1)
    ...     len(cluster.status()["members"])
    ...     cluster.leader.kill()
    ...     alice.deposit(50)
    50
    3
    100

    The `with` statement starts the replicas, and the end of the block kills them. The list
    `replicas` has a `Replica` for each process. Each replica has its own loopback address, if the
    system has several.

    The start also runs `concoord check` on your classes. If a finding means that a value would be
    lost or stale, the replicas refuse the class, and the start fails. Other findings raise no
    exception and no warning. They appear in the summary of pytest, or else on standard error.

    In a cluster from `concoord_cluster_of`, one of several replicas exposes classes that keep state
    outside of their objects, for example in a global variable. That replica caches no objects, and
    now and then restarts the Python process that runs your methods. It thereby loses the outside
    state, and the summary of pytest names the objects whose copies have differed.
    """

    def __init__(
        self,
        size: int = 3,
        object: str | type | ModuleType | Sequence[str | type | ModuleType] = COUNTER,  # noqa: A002 - the name of the option `-o`
        *,
        durable: bool = False,
        separate_hosts: bool = False,
        options: Sequence[str] = (),
        timeout: Duration = 30,
    ) -> None:
        """Configure the cluster.

        Args:
            size: The number of replicas.
            object: What the replicas host: a class, a module, the name of either, or a list of
                these. The replicas can import what this process can import. All built-in classes
                are available, too.
            durable: Whether the replicas write their data to disk, and have it again after a
                restart.
            separate_hosts: Whether a replica is unable to detect that the process of another
                replica has ended, as on separate hosts. The last of two replicas then does not
                continue alone.
            options: Further arguments of `concoord replica`, such as `["--quota", "1GiB"]`.
            timeout: The `Duration` after which an operation of the cluster raises `TimeoutError`.
        """
        check_type("size", size, SupportsIndex, "the number of replicas")
        if size < 1:
            message = "a cluster needs at least one replica"
            raise ValueError(message)
        classes: Iterable[str | type | ModuleType] = (
            object
            if isinstance(object, Iterable) and not isinstance(object, str | type | ModuleType)
            else [object]
        )
        self.object, *self.other_classes = (name for it in classes for name in _class_names(it))
        self.size = size
        self.durable = durable
        self.separate_hosts = separate_hosts
        check_type("options", options, Iterable, "a list of str")
        self.options = tuple(options)
        if isinstance(options, str) and options:
            raise wrong_type("options", options, "a list of str, such as ['--quota', '1GiB']")
        for option in self.options:
            check_type("each of options", option, str | bytes | os.PathLike, "a str")
        self.timeout = to_seconds("timeout", timeout)
        self.replicas: list[Replica] = []
        self._files = contextlib.ExitStack()
        self._folder = Path()
        self._advanced_ms = 0
        self._nft_table = ""
        self._seeks_differences = False

    @property
    def address(self) -> str:
        """The addresses of all replicas, for `concoord.open` and for the option `-b`."""
        return ",".join(replica.address for replica in self.replicas)

    @property
    def leader(self) -> Replica:
        """The `Replica` that leads now. Reading this property waits until there is a leader."""
        end = time.monotonic() + self.timeout
        while time.monotonic() < end:
            for replica in self.replicas:
                if replica.alive and (leader := self._leader_by(replica)) is not None:
                    return leader
            time.sleep(_POLL_SECONDS)
        message = f"the cluster has had no leader for {self.timeout} s"
        raise TimeoutError(message)

    def status(self, replica: Replica | None = None) -> dict[str, Any]:
        """Return the output of `concoord status --json` as a dict.

        Args:
            replica: The replica to ask. By default, any replica that is alive answers.
        """
        check_type("replica", replica, Replica | None, "one of cluster.replicas")
        address = replica.address if replica else self.address
        command = [*_PROGRAM, "status", "--json", "-b", address]
        done = subprocess.run(  # noqa: S603 - the command of this package
            command, capture_output=True, check=False, timeout=self.timeout
        )
        status: dict[str, Any] = json.loads(done.stdout) if done.stdout else {}
        return status

    def restart(self) -> None:
        """Kill all replicas, start them again, and wait until all of them serve calls.

        >>> from concoord.testing import Cluster
        >>> with Cluster(1, durable=True) as cluster:
        ...     cluster.restart()

        Durable replicas have their data again. Other replicas form a new, empty cluster, which
        existing proxies refuse.
        """
        for replica in self.replicas:
            if replica.alive:
                replica.kill()
        for replica in self.replicas:
            replica._launch()  # noqa: SLF001 - the class is in this module
        for replica in self.replicas:
            replica._await_serving()  # noqa: SLF001 - private to users, not to this package

    def advance(
        self, seconds: Duration = 0, *, minutes: float = 0, hours: float = 0, days: float = 0
    ) -> None:
        """Move the time of the cluster forward at once, as in `advance("1h30m")`.

        Leases, timeouts, timers and schedules behave as if that time had passed. Sessions do not
        end, because they expire by the real time for which a client is silent. The clock of this
        process does not change. The cluster must be able to serve calls.

        Args:
            seconds: The step, as a `Duration`.
            minutes: The step in minutes.
            hours: The step in hours.
            days: The step in days.

        Raises:
            ValueError: The step is negative.
        """
        step = with_units(seconds, {"days": days, "hours": hours, "minutes": minutes})
        if step < datetime.timedelta(0):
            message = "the time of a cluster can't go back"
            raise ValueError(message)
        with Counter(self.address, self.timeout, name=__name__) as counter:
            # Only a leader advances log time, so wait until there is one.
            counter.increment(0)
            self._advanced_ms += math.ceil(step / datetime.timedelta(milliseconds=1))
            (self._folder / _CLOCK).write_text(str(self._advanced_ms))
            # This call appends an entry, which fires the due timers.
            counter.increment(0)

    def partition(self, *groups: Iterable[int]) -> None:
        """Drop all packets between groups of replicas, until `Cluster.heal`.

        >>> from concoord.testing import Cluster
        >>> with Cluster(3, shop) as cluster, concoord.open(cluster.address) as db:
        ...     cluster.partition([0], [1, 2])
        ...     db.get(Account, "alice").deposit(50)  # replicas 1 and 2 are a majority
        50

        A replica that is in no group reaches all other replicas. Clients reach every replica. A new
        partition replaces an earlier partition.

        Args:
            *groups: Lists of positions in `replicas`.

        Raises:
            PermissionError: The test does not run as root, or the command `nft` is missing.
        """
        for group in groups:
            check_type("each group", group, Iterable, "a list of indexes, such as [1, 2]")
        sides = [[self.replicas[index].host for index in group] for group in groups]
        self.heal()
        _check_can_partition()
        self._nft_table = f"concoord_{os.getpid()}_{next(_HOSTS)}"
        _nft(_rules(self._nft_table, sides))

    def heal(self) -> None:
        """End the partition, if there is one.

        >>> from concoord.testing import Cluster
        >>> with Cluster(3, shop) as cluster, concoord.open(cluster.address) as db:
        ...     cluster.partition([0], [1], [2])  # no group is a majority
        ...     cluster.heal()
        ...     db.get(Account, "alice").deposit(50)
        50
        """
        if self._nft_table:
            _nft(f"delete table ip {self._nft_table}")
            self._nft_table = ""

    def __enter__(self) -> Self:
        """Start the replicas, and wait until all of them serve."""
        try:
            self._folder = Path(self._files.enter_context(_folder()))
            classes = [self.object, *self.other_classes]
            with checking(_PROGRAM, classes, _environment(clock=self._folder / _CLOCK)):
                for index in range(self.size):
                    self._add(self._folder / str(index))
        except BaseException:
            self._close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        """Kill the replicas, and delete their files."""
        self._close()

    def _add(self, files: Path) -> None:
        files.mkdir()
        host = _free_host()
        replica = Replica(self, host, _free_port(host), files)
        self.replicas.append(replica)
        replica.restart()

    def _close(self) -> None:
        with contextlib.ExitStack() as stack:
            stack.callback(self._files.close)
            for replica in self.replicas:
                if replica.alive:
                    stack.callback(replica.kill)
            stack.callback(self.heal)

    def _leader_by(self, replica: Replica) -> Replica | None:
        leads = [
            member["address"]
            for member in self.status(replica).get("members", [])
            if member.get("role") == "leader" and member.get("ready")
        ]
        return next((each for each in self.replicas if each.address in leads), None)

    def __repr__(self) -> str:
        """Return the class and the replicas."""
        return f"<Cluster of {self.object}: {self.replicas}>"


def _class_names(given: str | type | ModuleType) -> list[str]:
    classes = classes_of(given) if isinstance(given, ModuleType) else [given]
    return [_class_name(cls) for cls in classes]


def _class_name(cls: str | type) -> str:
    """Return the name that `-o` takes. A proxy class stands for the class of its object."""
    if isinstance(cls, str):
        return cls
    check_type("object", cls, type, "a class or its dotted name")
    return cls._class if issubclass(cls, Proxy) else f"{module_name(cls)}.{cls.__qualname__}"


def _folder() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(prefix="concoord-", ignore_cleanup_errors=True)


def _environment(clock: Path) -> dict[str, str]:
    path = os.pathsep.join(str(Path(each).absolute()) for each in sys.path)
    return {
        **os.environ,
        "PYTHONPATH": path,
        CHECK_READONLY: "1",
        # The cluster shows the findings of `concoord check` itself.
        "CONCOORD_CHECKED": "1",
        "CONCOORD_TEST_CLOCK": str(clock),
        # The packet filter of `partition` would not affect Unix sockets.
        "CONCOORD_FORCE_TLS": "1",
    }


def _free_host() -> str:
    # Each replica has its own address. So no other process can get the port of a dead replica, and
    # a partition can identify a replica by its address.
    number = (os.getpid() * 251 + next(_HOSTS)) % 0xFFFFFD + 2
    host = "127." + ".".join(str(byte) for byte in number.to_bytes(3, "big"))
    try:
        _free_port(host)
    except OSError:
        # By default, macOS and BSD have no other loopback address.
        return "127.0.0.1"
    return host


def _free_port(host: str) -> int:
    with socket.socket() as free:
        free.bind((host, 0))
        port: int = free.getsockname()[1]
        return port


def _check_can_partition() -> None:
    if os.geteuid() != 0:
        message = "a partition changes the host's packet filter: run the test as root"
        raise PermissionError(message)
    if shutil.which("nft") is None:
        message = "a partition needs the command nft: install nftables"
        raise PermissionError(message)


def _rules(table: str, sides: list[list[str]]) -> str:
    rules = [
        f"add table ip {table}",
        f"add chain ip {table} cut {{ type filter hook input priority 0; }}",
    ]
    for side, other in itertools.permutations(sides, 2):
        rules += [
            f"add rule ip {table} cut ip saddr {source} ip daddr {target} drop"
            for source, target in itertools.product(side, other)
        ]
    return "\n".join(rules)


def _nft(commands: str) -> None:
    done = subprocess.run(
        ["nft", "-f", "-"],  # noqa: S607 - wherever it is installed
        input=commands,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        reason = re.sub(r"\s+", " ", done.stderr).strip()
        message = f"the packet filter could not be changed: {reason}"
        raise PermissionError(message)
