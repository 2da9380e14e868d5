"""A class whose code hangs, crashes or is slow on request, and a sound one."""

import functools
import os
import select

import concoord
from concoord.exception import ObjectCrashedError
from concoord.threadingobject.dlock import DLock


def act(how):
    """Fail in that way, or take so many seconds. No wait needs a processor."""
    if how == "hang":
        act(3600)
    elif how == "crash":
        os._exit(1)  # concoord: ignore
    elif how == "raise":
        raise ValueError("<b>no paper</b>")
    elif how == "pretend":
        raise MemoryError
    elif how == "allocate":
        pages = []
        while True:
            pages.append(bytes(1 << 24))
    elif how:
        select.select([], [], [], how)  # concoord: ignore


class JamError(Exception):
    """It can be pickled, but not loaded."""

    def __init__(self, tray, page):
        super().__init__(f"{tray}, {page}")


class Receipt:
    """It loads only as a part of its till."""

    def __init__(self, till):
        self.number, self.till = 1, till
        till.receipts = {self: "open"}

    def __hash__(self):
        return self.number


class Chart:
    def __init__(self, how):
        self.how = how

    def __getstate__(self):
        act(self.how)
        return vars(self)

    def __setstate__(self, state):
        act("crash" if os.access("no memory", os.F_OK) else None)
        vars(self).update(state)


class Report:
    def __init__(self):
        self.done = []
        self.is_mended = False
        if concoord.object_name().startswith("constructor "):
            act(concoord.object_name().split()[1])

    def render(self, how=None, label=None):
        self.done.append(label)
        act(how)
        return len(self.done)

    @concoord.readonly
    def look(self, how=None):
        act(how)
        return self.done

    @concoord.atomic
    def search(self):
        while not concoord.exists(concoord.get(Report, "missing")):
            pass

    def draw(self, how):
        self.chart, self.lock = Chart(how), DLock()

    def borrow(self, _concoord_command):
        return self.lock.acquire(_concoord_command)

    def attend(self):
        concoord.call_when_lost(concoord.caller().session, "fire", None, 0)

    def plan(self, when, hows):
        for number, how in enumerate(hows):
            concoord.call_at(when, "fire", how, number)

    def fire(self, how, number):
        act(None if self.is_mended else how)
        self.done.append(number)

    def __concoord_guards__(self, token):
        act("hang")

    def cancel(self, number):
        return concoord.cancel_later(number)

    def mend(self, _note=None):
        self.is_mended = True


def counted(method):
    @functools.wraps(method)
    def count_and_run(self, *args):
        self.sales += 1
        return method(self, *args)

    return count_and_run


class Till:
    def __init__(self):
        self.sales = 0

    @concoord.readonly
    def count(self):
        return self.sales

    @concoord.atomic
    def sell_report(self, name):
        self.sales += 1
        return concoord.get(Report, name).render()

    @concoord.atomic
    def resell_report(self, name):
        return concoord.get(Till, "branch").sell_report(name)

    @counted
    @concoord.atomic
    def lend_report(self, name):
        return concoord.get(Report, name).render()

    @concoord.atomic
    def refuse_report(self, name):
        raise ObjectCrashedError(name)

    def order_report(self, name, method="sell_report"):
        concoord.call_later(0, method, name)

    def order_reports(self, names, is_shared):
        self.ordered = names if is_shared else []
        concoord.call_later(0, "sell_reports", names, chart=Chart(None))

    @concoord.atomic
    def sell_reports(self, names, chart):
        assert vars(chart).pop("how") is None
        while names:
            self.sell_report(names.pop())
        assert not self.ordered
        act(None if concoord.exists(concoord.get(Report, "paper")) else "raise")

    def order_with(self, what, method):
        part = {"error": JamError(1, 2), "chart": Chart("crash"), "function": lambda: what}[what]
        concoord.call_later(0, method, [part, "more"])

    def order_receipt(self):
        concoord.call_later(0, "fail", Receipt(self))

    def fail(self, _parts):
        act("raise")

    @concoord.atomic
    def pop_and_fail(self, parts):
        del parts[0]
        act("raise")

    @concoord.atomic
    def pass_on_chain(self, length):
        chain = functools.reduce(lambda rest, _: [rest], range(length), [])
        concoord.get(Till, "branch").fail(chain)

    def order_lazily(self, names):
        concoord.call_later(0, "sell_each", (name for name in names))

    @concoord.atomic
    def sell_each(self, names):
        for name in names:
            self.sell_report(name)

    def sell(self, seconds=0):
        act(seconds)
        self.sales += 1
        return self.sales


class PickledTill(Till):
    def __getstate__(self):
        return dict(vars(self))


class Desk:
    by_room = concoord.Index("room", unique=True)

    def __init__(self):
        self.room = None

    def look(self):
        return self.room

    def move(self, rooms):
        self.room = rooms.pop()

    def move_later(self, rooms):
        concoord.call_later(0, "move", rooms)
