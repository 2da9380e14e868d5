"""Compare ConCoord with etcd, with Valkey or Redis, and with another revision.

It prints Markdown tables, and saves them with the plots and the JSON of all rounds.
Programs that no option names are built or installed. The parts:

  ratios    Python and Rust clients beside Redis in memory, and beside etcd on the disk
  latency   more and more clients, durable and with TLS; plots latency.svg
  distance  the same with a delay between the servers; needs root
  objects   more and more hosted objects, on this checkout only; plots objects.svg
"""

from __future__ import annotations

import argparse
import importlib.metadata
import importlib.util
import json
import os
import platform
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from statistics import median

from compare_parts import reports
from compare_parts.measurements import Measurements
from compare_parts.network import TUN
from compare_parts.servers import Programs
from processes import ROOT, isolate_network, run
from revisions import Variant, build, python_of

PARTS = ("ratios", "latency", "distance", "objects")
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()


def parse() -> argparse.Namespace:
    """Return the options."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument

    def path(text: str) -> Path:
        return Path(text).absolute()

    add("--parts", nargs="+", choices=PARTS, default=PARTS, metavar="PART", help="default: all")
    add("--base", metavar="REV", help="measure this revision too; in `ratios`, also `--history 0`")
    add("--without-history", action="store_true", help="measure `--history 0` in all comparisons")
    add("--rounds", type=int, default=5, help="default: 5")
    add("--seconds", type=float, default=1.5, help="of a load in a round; default: 1.5")
    add("--clients", type=int, nargs="+", default=[1, 4, 16, 64, 256], metavar="N")
    add("--round-trips", type=float, nargs="+", default=[1, 20], metavar="MS")
    add("--objects", type=int, nargs="+", default=[10**n for n in range(3, 7)], metavar="N")
    add("--output", type=path, default=TARGET / "figures", help="its disk gets the data too")
    add("--plots", type=path, help="another folder for the plots, such as docs/images")
    add = parser.add_argument_group("programs that exist already").add_argument
    add("--concoord", type=path, help="bin/concoord of a virtual environment")
    add("--revision", help="the revision of that build; default: that of this checkout")
    add("--base-concoord", type=path, help="the same as --concoord, for --base")
    add("--etcd", type=path)
    add("--redis", type=path, help="valkey-server or redis-server")
    add("--generator", type=path, help="the program of benches/compare")
    options = parser.parse_args()
    if options.base_concoord and not options.base:
        parser.error("--base-concoord needs --base")
    if min(options.rounds, options.seconds, *options.clients, min(options.objects) - 1) <= 0:
        parser.error("rounds, seconds and clients must be positive, and objects at least 2")
    if importlib.util.find_spec("redis") is None:
        parser.error("this Python lacks redis-py: run `make compare`")
    return options


def variant_of(name: str, revision: str | None, program: Path | None) -> Variant:
    """Return a build of ConCoord. Build it, unless a program is given."""
    if program is not None:
        return Variant(name, program, program.with_name("python"))
    program = build(revision)
    return Variant(name, program, python_of(program))


def without_history(variant: Variant) -> Variant:
    """Return the same build with its history off."""
    return variant._replace(name="without history", options=("--history", "0"))


def install(*command: str | Path) -> None:
    """Run a command whose output is no part of the report."""
    subprocess.run(command, stdout=sys.stderr, check=True)


def install_redis() -> Path:
    """Return Valkey from conda-forge, or without micromamba the Redis of this system."""
    prefix = TARGET / "valkey"
    valkey = prefix / "bin/valkey-server"
    if not valkey.exists() and shutil.which("micromamba"):
        source = ("--override-channels", "--channel", "conda-forge", "valkey-server")
        install("micromamba", "create", "--quiet", "--yes", "--prefix", prefix, *source)
    if valkey.exists():
        return valkey
    if not shutil.which("redis-server"):
        install(ROOT / "scripts/packages")
    return Path(shutil.which("redis-server") or sys.exit("install micromamba or redis-server"))


def programs_of(options: argparse.Namespace) -> Programs:
    """Build and install what the options don't name."""
    variants = [variant_of("ConCoord", None, options.concoord)]
    if options.without_history:
        variants.append(without_history(variants[0]))
    if options.base:
        variants.append(
            variant_of(f"ConCoord at {options.base}", options.base, options.base_concoord)
        )
    if options.etcd is None:
        install(ROOT / "scripts/etcd-programs")
    if options.generator is None:
        install(ROOT / "benches/compare/run", "build")
    etcd = options.etcd or ROOT / "target/etcd/bin/etcd"
    generator = options.generator or TARGET / "compare/release/compare"
    return Programs(variants, etcd, options.redis or install_redis(), generator, options.output)


