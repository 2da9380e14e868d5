"""A class whose annotation names a base class of the values that it stores."""

import dataclasses

import concoord


@dataclasses.dataclass
class Event:
    order: int


class Diary:
    def __init__(self):
        self.entries = []

    def append(self, event: Event):
        self.entries.append(event)

    @concoord.readonly
    def all(self):
        return self.entries

    @concoord.readonly
    def attributes(self):
        return list(vars(self.entries[0]))
