"""A deterministic class, and a class that acts on only some hosts. Neither calls the other."""

import os
import secrets

import concoord


class Audit:
    def __init__(self):
        self.ticks = 0
        self.timers = []

    def act(self, hosts, events=0, timers=0, delay=0):
        """Emit events and set timers, but only on these hosts."""
        if os.environ.get("NEIGHBOR_HOST") in hosts:
            for number in range(events):
                concoord.emit(number)
            self.timers += [concoord.call_later(delay, "tick") for _ in range(timers)]

    @concoord.readonly
    def timer_numbers(self):
        return self.timers

    def tick(self):
        self.ticks += 1


class Wallet:
    def __init__(self):
        self.bookings = 0
        self.timers = []
        self.tokens = []

    def book(self):
        self.bookings += 1
        concoord.emit(self.bookings)

    def book_later(self):
        concoord.call_later(0, "book")

    def draw_later(self, delay, count=1):
        self.timers += [concoord.call_later(delay, "draw") for _ in range(count)]

    def draw(self):
        self.tokens.append(secrets.token_hex())

    @concoord.readonly
    def drawn(self):
        return self.tokens

    @concoord.readonly
    def timer_numbers(self):
        return self.timers
