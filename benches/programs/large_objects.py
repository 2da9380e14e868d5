"""Opens a folder, and measures the calls that `loads/changes.py` names on its input."""

import dataclasses
import sys
import time
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pydantic

import concoord

ROWS = 100_000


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


@concoord.atomic
class Holder:
    """One object with much data."""

    def __init__(self, shape: str, size: int) -> None:
        """Create the data of one shape, with `size` rows."""
        self.shape, self.size, self.writes = shape, size, 0
        keys = [f"user-{it}" for it in range(0 if shape == "attributes" else size)]
        if shape == "numbers":
            self.data = {key: number for number, key in enumerate(keys)}
        elif shape == "messages":
            self.data = [f"{it:600}" for it in range(size // 10)]
        else:
            row = Model if shape == "models" else Row
            self.data = {key: row(balance=0, owner=key.title(), state="open") for key in keys}
        if shape == "mixed":
            self.weights, self.rank = np.zeros(16), lambda row: row.balance

    def write(self) -> None:
        """Make a small change."""
        self.writes += 1
        key = f"user-{self.writes * 7919 % self.size}"
        if self.shape == "numbers":
            self.data[key] += 1
        elif self.shape == "messages":
            self.data.append(f"{self.writes:600}")
            del self.data[0]
        elif self.data:
            self.data[key].balance += 1

    @concoord.readonly
    def read(self) -> int:
        """Return a number."""
        return self.writes


def calls(holder: Holder) -> dict[str, Callable[[], object]]:
    """Return each kind of call by its name."""
    return {
        "write": holder.write,
        "read": holder.read,
        "read and write": lambda: (holder.read(), holder.write()),
    }


def serve(folder: str, seconds: float) -> None:
    """For each line `SHAPE:CALL`, repeat that call, and print the worker's microseconds for one."""
    from support.processes import children_of, cpu_seconds  # the replica lacks this module

    with concoord.open(folder, Holder) as db:
        replica = int(Path(folder, "lock").read_text())
        for line in sys.stdin:
            shape, _, name = line.strip().partition(":")
            holder = db.get(Holder, shape)
            concoord.create(holder, shape, ROWS)
            call, count = calls(holder)[name], 0
            call()
            before, end = cpu_seconds(children_of(replica)), time.monotonic() + seconds
            while time.monotonic() < end:
                call()
                count += 1
            print((cpu_seconds(children_of(replica)) - before) / count * 1e6, flush=True)
