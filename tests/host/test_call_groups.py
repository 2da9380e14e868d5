"""With `CONCOORD_TEST_CHANGES`, the calls of a batch share one save."""

import pytest

pytestmark = pytest.mark.cluster

BANK = """
import threading
import concoord
from concoord.threadingobject.dsemaphore import DSemaphore

SAVES = [0]

class Counted:
    def __getstate__(self):
        SAVES[0] += 1  # concoord: ignore
        return {"counted": True}

class Declined(Exception):
    pass

class Account:
    by_code = concoord.Index("code", unique=True)

    def __init__(self):
        self.code, self.counted, self.notes = None, Counted(), concoord.SortedDict()
        self.amounts, self.timers = list(range(5000)), []
        self.gate = DSemaphore(0)

    def add(self, amount, fails=False):
        self.amounts.append(amount)
        self.notes[amount % 5] = self.notes.get(amount % 5, []) + [amount]
        concoord.emit(amount)
        if fails:
            raise ValueError(amount)
        return len(self.amounts)

    def pay(self, name, amount, fails):
        self.amounts.pop(0)
        try:
            return concoord.get(Account, name).add(amount, fails)
        except ValueError:
            return "caught"

    def take(self, code):
        self.code = code

    def add_card(self, name):
        concoord.get(Card, name).give(concoord.object_name())

    def remind(self, amount):
        self.timers.append(concoord.call_later(3600, "add", amount))

    def cancel_all(self):
        return [concoord.cancel_later(it) for it in self.timers]

    def wait(self, _concoord_command):
        return self.gate.acquire(_concoord_command)

    def let_in(self, _concoord_command):
        return self.gate.release(_concoord_command)

    @concoord.readonly
    def waiting(self):
        return len(self.gate.queue), self.gate.count

    def close_down(self):
        concoord.remove_self()

    def spoil(self):
        self.amounts.append(threading.Lock())

    @concoord.atomic(keep_on=Declined)
    def decline(self, amount):
        self.add(amount)
        raise Declined(amount)

    @concoord.readonly
    def show(self):
        code = self.code and self.code[-1]
        return code, self.amounts[0], self.amounts[4900:], list(self.notes.items())

    @concoord.readonly
    def saves(self):
        return SAVES[0]

class Card:
    by_account = concoord.Index("account", references=Account, on_remove="cascade")

    def __init__(self):
        self.account = None

    def give(self, account):
        self.account = account
"""

PROGRAM = """
import concoord, contextlib, random, time
from concurrent.futures import ThreadPoolExecutor
from bank import Account, Card
db = concoord.open("./data", Account, Card)

def random_calls(seed, prefix):
    rng = random.Random(seed)
    rate = [0, 0, 0.03, 0.2][seed % 4]
    for amount in range(40):
        name, other = (f"{prefix}{it}" for it in rng.sample(range(3), 2))
        if rng.random() < rate:
            failing = [("add", amount, True), ("spoil",), ("decline", amount), ("close_down",)]
            call = rng.choice([*failing, ("take", f"{prefix}x")])
        else:
            paying = "pay", other, amount, rng.random() < 0.3
            card = "add_card", f"{prefix}{amount}"
            call = rng.choice([("add", amount), ("remind", amount), paying, card])
        yield getattr(db.get(Account, name), call[0]), call[1:]

def singly(calls):
    for method, args in calls:
        try:
            yield method(*args)
        except Exception as error:
            yield error

def in_batch(calls):
    with contextlib.suppress(Exception), db.batch() as batch:
        for method, args in calls:
            method(*args)
    return batch.results

def outcome(run, seed, prefix):
    accounts = [db.get(Account, f"{prefix}{it}") for it in range(3)]
    readers = [concoord.events(it) for it in accounts]
    results = [
        type(it).__name__ if isinstance(it, Exception) else it
        for it in run(list(random_calls(seed, prefix)))
    ]
    states = [(concoord.exists(it), it.show()) for it in accounts]
    cards = [db.count(Card.by_account, f"{prefix}{it}") for it in range(3)]
    states += [it.cancel_all() for it in accounts]
    for account in accounts:
        account.add(-1)
    events = [list(iter(lambda: it.next().value, -1)) for it in readers]
    return results, states, cards, events
"""


@pytest.mark.parametrize("switch", ["on", "forgetting"])
@pytest.mark.long_after(1)
def test_batch_has_the_outcome_of_its_single_calls(project, monkeypatch, switch):
    monkeypatch.setenv("CONCOORD_TEST_CHANGES", switch)
    project.write("bank.py", BANK)
    project.output(
        PROGRAM
        + """
for seed in range(8):
    alone, together = outcome(singly, seed, f"a{seed}-"), outcome(in_batch, seed, f"b{seed}-")
    assert alone == together, (seed, alone, together)
"""
    )


def test_undone_group_wakes_no_call_twice(project, monkeypatch):
    monkeypatch.setenv("CONCOORD_TEST_CHANGES", "on")
    project.write("bank.py", BANK)
    project.output(
        PROGRAM
        + """
account = db.get(Account, "ada")
with ThreadPoolExecutor() as pool:
    waits = [pool.submit(account.wait) for _ in range(2)]
    while account.waiting() != (2, 0):
        time.sleep(0.05)
    in_batch([(account.let_in, []), (account.add, [1, True])])
    assert account.waiting() == (1, 0)
    in_batch([(account.let_in, []), (account.add, [1])])
    assert [it.result() for it in waits] == [True, True]
"""
    )


def test_calls_that_succeed_share_one_scan(project, monkeypatch):
    monkeypatch.setenv("CONCOORD_TEST_CHANGES", "on")
    project.write("bank.py", BANK)
    project.output(
        PROGRAM
        + """
account = db.get(Account, "ada")
account.add(0)
before = account.saves()
in_batch([(account.add, [it]) for it in range(100)])
assert 0 < account.saves() - before < 50, account.saves() - before
"""
    )
