"""Large values in a cluster whose processes may each take 1 GiB.

The tests limit processor time and memory tightly, since these do not depend on the load of the
machine, and the time by the clock generously, without the waits for a processor. With `-s` they
print all three.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import resource
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.dev import CONCOORD, Api, Dev
from support.paths import CLASSES
from support.stopwatch import Stopwatch
from support.waiting import until

import concoord
from concoord.exception import ResultTooLargeError
from concoord.proxy import Counter, Election, Lock, Log, Map, Membership

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]

MIB = 1 << 20
CAP = 1 << 30
ZEROS = [0] * 100_000
"""A value of 100 kB, which takes 3.2 MB if it is decoded."""
CLOCK_FACTOR = 5
"""How many times longer than its limit of processor time a call may take by the clock."""


def children(process: int) -> set[int]:
    found: set[int] = set()
    # A process or a thread may end meanwhile.
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for file in Path(f"/proc/{process}/task").glob("*/children"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                found.update(map(int, file.read_text().split()))
    return found


def family(process: int) -> set[int]:
    """Return a process and its descendants."""
    return {process}.union(*map(family, children(process)))


def command_line(process: int) -> bytes:
    return Path(f"/proc/{process}/cmdline").read_bytes()


def processor_seconds(process: int) -> float:
    fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_bytes(process: int) -> int:
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process}/status").read_text())[1]) << 10


class Capped(Dev):
    """Three replicas with their workers, and a gateway."""

    def __init__(self, folder: Path) -> None:
        (folder / "bulky.py").write_text((CLASSES / "bulky.py").read_text())
        super().__init__(folder, "bulky.Bulky")
        replicas = children(self.process.pid)
        # One replica replaces its worker now and then. Each new one inherits the cap.
        steady = [it for it in replicas if b"--forgetful" not in command_line(it)]
        self.processes = {self.process.pid, *replicas}.union(*map(family, steady))
        assert len(self.processes) == 6
        for process in self.processes:
            resource.prlimit(process, resource.RLIMIT_DATA, (CAP, CAP))

    @contextlib.contextmanager
    def costs(self, what: str, *, seconds: float = 1, mib: int = 64) -> Iterator[Stopwatch]:
        """Check what the block costs each process, and that it does not disturb another client."""
        until(self._has_settled)
        for process in self.processes:
            # Reset the peak.
            Path(f"/proc/{process}/clear_refs").write_text("5")
        before = {each: (processor_seconds(each), peak_bytes(each)) for each in self.processes}
        with Stopwatch() as watch, self._other_client() as answers:
            start = time.monotonic()
            yield watch
            end = time.monotonic()
        until(self._has_settled)
        used = max(processor_seconds(each) - before[each][0] for each in self.processes)
        grown = max(peak_bytes(each) - before[each][1] for each in self.processes) // MIB
        longest = max(later - earlier for earlier, later in itertools.pairwise(answers))
        sys.stdout.write(
            f"\n{what}: {end - start:.2f} s, processor {used:.2f} s, {grown} MiB; "
            f"the other client: {len(answers)} answers, at most {longest:.2f} s apart"
        )
        assert family(self.process.pid) >= self.processes, self.log()
        assert used < seconds
        assert end - start - watch.delay < seconds * CLOCK_FACTOR
        assert grown < mib
        # The other client called before, throughout and after the block, and never waited long.
        assert answers[0] < start < end < answers[-1]
        assert longest - watch.delay < seconds * CLOCK_FACTOR

    def _has_settled(self) -> bool:
        members = self.ask("GET", "status")["members"]
        return all(each["status"] and each["status"]["lag"] == 0 for each in members)

    @contextlib.contextmanager
    def _other_client(self) -> Iterator[list[float]]:
        """Make one call after another during the block. Yield the times of their answers."""
        done = threading.Event()
        answers: list[float] = []

        def count() -> None:
            first, is_last = counter.getvalue(), False
            while not is_last:
                is_last = done.wait(0.002)
                counter.increment()
                answers.append(time.monotonic())
            assert counter.getvalue() == first + len(answers)

        with Counter(self.bootstrap) as counter, ThreadPoolExecutor() as threads:
            # The end of the block raises an exception if the lock was lost.
            with Lock(session=counter.session):
                counting = threads.submit(count)
                try:
                    until(lambda: answers or counting.done())
                    yield answers
                finally:
                    done.set()
            counting.result()


@pytest.fixture(scope="module")
def capped(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Capped]:
    with Capped(tmp_path_factory.mktemp("capped")) as capped:
        yield capped


def run_capped(*command: str) -> subprocess.CompletedProcess[str]:
    """Run a client under the cap."""
    shell = ["sh", "-c", f'ulimit -d {CAP >> 10} && exec "$@"', "sh"]
    return subprocess.run(
        [*shell, *command], capture_output=True, text=True, check=False, cwd=CLASSES
    )


def refusal(api: Api, path: str, arguments: list[object] | None = None) -> str:
    """Return the name of the exception that a call through the gateway raises."""
    with contextlib.closing(api.send("POST", f"call/{path}", arguments)) as connection:
        response = connection.getresponse()
        assert response.status == 422
        return re.search(r'"name":"(\w+)"', response.read().decode())[1]


@pytest.mark.long
def test_reads_of_large_objects_are_refused_at_once(capped: Capped) -> None:
    with (
        contextlib.closing(concoord.Session(capped.bootstrap)) as session,
        ThreadPoolExecutor(8) as threads,
    ):
        values, log = Map(session=session), Log(session=session)
        members, election = Membership(session=session), Election(session=session)
        keys = Map(session=session, name="keys")
        for number in range(300):
            values.put(number, ZEROS)
        for number in range(50):
            log.append(ZEROS)
            keys.put((number, *[(0,) * 2000] * 50), None)
            members.add((number, *[(0,) * 2000] * 50))
        election.campaign("leader")
        for _ in range(3):
            threads.submit(election.campaign, [ZEROS] * 20)
        try:
            until(lambda: capped.ask("GET", "objects/Election")["candidates"] == 3)
            reader = Api(capped.url, capped.key("client", "reader", "--read", "*"))
            for path in (
                *("Map/values", "Map/items", "Map/__str__", "Map/keys?name=keys"),
                *("Log/read", "Log/__str__", "Membership/members", "Membership/__str__"),
                "Election/candidates",
            ):
                with capped.costs(path):
                    assert refusal(reader, path) == "ResultTooLargeError"
            # A refusal may be quicker than one call of the other client. So repeat it meanwhile.
            with capped.costs("Map/values beside other calls"):
                counter = Counter(session=session)
                first = counter.getvalue()
                while counter.getvalue() < first + 5:
                    assert refusal(reader, "Map/values") == "ResultTooLargeError"
            with capped.costs("Log.read in Python"), pytest.raises(ResultTooLargeError):
                log.read()
            with capped.costs("concoord call"):
                call = ["call", "values", "--class", "Map", "-b", capped.bootstrap]
                assert "ResultTooLargeError" in run_capped(*CONCOORD, *call).stderr
            assert log.read(49) == [ZEROS]
            assert len(keys.keys()) == 50, "the proxy reads pages"
        finally:
            election.__concoordinit__()


@pytest.mark.long
@pytest.mark.parametrize("kind", ["list", "shared"])
def test_large_results_and_exceptions_are_refused_at_once(capped: Capped, kind: str) -> None:
    # The list itself takes 153 MiB.
    mib = 200 if kind == "list" else 64
    with concoord.connect(capped.bootstrap) as bulky:
        calls = bulky.count()
        for method in ("make", "look"):
            with capped.costs(f"{method}({kind})", mib=mib), pytest.raises(ResultTooLargeError):
                getattr(bulky, method)(kind)
        assert bulky.count() == calls + 1, "the call has run"
        with capped.costs(f"fail({kind})", mib=mib), pytest.raises(LookupError) as raised:
            bulky.fail(kind)
        traceback = str(raised.value.__cause__)
        assert "in fail" in traceback
        assert "[cut: the exception is too large for a reply]" in traceback
    with capped.costs(f"make({kind}) in the gateway", mib=mib):
        assert refusal(capped, "Bulky/make", [kind]) == "ResultTooLargeError"


def test_long_traceback_keeps_its_frames(capped: Capped) -> None:
    with concoord.connect(capped.bootstrap) as bulky, pytest.raises(LookupError) as raised:
        bulky.explain(100_000)
    assert raised.value.args == ("x" * 100_000,)
    assert re.search(r"in explain.*\[\d+ bytes were cut\]", str(raised.value.__cause__), re.DOTALL)


CLIENT = """
import asyncio, sys, time
import bulky, concoord.aio, concoord.proxy

