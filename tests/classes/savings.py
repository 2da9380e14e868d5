"""Accounts with all that a backup must bring back: indexes, items, timers, locks and jobs."""

from dataclasses import dataclass

import concoord
from concoord.threadingobject.dlock import DLock


@dataclass
class Entry:
    amount: int
    note: str


@concoord.recorded
class Account:
    by_balance = concoord.Index("balance")
    by_email = concoord.Index("email", unique=True)

    def __init__(self):
        self.balance, self.email = 100, None
        self.entries = concoord.SortedDict()
        self.lock = DLock()

    def set_email(self, email):
        self.email = email
        concoord.emit(email)
        return email

    def book(self, amount, note=""):
        self.balance += amount
        self.entries[len(self.entries)] = Entry(amount, note)

    def keep(self, data):
        self.kept = getattr(self, "kept", b"") + data
        return len(self.kept)

    def book_later(self, seconds, amount):
        concoord.call_later(seconds, "book", amount)

    @concoord.atomic
    def transfer(self, to, amount, number):
        self.book(-amount, str(number))
        concoord.get(Account, to).book(amount)
        concoord.start_job("receipts", "send", id=str(number))

    def acquire(self, _concoord_command):
        return self.lock.acquire(_concoord_command)

    def wreck(self):
        self.balance = 0
        self.entries.clear()

    @concoord.readonly
    def summary(self):
        return self.balance, [it.amount for it in self.entries.values()]

    @concoord.readonly
    def numbers(self):
        return [int(it.note) for it in self.entries.values() if it.note]
