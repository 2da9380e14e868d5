"""A hosted class that passes values on in each way, and the classes of some values."""

from __future__ import annotations

import dataclasses
import datetime
from typing import NamedTuple

import attrs
import pydantic

import concoord
from concoord.exception import BlockingReturn


class Address(pydantic.BaseModel):
    city: str


class Profile(pydantic.BaseModel):
    name: str
    phone: str = ""
    homes: list[Address] = []

    @pydantic.computed_field
    @property
    def initial(self) -> str:
        return self.name[0]


class Webhook(pydantic.BaseModel, extra="ignore"):
    kind: str


@dataclasses.dataclass
class Card:
    name: str
    phone: str = ""


@dataclasses.dataclass(slots=True)
class Slip:
    name: str
    phone: str = dataclasses.field(default="", compare=False)


@attrs.define
class Badge:
    name: str
    phone: str = ""


@attrs.define
class Label:
    name: str
    phone: str = attrs.field(default="", eq=False)


class Entry(NamedTuple):
    name: str
    phone: str = ""


@dataclasses.dataclass
class Notice:
    text: str


@concoord.atomic
class Desk:
    def __init__(self):
        self.value = None
        self.command = None

    def keep(self, value):
        self.value = value

    @concoord.readonly
    def kept(self):
        return self.value

    @concoord.readonly
    def shown(self):
        return repr(self.value)

    def save(self, profile: Profile):
        self.value = profile

    def file(self, card: Card):
        self.value = card

    def receive(self, hook: Webhook):
        self.value = hook

    def note(self, notice: Notice):
        self.value = notice

    def announce(self, value):
        concoord.emit(value)

    def keep_later(self, value):
        concoord.call_later(0.01, "keep", value)

    def delegate(self, queue, value):
        return concoord.start_job(queue, "next_week", value)

    def opening(self, zone):
        self.value = "changed"
        return datetime.time(9, tzinfo=zone.tzinfo)

    def numbers(self, count):
        return iter(range(count))

    def wait(self, _concoord_command):
        self.command = _concoord_command
        raise BlockingReturn(None)

    def approve(self):
        return self.command is not None and concoord.wake(self.command, True)
