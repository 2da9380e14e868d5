"""Methods whose memory or work must not get out of hand."""

import itertools
import os
import random
import time

import concoord


class Blob:
    """An ordinary class, so its instances can't be sent to a client."""

    def __init__(self, data):
        self.data = data


class Source:
    def __init__(self):
        self.made = 0

    def blobs(self, count, size):
        return (self._make(size) for _ in range(count))

    def _make(self, size):
        self.made += 1
        return Blob(bytes(size))

    def sharing_blobs(self, count, size):
        shared = bytes(size)
        return (Blob(shared) for _ in range(count))

    @concoord.atomic
    def count_of_other(self, method, count, size):
        return len(getattr(concoord.get(Source, "other"), method)(count, size))

    def count_made(self):
        return self.made

    def values_read_by_any_of(self, count):
        values = itertools.count()
        concoord.any_of(itertools.islice(values, count))
        return next(values)

    def draw(self, *sizes):
        return [os.urandom(size) for size in sizes]

    def draw_shared(self, size):
        return random.randbytes(size)


class Ticket:
    """The two indexes end with different attributes."""

    by_number = concoord.Index("number")
    by_state = concoord.Index("state", "text")

    def __init__(self):
        self.number, self.state, self.text = None, None, ""

    def set(self, number, state):
        self.number, self.state = number, state
        self.text = random.randbytes(200).hex()

    @concoord.atomic
    def open_all(self, count):
        for number in range(count):
            concoord.get(Ticket, str(number)).set(number, "open")

    @concoord.readonly
    def page(self, state, after=None):
        where = [(Ticket.by_state, state)]
        rows = concoord.find(Ticket.by_number, where=where, after=after, limit=100)
        return [row.key[0] for row in rows], rows[-1].cursor if rows else None

    @concoord.atomic
    def close_and_fail(self, number):
        concoord.get(Ticket, str(number)).set(number, "closed")
        raise ValueError(self.page("open")[0][0])


class Holder:
    """Its pickling takes as long as `delay_s` says, whatever its size."""

    def __init__(self):
        self.data, self.delay_s = b"", 0

    def fill(self, size, delay_s):
        self.data, self.delay_s = bytes(size), delay_s

    def spoil(self, name):
        setattr(self, name, (it for it in ()))

    def __getstate__(self):
        time.sleep(self.delay_s)
        return vars(self)
