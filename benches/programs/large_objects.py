"""Opens a folder, and measures the calls that `loads/changes.py` names on its input."""

import contextlib
import dataclasses
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pydantic

import concoord

BATCH = 64
WRITES = 1000
SETTLING_SECONDS = 3
"""Until a checkpoint has stored a new object, the worker also has its record."""


@dataclasses.dataclass
class Row:
    """An account."""

    balance: int
    owner: str
    state: str


class Model(pydantic.BaseModel):
    """The same account."""

    balance: int
    owner: str
    state: str


class Holder:
    """One object with much data."""

    def __init__(self, shape: str, size: int) -> None:
        """Create the data of one shape, with `size` rows."""
        self.shape, self.size, self.writes = shape, size, 0
        keys = [f"user-{it}" for it in range(0 if shape in {"attributes", "array"} else size)]
        if shape == "numbers":
            self.data = {key: number for number, key in enumerate(keys)}
        elif shape == "messages":
            self.data = [f"{it:600}" for it in range(size // 10)]
        elif shape == "array":
            self.data = np.arange(size * 62.5)
        else:
            row = Model if shape == "models" else Row
            self.data = {key: row(balance=0, owner=key.title(), state="open") for key in keys}
        if shape == "mixed":
            self.weights, self.rank = np.zeros(16), lambda row: row.balance

    def write(self, *, fails: bool = False) -> None:
        """Make a small change."""
        self.writes += 1
        key = f"user-{self.writes * 7919 % self.size}"
        if self.shape == "numbers":
            self.data[key] += 1
        elif self.shape == "messages":
            self.data.append(f"{self.writes:600}")
            del self.data[0]
        elif self.shape == "array":
            self.data[self.writes * 7919 % self.size] += 1
        elif self.data:
            self.data[key].balance += 1
        if fails:
            raise ValueError("declined")

    @concoord.readonly
    def read(self) -> int:
        """Return a number."""
        return self.writes


@concoord.atomic
class AtomicHolder(Holder):
    """The same object, in a class as the manual teaches it."""


def calls(db: concoord.Session, holder: Holder) -> dict[str, tuple[Callable[[], object], int]]:
    """Return each kind of call by its name, with the number by which to divide its time."""

    def batch(failures: int) -> None:
        with contextlib.suppress(ValueError), db.batch():
            for number in range(BATCH):
                holder.write(fails=number * failures % BATCH >= BATCH - failures)

    return {
        "write": (holder.write, 1),
        "read": (holder.read, 1),
        "read and write": (lambda: (holder.read(), holder.write()), 1),
        "64 writes at once": (lambda: batch(0), BATCH),
        "64 writes at once, 6 fail": (lambda: batch(6), BATCH),
    }


def patch_bytes(shape: str, rows: int) -> float:
    """Return the average size of what a write yields, without the records that are written anew."""
    from concoord._concoord import Shadow  # earlier revisions lack these
    from concoord._host.host import Host
    from concoord._host.state.shadows import ShadowHost

    holder = Holder(shape, rows)
    shadow = Shadow(Host, ShadowHost(), [])
    shadow.save([holder])
    saved = []
    for _ in range(WRITES):
        holder.write()
        is_whole, written = shadow.save([holder])
        saved.append((is_whole, len(written)))
    return statistics.fmean([size for is_whole, size in saved if not is_whole] or [saved[-1][1]])


def serve(folder: str, seconds: float) -> None:
    """For each line `CLASS:SHAPE:ROWS:CALL`, repeat that call, and print the worker's µs for one.

    In place of a call, `memory` prints the MB by which the worker has grown since it had no object,
    and `bytes` prints the result of `patch_bytes`.
    """
    # The replica lacks this module.
    from support.processes import children_of, cpu_seconds, memory_of

    with concoord.open(folder, Holder, AtomicHolder) as db:
        workers = children_of(int(Path(folder, "lock").read_text()))
        at_start = sum(memory_of(it, "Pss_Anon") for it in workers)
        for line in sys.stdin:
            cls, shape, rows, name = line.strip().split(":")
            holder = db.get(globals()[cls], shape)
            concoord.create(holder, shape, int(rows))
            if name == "memory":
                holder.write()
                time.sleep(SETTLING_SECONDS)
                figure = (sum(memory_of(it, "Pss_Anon") for it in workers) - at_start) / 1e6
            elif name == "bytes":
                figure = patch_bytes(shape, int(rows))
            else:
                (call, divisor), count = calls(db, holder)[name], 0
                call()
                before, end = cpu_seconds(workers), time.monotonic() + seconds
                while time.monotonic() < end:
                    call()
                    count += divisor
                figure = (cpu_seconds(workers) - before) / count * 1e6
            print(figure, flush=True)
