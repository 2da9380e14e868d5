"""A hosted class for tests that count how often a worker has to read from the store."""

import concoord


class Account:
    by_balance = concoord.Index("balance")

    def __init__(self):
        self.balance = 0
        self.notes = concoord.SortedDict()

    def deposit(self, amount):
        self.balance += amount

    @concoord.atomic
    def pay(self, amount, to):
        for name in to if isinstance(to, list) else [to]:
            concoord.get(Account, name).deposit(amount)

    @concoord.atomic
    def open_all(self, start, stop):
        for name in range(start, stop):
            concoord.get(Account, name).deposit(name)

    def note(self, *keys):
        self.notes.update(dict.fromkeys(keys))

    @concoord.readonly
    def richest(self):
        return [it.name for it in concoord.find(Account.by_balance, reverse=True, limit=3)]
