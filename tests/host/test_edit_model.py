"""A random edit equals the same assignment in a method, or is refused, also after a restart."""

import contextlib
import datetime
import decimal
import enum
import re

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
    st.dictionaries(st.sampled_from(["cents", "new"]), NUMBERS | BY_TYPE["str"]),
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


def edit_several(worker, data):
    """Edit one object, and let a method of its twin do the same unless the edit is refused."""
    places = st.sampled_from([it for it in call(worker, "twin", "places") if it[0] != ("meter",)])
    arguments = {"changes": {}, "texts": {}, "delete": [], "change_types": False}
    assigned = {"changes": [], "texts": []}
    deleted = []
    chosen = data.draw(st.lists(places, min_size=1, max_size=3, unique=True))
    for keys, old_type, is_item in chosen:
        if is_item and data.draw(st.booleans()):
            arguments["delete"].append(path_of(keys))
            deleted.append(keys)
            continue
        has_same_type = old_type in BY_TYPE and data.draw(st.integers(0, 4)) > 0
        value = data.draw(BY_TYPE[old_type] if has_same_type else VALUES)
        arguments["change_types"] |= not has_same_type
        kind = data.draw(st.sampled_from(["changes", "texts"])) if has_same_type else "changes"
        arguments[kind][path_of(keys)] = stable_text(value) if kind == "texts" else value
        assigned[kind].append((keys, value))
    outcome = call(worker, "edited", EDIT, **arguments)
    if isinstance(outcome, Raised):
        reasons = "can't change both|would be lost|is a SortedDict|by_rank"
        assert re.search(reasons, str(outcome.error)), outcome
        return
    assert call(worker, "twin", "change", assigned["changes"] + assigned["texts"], deleted) is None


def edit_with_any_type(worker, data):
    """Do the same for a value that the edit must convert or refuse."""
    places = [it for it in call(worker, "twin", "places") if it[0] != ("meter",)]
    keys, old_type, _ = data.draw(st.sampled_from(places))
    old_item_types = call(worker, "twin", "item_types", keys)
    value = data.draw(VALUES)
    outcome = call(worker, "edited", EDIT, changes={path_of(keys): value})
    if isinstance(outcome, Raised):
        assert isinstance(outcome.error, TypeError), outcome
        return
    stored = call(worker, "edited", "value_at", keys)
    assert value is stored is None or old_type in (type(stored).__name__, "NoneType")
    assert is_exact(value, stored)
    if len(old_item_types) == 1:
        assert call(worker, "edited", "item_types", keys) <= old_item_types
    assert call(worker, "twin", "change", [(keys, stored)], []) is None


@pytest.mark.heavy
@pytest.mark.parametrize("examples", [40, pytest.param(500, marks=pytest.mark.long)])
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
            data.draw(st.sampled_from([edit_several, edit_with_any_type]))(worker, data)
        expected = call(worker, "twin", "describe")
        assert expected[-1] == repr(LIMITS)
        assert call(worker, "edited", "describe") == expected
        restarted.ask(frames.restore(worker.snapshot()))
        assert call(restarted, "edited", "describe") == expected

    check()
