"""An assignment within the copy of an attribute warns, wherever the class keeps the value."""

import array
import dataclasses
import functools
import heapq
import subprocess
import sys

import attrs
import pydantic
import pytest

from concoord._values import changed_copies, frozen
from concoord.exception import ConcoordWarning


@dataclasses.dataclass(slots=True)
class Slotted:
    days: int


@attrs.define
class Defined:
    days: int


class Validated(pydantic.BaseModel, validate_assignment=True):
    days: int


class Guarded:
    def __init__(self, days):
        self.__days = days
        self._cache = None

    @property
    def days(self):
        self._cache = object()
        return self.__days

    @days.setter
    def days(self, days):
        self.__days = days


class SelfPickling:
    def __init__(self, days):
        self.days = days

    def __setstate__(self, state):
        self.days = state["days"]


CLASSES = [Slotted, Defined, Validated, Guarded, SelfPickling]


def use(cls, days):
    (loan,) = frozen.frozen([cls(days=3)])
    if loan.days != days:
        loan.days = days


def read_further_attributes():
    for _ in range(1000):
        frozen.frozen(Slotted(1))


@pytest.mark.parametrize("cls", CLASSES)
def test_program_is_warned_once_it_has_dropped_the_copy(cls, recwarn):
    use(cls, 3)
    read_further_attributes()
    assert not recwarn
    use(cls, 9)
    read_further_attributes()
    assert "days was changed only in the copy" in str(recwarn.pop(ConcoordWarning).message)


@pytest.mark.parametrize("cls", CLASSES)
def test_caller_of_a_method_is_warned(cls, monkeypatch):
    for module in frozen, changed_copies:
        monkeypatch.setattr(module, "_of_this_call", None)
    monkeypatch.setattr(changed_copies, "_by_id", {})
    frozen.begin_call()
    use(cls, 3)
    assert frozen.warnings_of_call() == []
    use(cls, 9)
    (warning,) = frozen.warnings_of_call()
    assert "days was changed only in the copy" in warning


def test_warnings_of_a_call_do_not_follow_the_order_of_a_set(monkeypatch):
    for module in frozen, changed_copies:
        monkeypatch.setattr(module, "_of_this_call", None)
    monkeypatch.setattr(changed_copies, "_by_id", {})
    frozen.begin_call()
    for member in frozen.frozen({type(f"Kind{it}", (), {})() for it in range(30)}):
        member.number = 1
    warnings = frozen.warnings_of_call()
    assert len(warnings) == 30
    assert warnings == sorted(warnings)


def test_new_attribute_warns_unless_a_read_has_cached_it(recwarn):
    class Loan(SelfPickling):
        weeks = functools.cached_property(lambda self: self.days / 7)

    assert frozen.frozen(Loan(7)).weeks == 1
    assert not recwarn
    frozen.frozen(Loan(7)).renewed = True
    assert "Loan.renewed was changed" in str(recwarn.pop(ConcoordWarning).message)


class Flags:
    urgent = False


class Sparse:
    __slots__ = ("note",)


class Tally:
    def __init__(self):
        self._count = 1000

    def add(self, number):
        self._count += number


class Table(dict):
    pass


@dataclasses.dataclass
class Ticket:
    number: int = 1
    _closed_at: float | None = None

    def close(self):
        self._closed_at = 1.5


class Private(pydantic.BaseModel, extra="allow"):
    number: int = 1
    _is_paid: bool = False
    _notes: dict = pydantic.PrivateAttr({"a": [1], "b": []})


@pytest.mark.parametrize(
    ("create", "change"),
    [
        (Flags, lambda it: setattr(it, "urgent", True)),
        (Flags, lambda it: setattr(it, "note", None)),
        (Sparse, lambda it: setattr(it, "note", 1)),
        (Tally, lambda it: it.add(1)),
        (Ticket, Ticket.close),
        (Flags, lambda it: setattr(it, "_is_seen", True)),
        (Private, lambda it: setattr(it, "_is_paid", True)),
        (Private, lambda it: setattr(it, "further", 1)),
        (Private, lambda it: it._notes["b"].append(it._notes["a"].pop())),
        (lambda: {Tally(): 1}, lambda it: next(iter(it)).add(1)),
        (lambda: {Tally()}, lambda it: next(iter(it)).add(1)),
        (lambda: frozenset([Tally()]), lambda it: next(iter(it)).add(1)),
        (bytearray, lambda it: it.extend(b"x")),
        (lambda: array.array("i"), lambda it: it.append(1)),
        (lambda: Table(a=1), lambda it: it.update(a=2)),
        (lambda: [1, 2], lambda it: heapq.heapreplace(it, 3)),
    ],
)
def test_other_changes_warn_too(create, change, recwarn):
    frozen.frozen(create())
    frozen.frozen(Tally()).add(0)
    read_further_attributes()
    assert not recwarn
    change(frozen.frozen(create()))
    read_further_attributes()
    assert "changed only in the copy" in str(recwarn.pop(ConcoordWarning).message)


def test_private_list_refuses_changes_unless_it_is_a_cache(recwarn):
    flags = Flags()
    flags._cache_sizes = []
    flags._cached_totals = {}
    flags._uncached_orders = []
    with pytest.raises(TypeError, match="copy of an attribute"):
        frozen.frozen(flags)._uncached_orders.append(1)
    with pytest.raises(TypeError, match="copy of an attribute"):
        frozen.frozen(flags)._cache_sizes.append(1)
    flags._cached_totals[1] = 2
    del flags
    read_further_attributes()
    assert not recwarn


def test_watched_copies_are_freed():
    freed = []

    class Counted(Slotted):
        __slots__ = ()

        def __del__(self):
            freed.append(None)

    for _ in range(1000):
        frozen.frozen(Counted(1))
    assert len(freed) > 900


def test_program_that_ends_at_once_is_warned():
    code = """if True:
        import dataclasses
        from concoord._values.frozen import frozen
        frozen(dataclasses.make_dataclass("Loan", ["days"], slots=True)(3)).days = 9
    """
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert "Loan.days was changed only in the copy" in done.stderr
