"""Calls per second and latency of three replicas, and the speed of the disk.

Further options go to `concoord bench`.
"""

import subprocess
from argparse import Namespace
from collections.abc import Callable

from runner import builds
from support.paths import ROOT

PASSES_ON = True


def options(add: Callable) -> None:
    add("--seconds", default="5", help="how long each load runs")
    add("--without-disk", action="store_true", help="omit the disk, which needs its own build")


def run(options: Namespace) -> None:
    bench = [options.program or builds.command(), "bench", "--spawn=3", *options.rest]
    for clients in "1", "64":
        subprocess.run([*bench, "--clients", clients, "--seconds", options.seconds], check=True)
    if not options.without_disk:
        disk = "cargo", "bench", "--package=concoord-server", "--bench=disk"
        subprocess.run(disk, check=True, cwd=ROOT)
