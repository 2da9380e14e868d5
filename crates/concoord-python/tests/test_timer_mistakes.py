"""A mistake with a timer is reported where a user sees it."""

from __future__ import annotations

import pytest

import concoord
from concoord.testing import LocalObjects


class Alarm:
    def __init__(self, first=None):
        self.rings = 0
        if first:
            concoord.call_later(1, first)
        self.stored = self.ring

    def set(self, seconds, method):
        concoord.call_later(seconds, method)

    def watch(self, method):
        concoord.call_when_lost(concoord.caller().session, method)

    def ring(self):
        self.rings += 1
        return self.rings

    def _not_atomic(self):
        concoord.get(Alarm, "other").ring()


def test_local_objects_raise_the_exception_of_a_timer_once_the_time_has_passed() -> None:
    objects = LocalObjects(Alarm)
    alarm = objects.get(Alarm)
    alarm.set(1, "_not_atomic")
    alarm.set(2, "ring")
    with pytest.raises(RuntimeError, match=r"@concoord\.atomic"):
        objects.advance(2)
    assert alarm.ring() == 2
    objects.advance(1)
    alarm.watch("_not_atomic")
    with pytest.raises(RuntimeError, match=r"@concoord\.atomic"):
        objects.end_session()
