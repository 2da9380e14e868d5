"""Export accounts while clients transfer between them. Check the total and the memory.

    python scripts/bench_export.py --program target/release/concoord

It fails if an export lacks an account or money, or if the last one takes more than 1.5 times the
memory of the first.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from bench_transfers import CLASS, OPENING, SOURCE, ConCoord, run
from processes import running_replicas

FACTOR_MAX = 1.5

CLIENTS = 8


def export(program: Path, address: str, output: Path) -> tuple[float, int]:
    """Export all objects. Return the seconds, and the peak memory in KiB."""
    start = time.monotonic()
    process = subprocess.Popen([program, "export", "-b", address, "-o", output])
    # The figure of `wait4` would start at the size of this process. The command has no children.
    peak, status = 0, Path(f"/proc/{process.pid}/status")
    while process.poll() is None:
        lines = [it.split() for it in status.read_text().splitlines()]
        peak = max([peak, *(int(it[1]) for it in lines if it[0] == "VmHWM:")])
        time.sleep(0.002)
    if process.returncode:
        sys.exit("the export has failed")
    return time.monotonic() - start, peak


def check(output: Path, accounts: int) -> int:
    """Check the accounts and their total. Return how many of them transfers have changed."""
    count = total = changed = 0
    line: dict[str, Any] = {}
    with output.open() as file:
        for line in map(json.loads, file):
            # The account without a name has opened the others.
            if line.get("class") == CLASS and line["name"]:
                count, total = count + 1, total + line["state"]["balance"]
                changed += line["state"]["balance"] != OPENING
    if (line["type"], count, total) != ("end", accounts, accounts * OPENING):
        sys.exit(f"the export has {count} of {accounts} accounts, with a total of {total}")
    return changed


def calls(program: Path, address: str) -> int:
    """Return the number of calls that the cluster has run."""
    status = json.loads(run(program, "status", "--json", "-b", address)[0])
    return max(int(member.get("calls") or 0) for member in status["members"])


def measure(program: Path, python: Path, accounts: int) -> int:
    """Start a replica, and export it under load. Return the memory of the export."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "accounts.py").write_text(SOURCE)
        replica = running_replicas(program, python, CLASS, folder, durable=True, count=1)
        with replica as (address, _):
            ConCoord(program, address, accounts)
            command = [str(program), "bench", "-b", address, "-o", CLASS, "--method", "transfer"]
            command += ["--args", '["{other}", 1]', "--names", str(accounts), "--seconds", "3600"]
            opened = calls(program, address)
            with subprocess.Popen(
                [*command, f"--clients={CLIENTS}"], stdout=subprocess.PIPE
            ) as load:
                try:
                    while load.poll() is None and calls(program, address) < opened + 100:
                        time.sleep(0.05)
                    seconds, memory = export(program, address, output := Path(folder, "export"))
                    has_load = load.poll() is None
                finally:
                    load.kill()
        changed = check(output, accounts)
        if not has_load or not changed:
            sys.exit("no transfers were running")
        size = output.stat().st_size / 2**20
        print(f"| {accounts:,} | {changed:,} | {size:.1f} | {seconds:.1f} | {memory / 1024:.1f} |")
        return memory


def main() -> None:
    """Measure each size."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--program", type=os.path.abspath, required=True, help="the command")
    parser.add_argument("--python", default=sys.executable, help="the Python of the workers")
    parser.add_argument("--accounts", type=int, nargs="+", default=[100_000, 1_000_000])
    options = parser.parse_args()
    print("| accounts | changed by transfers | file, MiB | seconds | memory, MiB |")
    print("| --- | --- | --- | --- | --- |")
    memory = [measure(Path(options.program), Path(options.python), it) for it in options.accounts]
    if memory[-1] > FACTOR_MAX * memory[0]:
        sys.exit(f"the last export takes {memory[-1] / memory[0]:.2f} times the memory")


if __name__ == "__main__":
    main()
