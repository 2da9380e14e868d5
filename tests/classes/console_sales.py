"""Customers and orders, as in the guide, for the tests of the console."""

import collections
import dataclasses
import decimal
import enum
import zoneinfo
from datetime import UTC, datetime

import concoord


class Plan(enum.Enum):
    BASIC = "basic"
    GOLD = "gold"


class Right(enum.Flag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass
class Address:
    city: str
    floor: int = 0


@concoord.atomic
class Customer:
    by_email = concoord.Index("email", unique=True)
    by_closed = concoord.Index("closed", "email", keep_none=True)

    def __init__(self, email):
        self.email = email
        self.closed = None

    def order(self, number, cents, tags=()):
        concoord.create(concoord.get(Order, number), concoord.object_name(), cents, tags)

    def close_account(self):
        self.closed = datetime.now(UTC)


@concoord.atomic
class Order:
    by_customer = concoord.Index("customer", "created", references=Customer)
    by_tag = concoord.Index(concoord.each("tags"), "created")

    def __init__(self, customer, cents, tags):
        self.customer = customer
        self.cents = cents
        self.tags = set(tags)
        self.created = datetime.now(UTC)


@concoord.recorded
class Box:
    """Keeps any value."""

    def __init__(self):
        self.content = None
        self.puts = 0

    def fill(self):
        """Store values of which the notation omits a part."""
        self.content = collections.deque([1, 2], maxlen=2)
        self.times = [datetime(2027, 1, 31, 10, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"))]

    def put(self, content):
        self.content = content
        self.puts += 1
        return self.puts

    @concoord.readonly
    def typed(self, text: str = "", amounts: list[decimal.Decimal] = (), ratio: float = 0):
        return repr((text, amounts, ratio))
