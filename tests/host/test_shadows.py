"""The shadow of an object finds each change, saves it as a patch, and undoes it."""

import collections
import dataclasses
import os
import pickle
import random
import threading
import time
import weakref

import numpy as np
import pytest
from support import graphs
from support.graphs import Changer, Description, Fragile, Hooked, Key, Model, Plain, Row

from concoord._concoord import Shadow, compact_record, whole_pickle
from concoord._host.host import Host
from concoord._host.state import pickling, shapes
from concoord._host.state.shadows import ShadowHost


class Stored:
    """An object with its shadow and its record."""

    def __init__(self, root, host=ShadowHost):
        self.root, self._host = root, host()
        self.shadow = Shadow(Host, self._host, [])
        self.record = b""
        self.save()

    def save(self):
        """Return how many bytes the log would get."""
        is_whole, written = self.shadow.save([self.root])
        self.record = written if is_whole else self.record + written
        return len(written)

    def load(self):
        (root,) = pickle.loads(whole_pickle(self.record))
        return root

    def compact(self):
        """Do what a checkpoint does."""
        if self.record.startswith(b"P"):
            self.record = compact_record(self.record)

    def reload(self):
        self.root = self.load()
        self.shadow = Shadow(Host, self._host, [self.root])


@pytest.fixture(autouse=True)
def _small_stacks(monkeypatch):
    """A cycle that pickle can't write would fill each larger stack in turn."""
    monkeypatch.setattr(pickling, "STACK_BYTES", (4 << 20,))


def large(**attributes):
    root = Plain()
    vars(root).update(attributes, ballast="x" * 100_000)
    return root


def can_be_reloaded(value):
    try:
        graphs.reloaded((value,))
    except Exception:
        return False
    return True


class Run:
    """Random calls of one object. The model is the description of what the object should be."""

    def __init__(self, seed, host):
        self.rng = rng = random.Random(seed)
        self.stored = Stored(large() if rng.random() < 0.85 else Plain(), host)
        self.changer = Changer(rng, self.stored.root)
        self.model = Description(self.stored.root)

    def call(self):
        rng, stored = self.rng, self.stored
        kind = rng.random()
        if kind < 0.04:
            stored.reload()
            self.changer.see(stored.root)
            self.model = Description(stored.root)
        elif kind < 0.2:
            stored.compact()
        elif kind < 0.24:
            stored.save()  # as after a read
        elif not self._method(depth=0) or not self._save():
            self._undo(None, self.model)
        self.model.check(stored.load())

    def _method(self, depth):
        """Make changes and inner atomic calls. Return whether the method has succeeded."""
        for _ in range(self.rng.choice([1, 1, 2, 6])):
            if depth < 3 and self.rng.random() < 0.15:
                if not self._inner_call(depth + 1):
                    return False
                continue
            try:
                self.changer.change()
            except (TypeError, KeyError):  # the hash of a key has changed
                return False
        return self.rng.random() < 0.8

    def _inner_call(self, depth):
        stored = self.stored
        if not can_be_reloaded(stored.root):
            return False
        savepoint, model = stored.shadow.savepoint([stored.root]), Description(stored.root)
        if not self._method(depth):
            self._undo(savepoint, model)
        return True

    def _save(self):
        root = self.stored.root
        is_valid = can_be_reloaded(root)
        try:
            self.stored.save()
        except Exception:
            assert not is_valid
            return False
        assert is_valid
        Description(graphs.reloaded(root)).check(self.stored.load())
        self.model = Description(root)
        return True

    def _undo(self, savepoint, model):
        (root,) = self.stored.shadow.undo(savepoint)
        assert root is self.stored.root
        model.check(root)
        self.changer.see(root)


def run(seed, host=ShadowHost):
    calls = Run(seed, host)
    for _ in range(60):
        calls.call()


@pytest.mark.parametrize("first_seed", range(0, 200, 50))
def test_record_and_undone_object_equal_the_model(first_seed):
    for seed in range(first_seed, first_seed + 50):
        run(seed)


@pytest.mark.long
@pytest.mark.timeout(0)
def test_many_more_seeds():
    """`CONCOORD_TEST_SECONDS=3600` runs it for an hour."""
    end = time.monotonic() + float(os.environ.get("CONCOORD_TEST_SECONDS", "60"))
    seed = 200
    while time.monotonic() < end:
        run(seed)
        seed += 1
    print(f"{seed} seeds")


class MissesASlot(ShadowHost):
    def shape(self, value):
        shape = super().shape(value)
        return shape._replace(descriptors=shape.descriptors[:-1]) if shape.cls is Model else shape


