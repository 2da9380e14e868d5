"""The classes that the tests of the console look at."""

import dataclasses
import decimal
import enum

import concoord
from concoord.exception import BlockingReturn
from concoord.threadingobject.dlock import DLock


class Plan(enum.Enum):
    BASIC = "1"
    GOLD = "2"


@dataclasses.dataclass
class Address:
    city: str
    zip: int


class OverdrawnError(Exception):
    pass


@concoord.recorded
class Account:
    def __init__(self) -> None:
        self.owner = ""
        self.balance = 0
        self.limit = 0
        self.details = {}

    def open(self, owner: str, balance: int) -> None:
        self.owner, self.balance = owner, balance

    def deposit(self, amount: int) -> int:
        """Add to the balance, and return the new one."""
        self.balance += amount
        return self.balance

    def withdraw(self, amount: int) -> int:
        if amount > self.balance + self.limit:
            message = f"only {self.balance + self.limit} available"
            raise OverdrawnError(message)
        return self.deposit(-amount)

    @concoord.atomic
    def transfer(self, to: str, amount: int) -> int:
        concoord.get(Account, to).deposit(amount)
        return self.withdraw(amount)

    def set_limit(self, limit: int, days: float | None = None) -> None:
        """Allow an overdraft, for some days or for ever."""
        self.limit = limit
        if days is not None:
            concoord.call_later(days * 86_400, "set_limit", 0)

    def note(self, key: str, value) -> None:
        self.details[key] = value

    def subscribe(
        self, address: Address, plan: Plan, fee: decimal.Decimal, code: str | None = None
    ) -> str:
        self.details.update(address=address, plan=plan, fee=fee)
        return f"{address} {plan} {fee} {code!r}"

    def wait(self, _concoord_command) -> None:
        raise BlockingReturn

    @concoord.readonly
    def __str__(self) -> str:
        return f"{self.owner or 'nobody'} has {self.balance}"


class Branch:
    def __init__(self) -> None:
        self.door = DLock()

    def lock_up(self, _concoord_command) -> None:
        self.door.acquire(_concoord_command)

    @concoord.atomic
    def open_accounts(self, accounts: list[tuple[str, str, int]]) -> None:
        for name, owner, balance in accounts:
            concoord.get(Account, name).open(owner, balance)
