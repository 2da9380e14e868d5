"""A checkpoint needs memory for about one more copy of the data that the calls have changed."""

import shutil
from pathlib import Path

import pytest
from support.ledger_site import Site, with_method
from support.processes import memory_samples

import concoord

MEGABYTES = 150

FILLING = with_method(
    "fill(self)",
    "self.blobs = concoord.SortedDict()",
    f"self.blobs.update((it, bytes([it % 256]) * 100_000) for it in range({MEGABYTES * 10}))",
)


GROWING = with_method(
    "fill(self)",
    f"self.blobs = [bytes([it % 256]) * 100_000 for it in range({MEGABYTES * 10})]",
)

SHAPES = {
    "items": FILLING,
    "plain object": GROWING.replace("DLock()", "None"),
    # This object contains a lock, so each save also loads the record to check it.
    "other object": GROWING,
}


@pytest.mark.long_after(1)
@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs the figures of Linux")
@pytest.mark.parametrize("shape", SHAPES)
def test_replica_and_worker_together_make_one_copy_of_the_changes(site: Site, shape):
    if shutil.disk_usage(site.folder).free < 2 << 30:
        pytest.skip("large records stay in memory on a disk that is nearly full")
    site.write(0, with_method("size(self)", "return len(self.blobs)", source=SHAPES[shape]))
    site.start(0, "-o", "ledger.Ledger")
    with concoord.connect(site.address(), timeout=240) as ledger:
        # Sample rarely, since each sample scans all memory pages. No peak is missed, because the
        # copy exists during the whole checkpoint.
        with memory_samples(site.cluster.replicas[0].pid, pause_seconds=0.03) as samples:
            for method in ledger.fill, ledger.size:
                method()
                site.cluster.ask("snapshot", "save", site.folder / "backup", "--timeout=240s")
        # The limit allows for the data, one copy of it, and the pages that a forked process
        # touches.
        assert max(samples) < 2.8 * MEGABYTES * 1e6
        site.kill()
        site.start(0)
        assert ledger.size() == MEGABYTES * 10
