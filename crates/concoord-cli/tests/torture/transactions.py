"""The Python classes whose objects the torture test changes together."""

from __future__ import annotations

from typing import Any

import concoord

Step = tuple[str, str, list[int]]
"""The name of a list, a method, and its arguments."""


class AbortedError(Exception):
    """Ends a transaction after it has changed objects."""


class Hanging:
    """The base of all hosted classes."""

    def hang(self) -> None:
        """Never end."""
        while True:
            pass


class Account(Hanging):
    """A balance, and the numbers of the transfers that have changed it."""

    def __init__(self) -> None:
        """Create an empty account."""
        self.balance = 0
        self.booked: list[int] = []

    def open(self, balance: int) -> None:
        """Set the first balance."""
        self.balance = balance

    def book(self, number: int, amount: int) -> None:
        """Change the balance, and only then check it."""
        self.balance += amount
        self.booked.append(number)
        if self.balance < 0:
            raise AbortedError

    @concoord.atomic
    def transfer(self, number: int, to: str, amount: int) -> list[None]:
        """Book the deposit first, so that an overdraft must undo both accounts."""
        concoord.get(Account, to).book(number, amount)
        self.book(number, -amount)
        return [None, None]

    @concoord.readonly
    def read(self) -> int:
        """Return the balance."""
        return self.balance

    @concoord.readonly
    def audit(self) -> list[int]:
        """Return the numbers of the transfers, followed by the balance."""
        return [*self.booked, self.balance]

    @concoord.atomic
    def open_all(self, count: int, balance: int) -> None:
        """Open `count` accounts."""
        for account in _accounts(count):
            account.open(balance)

    @concoord.readonly
    def read_all(self, count: int) -> list[int]:
        """Read `count` accounts."""
        return [account.read() for account in _accounts(count)]

    @concoord.readonly
    def audit_all(self, count: int) -> list[list[int]]:
        """Audit `count` accounts."""
        return [account.audit() for account in _accounts(count)]


def _accounts(count: int) -> list[Account]:
    return [concoord.get(Account, str(name)) for name in range(count)]


class List(Hanging):
    """A list that only grows."""

    def __init__(self) -> None:
        """Create an empty list."""
        self.items: list[int] = []

    def append(self, item: int) -> None:
        """Append an item."""
        self.items.append(item)

    @concoord.readonly
    def read(self) -> list[int]:
        """Return the list itself. Later steps of a transaction must not change that result."""
        return self.items

    def fail(self) -> None:
        """Abort the transaction."""
        raise AbortedError

    @concoord.atomic
    def run(self, *steps: Step) -> list[Any]:
        """Run steps, and return their results."""
        return _run(steps)

    @concoord.readonly
    def run_reads(self, *steps: Step) -> list[Any]:
        """Run steps that only read, without a log entry."""
        return _run(steps)


def _run(steps: tuple[Step, ...]) -> list[Any]:
    return [getattr(concoord.get(List, name), method)(*args) for name, method, args in steps]


class Member(Hanging):
    """Holds a value that no other member has, and remembers each of its claims."""

    by_value = concoord.Index("value", unique=True)
    by_claim = concoord.Index("last_claim")

    def __init__(self) -> None:
        """Begin without a value."""
        self.value: int | None = None
        self.last_claim: int | None = None
        self.claims = concoord.SortedDict[int, int]()

    def claim(self, number: int, value: int) -> list[None]:
        """Take a value. Only the index can undo this plain method."""
        self.value = self.claims[number] = value
        self.last_claim = number
        return []

    @concoord.readonly
    def read(self) -> tuple[int | None, int | None]:
        """Return the attributes of both indexes."""
        return self.value, self.last_claim

    @concoord.readonly
    def numbers(self) -> list[int]:
        """Return the numbers of its claims."""
        return list(self.claims)

    @concoord.readonly
    def scan(self, count: int, at: int) -> list[int]:
        """Return what an index must have: each key in order, followed by its member."""
        pairs = [(concoord.get(Member, str(it)).read()[at], it) for it in range(count)]
        held = sorted((key, member) for key, member in pairs if key is not None)
        return [number for pair in held for number in pair]

    @concoord.readonly
    def search(self, at: int) -> list[int]:
        """Return the same from the index."""
        rows = concoord.find([Member.by_value, Member.by_claim][at])
        return [number for row in rows for number in (row.key[0], int(row.name))]

    @concoord.readonly
    def compare(self, count: int, at: int) -> list[list[int]]:
        """Return both."""
        return [self.scan(count, at), self.search(at)]


class Relative(Hanging):
    """A parent or a child. Each life of a parent has a generation, which its own children share."""

    by_parent = concoord.Index("parent", references="Relative", on_remove="cascade")
    by_family = concoord.Index("parent", "generation")

    def __init__(self) -> None:
        """Begin without relatives."""
        self.parent: int | None = None
        self.generation = 0
        self.born = 0

    @concoord.atomic
    def bear(self, number: int, count: int) -> list[None]:
        """Create children."""
        self.generation = self.generation or number + 1
        self.born += count
        for nth in range(count):
            child = concoord.get(Relative, f"child {number}.{nth}")
            child.attach(int(concoord.object_name()), self.generation)
        return []

    def attach(self, parent: int, generation: int = 0) -> list[None]:
        """Become a child. Only the index can undo this plain method."""
        self.parent = parent
        self.generation = generation
        return []

    def leave(self) -> list[None]:
        """Be removed."""
        concoord.remove_self()
        return []

    @concoord.readonly
    def expected(self) -> list[int]:
        """Return how many children its generation must have, and how many earlier ones."""
        return [self.born, 0]

    @concoord.readonly
    def found(self) -> list[int]:
        """Return the same from the index. A removed parent may still have children."""
        if not self.generation:
            return [0, 0]
        name = int(concoord.object_name())
        own = concoord.count(Relative.by_family, name, self.generation)
        return [own, concoord.count(Relative.by_family, name, start=1) - own]

    @concoord.readonly
    def audit(self) -> list[list[int]]:
        """Return both."""
        return [self.expected(), self.found()]

    @concoord.readonly
    def missing_parents(self) -> list[int]:
        """Return those that a child names."""
        named = concoord.distinct(Relative.by_family)
        return [it for it in named if not concoord.exists(concoord.get(Relative, it))]
