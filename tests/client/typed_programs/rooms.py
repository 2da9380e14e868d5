"""The classes whose proxies `correct.py` and `mistakes.py` use."""

from __future__ import annotations

import dataclasses
import sys
from typing import TYPE_CHECKING, Any

import concoord

if TYPE_CHECKING:
    from datetime import datetime

# A name with two origins: the stub imports it from this module.
if sys.platform == "win32":
    from fractions import Fraction as Width
else:
    from decimal import Decimal as Width


@dataclasses.dataclass
class Message:
    text: str


class Room:
    def __init__(self, capacity: int = 10) -> None:
        self.capacity = capacity
        self.messages: list[Message] = []

    def post(self, message: Message, *, pinned: bool = False, _concoord_command: Any) -> int:
        self.messages.append(message)
        return len(self.messages)

    @concoord.readonly
    def latest(self, since: datetime | None = None) -> Message | None:
        return self.messages[-1] if self.messages else None

    @concoord.atomic
    def move(self, to: str) -> None:
        concoord.get(Room, to).extend(self.messages)
        self._clear()

    def extend(self, messages: list[Message]) -> None:
        self.messages += messages

    def _clear(self) -> None:
        self.messages = []

    def __len__(self) -> int:
        return len(self.messages)


class Door:
    """Its methods have the names of members of proxies."""

    def close(self, force: bool) -> bool:
        return force

    def state(self) -> str:
        return "open"

    def width(self) -> Width:
        return Width("0.9")


class Guard:
    def watch(self, door: str) -> bool:
        return bool(door)
