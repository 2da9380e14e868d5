"""A checkpoint takes about the memory that its calls have needed."""

import re
from pathlib import Path

import pytest
from support.ledger_site import Site, with_method
from support.waiting import until

import concoord

MEGABYTES = 100

FILLING = with_method(
    "fill(self)",
    "self.blobs = concoord.SortedDict()",
    f"self.blobs.update((it, bytes([it % 256]) * 100_000) for it in range({MEGABYTES * 10}))",
)


def peak_megabytes(process):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{process}/status").read_text())[1]) / 1000


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs the figures of Linux")
def test_worker_and_replica_have_the_changes_only_once(site: Site):
    site.write(0, with_method("pid(self)", "return os.getpid()", source=FILLING))
    site.start(0, "-o", "ledger.Ledger")
    replica = site.cluster.replicas[0].pid
    with concoord.connect(site.address()) as ledger:
        worker = ledger.pid()
        before = peak_megabytes(worker), peak_megabytes(replica)
        ledger.fill()
        # The call makes a checkpoint due.
        store = site.folder / "0" / "data"
        until(lambda: sum(it.stat().st_size for it in store.glob("*")) > MEGABYTES * 10**6)
        assert ledger.pid() == worker
    grown = peak_megabytes(worker) - before[0], peak_megabytes(replica) - before[1]
    print(grown)
    assert max(grown) < 1.6 * MEGABYTES