value = bulky.VALUES[sys.argv[2]]()
values = concoord.proxy.Map(sys.argv[1])

async def put():
    await concoord.aio.Map(sys.argv[1]).put(1, value)

for call in (
    lambda: values.put(1, value),
    lambda: values.put(1, value=value),
    lambda: asyncio.run(put()),
):
    start, start_by_clock = time.process_time(), time.monotonic()
    try:
        call()
    except concoord.exception.TooLargeError:
        print(time.process_time() - start, time.monotonic() - start_by_clock)
"""


@pytest.mark.parametrize("kind", ["list", "shared"])
def test_large_arguments_are_refused_at_once(capped: Capped, kind: str) -> None:
    with capped.costs(f"a client with {kind} as an argument", seconds=2) as watch:
        done = run_capped(sys.executable, "-c", CLIENT, capped.bootstrap, kind)
    assert done.returncode == 0, done.stderr
    times = [float(each) for each in done.stdout.split()]
    assert len(times) == 6
    used, elapsed = max(times[::2]), max(times[1::2])
    sys.stdout.write(f"\n{kind} as an argument: {elapsed:.2f} s, processor {used:.2f} s")
    assert used < 1
    assert elapsed - watch.delay < CLOCK_FACTOR


@pytest.mark.long
def test_allowed_values_take_little_memory(capped: Capped) -> None:
    nones = [[None] * 2000] * 2000
    with Map(capped.bootstrap, name="allowed") as values:
        changes = values.watch()
        with capped.costs("put of 4 million items", seconds=10):
            values.put(1, nones)
            assert next(changes) == ("put", 1, nones)
        with capped.costs("pop of 4 million items", seconds=10):
            assert values.pop(1) == nones
    with capped.costs("2 million ints in the gateway", seconds=10, mib=128):
        assert capped.ask("POST", "call/Bulky/zeros", [2_000_000]) == [0] * 2_000_000
