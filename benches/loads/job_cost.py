"""Processor time of a job of five steps, as a share of another revision's.

It has the setup of the benchmark `jobs`. The time counts the replicas, their workers, the job
workers and the process that starts the jobs. The two revisions take turns after a warm-up.
"""

from argparse import Namespace
from collections.abc import Callable

from loads import jobs
from runner import builds
from runner.builds import path
from runner.rounds import Figures, alternate, shares
from runner.tables import Rows


def options(add: Callable) -> None:
    add("revision", help="the revision to compare this checkout with")
    add("--base-concoord", type=path, help="the same as --program, for that revision")
    jobs.system_options(add)


def run(options: Namespace) -> Rows:
    now = builds.package(options.program, options.python, name="now")
    before = builds.revision("before", options.revision, options.base_concoord)
    with (
        jobs.running_concoord(before, options, 3) as first,
        jobs.running_concoord(now, options, 3) as second,
    ):
        results = alternate(
            measure, [first, second], [options.jobs], options.rounds, warm_ups=1, rotation=1
        )
    yield {"work": "a job of five steps", **shares(*results[options.jobs].values())}


def measure(system: jobs.System, count: int) -> Figures:
    """Run one round."""
    figures = system.measure(count)
    return {"µs": (figures["servers ms"] + figures["clients ms"]) * 1000}