def sync_us(folder: Path) -> float:
    """Return the median time to overwrite a block of a file and to sync it."""
    blocks, block, times = 200, b"x" * 4096, []
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        file.write(block * blocks)
        os.fsync(file.fileno())
        for number in range(blocks):
            start = time.perf_counter()
            os.pwrite(file.fileno(), block, number * len(block))
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - start)
    return median(times) * 1e6


def describe(options: argparse.Namespace, programs: Programs) -> dict[str, str]:
    """Return the versions, the hardware and the method."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    processor = model[1] if model else platform.machine()
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    file_system = run("df", "--output=fstype", str(programs.disk)).split()[-1]
    redis = run(str(programs.redis), "--version").split()
    parser = "with" if importlib.util.find_spec("hiredis") else "without"
    checkout = ("git", "-C", str(ROOT), "describe", "--always", "--dirty", "--exclude=*")
    return {
        "revision": options.revision or run(*checkout),
        **({"base": options.base} if options.base else {}),
        "etcd": run(str(programs.etcd), "--version").split()[2],
        "in memory": f"{redis[0]} {redis[2].removeprefix('v=')}",
        "Python": run(str(programs.variants[0].python), "--version").split()[1],
        "redis-py": f"{importlib.metadata.version('redis')} {parser} hiredis",
        "hardware": f"{len(os.sched_getaffinity(0))} cores of {processor}, {memory:.0f} GiB",
        "Linux": platform.release(),
        "disk": f"{file_system}, {sync_us(programs.disk):.0f} µs to write and sync 4 KiB",
        "rounds": f"{options.rounds} of {options.seconds:g} s",
    }


def can_isolate_network() -> bool:
    """Try it in another process: this one needs the network for its builds."""
    with ProcessPoolExecutor(1) as other:
        return other.submit(isolate_network).result()


def main() -> None:
    """Measure each part, and report it at once."""
    options = parse()
    # Stop the servers also after SIGTERM.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if "distance" in options.parts and not (can_isolate_network() and TUN.exists()):
        sys.exit(f"the part `distance` needs root, `ip` and {TUN}: select others with --parts")
    plots = options.plots or options.output
    for folder in (options.output, plots):
        folder.mkdir(parents=True, exist_ok=True)
    programs = programs_of(options)
    isolate_network()
    setting = describe(options, programs)
    head = "\n".join(f"- {name}: {value}" for name, value in setting.items())
    print(head, flush=True)
    measure = Measurements(programs, options.rounds, options.seconds)
    for part in options.parts:
        print(f"== {part}", file=sys.stderr)
        if part == "ratios":
            variants, base = list(programs.variants), None
            if options.base:
                base = variants[-1].name
                if not options.without_history:
                    variants.insert(1, without_history(variants[0]))
            report = reports.ratios(figures := measure.ratios(variants), setting["in memory"], base)
        elif part == "latency":
            report = reports.latency(figures := measure.latency(sorted(options.clients)))
        elif part == "distance":
            report = reports.distance(figures := measure.distance(options.round_trips))
        else:
            report = reports.objects(figures := measure.objects(sorted(options.objects)))
        print(f"\n## {part.capitalize()}\n\n{report.table}", flush=True)
        saved = json.dumps({"setting": setting, "figures": figures}, indent=1)
        (options.output / f"{part}.json").write_text(f"{saved}\n")
        (options.output / f"{part}.md").write_text(f"{head}\n\n{report.table}\n")
        if report.plot:
            (plots / f"{part}.svg").write_text(report.plot)
    print(f"saved in {options.output}", file=sys.stderr)


if __name__ == "__main__":
    main()
