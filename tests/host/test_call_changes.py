"""With `CONCOORD_TEST_CHANGES`, each call is atomic and saves its changes."""

import json

import pytest

import concoord
from concoord.testing import LocalObjects

pytestmark = pytest.mark.cluster

SHOP = """
import dataclasses
import threading
import concoord

class BadLogin(Exception):
    pass

class Unloadable:
    def __reduce__(self):
        return int, ("no number",)

class LoadsAsLock:
    def __reduce__(self):
        return threading.Lock, ()

class Tally:
    __slots__ = "__dict__", "slot"

    def __init__(self):
        self.counts, self.slot, self.cache = [0], 0, None

    def __getstate__(self):
        return self.counts, self.slot

    def __setstate__(self, state):
        (self.counts, self.slot), self.cache = state, None

    @concoord.readonly
    def cached(self):
        self.cache = self.counts[0]  # concoord: ignore
        return self.cache, self.slot

    @concoord.readonly
    def assign_slot_by_mistake(self):
        self.slot = 1  # concoord: ignore

    def add(self):
        self.counts[0] += 1
        return self.counts[0]

    def add_and_read(self, name):
        concoord.get(Tally, name).add()
        concoord.get(Tally, name).add_by_mistake()

    @concoord.readonly
    def add_by_mistake(self):
        self.counts[0] += 10  # concoord: ignore

    @concoord.readonly
    def assign_by_mistake(self):
        self.counts = [10]  # concoord: ignore

@dataclasses.dataclass
class Label:
    text: str = ""

class Cart:
    by_owner = concoord.Index("owner", unique=True)

    def __init__(self):
        self.owner, self.items, self.prices = None, [], concoord.SortedDict()
        self.label = Label()

    def add(self, item, fails=False):
        self.items.append(item)
        self.prices[len(self.items)] = item
        concoord.emit(item)
        if fails:
            raise ValueError(item)

    def fill(self, count):
        self.items += [f"item {it}" for it in range(count)]

    def give(self, owner):
        self.items.append("given")
        self.owner = owner

    def pass_on(self, name, fails=False):
        self.items.append("outer")
        try:
            concoord.get(Cart, name).add("inner", fails)
        except ValueError:
            self.items.append("caught")

    def store(self, kind, name=None):
        if name:
            concoord.get(Cart, name).add("inner")
        self.items.append(threading.Lock() if kind == "lock" else Unloadable())

    def store_what_loads_as_lock(self):
        self.items.append(LoadsAsLock())
        self.add_soon()

    def add_soon(self):
        concoord.call_later(1, "add", "late")

    def hide(self, secret):
        self.items.append(secret)

    def copy_from(self, name):
        self.label = concoord.get(Cart, name).label

    def rename(self, text):
        self.label.text = text

    def helper_fails(self):
        for method in self.add, self._undone:
            try:
                method("helper", True)
            except ValueError:
                pass

    @concoord.atomic
    def _undone(self, item, fails):
        self.add("undone", fails)

    @concoord.atomic(keep_on=BadLogin)
    def log_in(self, error):
        self.items.append(error)
        raise BadLogin if error == "BadLogin" else ValueError

    def log_in_at(self, name, catches):
        try:
            concoord.get(Cart, name).log_in("BadLogin")
        except BadLogin:
            if not catches:
                raise

    def later(self):
        concoord.call_later(0, "add", "first", True)
        concoord.call_later(0, "add", "second")

    @concoord.readonly
    def last(self, count=9):
        return self.items[-count:], len(self.prices)

    @concoord.readonly
    def append_by_mistake(self):
        self.items.append("mistake")  # concoord: ignore

    @concoord.readonly
    def assign_by_mistake(self):
        self.items = []  # concoord: ignore
"""

OPEN = """
import concoord, shop, time
db = concoord.open("./data", shop.Cart, shop.Tally)
ada, bob = db.get(shop.Cart, "ada"), db.get(shop.Cart, "bob")

def error(method, *args):
    try:
        method(*args)
    except Exception as raised:
        return str(raised)

def wait_for(condition):
    while not condition():
        time.sleep(0.05)
"""


@pytest.fixture(params=["on", "forgetting"])
def run(request, project, monkeypatch):
    """Run the lines of a program that has opened the folder."""
    monkeypatch.setenv("CONCOORD_TEST_CHANGES", request.param)
    project.write("shop.py", SHOP)
    return lambda *lines: project.output(OPEN + "\n".join(lines))


def test_failed_call_changes_nothing(run):
    run(
        "assert error(ada.add, 'tea', True) == 'tea'",
        "assert not concoord.exists(ada)",
        "ada.add('jam')",
        "assert error(ada.add, 'tea', True) == 'tea'",
        "assert ada.last() == (['jam'], 1), ada.last()",
        # A refused key, a failed call through `get`, and helpers with and without `atomic`.
        "bob.give('bob')",
        "assert error(ada.give, 'bob')",
        "ada.pass_on('bob', True)",
        "ada.pass_on('bob')",
        "ada.helper_fails()",
        "assert ada.last() == (['jam', 'outer', 'caught', 'outer', 'helper'], 2), ada.last()",
        "assert bob.last() == (['given', 'inner'], 1), bob.last()",
        # A timer.
        "bob.later()",
        "wait_for(lambda: 'second' in bob.last()[0])",
        "assert bob.last() == (['given', 'inner', 'second'], 2), bob.last()",
    )


