"""A hosted class with what cluster version 5 adds to the log, to its table and to its code."""

import dataclasses
import secrets

import concoord


@dataclasses.dataclass(frozen=True, slots=True)
class Prize:
    """Pickle stores the fields by position, so only the outline of this module has their names."""

    label: str
    cents: int


@concoord.atomic
class Raffle:
    def __init__(self):
        self.prize = Prize(label="cup", cents=5)
        self.tickets = concoord.SortedDict()
        self.migrations = 0

    def draw(self):
        ticket = secrets.token_hex(8)
        concoord.emit(ticket)
        return self.tickets.append(ticket)

    def draw_and_fail(self):
        self.draw()
        raise ValueError("the class is atomic, so the draw is undone")

    def draw_later(self, seconds):
        return concoord.call_later(seconds, "draw")

    def cancel(self, timer):
        return concoord.cancel_later(timer)

    def discard(self, number):
        del self.tickets[number]

    @concoord.readonly
    def drawn(self):
        return dict(self.tickets)
