"""A folder on a full disk gets the right advice, and works again as soon as there is space."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.folders import OPEN, SHOP, Project
from support.needs import require
from support.packages import Tea
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator

MIB = 1 << 20
OPEN_ON_DISK = OPEN.replace("./data", "./disk/data")

TRY_TO_ADD = """
def try_to_add():
    try:
        return db.get(shop.Cart, "new").add(1)
    except concoord.exception.QuotaError as error:
        return error
"""


class SmallDisk:
    """A disk of 160 MiB at `disk`, in the mount namespace of one process."""

    def __init__(self, project: Project, process: int) -> None:
        self.enter = "nsenter", "--mount", "--wd", f"--target={process}"
        self._filler = Path(f"/proc/{process}/root{project.folder}/disk/filler")

    def python(self, program: str) -> subprocess.CompletedProcess[str]:
        command = [*self.enter, sys.executable, "-B", "-c", OPEN_ON_DISK + program]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def fill(self, free_mib: int) -> None:
        with self._filler.open("ab", buffering=0) as file:
            with contextlib.suppress(OSError):
                while True:
                    file.write(bytes(MIB))
            file.truncate(file.tell() - free_mib * MIB)

    def clear(self) -> None:
        self._filler.unlink()


@pytest.fixture
def disk(project: Project) -> Iterator[SmallDisk]:
    require("root")
    (project.folder / "disk").mkdir()
    mount = "mount -t tmpfs -o size=160m small disk && echo mounted && exec cat"
    with project.started("unshare", "--mount", "sh", "-c", mount) as holder:
        assert holder.stdout.readline() == "mounted\n"
        yield SmallDisk(project, holder.pid)


def test_first_write_of_the_next_program_works(project: Project, disk: SmallDisk) -> None:
    fresh = TRY_TO_ADD.replace('"new"', "str(next(names))") + "names = iter(range(1 << 30))"
    with project.running(OPEN_ON_DISK + fresh, prefix=disk.enter) as program:
        assert program.ask("cart.add(1)") == "1"
        disk.fill(free_mib=4)
        until(lambda: "nearly full" in program.ask("try_to_add()"))
        program.process.stdin.close()
        program.process.wait()
    until(lambda: len(project.processes()) == 1)
    disk.clear()
    done = disk.python(TRY_TO_ADD + "print(try_to_add())")
    assert done.stdout == "1\n", done.stderr


# With more space, the conversion succeeds, and its backup fails.
@pytest.mark.long
@pytest.mark.parametrize("free_mib", [4, 50])
def test_conversion_advises_to_free_space(project, disk, monkeypatch, free_mib: int) -> None:
    project.write("shop.py", "import tea" + SHOP)
    tea = Tea(project, monkeypatch)
    fill = "for n in range(64): db.get(shop.Cart, str(n)).add(bytes(250_000))"
    assert disk.python(fill).returncode == 0
    until(lambda: len(project.processes()) == 1)
    tea.install("2.0.0")
    disk.fill(free_mib)
    error = disk.python("").stderr
    assert "Free some space" in error
    assert "Install" not in error
    assert "stored code" not in error

    disk.clear()
    done = disk.python("print(db.get(shop.Cart, '63').add(1))")
    assert done.stdout == "2\n", done.stderr
