"""The keys of `SortedDict`, its mapping protocol, and the mistakes that it reports."""

import contextlib
import copy
import datetime as dt
import enum
import http
import itertools
import math
import pickle
import random
import unittest
import uuid
from decimal import Decimal

import pytest
from forum import Message, Role
from support import frames
from support.frames import WorkerProcess

import concoord
from concoord import SortedDict
from concoord._concoord import sort_key
from concoord._tools.check import check
from concoord.exception import TooLargeError
from concoord.testing import LocalObjects
from concoord.threadingobject.dlock import DLock

scripts = []


class Box:
    """Runs the last function in `scripts`."""

    def __init__(self):
        self.items = SortedDict({1: Message("one"), 2: Message("two")})

    def plain(self, *_):
        return scripts[-1](self)

    atomic = concoord.atomic(plain)

    def __concoord_guards__(self, token):
        return token in self.items

    @concoord.readonly
    def read(self):
        return scripts[-1](self)


@pytest.fixture
def objects():
    return LocalObjects(Box)


@pytest.fixture
def run(objects):
    def run(script, method="plain"):
        scripts[:] = [script]
        return getattr(objects.get(Box), method)()

    run(id)
    return run


def texts(box):
    return [it.text for it in box.items.values()]


def comparable_values(rng):
    zones = [dt.timezone(dt.timedelta(minutes=it)) for it in (0, 90, -600)]
    times = [dt.datetime(2000, 1, 1) + dt.timedelta(minutes=30 * it) for it in range(-25, 25)]
    numbers = [rng.randrange(-120, 120) * Decimal(10) ** rng.randrange(-3, 22) for _ in range(40)]
    words = ["".join(rng.choices("\0\1\2aé\uffff😀", k=rng.randrange(4))) for _ in range(90)]
    extremes = [True, False, -0.0, math.inf, -math.inf, 5e-324, 2**63, -(2**63), 10**400, 1, 200]
    yield [*numbers, *map(int, numbers), *map(float, numbers), *extremes, http.HTTPStatus.OK]
    yield [*words, enum.Enum("Text", {"Z": "a"}, type=str).Z]
    yield [it.encode() + b"\xff" * rng.randrange(2) for it in words]
    yield [(it[:1], rng.choice(numbers), (it,))[: rng.randrange(4)] for it in words]
    yield [*times, dt.datetime.min, dt.datetime.max]
    yield (aware := [it.replace(tzinfo=rng.choice(zones)) for it in times])
    yield [it.timetz() for it in aware]
    for part in dt.datetime.date, dt.datetime.time, times[9].__sub__:
        yield [*map(part, times)]
    yield [uuid.UUID(int=rng.getrandbits(it)) for it in range(0, 128, 4)]


@pytest.mark.parametrize("seed", range(3))
def test_keys_sort_and_compare_as_in_python(seed):
    for values in comparable_values(random.Random(seed)):
        for (a, key_a), (b, key_b) in itertools.permutations(
            [(it, sort_key(it)) for it in values], 2
        ):
            assert (a < b, a == b) == (key_a < key_b, key_a.startswith(key_b)), (a, b)


def test_kinds_of_keys_have_a_fixed_order():
    now = dt.datetime(2000, 1, 1)
    keys = [5, "a", b"a", Role.ADMIN, Role.GUEST, now.date(), now, now.astimezone(), ()]
    assert list(SortedDict(dict.fromkeys(reversed(keys)))) == keys


@pytest.mark.parametrize(
    "key",
    [
        None,
        [],
        (1, None),
        1j,
        math.nan,
        Decimal("sNaN"),
        "x" * 1023,
        Decimal("1e99999"),
        9**9999,
        "\ud800",
    ],
    ids=type,
)
def test_other_keys_are_refused(key):
    with pytest.raises((TypeError, ValueError)):
        SortedDict()[key] = 1


