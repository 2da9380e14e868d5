"""`SortedDict.append`."""

import pickle

import pytest
from members import Diary, NewDiary
from support import frames
from support.frames import WorkerProcess

import concoord
from concoord.testing import LocalObjects


@pytest.fixture(params=["hosted", "in memory"])
def diary(request):
    return LocalObjects(Diary).get(Diary, "a") if request.param == "hosted" else Diary()


def test_number_is_not_used_again_after_a_deletion_a_clear_or_a_copy(diary):
    assert [diary.append(text) for text in "xy"] == [0, 1]
    diary.delete(1)
    assert diary.append("z") == 2
    assert diary.items() == [(0, "x"), (2, "z")]
    diary.clear()
    assert diary.append("after clear") == 3
    diary.delete(3)
    diary.copy()
    assert diary.append("after copy") == 4


def test_number_is_greater_than_all_keys(diary):
    diary.put(-5)
    assert diary.append("x") == 0
    diary.put(1)
    assert diary.append("y") == 2
    diary.put(10)
    assert diary.append("z") == 11


@pytest.mark.parametrize(
    ("key", "error"), [("text", TypeError), (1.5, TypeError), (2**63, OverflowError)]
)
def test_mapping_with_an_unfit_greatest_key_is_refused(diary, key, error):
    diary.put(key)
    with pytest.raises(error, match=r"assign this item with \[\]"):
        diary.append("x")
    assert diary.items() == [(key, "put")]


def test_undone_or_refused_call_uses_no_number():
    diary = LocalObjects(Diary).get(Diary, "a")
    diary.append("x")
    with pytest.raises(ValueError):  # noqa: PT011
        diary.append_and_fail()
    with pytest.raises(RuntimeError, match="read-only"):
        diary.append_in_read()
    assert diary.append("y") == 1


def test_pickle_has_the_next_number_only_after_an_append():
    assert concoord.SortedDict({1: "x"}).__getstate__() == {"items": [(1, "x")]}
    assert pickle.loads(pickle.dumps(NewDiary())).append("x") == 1


def test_next_number_lasts_through_a_restart_and_a_migration():
    with WorkerProcess("members.NewDiary") as old, WorkerProcess("members.NewDiary") as new:
        # The constructor of the default object has used 0, before the driver had the object.
        assert old.call("append", "x") == 1
        old.call("delete", 1)
        assert old.ask(frames.restore(old.snapshot())) == ("restored", None)
        assert old.call("append", "y") == 2
        old.call("delete", 2)
        assert new.migrate_from(old) is None
        assert new.call("append", "z") == 3


def test_cluster_of_version_4_lacks_the_method():
    with WorkerProcess("members.Diary", version=4) as worker:
        error = worker.call("append", "x").error
    assert type(error) is AttributeError
    assert str(error) == "'SortedDict' object has no attribute 'append'"
