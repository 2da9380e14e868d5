"""Draws values from the bytes of the fuzzer."""

import datetime as dt
import io
import math
import struct
import uuid
from decimal import Decimal

DAY_MICROSECONDS = 24 * 3600 * 10**6


class Input:
    """The remaining bytes. Zeros follow them."""

    def __init__(self, data):
        self.read = io.BytesIO(data).read

    def below(self, bound):
        return int.from_bytes(self.read(((bound - 1).bit_length() + 7) // 8), "little") % bound

    def choice(self, values):
        return values[self.below(len(values))]

    def bytes(self):
        return self.read(self.below(64))

    def text(self):
        return self.bytes().decode(errors="ignore")

    def integer(self):
        return int.from_bytes(self.read(self.below(20)), "little", signed=True)

    def number(self):
        match self.below(4):
            case 0:
                return self.integer()
            case 1:
                return Decimal(f"{self.integer()}e{self.below(256) - 128}")
            case 2:
                (number,) = struct.unpack("<d", self.read(8).ljust(8, b"\0"))
                return math.inf if math.isnan(number) else number
        return self.choice([False, True, -0.0, -math.inf, Decimal("Infinity"), 2**63, -(2**63)])

    def naive(self):
        day = dt.datetime.fromordinal(1 + self.below(dt.date.max.toordinal()))
        return day + dt.timedelta(microseconds=self.below(DAY_MICROSECONDS))

    def aware(self):
        offset = dt.timedelta(minutes=self.below(2879) - 1439)
        return self.naive().replace(tzinfo=dt.timezone(offset))

    def kind(self, depth=2):
        """Return a function that draws keys, which Python can compare with each other."""
        if depth and self.below(4) == 3:
            parts = [self.kind(depth - 1) for _ in range(self.below(4))]
            return lambda: tuple(draw() for draw in parts[: self.below(4)])
        return self.choice(
            [
                *(self.number, self.text, self.bytes, self.naive, self.aware),
                lambda: self.naive().date(),
                lambda: self.naive().time(),
                lambda: self.aware().timetz(),
                lambda: self.naive() - self.naive(),
                lambda: uuid.UUID(int=self.below(1 << 128)),
            ]
        )
