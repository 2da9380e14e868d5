"""An undo restores the parts of an object in place, so a running method keeps its later writes."""

import array
import collections
import dataclasses
import pickle
import types

import attrs
import pydantic
import pytest

import concoord
from concoord._host import findings
from concoord._host.runtime import copies
from concoord.testing import LocalObjects


@pytest.fixture(autouse=True)
def _without_warnings_of_functions_as_arguments(monkeypatch):
    monkeypatch.setattr(findings, "collectors", [findings.Collector()])


class Box:
    def __init__(self, value=None):
        self.value = value

    def run(self, function, *arguments):
        return function(self, *arguments)

    @concoord.atomic
    def fail(self, change):
        change(self.value)
        raise LookupError(self.value)

    def undo(self, change):
        with pytest.raises(LookupError):
            self.fail(change)


@dataclasses.dataclass
class Item:
    marks: list


@dataclasses.dataclass(slots=True)
class Slotted:
    marks: list


@attrs.define
class Defined:
    marks: list


class Model(pydantic.BaseModel, validate_assignment=True):
    marks: list


class Other(Item):
    pass


def run(value, function, *arguments):
    return LocalObjects(Box).get(Box, value=value).run(function, *arguments)


def items_of(container):
    return container.values() if isinstance(container, dict) else container


def mark_all(box):
    def spoil(container):
        for item in items_of(container):
            item.marks.append("undone")
            item.marks = ["replaced"]

    for item in items_of(box.value):
        box.undo(spoil)
        item.marks.append("kept")
    return [item.marks for item in items_of(box.value)]


@pytest.mark.parametrize("cls", [Item, Slotted, Defined, Model, types.SimpleNamespace])
@pytest.mark.parametrize(
    "container", [list, tuple, collections.deque, dict, collections.OrderedDict]
)
def test_loop_that_catches_an_exception_keeps_its_later_writes(cls, container):
    items = [cls(marks=[number]) for number in range(3)]
    value = container(enumerate(items) if issubclass(container, dict) else items)
    assert run(value, mark_all) == [[0, "kept"], [1, "kept"], [2, "kept"]]


CHANGES = {
    "list": ([1, [2]], lambda it: it.pop().clear()),
    "added key": ({1: 2}, lambda it: it.update({1: 0, 3: 4})),
    "moved key": ({1: 2, 3: 4}, lambda it: it.update({1: it.pop(1)})),
    "set": ({1, 2}, lambda it: it.symmetric_difference_update({2, 3})),
    "deque": (collections.deque([1, 2], 2), lambda it: it.append(3)),
    "order": (collections.OrderedDict(a=1, b=2), lambda it: it.move_to_end("a")),
    "defaultdict": (collections.defaultdict(list, a=[]), lambda it: (it["a"].append(1), it["b"])),
    "counter": (collections.Counter("aab"), lambda it: it.update("bc")),
    "slot": (Slotted([]), lambda it: delattr(it, "marks")),
    "attribute": (Item([]), lambda it: setattr(it, "new", 1)),
    "class": (Item([]), lambda it: setattr(it, "__class__", Other)),
    "opaque item": ([array.array("b", [1])], lambda it: it[0].append(2)),
    "opaque item of a tuple": ([((bytearray(1), []),)], lambda it: it[0][0][0].append(2)),
}


def is_restored(box, name):
    value, before = box.value, pickle.dumps(box.value)
    box.undo(CHANGES[name][1])
    return box.value is value, pickle.dumps(value) == before


@pytest.mark.parametrize("name", CHANGES)
def test_value_gets_its_contents_back_and_stays_the_same_object(name):
    assert run(CHANGES[name][0], is_restored, name) == (True, True)


def visit_keys(box):
    del box.value[0]
    return [key for key in box.value if not box.undo(lambda it: it.update({3: "changed"}))]


def test_loop_over_a_dict_with_a_deleted_key_skips_nothing():
    assert run(dict.fromkeys(range(4)), visit_keys) == [1, 2, 3]


def share_with_opaque_value(box):
    box.add = box.value.append
    box.undo(list.clear)
    box.add(2)
    return box.value


def test_copy_of_an_opaque_value_refers_to_the_parts_in_place():
    assert run([1], share_with_opaque_value) == [1, 2]


def test_client_gets_the_arguments_of_an_exception_as_they_were_raised():
    with pytest.raises(LookupError) as raised:
        run([1, 2], Box.fail, list.pop)
    assert raised.value.args == ([1],)


@attrs.define
class SlottedError(Exception):
    items: list


@dataclasses.dataclass
class OwnArgsError(Exception):
    items: list
    args: None = None


def raise_after_change(box, cls):
    def change(items):
        items.append(2)
        raise cls(items)

    with pytest.raises(cls) as raised:
        box.fail(change)
    return raised.value.items, box.value


@pytest.mark.parametrize("cls", [SlottedError, OwnArgsError])
def test_fields_of_an_exception_do_not_follow_the_undo(cls):
    assert run([1], raise_after_change, cls) == ([1, 2], [1])


def raise_with_cause(box):
    def change(items):
        items.append(2)
        raise KeyError from SlottedError(items)

    with pytest.raises(KeyError) as raised:
        box.fail(change)
    return raised.value.__cause__.items, box.value


def test_cause_of_an_exception_does_not_follow_the_undo():
    assert run([1], raise_with_cause) == ([1, 2], [1])


def test_exception_whose_field_hides_args_is_copied_for_another_object():
    error = OwnArgsError([1])
    copied = copies.detached(error)
    assert copied == error
    assert copied.items is not error.items