class TrustsArrays(ShadowHost):
    def shape(self, value):
        shape = super().shape(value)
        return shape._replace(writing=shapes.Writing.PICKLED) if shape.cls is np.ndarray else shape


class KeepsTheNewClass(ShadowHost):
    def refill(self, value, _, parts):
        super().refill(value, type(value), parts)


class LoadsNothing(ShadowHost):
    def try_loading(self, *_):
        pass


@pytest.mark.parametrize("host", [MissesASlot, TrustsArrays, KeepsTheNewClass, LoadsNothing])
def test_model_finds_a_planted_bug(host):
    def has_failed(seed):
        try:
            run(seed, host)
        except (AssertionError, StopIteration):  # the latter if a class has fewer slots
            return True
        return False

    assert any(map(has_failed, range(200)))


@dataclasses.dataclass
class Account:
    balance: int


@pytest.mark.parametrize("row", [Account, Row, lambda it: Model(a=it)])
def test_write_to_one_of_many_rows_yields_few_bytes(row):
    rows = {f"user-{it}": row(it) for it in range(5000)}
    stored = Stored(large(rows=rows, array=np.zeros(9), key=graphs.LAMBDAS[0]))
    rows["user-7"].a = -1
    rows["new"] = row(1)
    del rows["user-0"], rows["user-4000"]
    assert stored.save() < 500
    Description(rows).check(stored.load().rows)


@pytest.mark.parametrize(
    "cls", [dict, collections.OrderedDict, collections.Counter, collections.defaultdict]
)
def test_each_standard_mapping_gets_a_splice(cls):
    mapping = cls()
    for number in range(5000):
        mapping[number] = number
    stored = Stored(large(mapping=mapping))
    mapping[2500] = -1
    assert stored.save() < 50
    assert stored.load().mapping == mapping


def test_cell_of_a_large_array_yields_few_bytes():
    stored = Stored(large(array=np.zeros(500_000)))
    stored.root.array[[7, 400_000]] = 0.1
    assert stored.save() < 100
    assert (stored.load().array == stored.root.array).all()


def test_unchanged_object_yields_nothing():
    stored = Stored(large(values=[*graphs.CONSTANTS, Model(), collections.deque(maxlen=999)]))
    assert stored.save() == 0


def test_small_object_has_an_ordinary_pickle():
    stored = Stored(Account(7))
    assert pickle.loads(stored.record) == (Account(7),)


def test_patches_never_outgrow_their_record():
    stored = Stored(large(text=""))
    first = len(stored.record)
    for number in range(50):
        stored.root.text = f"{number:10000}"
        stored.save()
        assert len(stored.record) < 2.5 * first


def test_more_splices_than_a_record_may_have_rewrite_it():
    stored = Stored(large(numbers=list(range(100_000))))
    stored.root.numbers[::10] = [0] * 10_000
    stored.save()
    assert stored.load().numbers == stored.root.numbers


@pytest.mark.parametrize(
    "wrap",
    [str, lambda it: it * 100, lambda it: {"a": [Row(it)]}, lambda it: Model(a=it), np.array],
)
def test_compacted_record_lacks_the_replaced_values(wrap):
    stored = Stored(large(first=wrap("hunter1"), items=[1]))
    stored.root.items.append(wrap("hunter2"))
    stored.save()
    secrets = [it.encode(code) for it in ("hunter1", "hunter2") for code in ("utf-8", "utf-32-le")]
    assert sum(it in stored.record for it in secrets) == 2
    stored.root.first = None
    stored.root.items.pop()
    assert stored.save() < 100
    stored.compact()
    assert not any(it in stored.record for it in secrets)


def test_compaction_keeps_a_class_that_was_also_stored_as_a_value():
    stored = Stored(large(rows=[Row(1)], kind=Row))
    del stored.root.kind
    stored.save()
    stored.compact()
    assert stored.load().rows[0].a == 1


def test_shadow_lets_go_of_a_removed_value():
    stored = Stored(large(part=Plain()))
    part = weakref.ref(stored.root.part)
    del stored.root.part
    stored.save()
    assert part() is None


def test_shared_long_text_is_stored_once():
    stored = Stored(large(texts=["y" * 100_000] * 100))
    assert len(stored.record) < 250_000


def test_long_chain_needs_no_recursion():
    chain = None
    for _ in range(20_000):
        chain = Row(chain)
    link, length = Stored(large(chain=chain)).load().chain, 0
    while link is not None:
        link, length = link.a, length + 1
    assert length == 20_000


def test_two_opaque_values_keep_sharing_a_list():
    stored = Stored(large(first=Hooked(), second=Hooked()))
    stored.root.first.items = stored.root.second.items = [1]
    stored.save()
    loaded = stored.load()
    assert loaded.first.items is loaded.second.items


