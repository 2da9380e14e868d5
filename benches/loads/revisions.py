"""Compare the speed of this checkout with that of another revision, or with itself without history.

    python scripts/revisions.py main --rounds 10
    python scripts/revisions.py --history

Each revision is built in release mode and measured with its own `concoord bench`, so that the
protocol may differ. A round measures each load on one revision and then on the other. A figure is
the median over all rounds. The exit code is 1 if, for any load, calls/s or calls per second of
processor time are less than `--least` times those before.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import NamedTuple

from processes import ROOT, cpu_seconds, isolate_network, run, running_replicas

COUNTER = "concoord.object.counter.Counter"
HOSTED = "hosted.Counter"


class Load(NamedTuple):
    """A load: the options of `concoord bench`."""

    name: str
    durable: bool
    words: tuple[str, ...]
    object: str = COUNTER


LOADS = (
    Load("1 client", False, ("--clients", "1")),
    Load("64 clients", False, ("--clients", "64")),
    Load("64 clients, 1 connection", False, ("--clients", "64", "--connections", "1")),
    Load("256 clients", False, ("--clients", "256")),
    Load("64 clients, reads", False, ("--clients", "64", "--read")),
    Load("1 client, durable", True, ("--clients", "1")),
    Load("64 clients, durable", True, ("--clients", "64")),
    Load("1 client, hosted", False, ("--clients", "1"), HOSTED),
    Load("64 clients, hosted", False, ("--clients", "64"), HOSTED),
    Load("64 clients, hosted, durable", True, ("--clients", "64"), HOSTED),
)


class Variant(NamedTuple):
    """One side of the comparison."""

    name: str
    program: Path
    python: Path
    options: tuple[str, ...] = ()
    """Further options of the replicas."""


class Figures(NamedTuple):
    """The results of one run of a load."""

    calls_per_second: float
    cpu_us_per_call: float
    """The processor time of all replicas and their workers together."""


def build(revision: str | None) -> Path:
    """Build the program of a revision, or of this checkout. Return its path.

    Its Python package goes into the virtual environment that `python_of` finds.
    """
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
    programs = target / "revisions"
    tree, program = ROOT, programs / "now"
    if revision is not None:
        commit = run("git", "-C", str(ROOT), "rev-parse", "--verify", f"{revision}^{{commit}}")
        tree, program = programs / f"{commit}.tree", programs / commit
        if program.exists() and python_of(program).exists():
            return program
        if not tree.exists():
            run("git", "-C", str(ROOT), "worktree", "prune")
            run("git", "-C", str(ROOT), "worktree", "add", "--detach", str(tree), commit)
    # Both revisions share one target folder, so that dependencies are built once. Remove our own
    # crates first: Cargo would mistake those of the other revision for current ones.
    environment = {**os.environ, "CARGO_TARGET_DIR": str(target)}
    cargo = shutil.which("cargo") or "cargo"
    manifest = f"--manifest-path={tree / 'Cargo.toml'}"
    workspace = json.loads(run(cargo, "metadata", "--no-deps", "--format-version=1", manifest))
    ours = [f"--package={crate['name']}" for crate in workspace["packages"]]
    for command in (["clean", "--release", *ours], ["build", "--release", "--bin", "concoord"]):
        subprocess.run([cargo, *command], cwd=tree, check=True, env=environment)
    programs.mkdir(exist_ok=True)
    shutil.copy2(target / "release" / "concoord", program)
    run(sys.executable, "-m", "venv", "--clear", str(python_of(program).parent.parent))
    install = [str(python_of(program)), "-m", "pip", "install", "--quiet", str(tree)]
    subprocess.run(install, check=True, env=environment)
    return program


def python_of(program: Path) -> Path:
    """Return the Python that has the package of a program's revision."""
    return program.with_suffix(".venv") / "bin" / "python"


def measure(variant: Variant, load: Load, seconds: float) -> Figures:
    """Start replicas, put them under a load, and stop them."""
    _, program, python, options = variant
    with tempfile.TemporaryDirectory(prefix="data-", dir=program.parent) as folder:
        shutil.copy(ROOT / "scripts/hosted.py", folder)
        with running_replicas(
            program, python, load.object, folder, *options, durable=load.durable
        ) as (address, replicas):
            words = ("-o", load.object, *load.words, "--seconds", str(seconds), "-b", address)
            before = cpu_seconds(it.pid for it in replicas)
            result = json.loads(run(str(program), "bench", "--json", *words))
            used = cpu_seconds(it.pid for it in replicas) - before
    return Figures(result["calls_per_second"], used / result["calls"] * 1e6)


def variants_of(options: argparse.Namespace) -> tuple[Variant, Variant]:
    """Build what is needed. Return the variant to compare with, and the other one."""
    before = None if options.history else build(options.revision)
    if options.program is None:
        program = build(None)
        now = Variant("now", program, python_of(program))
    else:
        now = Variant("now", options.program.resolve(), Path(sys.executable))
    off = now._replace(name="off", options=("--history", "0"))
    if before is None:
        return off, now._replace(name="on")
    return Variant("before", before, python_of(before)), off if options.without_history else now


def main() -> int:
    """Measure both variants and print a row for each load."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    other = parser.add_mutually_exclusive_group(required=True)
    other.add_argument("revision", nargs="?", help="the revision to compare this checkout with")
    other.add_argument("--history", action="store_true", help="compare it with `--history 0`")
    parser.add_argument(
        "--program", type=Path, help="a build of this checkout, whose package this Python has"
    )
    parser.add_argument(
        "--without-history", action="store_true", help="run this checkout with `--history 0`"
    )
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=2, help="how long each load runs")
    parser.add_argument("--least", type=float, help="the ratio that passes (0.95; history: 0.9)")
    options = parser.parse_args()
    least = options.least or (0.9 if options.history else 0.95)
    variants = variants_of(options)
    isolate_network()
    figures: dict[tuple[str, str], list[Figures]] = {}
    for number in range(1, options.rounds + 1):
        print(f"round {number} of {options.rounds}", file=sys.stderr)
        for load in LOADS:
            for variant in variants:
                figures.setdefault((load.name, variant.name), []).append(
                    measure(variant, load, options.seconds)
                )
    first, second = (variant.name for variant in variants)
    head = f"{'':28}{'calls/s ' + first:>15}{second:>10}{'ratio':>7}"
    print(head + f"{'µs CPU/call ' + first:>20}{second:>8}{'ratio':>7}")
    passes = True
    for load in LOADS:
        before, now = ([*zip(*figures[load.name, name], strict=True)] for name in (first, second))
        (rate, rate_now), (cpu, cpu_now) = (
            (median(old), median(new)) for old, new in zip(before, now, strict=True)
        )
        # Both ratios are better where they are larger.
        faster, cheaper = rate_now / rate, cpu / cpu_now
        passes &= min(faster, cheaper) >= least
        print(
            f"{load.name:28}{rate:15,.0f}{rate_now:10,.0f}{faster:7.2f}"
            f"{cpu:20.1f}{cpu_now:8.1f}{cheaper:7.2f}"
        )
    return 0 if passes else 1


if __name__ == "__main__":
    sys.exit(main())