@pytest.mark.parametrize("is_hosted", [False, True])
def test_it_passes_the_basic_mapping_tests_of_cpython(run, is_hosted):
    class Case(pytest.importorskip("test.mapping_tests").BasicTestMappingProtocol):
        type2test = SortedDict

    def failures(_):
        result = unittest.defaultTestLoader.loadTestsFromTestCase(Case).run(unittest.TestResult())
        assert result.testsRun > 10
        return [text for _, text in result.errors + result.failures]

    assert (run(failures) if is_hosted else failures(None)) == []


@pytest.mark.parametrize("is_hosted", [False, True])
def test_views_select_ranges_and_allow_changes(run, is_hosted):
    def script(_):
        numbers = SortedDict((it, [it]) for it in range(100))
        part = numbers.keys(start=10, stop=90.5)
        assert (len(part), 9 in part, 90 in part, next(reversed(part))) == (81, False, True, 90)
        for key in part:
            del numbers[key + 1]
        assert numbers.values(stop=13, reverse=True, limit=3) == [[12], [10], [9]]
        assert (numbers.popitem(), numbers.popitem(last=False)) == ((99, [99]), (0, [0]))
        other = copy.deepcopy(numbers)
        assert other == numbers == pickle.loads(pickle.dumps(numbers))
        other[1].clear()
        assert numbers[1] == [1]

    run(script) if is_hosted else script(None)


@pytest.mark.parametrize("is_hosted", [False, True])
def test_range_is_counted_and_deleted(run, is_hosted):
    def script(_):
        numbers = SortedDict((it, [it]) for it in range(100))
        assert (numbers.count(start=10, stop=20.5), numbers.count(start=5, stop=5)) == (11, 0)
        assert (numbers.delete_range(start=3, limit=2), numbers.delete_range(start=6)) == (2, 94)
        assert (numbers.delete_range(start=9, stop=1), list(numbers)) == (0, [0, 1, 2, 5])

    run(script) if is_hosted else script(None)


@pytest.mark.heavy
def test_range_beyond_the_limit_of_a_call_is_deleted_in_parts(run):
    for start in 3, 50_003:
        run(lambda it, start=start: it.items.update(dict.fromkeys(range(start, start + 50_000))))
    with pytest.raises(TooLargeError, match="100,000 items"):
        run(lambda it: it.items.delete_range(start=2))
    assert run(lambda it: it.items.count(start=2), "read") == 100_001
    assert run(lambda it: it.items.delete_range(start=2, limit=100_000)) == 100_000
    assert run(lambda it: list(it.items)) == [1, 100_002]


def test_reference_to_an_item_is_a_copy_after_its_call(run):
    run(lambda it: (setattr(it, "held", it.items[1]), setattr(it.held, "text", "new")))
    run(lambda it: setattr(it.held, "text", "later"))
    assert run(texts) == ["new", "two"]


class Unloadable:
    def __reduce__(self):
        return int, ("x",)


@pytest.mark.parametrize("bad", [lambda: (it for it in ()), SortedDict, DLock, Unloadable])
@pytest.mark.parametrize("is_timer", [False, True])
@pytest.mark.parametrize(("method", "second"), [("plain", "changed"), ("atomic", "two")])
def test_item_that_cannot_be_saved_keeps_its_value(objects, run, bad, is_timer, method, second):
    def spoil(box):
        box.items[1].text, box.items[2].text = bad(), "changed"

    run(lambda _: concoord.call_later(1, method))
    scripts[:] = [spoil]
    with pytest.raises((TypeError, ValueError)):
        objects.advance(1) if is_timer else run(spoil, method)
    assert run(texts) == ["one", second]


def test_it_stays_in_its_object(run):
    with pytest.raises(TypeError, match="stays in its object"):
        run(lambda it: concoord.get(Box, "other").plain(it.items), "atomic")
    with pytest.raises(TypeError, match="stays in its object"):
        run(lambda it: concoord.emit(it.items.values()))
    with pytest.raises(RuntimeError, match="read-only method can't change"):
        run(lambda it: it.items.clear(), "read")


