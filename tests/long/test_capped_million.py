"""A replica with default options serves a million objects under a memory limit of 1 GiB.

`pytest -s` prints its peak memory.
"""

import random

import pytest
from support.cluster import DURABLE, Cluster
from support.processes import memory_of

import concoord

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

CAP = 1 << 30
COUNT = 1_000_000
PAGE = 1000

SOURCE = """
import concoord

class Account:
    def __init__(self):
        self.balance = 0
        self.bookings = [(day, day * 100) for day in range(10)]

    def deposit(self):
        self.balance += 1

    @concoord.readonly
    def read(self):
        return self.balance

    @concoord.atomic
    def deposit_all(self, names):
        for name in names:
            concoord.get(Account, name).deposit()

    @concoord.readonly
    def total(self, start, stop):
        return sum(concoord.get(Account, name).read() for name in range(start, stop))
"""


def test_million_objects_work_under_the_cap(tmp_path):
    (tmp_path / "accounts.py").write_text(SOURCE)
    rng, sizes = random.Random(0), []
    with Cluster(tmp_path, DURABLE) as cluster:
        capped = ["prlimit", f"--data={CAP}", *cluster.program]
        cluster.start("accounts.Account", program=capped)
        with concoord.connect(cluster.bootstrap) as bank:

            def measured(result):
                sizes.append(memory_of(cluster.replicas[0].pid))
                return result

            for start in range(0, COUNT, PAGE):
                measured(bank.deposit_all(list(range(start, start + PAGE))))
            for _ in range(100):
                measured(bank.deposit_all(rng.sample(range(COUNT), PAGE)))
            cluster.ask("snapshot", "save", "backup")
            assert "is replaced" not in cluster.log(0)
            cluster.kill(0)
            cluster.serve([0], program=capped)
            totals = [measured(bank.total(it, it + PAGE)) for it in range(0, COUNT, PAGE)]
    print(f"\nThe replica and its worker have needed at most {max(sizes) >> 20} MiB.")
    assert sum(totals) == COUNT + 100 * PAGE
    assert max(sizes) < CAP
