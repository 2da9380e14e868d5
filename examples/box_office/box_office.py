"""A box office that never sells a seat twice. Replicas host this class.

A customer first holds seats, and then has ten minutes to buy them. If too few seats are free, the
customer may wait until the holds of others end.
"""

import dataclasses
import itertools

import concoord
from concoord import call_when_lost
from concoord.exception import BlockingReturn

HOLD_SECONDS = 600
SEATS_PER_HOLD_MAX = 8


class SoldOutError(Exception):
    """Too few seats are free."""


class NoHoldError(Exception):
    """The customer holds no seats. The hold may have expired."""


@dataclasses.dataclass
class Hold:
    """Seats that only one customer can buy, until the timer fires."""

    seats: list[str]
    timer: int


@dataclasses.dataclass
class Waiter:
    """A customer who waits for free seats."""

    customer: str
    count: int
    timer: int
    lost_call: int


class BoxOffice:
    """The seats of one show."""

    def __init__(self, rows=10, seats_per_row=10):
        """Start with all seats free."""
        places = itertools.product(range(1, rows + 1), range(1, seats_per_row + 1))
        self.free = [f"{row}-{seat}" for row, seat in places]
        self.holds = {}  # by customer
        self.tickets = {}  # the bought seats of each customer
        self.waiters = {}  # by their parked calls, in order

    def hold(self, customer, count, wait=0, *, _concoord_command):
        """Hold seats, and return them. Wait up to `wait` seconds if too few are free.

        A customer has one hold: a second call returns the same seats.
        """
        if not isinstance(count, int) or not 1 <= count <= SEATS_PER_HOLD_MAX:
            raise ValueError(f"hold between 1 and {SEATS_PER_HOLD_MAX} seats")
        if customer in self.holds or (count <= len(self.free) and not self.waiters):
            return self._hold(customer, count)
        if wait <= 0 or count > self._unsold():
            raise SoldOutError("too few seats are free")
        lost_call = self._watch(_concoord_command.client.session)
        timer = concoord.call_later(wait, "_give_up", _concoord_command)
        self.waiters[_concoord_command] = Waiter(customer, count, timer, lost_call)
        raise BlockingReturn

    def buy(self, customer):
        """Turn the customer's hold into tickets, and return their seats."""
        seats = self._end_hold(customer)
        self.tickets.setdefault(customer, []).extend(seats)
        self._serve_waiters()
        return seats

    def cancel(self, customer):
        """Free the seats of the customer's hold."""
        self.free[:0] = self._end_hold(customer)
        self._serve_waiters()

    @concoord.readonly
    def summary(self):
        """Return the numbers of free, held and sold seats, and of waiting customers."""
        return {
            "free": len(self.free),
            "held": self._unsold() - len(self.free),
            "sold": sum(len(seats) for seats in self.tickets.values()),
            "waiting": len(self.waiters),
        }

    def __concoord_cancelled__(self, command):
        """Forget a call that no longer waits."""
        self._remove_waiter(command)
        self._serve_waiters()

    def __concoord_migrate__(self):
        """Complete the waiters of an earlier version of this class."""
        for command, waiter in self.waiters.items():
            if not hasattr(waiter, "lost_call"):
                waiter.lost_call = self._watch(command.client.session)

    def _watch(self, session):
        return call_when_lost(session, "_lost", session)

    def _lost(self, session):
        """Forget the calls of a web server that has died."""
        for command in [each for each in self.waiters if each.client.session == session]:
            self._remove_waiter(command)
        self._serve_waiters()

    def _hold(self, customer, count):
        if customer not in self.holds:
            seats, self.free = self.free[:count], self.free[count:]
            timer = concoord.call_later(HOLD_SECONDS, "cancel", customer)
            self.holds[customer] = Hold(seats, timer)
        return self.holds[customer].seats

    def _end_hold(self, customer):
        if customer not in self.holds:
            raise NoHoldError(f"{customer} holds no seats")
        hold = self.holds.pop(customer)
        concoord.cancel_later(hold.timer)
        return hold.seats

    def _serve_waiters(self):
        for command, waiter in list(self.waiters.items()):
            if waiter.count <= len(self.free):
                result = self._hold(waiter.customer, waiter.count)
            elif waiter.count > self._unsold():
                result = SoldOutError("too few seats are left")
            else:
                break
            self._remove_waiter(command)
            concoord.wake(command, result)

    def _unsold(self):
        return len(self.free) + sum(len(hold.seats) for hold in self.holds.values())

    def _give_up(self, command):
        self._remove_waiter(command)
        concoord.wake(command, SoldOutError("too few seats became free"))
        self._serve_waiters()

    def _remove_waiter(self, command):
        waiter = self.waiters.pop(command)
        concoord.cancel_later(waiter.timer)
        concoord.cancel_later(waiter.lost_call)
