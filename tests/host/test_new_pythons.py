"""What Python 3.14 and 3.15 have added to the language and its library."""

import builtins
import sys

import pytest
from support.frames import WorkerProcess

import concoord
from concoord._concoord import JSON_MARK
from concoord.proxy.jobs import Jobs
from concoord.proxy.schedule import Schedule
from concoord.testing import Cluster, LocalObjects

pytestmark = pytest.mark.skipif(sys.version_info < (3, 14), reason="is for Python 3.14 and later")

BASKET = "deferred.Basket"


def test_methods_and_tasks_may_name_what_only_type_checkers_import():
    from deferred import Basket, total

    assert LocalObjects(Basket).get(Basket).add([1]) == [1]
    with Cluster(1, [Basket, Jobs, Schedule]) as cluster, Jobs(cluster.address) as jobs:
        basket = concoord.proxy_for(Basket)(session=jobs.session, name="new", items=[1])
        assert basket.add([2]) == [1, 2]
        task = jobs.task(total)
        task.start([1])
        Schedule(session=jobs.session, name="sum").set_rule(every="1h", task=task, args=[[1]])


def test_json_converts_beside_such_names_from_version_3_on():
    day, as_json = "2026-01-31", {JSON_MARK: (True, {}, JSON_MARK)}
    fields = {"day": day, "items": [1]}
    with WorkerProcess(BASKET, version=2) as worker:
        assert worker.call("kind", fields, **as_json) == "dict"
        worker.version = 3
        assert worker.call("kind", fields, **as_json) == "Data"
        assert (
            worker.call("years", day, fields, fields, [day, [1]], fields, **as_json) == [2026] * 5
        )


@pytest.mark.parametrize("version", [6, 7, 8])
def test_new_uuids_depend_only_on_their_step(version):
    with WorkerProcess(BASKET) as one, WorkerProcess(BASKET, version=2) as other:
        earlier = one.call("ids", version)
        assert f"can't call uuid.uuid{version}" in str(other.call("ids", version))
        other.version = 3
        later = one.call("ids", version)
        assert later == other.call("ids", version)
    ids = earlier + later
    assert [it.version for it in set(ids)] == [version] * len(ids)
    assert version == 8 or ids == sorted(ids)
    assert version != 7 or ids[0].time == 1_700_000_000_001


@pytest.mark.skipif(sys.version_info < (3, 15), reason="is for Python 3.15 and later")
def test_error_says_what_to_send_in_place_of_a_new_built_in_type():
    with pytest.raises(TypeError, match="member of an enum"):
        concoord.encode(builtins.sentinel("NOTHING"))
