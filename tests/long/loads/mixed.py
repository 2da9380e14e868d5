"""All loads together: transfers with their events, jobs, a lock, and etcd's swaps and leases."""

from pathlib import Path

from long.loads.clients import Holders, JobRuns, Transfers
from long.loads.etcd import SERVE_ETCD, Leases, Swaps
from long.loads.jobs import JOBS
from long.loads.threads import Threads


class MixedLoad:
    """The loads on the objects, keys and job queue of one name. The caller starts job workers."""

    OPTIONS = f"-o{JOBS}", "-obookkeeping.Ledger", "-obookkeeping.Account", *SERVE_ETCD
    """What the replicas need."""

    COUNTED = "transfers", "events", "jobs", "locks", "swaps", "watched", "leases"
    """These counts of the threads grow while all loads work."""

    def __init__(
        self, threads: Threads, address: str, name: str, rate: float, folder: Path
    ) -> None:
        """Start the clients, with `rate` transfers per second. `folder` is that of the cluster."""
        host = address.partition(":")[0]
        self._threads = threads
        self._loads = (
            Transfers(threads, address, name, rate),
            JobRuns(threads, address, name, rate / 10, folder / f"{name}.notes"),
            Holders(threads, address, name, rate / 4),
            Swaps(threads, host, name, rate / 2),
            Leases(threads, host, name, rate / 10),
        )

    def finish(self) -> None:
        """Make the last checks, once the threads have stopped."""
        for load in self._loads:
            self._threads.start(load.finish)
        self._threads.stop()
