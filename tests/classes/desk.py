"""A hosted class with the events, jobs and atomic methods of cluster version 2.

Stored data of the releases has this file, so it never changes.
"""

import dataclasses

from notepad import Notepad

import concoord


@dataclasses.dataclass(frozen=True, slots=True)
class Stamp:
    label: str
    count: int


class Desk(Notepad):
    def __init__(self):
        super().__init__()
        self.stamps = []

    def publish(self, label):
        self.stamps.append(Stamp(label, len(self.stamps)))
        concoord.emit(answer := self.draw(label))
        return answer

    @concoord.atomic
    def start_job(self, label):
        return self._answer(label, concoord.start_job("errands", "errand", self.draw(label)))

    @concoord.atomic
    def change_and_fail(self, label):
        self.publish(label)
        self.draw_later(label, 0)
        self.numbers.update(range(1000, 1100))
        raise ValueError(self.take(label))

    @concoord.atomic
    def catch_undo(self, label, name):
        """Call an atomic method that fails, and then use a list from before the undo."""
        stamps = self.stamps
        try:
            concoord.get(Desk, name).change_and_fail(label)
        except ValueError as error:
            stamps.append(Stamp(str(error), -1))
        return self.list_stamps(label)

    def list_stamps(self, label):
        return self._answer(label, self.stamps)
