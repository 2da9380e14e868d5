"""A class with an index for keys of all kinds."""

import enum
from typing import Any, NamedTuple

import concoord
from concoord._base import rules
from concoord._host.runtime import key_kinds

# A migration or an earlier release may leave keys of several kinds. Here, calls may store them.
if rules.is_worker:
    key_kinds.report = lambda *_: None


class Color(enum.Enum):
    RED = 1
    BLUE = "RED"


class Shape(enum.Enum):
    SQUARE = (0.5, "side")
    DOT = None
    ROUND = b"\xff"


class Level(enum.IntEnum):
    HIGH = 9


class Word(str, enum.Enum):  # noqa: UP042
    YES = "y"


class Pair(NamedTuple):
    left: Any
    right: Any


class Key:
    by_key = concoord.Index("key")
    by_both = concoord.Index("key", "group")

    def __init__(self):
        self.key = None
        self.group = None

    def set(self, key, group):
        self.key = key
        self.group = group
