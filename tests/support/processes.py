"""What Linux offers for processes: a network of their own, and figures of what they use."""

import contextlib
import ctypes
import os
import re
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path

MIB = 1 << 20
TICKS = os.sysconf("SC_CLK_TCK")
CLONE_NEWNET = 0x4000_0000  # <sched.h>


def isolate_network() -> bool:
    """As root, move to a new network namespace. Return whether that has worked."""
    if not shutil.which("ip") or ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        return False
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    return True


def children_of(pid: int) -> list[int]:
    """Return the processes that a process has started."""
    children: list[int] = []
    # The process or one of its threads may end meanwhile.
    with contextlib.suppress(OSError):
        for task in list(Path(f"/proc/{pid}/task").iterdir()):
            with contextlib.suppress(OSError):
                children += map(int, (task / "children").read_text().split())
    return children


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the processor time of processes and their descendants, including those that ended."""
    seconds = 0.0
    for pid in pids:
        with contextlib.suppress(OSError):
            # The second field is the name of the program, in parentheses. It may contain spaces,
            # so count the fields after it.
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            seconds += sum(map(int, fields[11:15])) / TICKS + cpu_seconds(children_of(pid))
    return seconds


def wake_ups(pid: int) -> int:
    """Return how often the present threads of a process and its descendants have gone to sleep."""
    count = 0
    for task in Path(f"/proc/{pid}/task").iterdir():
        # The thread may end meanwhile.
        with contextlib.suppress(OSError):
            status = (task / "status").read_text()
            count += int(status.partition("\nvoluntary_ctxt_switches:")[2].split()[0])
    return count + sum(map(wake_ups, children_of(pid)))


def memory_of(pid: int, field: str = "Pss") -> int:
    """Return the proportional set size of a process and its descendants, or a part of it."""
    try:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    except OSError:
        return 0
    own = sum(int(line.split()[1]) << 10 for line in lines if line.startswith(f"{field}:"))
    return own + sum(memory_of(it, field) for it in children_of(pid))


@contextlib.contextmanager
def memory_samples(pid: int, pause_seconds: float = 0.005) -> Iterator[list[int]]:
    """Sample how much a process and its descendants have grown in memory that no file backs."""
    is_over = threading.Event()
    before = memory_of(pid, "Pss_Anon")
    samples = [0]

    def sample() -> None:
        while not is_over.wait(pause_seconds):
            samples.append(memory_of(pid, "Pss_Anon") - before)

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield samples
    finally:
        is_over.set()
        thread.join()


def status_mib(pid: int, *fields: str) -> float:
    """Return the sum of sizes in the status of one process, such as its peak memory `VmHWM`."""
    status = Path(f"/proc/{pid}/status").read_text()
    return sum(map(int, re.findall(rf"(?:{'|'.join(fields)}):\s+(\d+)", status))) / 1024


def runs(process: int) -> bool:
    """Return whether a process has not ended. A zombie has ended."""
    try:
        status = Path(f"/proc/{process}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False
    return status.rpartition(")")[2].split()[0] != "Z"


@contextlib.contextmanager
def slowed_children(pid: int) -> Iterator[None]:
    """Let the children of a process run for a tenth of the time, also its later ones."""
    is_over = threading.Event()

    def signal_all(children: list[int], number: signal.Signals) -> None:
        for child in children:
            with contextlib.suppress(ProcessLookupError):
                os.kill(child, number)

    def throttle() -> None:
        while not is_over.wait(0.01):
            children = children_of(pid)
            signal_all(children, signal.SIGSTOP)
            is_over.wait(0.09)
            signal_all(children, signal.SIGCONT)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