def test_bound_must_be_comparable_with_a_key(run):
    def select(box):
        assert box.items.keys(start=2, limit=5) == [2]
        box.items.keys(stop=dt.date.min)

    with pytest.raises(TypeError, match="can't be compared with keys such as 1"):
        run(select)


@pytest.mark.heavy
def test_call_touches_a_limited_number_of_items(run):
    def read_much(box):
        box.items[3] = 3
        return sum(box.items[3] for _ in range(100_000))

    with pytest.raises(TooLargeError, match="100,000 items"):
        run(read_much, "atomic")
    assert run(texts) == ["one", "two"]


@pytest.mark.heavy
def test_calls_touch_the_same_records_at_any_size():
    def touched(worker, method, *arguments):
        worker.ask(frames.restore(worker.snapshot()))
        worker.store.read.clear()
        worker.apply((method, arguments))
        return len(worker.store.read), sum(map(len, worker.checkpoint().values()))

    with WorkerProcess("forum.Topic") as worker:
        for count in 50, 5000:
            worker.apply(("post", ("x", count)))
            assert touched(worker, "post", "x") == (1, 2)
            assert touched(worker, "latest", 20) == (21, 1)
            worker.apply(*(("invite", (f"{count}-{it}",) * 2) for it in range(count // 10 + 20)))
            # A listing may have shown already that the new key is absent.
            assert touched(worker, "invite", str(count), str(count)) in {(1, 5), (2, 5)}
            assert touched(worker, "users", "50-7", 1) == (3, 1)
            assert touched(worker, "users", "", 20) == (41, 1)


def test_hook_of_a_guard_reads_items(objects, run):
    assert run(texts) == objects.get(Box).guarded_by(objects.get(Box), 2).plain()


HOOKS = """
import concoord

class Converted:
    def __init__(self):
        self.rows = {1: "one"}

    def __concoord_migrate__(self):
        self.rows = concoord.SortedDict(self.rows)

    @staticmethod
    def __concoord_migrate_item__(attribute, key, value):
        return f"{value.split()[0]} in {attribute}"

    def first(self):
        return self.rows.items(limit=1)

class Copied:
    def __init__(self):
        self.rows = concoord.SortedDict()

    def __getstate__(self):
        return {"rows": dict(self.rows)}
"""


def test_conversion_of_a_dict_may_stay_for_later_upgrades(tmp_path):
    (tmp_path / "hooks.py").write_text(HOOKS)
    with contextlib.ExitStack() as stack:
        workers = [
            stack.enter_context(WorkerProcess("hooks.Converted", folder=tmp_path)) for _ in "123"
        ]
        workers[0].call("__concoordcreate__")
        for old, new in itertools.pairwise(workers):
            assert new.migrate_from(old) is None
            keys = [key for key in old.store.tables[old.of] if key[:1] == b"m"]
            new.ask(frames.migrate_page(old.ask(frames.export_page(7, old.of, keys))[2]))
            assert new.call("first") == [(1, "one in rows")]


def test_class_that_reads_items_to_pickle_itself_is_refused(tmp_path):
    (tmp_path / "hooks.py").write_text(HOOKS)
    with WorkerProcess("hooks.Copied", folder=tmp_path) as worker:
        assert "pickle it as a whole" in str(worker.loaded)


def test_cluster_of_version_2_refuses_the_new_records():
    with (
        WorkerProcess("forum.Topic", version=2) as old,
        WorkerProcess("forum.Topic", version=2) as new,
    ):
        for outcome in old.call("forget"), new.migrate_from(old):
            assert "needs cluster version 3" in str(outcome.error)


class Copying(Box):
    def __getstate__(self):
        return {"items": dict(self.items)}


def test_undo_and_check_refuse_such_a_class_too():
    assert "pickle" in [it.rule for it in check(Copying)]
    with pytest.raises(TypeError, match="pickle it as a whole"):
        LocalObjects(Copying).get(Copying).atomic()
