"""Classes for release 2.0: their annotations convert nothing, and its check finds nothing."""

import os
from dataclasses import dataclass
from datetime import date

import concoord


@dataclass
class Place:
    city: str


class Almanac:
    def __init__(self):
        self.days = []

    def add(self, day: date) -> int:
        self.days.append(day)
        return len(self.days)

    @concoord.readonly
    def show(self, day: date, data: bytes, count: int, text: str, flag: bool, place: Place) -> str:
        return repr([day, data, count, text, flag, place])

    def variable(self):
        return os.environ.get("CONCOORD_COMPAT")  # concoord: ignore


class Lax:
    def pages(self):
        yield 1

    async def fetch(self):
        pass

    @concoord.readonly
    def remind(self):
        concoord.call_later(1, "fetch")

    def ask(self):
        return concoord.Session("127.0.0.1:1").state


class Wrong(Lax):
    def process(self):
        return os.getpid()
