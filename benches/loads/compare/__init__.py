"""Tables and plots beside etcd, Valkey and another revision; as root, 15 minutes.

It prints Markdown tables, and saves them with the plots and the JSON of all rounds.
Programs that no option names are built or installed. Without micromamba, Redis replaces Valkey.

  ratios    Python and Rust clients beside Valkey in memory, and beside etcd on the disk
  latency   more and more clients, durable and with TLS; plots latency.svg
  distance  the same with a delay between the servers; needs root
  objects   more and more hosted objects, on this checkout only; plots objects.svg

ConCoord and Valkey increment a counter. etcd has no increment, so its leader gets puts of one key.
Each client sends its next call after the reply. Rust clients share one thread, and have a
connection each. Tasks share one proxy, or a pool of redis-py with a connection for each task.
redis-py parses with hiredis. Systems in memory use Unix sockets, and Valkey has no log and no
replicas. Durable systems share one disk, and use TLS for clients and peers unless a row says so.

The systems stay up, and get each load in turn. Rates and processor time are totals of all rounds,
so they include checkpoints. A latency is the median of the rounds. Processor time is that of all
servers and their workers, from the start of a load until they are idle, or 5 s after its end.

For `distance`, each server has a network namespace. A relay on a TUN device delays the packets
between them, but not those of clients. It shares the cores, and its time is not counted.
"""

import importlib.metadata
import importlib.util
import json
import os
import platform
import re
import shutil
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from statistics import median

from loads.compare import reports
from loads.compare.measurements import Measurements
from loads.compare.network import TUN
from loads.compare.systems import Programs
from runner import builds
from runner.builds import TARGET, output, path
from support.paths import ROOT
from support.processes import isolate_network

PARTS = ("ratios", "latency", "distance", "objects")


def options(add: Callable) -> None:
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
    add("--revision", help="the revision of --program; default: that of this checkout")
    add("--base-concoord", type=path, help="the same as --program, for --base")
    add("--etcd", type=path)
    add("--redis", type=path, help="valkey-server or redis-server")
    add("--generator", type=path, help="the program of benches/compare")


def run(options: Namespace) -> None:
    if options.base_concoord and not options.base:
        sys.exit("--base-concoord needs --base")
    if min(options.rounds, options.seconds, *options.clients, min(options.objects) - 1) <= 0:
        sys.exit("rounds, seconds and clients must be positive, and objects at least 2")
    builds.setup("bench")
    # That Python now has redis-py.
    if not builds.VENV.parent.samefile(sys.prefix):
        builds.restart_in(builds.VENV / "python")
    if "distance" in options.parts and not (can_isolate_network() and TUN.exists()):
        sys.exit(f"the part `distance` needs root, `ip` and {TUN}: select others with --parts")
    plots = options.plots or options.output
    for folder in (options.output, plots):
        folder.mkdir(parents=True, exist_ok=True)
    programs = programs_of(options)
    isolate_network()
    setting = describe(options, programs)
    head = "\n".join(f"- {name}: {value}" for name, value in setting.items())
    print(head)
    measure = Measurements(programs, options.rounds, options.seconds)
    for part in options.parts:
        print(f"== {part}", file=sys.stderr)
        if part == "ratios":
            variants, base = list(programs.variants), None
            if options.base:
                base = variants[-1].name
                if not options.without_history:
                    variants.insert(1, variants[0].without_history())
            report = reports.ratios(figures := measure.ratios(variants), setting["in memory"], base)
        elif part == "latency":
            report = reports.latency(figures := measure.latency(sorted(options.clients)))
        elif part == "distance":
            report = reports.distance(figures := measure.distance(options.round_trips))
        else:
            report = reports.objects(figures := measure.objects(sorted(options.objects)))
        print(f"\n## {part.capitalize()}\n\n{report.table}")
        saved = json.dumps({"setting": setting, "figures": figures}, indent=1)
        (options.output / f"{part}.json").write_text(f"{saved}\n")
        (options.output / f"{part}.md").write_text(f"{head}\n\n{report.table}\n")
        if report.plot:
            (plots / f"{part}.svg").write_text(report.plot)
    print(f"saved in {options.output}", file=sys.stderr)


def install_redis() -> Path:
    """Return Valkey from conda-forge, or without micromamba the Redis of this system."""
    prefix = TARGET / "valkey"
    valkey = prefix / "bin/valkey-server"
    if not valkey.exists() and shutil.which("micromamba"):
        source = ("--override-channels", "--channel", "conda-forge", "valkey-server")
        builds.install("micromamba", "create", "--quiet", "--yes", "--prefix", prefix, *source)
    return valkey if valkey.exists() else builds.find("redis-server")


def programs_of(options: Namespace) -> Programs:
    """Build and install what the options don't name."""
    variants = [builds.revision("ConCoord", None, options.program)]
    if options.without_history:
        variants.append(variants[0].without_history())
    if options.base:
        variants.append(
            builds.revision(f"ConCoord at {options.base}", options.base, options.base_concoord)
        )
    etcd, generator = options.etcd or builds.etcd(), options.generator or builds.generator()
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


def describe(options: Namespace, programs: Programs) -> dict[str, str]:
    """Return the versions, the hardware and the method."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    processor = model[1] if model else platform.machine()
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    file_system = output("df", "--output=fstype", programs.disk).split()[-1]
    redis = output(programs.redis, "--version").split()
    parser = "with" if importlib.util.find_spec("hiredis") else "without"
    checkout = ("git", "-C", ROOT, "describe", "--always", "--dirty", "--exclude=*")
    return {
        "revision": options.revision or output(*checkout),
        **({"base": options.base} if options.base else {}),
        "etcd": output(programs.etcd, "--version").split()[2],
        "in memory": f"{redis[0]} {redis[2].removeprefix('v=')}",
        "Python": output(programs.variants[0].python, "--version").split()[1],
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
