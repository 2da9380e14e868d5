"""Logs of release 2.4 can hold arguments with a mark that prevents their conversion."""

import pytest
from diary import Event
from support.frames import WorkerProcess

from concoord import standin


class Paid(Event):
    """The worker lacks this class."""


@pytest.mark.heavy
@pytest.mark.parametrize(("version", "stored"), [(4, Event(1)), (5, Paid(1))])
def test_mark_is_replayed_by_the_rules_of_its_cluster_version(version, stored):
    origin = standin.Origin(standin.DATACLASS, False, False, __name__, "Paid")
    marked = standin.Record(origin, {"order": 1}, {"__class__": "keep"})
    with WorkerProcess("diary.Diary", version=version) as worker:
        assert worker.call("append", marked) is None
        assert worker.call("all") == [stored]
        assert worker.call("attributes") == ["order"]
