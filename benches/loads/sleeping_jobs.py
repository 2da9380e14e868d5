"""Memory of a replica with up to 1,000,000 sleeping jobs, and the speed of other jobs.

One durable replica gets jobs with a delay of 30 days. Memory is the peak of its proportional set
size, with its worker. The command fails if the last size takes more than twice that of the first.
Then the rounds of the load `jobs` alternate between this replica and an empty one.
"""

import itertools
import sys
from argparse import Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait

from loads import jobs
from runner import builds
from runner.tables import Rows
from support.processes import MIB, memory_of

GROWTH_MAX = 2
"""The most sleeping jobs may take this many times the memory of the fewest."""


def options(add: Callable) -> None:
    jobs.system_options(add)
    add("--sleepers", type=int, nargs="+", default=[100_000, 1_000_000])


def run(options: Namespace) -> Rows:
    build, peaks = builds.package(options.program, options.python, "with sleeping jobs"), []
    with jobs.running_concoord(build, options, 1) as system, ThreadPoolExecutor(1) as thread:

        def add_and_run(more: int) -> None:
            system.command(f"sleepers {more}")
            system.measure(options.jobs)

        for count, total in itertools.pairwise([0, *sorted(options.sleepers)]):
            work, peak = thread.submit(add_and_run, total - count), 0
            while wait([work], timeout=0.5).not_done or not peak:
                peak = max(peak, *map(memory_of, system.servers))
            work.result()
            peaks.append(peak)
            yield {"sleeping jobs": total, "peak MiB": peak / MIB, "ratio": peak / peaks[0]}
        with jobs.running_concoord(build._replace(name="without"), options, 1) as empty:
            yield from jobs.compare([empty, system], options)
    if peaks[-1] > GROWTH_MAX * peaks[0]:
        sys.exit(f"the memory has grown to more than {GROWTH_MAX} times")