def test_state_that_could_not_be_loaded_again_fails_its_own_call(run):
    run(
        "ada.add('jam')",
        "assert \"'_thread.lock' object (in self.items)\" in error(ada.store, 'lock')",
        "assert 'no number' in error(ada.store, 'unloadable', 'bob')",
        "assert ada.last() == (['jam'], 1) and not concoord.exists(bob)",
    )


def test_exception_of_keep_on_keeps_the_changes_of_its_own_call(run):
    run(
        "error(ada.log_in, 'BadLogin'), error(ada.log_in, 'ValueError')",
        "assert ada.last()[0] == ['BadLogin'], ada.last()",
        "error(ada.log_in_at, 'bob', False), ada.log_in_at('bob', True)",
        "assert bob.last()[0] == ['BadLogin'], bob.last()",
    )


def test_read_stores_nothing(run):
    run(
        "ada.add('jam')",
        "assert 'is read-only' in error(ada.append_by_mistake)",
        "assert ada.last()[0] == ['jam']",
        "bob.fill(10_000)",
        "assert 'is read-only' in error(bob.assign_by_mistake)",
        "bob.append_by_mistake()",
        "bob.add('tea')",
        "assert bob.last(2)[0] == ['item 9999', 'tea'], bob.last(2)",
    )


def test_read_stores_nothing_in_a_class_with_its_own_format(run):
    run(
        "tally = db.get(shop.Tally, 'votes')",
        "db.get(shop.Tally, 'other').add_and_read('votes')",
        "tally.add_by_mistake()",
        "assert 'is read-only' in error(tally.assign_by_mistake)",
        "assert 'is read-only' in error(tally.assign_slot_by_mistake)",
        "assert tally.add() == 2",
        "assert tally.cached() == (2, 0)",
    )


def test_object_that_loads_with_an_unpicklable_value_holds_up_no_timer_and_can_be_removed(run):
    run("ada.store_what_loads_as_lock()")
    run(
        "assert \"a value that can't be stored\" in error(ada.add, 'tea')",
        "bob.add_soon()",
        "wait_for(lambda: bob.last()[0])",
        "concoord.remove(ada)",
        "ada.add('jam')",
    )


def test_later_call_of_a_transaction_may_change_a_stored_copy(run):
    run(
        "bob.add('tea')",
        "with db.transaction(): ada.copy_from('bob'), ada.rename('mine')",
        "assert (ada.label.text, bob.label.text) == ('mine', '')",
    )


@pytest.mark.long_after(1)
def test_patched_record_is_edited_queried_exported_and_migrated(run, project):
    run(
        "ada.fill(10_000)",
        "for item in 'abc': ada.add(item)",
        "concoord.edit(ada, {'items.10001': 'B'})",
    )
    expected = ["item 9999", "a", "B", "c"]
    export = project.command("export", "-b", "./data")
    assert export.returncode == 0, export.stderr
    (state,) = (it["state"] for it in map(json.loads, export.stdout.splitlines()) if "state" in it)
    assert state["items"][-4:] == expected
    query = project.command(
        "sql", "SELECT items ->> 10001 AS item FROM Cart", "--json", "-b", "./data"
    )
    assert json.loads(query.stdout) == [{"item": "B"}], query.stderr
    migration = "    @concoord.migration(1)\n    def shorten(self):\n        del self.items[:-4]\n"
    project.write("shop.py", f"{SHOP}\n{migration}")
    run(f"assert ada.last() == ({expected}, 3), ada.last()")


def test_replaced_value_has_left_the_files_when_the_folder_closes(run, project):
    def has_secret():
        files = [it for it in project.data.rglob("*") if it.is_file()]
        return any(b"hunter2" in it.read_bytes() for it in files)

    run("ada.fill(10_000)", "ada.hide('hunter' + '2' * 100)")
    assert has_secret()
    run("ada.add('jam')", "concoord.edit(ada, {'items.10000': 'gone'})")
    assert not has_secret()


@pytest.mark.parametrize("keep_on", ["ValueError", [ValueError], ValueError(), SystemExit])
def test_keep_on_takes_only_exception_classes(keep_on):
    with pytest.raises(TypeError, match="takes an exception class"):
        concoord.atomic(keep_on=keep_on)


def test_keep_on_is_refused_for_a_class():
    with pytest.raises(TypeError, match="for a single method"):
        concoord.atomic(keep_on=ValueError)(type("Login", (), {}))


class Login:
    @concoord.atomic(keep_on=ValueError)
    def fail(self):
        raise ValueError


def test_keep_on_is_not_ignored_while_the_switch_is_off():
    with pytest.raises(RuntimeError, match="keep_on"):
        LocalObjects(Login).get(Login).fail()
