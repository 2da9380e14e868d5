"""A scan, a batch and a query work on a million objects, with 1 GiB for each process.

Meanwhile another client writes and reads, and none of its calls takes a second. The variable
`OBJECTS` sets a smaller size, and `pytest -s` prints the longest call.
"""

import os
import sys
import textwrap
import time

import pytest
from support.cluster import DURABLE, Cluster
from support.stopwatch import Stopwatch

import concoord

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

CAPPED = "prlimit", f"--data={1 << 30}"
COUNT = int(os.environ.get("OBJECTS", "1_000_000"))
WAIT_SECONDS_MAX = 1
PAUSE_SECONDS = 0.05

SOURCE = """
import concoord

class Visits:
    def __init__(self):
        self.count = 0

    def add(self):
        self.count += 1

    @concoord.readonly
    def read(self):
        return self.count

class Account:
    by_owner = concoord.Index("owner")

    def __init__(self, number):
        self.owner = f"owner {number % 5000}"
        self.balance = number
        self.status = "new"
        self.bookings = [(day, day * 100) for day in range(10)]

    def activate(self):
        self.status = "active"
        return self.balance
"""

PREAMBLE = """
import sys
import concoord
from accounts import Account

db = concoord.open(sys.argv[1])
count = int(sys.argv[2])
total = count * (count - 1) // 2
"""

LOAD = """
    with db.batch() as batch:
        for number in range(count):
            concoord.create(db.get(Account, number), number)
    assert batch.results == [True] * count
"""

WORKS = {
    "scan": """
        rows = db.find(Account, fields=["balance", "owner", "status"])
        assert sum(row.fields["balance"] for row in rows) == total
    """,
    "batch-of-methods": """
        with db.batch() as batch:
            for name in db.objects(Account):
                db.get(Account, name).activate()
        assert (len(batch.results), sum(batch.results)) == (count, total)
    """,
    "batch-of-edits": """
        with db.batch():
            for name in db.objects(Account):
                concoord.edit(db.get(Account, name), {"owner": "bank"})
        assert db.count(Account.by_owner, "bank") == count
    """,
    "query": """
        found = db.sql("SELECT count(*), sum(balance) FROM Account").fetchall()
        assert found == [(count, total)]
    """,
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("capped")
    (folder / "accounts.py").write_text(SOURCE)
    with Cluster(folder, DURABLE) as cluster, pytest.MonkeyPatch.context() as patch:
        capped = [*CAPPED, *cluster.program]
        cluster.start("accounts.Visits", 1, "-o", "accounts.Account", program=capped)
        patch.setenv("CONCOORD_KEY_FILE", cluster.environment["CONCOORD_KEY_FILE"])
        run_beside_other_calls(cluster, "load", LOAD)
        yield cluster


@pytest.mark.parametrize("work", WORKS)
def test_work_fits_the_cap_and_delays_no_other_call(cluster, work):
    run_beside_other_calls(cluster, work, WORKS[work])


def run_beside_other_calls(cluster: Cluster, name: str, source: str) -> None:
    """Run a program under the cap, and measure the calls of another client until it has ended."""
    program = PREAMBLE + textwrap.dedent(source)
    waits = []
    with concoord.connect(cluster.bootstrap) as visits:
        command = *CAPPED, sys.executable, "-c", program, cluster.bootstrap, COUNT
        process = cluster.spawn(name, *command)
        while process.poll() is None:
            for call in visits.add, visits.read:
                with Stopwatch() as watch:
                    call()
                waits.append(watch.elapsed - watch.delay)
            time.sleep(PAUSE_SECONDS)
    assert process.returncode == 0, cluster.log(name)
    assert "is replaced" not in cluster.log(0)
    print(f"\n{name}: the longest of {len(waits)} other calls has taken {max(waits):.3f} s.")
    assert max(waits) < WAIT_SECONDS_MAX
