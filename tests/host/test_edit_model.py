"""A random edit equals the same assignment in a method, or is refused, also after a restart."""

import contextlib
import datetime
import decimal
import enum

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support import frames
from support.frames import CallInfo, Raised, WorkerProcess
from tangled import LIMITS, Level, Seat

from concoord._base.interface import CREATE, EDIT
from concoord._host.state.state_tree import stable_text

NUMBERS = st.integers(-3, 300)

BY_TYPE = {
    "int": NUMBERS,
    "float": st.sampled_from([0.1, 2.0, -1e20]),
    "Decimal": st.sampled_from(["2", "0.50", "1E+3"]).map(decimal.Decimal),
    "bool": st.booleans(),
    "str": st.sampled_from(["gold", "5", "2.50", "2030-06-01", "it's", "", "None"]),
    "date": st.dates(),
    "Level": st.sampled_from(Level),
    "Seat": NUMBERS.map(Seat),
    "NoneType": st.none(),
}

VALUES = st.one_of(
    *BY_TYPE.values(),
    st.lists(NUMBERS | st.just("a"), max_size=4),
    st.lists(BY_TYPE["Seat"], max_size=2),
    st.dictionaries(st.just("cents"), NUMBERS | BY_TYPE["str"]),
)


@pytest.fixture(scope="module")
def workers():
    """Return a worker for the edits, and one that takes over its saved state."""
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(WorkerProcess("tangled.Trip")) for _ in range(2)]


def call(worker, name, method, *args, **kwargs):
    return worker.apply((method, args, kwargs, CallInfo(name=name)))[0]


def path_of(keys):
    return ".".join(repr(key) if "." in str(key) else str(key) for key in keys)


def is_exact(given, stored):
    """Return whether a stored value says the same as the given one."""
    if isinstance(stored, enum.Enum):
        return given in (stored, stored.value)
    if isinstance(given, list):
        items = sorted(stored, key=given.index) if isinstance(stored, set) else list(stored)
        return len(given) == len(items) and all(map(is_exact, given, items))
    if isinstance(given, dict):
        return list(given) == list(stored) and all(map(is_exact, given.values(), stored.values()))
    if type(given) is type(stored) or isinstance(stored, (bool, datetime.date)):
        return repr(given) == repr(stored) or given == str(stored)
    return decimal.Decimal(str(given)) == decimal.Decimal(str(stored))


def edit_both(worker, data):
    """Edit one object, and let a method of its twin do the same unless the edit is refused."""
    keys, old_type, is_item = data.draw(st.sampled_from(call(worker, "twin", "places")))
    path = path_of(keys)
    kind = data.draw(st.sampled_from(["same type", "text", "any", "change_types", "delete"]))
    if kind == "delete":
        outcome = call(worker, "edited", EDIT, delete=[path])
        assert isinstance(outcome, Raised) != is_item, outcome
        if is_item:
            assert call(worker, "twin", "delete", keys) is None
        return
    has_same_type = kind in ("same type", "text") and old_type in BY_TYPE
    value = data.draw(BY_TYPE[old_type] if has_same_type else VALUES)
    if has_same_type and kind == "text":
        outcome = call(worker, "edited", EDIT, texts={path: stable_text(value)})
    elif keys == ("meter",):
        return  # the class needs its meter
    else:
        options = {"change_types": kind == "change_types"}
        outcome = call(worker, "edited", EDIT, changes={path: value}, **options)
    if isinstance(outcome, Raised):
        assert isinstance(outcome.error, TypeError), outcome
        must_succeed = has_same_type or kind == "change_types"
        assert not must_succeed or keys in [("meter", "scratch"), ("messages",), ("rank",)], outcome
        return
    if not has_same_type and kind != "change_types" and value is not None:
        stored = call(worker, "edited", "value_at", keys)
        assert old_type in (type(stored).__name__, "NoneType")
        assert is_exact(value, stored)
        value = stored
    assert call(worker, "twin", "assign", keys, value) is None


@pytest.mark.heavy
@pytest.mark.parametrize("examples", [40, pytest.param(3000, marks=pytest.mark.long)])
def test_edit_equals_the_assignment_in_a_method_or_is_refused(workers, examples):
    worker, restarted = workers

    @settings(max_examples=examples, derandomize=True, database=None)
    @given(st.data())
    def check(data):
        worker.ask(frames.restore({}))
        call(worker, "edited", CREATE, shares_limits=True)
        call(worker, "twin", CREATE, shares_limits=False)
        for _ in range(data.draw(st.integers(1, 8))):
            expected = call(worker, "twin", "describe")
            assert call(worker, "edited", "describe") == expected
            edit_both(worker, data)
        expected = call(worker, "twin", "describe")
        assert expected[-1] == repr(LIMITS)
        assert call(worker, "edited", "describe") == expected
        restarted.ask(frames.restore(worker.snapshot()))
        assert call(restarted, "edited", "describe") == expected

    check()