def test_undo_replaces_only_the_opaque_value_that_has_changed():
    changed, unchanged, items = np.zeros(3), np.zeros(3), [1]
    stored = Stored(large(changed=(changed, items), unchanged=unchanged))
    changed[0] = 1
    items.append(2)
    stored.shadow.undo()
    assert stored.root.changed[0].tolist() == [0, 0, 0]
    assert stored.root.changed[1] is items
    assert items == [1]
    assert stored.root.unchanged is unchanged


def break_key(root):
    next(iter(root.keys)).letters = 7


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda root: root.items.append(threading.Lock()), "cannot pickle"),
        (lambda root: root.items.append(graphs.POISON), graphs.POISON),
        (break_key, "has no len"),
        (lambda root: root.items.append(root.array[1:]), "view of another array"),
    ],
)
def test_state_that_would_not_load_as_it_is_fails_its_save(change, message):
    items = []
    stored = Stored(large(items=items, fragile=Fragile(items), keys={Key(1)}, array=np.zeros(3)))
    change(stored.root)
    with pytest.raises((TypeError, ValueError), match=message):
        stored.save()
    stored.shadow.undo()
    items.append(1)
    assert stored.save() < 50
    assert stored.load().fragile.items == [1]


def test_counter_that_contains_itself_fails_its_save():
    stored = Stored(large(counter=collections.Counter()))
    stored.root.counter["itself"] = (stored.root.counter,)
    with pytest.raises(RecursionError):
        stored.save()


def test_opaque_value_may_be_created_from_a_cycle():
    stored = Stored(large(fragile=Fragile([])))
    stored.root.pair = (stored.root.fragile,)
    stored.root.fragile.items.append(stored.root.pair)
    stored.save()
    Description(stored.root).check(stored.load())


class ForgetsItsHash:
    def __init__(self):
        self.hash = 7

    def __getstate__(self):
        return {"other": 1}

    def __hash__(self):
        return self.hash


def test_stored_value_that_becomes_a_key_is_tried_as_one():
    stored = Stored(large(value=ForgetsItsHash(), keys=set()))
    stored.root.keys.add(stored.root.value)
    with pytest.raises(AttributeError, match="hash"):
        stored.save()


class ReadsItsOwner:
    def __init__(self, owner):
        self.owner = owner

    def __setstate__(self, state):
        self.owner, self.first = state["owner"], state["owner"][0]


def test_trial_loads_the_record_and_not_the_pickle_of_python():
    # Python's pickle fills a dict in batches, so the hook would find the first key there.
    stored = Stored(large(owner=dict.fromkeys(range(1500))))
    stored.root.owner["last"] = ReadsItsOwner(stored.root.owner)
    with pytest.raises(KeyError):
        stored.save()


@dataclasses.dataclass(unsafe_hash=True)
class Cell:
    number: int


class OpaqueCell(Cell):
    def __getstate__(self):
        return dict(vars(self))


@pytest.mark.parametrize("cls", [Cell, OpaqueCell])
@pytest.mark.parametrize("is_put_back", [False, True])
def test_undo_gives_a_changed_key_its_hash_back(cls, is_put_back):
    key = cls(1)
    stored = Stored(large(keys={key}, values={key: 1}))
    stored.root.keys.clear()
    stored.root.values.clear()
    key.number = 2 if is_put_back else []
    if is_put_back:
        stored.root.keys.add(key)
        stored.root.values[key] = 1
    stored.shadow.undo()
    assert cls(1) in stored.root.keys
    assert cls(1) in stored.root.values


def test_undo_spares_a_loop_over_keys_whose_hashes_are_right():
    cells = dict.fromkeys(map(Cell, range(4)))
    del cells[Cell(0)]
    stored = Stored(large(cells=cells))
    seen = []
    for cell in cells:
        cell.note = "undone"
        stored.shadow.undo()
        seen.append(cell.number)
    assert seen == [1, 2, 3]


def test_separate_rows_of_an_array_that_is_not_stored_are_no_views():
    stored = Stored(large(rows=list(np.eye(3)), columns=list(np.eye(3).T)))
    assert stored.load().rows[1].tolist() == [0, 1, 0]


def test_write_beside_an_opaque_value_does_not_load_it():
    loaded = []

    class Counts(ShadowHost):
        def try_loading(self, values, keys):
            loaded.append(len(values + keys))

    stored = Stored(large(rows=[Row()], arrays=[np.zeros(3), np.ones(3)]), Counts)
    loaded.clear()
    stored.root.rows[0].a = 1
    stored.save()
    stored.root.arrays[0][0] = 1
    stored.save()
    assert loaded == [1]
