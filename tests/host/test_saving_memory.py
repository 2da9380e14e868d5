"""A checkpoint takes about the memory that its calls have needed."""

import re
from pathlib import Path

import pytest
from support.ledger_site import Site, with_method

import concoord

MEGABYTES = 100

FILLING = with_method(
    "fill(self)",
    "self.blobs = concoord.SortedDict()",
    f"self.blobs.update((it, bytes([it % 256]) * 100_000) for it in range({MEGABYTES * 10}))",
)


GROWING = with_method(
    "fill(self)",
    f"self.blobs = [bytes([it % 256]) * 100_000 for it in range({MEGABYTES * 10})]",
)

# An object that stays in memory is there beside its record. One with a lock needs a trial load.
COPIES = [
    pytest.param(FILLING, 1, id="items"),
    pytest.param(GROWING.replace("DLock()", "None"), 2, id="plain object"),
    pytest.param(GROWING, 3, id="other object"),
]


def peak_megabytes(process):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{process}/status").read_text())[1]) / 1000


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs the figures of Linux")
@pytest.mark.parametrize(("source", "copies"), COPIES)
def test_worker_and_replica_make_no_needless_copy_of_the_changes(site: Site, source, copies):
    site.write(0, with_method("pid(self)", "return os.getpid()", source=source))
    site.start(0, "-o", "ledger.Ledger")
    replica = site.cluster.replicas[0].pid
    with concoord.connect(site.address()) as ledger:
        worker = ledger.pid()
        before = peak_megabytes(worker), peak_megabytes(replica)
        ledger.fill()
        site.cluster.ask("snapshot", "save", site.folder / "backup")
        assert ledger.pid() == worker
    grown = peak_megabytes(worker) - before[0], peak_megabytes(replica) - before[1]
    print(grown)
    assert max(grown) < (copies + 0.6) * MEGABYTES
