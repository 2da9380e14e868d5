"""For `concoord upgrade`: warns of the stored jobs that don't fit the files of this host."""

from __future__ import annotations

import contextlib
import sys

from concoord._client.session import Session
from concoord._host.code.load import LoadError, load_module
from concoord._jobs.client.fit import unfit_jobs
from concoord._tools.terminal import complain
from concoord.exception import ConcoordError

TIMEOUT_SECONDS = 10


def main() -> int:
    """Run with the arguments `BOOT 'CLASS ...' [MODULE:JOBS ...]`."""
    _, boot, classes, *tasks = sys.argv
    modules = {it: it.rpartition(".")[0] for it in classes.split()}
    modules |= {it: it.partition(":")[0] for it in tasks}
    # The output of the command may be JSON.
    sys.stdout = sys.stderr
    try:
        for name, module in modules.items():
            load_module(module, name)
        with contextlib.closing(Session(boot, TIMEOUT_SECONDS)) as session:
            report = unfit_jobs(session)
    except (LoadError, ConcoordError) as error:
        complain("Warning", f"the stored jobs were not checked: {error}")
        return 0
    for it in report.misfits:
        jobs = f"stored jobs of the task {it.task!r} ({it.jobs:,}, such as {it.example!r})"
        complain("Warning", f"{jobs} in the queue {it.queue!r} don't fit: {it.reason}")
    for gap in report.gaps:
        complain("Note", gap)
    return 0
