"""A hosted class with a `frozendict`, for Python 3.15 and later."""

import builtins
import dataclasses

import concoord

frozendict = builtins.frozendict


@dataclasses.dataclass
class Plan:
    limits: frozendict[str, int] = frozendict(seats=1)  # noqa: RUF009 - it is immutable


@concoord.atomic
class Tariff:
    def __init__(self):
        self.rates = frozendict(eur=[1])
        self.empty = frozendict()

    def echo(self, value):
        return value

    def kind(self, rates: frozendict[int, float]):
        return repr(rates)

    def current(self):
        return self.rates

    def add_and_fail(self):
        self.rates["eur"].append(2)
        raise KeyError
