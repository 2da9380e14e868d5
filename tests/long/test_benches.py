"""Each benchmark runs at a tiny size with this build. The runner installs the other systems."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from support.needs import require
from support.paths import ROOT

# The time includes the build of `benches/compare`.
pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

PROGRAM = Path(sys.executable).with_name("concoord")
BRIEF = "--rounds 1 --seconds 0.3"
JOBS = "--rounds 1 --jobs 10 --concurrency 4"
TPCC = f"{BRIEF} --shrink 100 --clients 4"

LOADS = {
    "archive": (f"{BRIEF} --objects 200 --interval 0.2", "increment"),
    "calls": ("--seconds 0.3 --without-disk --json", "calls_per_second"),
    "changes": (
        f"HEAD --base-concoord {PROGRAM} {BRIEF} --shapes numbers --rows 5000",
        "| read and write |",
    ),
    "compare": (f"{BRIEF} --clients 1 4 --round-trips 1 --objects 10 20 --output .", "| 20 |"),
    "containment": ("--scenes crash 2x --seconds 20", "| 2x |"),
    "costs": (f"HEAD --base-concoord {PROGRAM} --rounds 1 --seconds 1 --shrink 100", "| pages |"),
    "embedded": ("--orders 200 --rounds 1 --no-limits", "| one write |"),
    "etcd": (BRIEF, "All clients use gRPC"),
    "events": (f"{BRIEF} --readers 40 --rates 0 --old-program {PROGRAM}", "| watches, old |"),
    "everyday": (f"HEAD --base-concoord {PROGRAM} {BRIEF}", "| page of 20 rows |"),
    "export": ("--accounts 10 20", "| 20 |"),
    "failover": ("--rounds 1", "| a silent host | etcd |"),
    "folder": (f"--base {sys.executable} {BRIEF} --idle 0.3", "| wake-ups of an idle folder"),
    "gateway": ("--rounds 1 --seconds 1", "| read | 64 |"),
    "growth": ("--sizes 2000 4000 --rounds 1 --calls 100", "| freeing the items: longest call"),
    "history": (f"{BRIEF} --least 0", "| 64 clients, hosted, durable |"),
    "job-cost": (f"HEAD --base-concoord {PROGRAM} {JOBS}", "| a job of five steps |"),
    "jobs": (f"{JOBS} --patience 1", "| DBOS | not within 1 s"),
    "locks": ("--seconds 0.5", "ZooKeeper"),
    "migrations": ("--objects 100 --rounds 1", "| the data |"),
    "objects": (f"HEAD --base-concoord {PROGRAM} {BRIEF} --objects 100", "| Order |"),
    "opening": ("--objects 10 --rounds 1", "| first call |"),
    "pages": (f"{BRIEF} --articles 1000 --children 5000", "| 5,000 |"),
    "reads": (BRIEF, "| report | 2 followers and 2 learners |"),
    "revisions": (f"HEAD --base-concoord {PROGRAM} {BRIEF} --least 0", "calls/s before"),
    "saving": ("--mib 10", "| many objects |"),
    "sleeping-jobs": (f"{JOBS} --sleepers 10 20", "| with sleeping jobs |"),
    "snapshots": ("--sizes '1 KB' --seconds 0.3 --backups 2", "| 1 KB | backups |"),
    "starts": ("--rounds 1", "| import concoord |"),
    "state": ("1k --runs 1", "| call, cached object, ms |"),
    "tpcc": (TPCC, "1,000 transactions have equal results"),
    "transfers": ("--accounts 100 --rounds 1 --seconds 2", "All totals are right."),
    "upgrades": ("--sizes '1 KB'", "| 1 KB |"),
}
"""The options of each load, and a text of its report."""


def bench(*words, folder=None) -> str:
    return subprocess.check_output([ROOT / "benches/run", *words], text=True, cwd=folder)


def test_all_loads_are_tested():
    assert [line.split()[0] for line in bench("--list").splitlines()] == list(LOADS)


@pytest.mark.parametrize("name", LOADS)
def test_load_reports_its_figures(name, tmp_path):
    require("root", "ip", "java", "openssl", "redis-server")
    options, expected = LOADS[name]
    print(report := bench(name, *shlex.split(options), "--program", PROGRAM, folder=tmp_path))
    assert expected in report


def test_tpcc_stays_consistent_through_kills_of_the_leader():
    require("/usr/lib/postgresql/*/bin/initdb")
    report = bench("tpcc", *TPCC.split(), "--compared=0", "--kills=3", "--program", PROGRAM)
    assert "conditions 1 to 4 hold after 3 kills of the leader" in report
