"""A mistake with a timer is reported where a user sees it."""

from __future__ import annotations

import datetime

import pytest
from support.frames import WorkerProcess

import concoord
import concoord.proxy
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


class DynamicAlarm(Alarm):
    def __getattr__(self, name):
        if name != "dynamic":
            raise AttributeError(name)
        return self.ring


def test_timer_needs_seconds_and_a_method_that_exists() -> None:
    objects = LocalObjects(Alarm)
    with pytest.raises(TypeError, match="seconds must be a number of seconds"):
        objects.get(Alarm).set(datetime.date(2026, 1, 31), "ring")
    with pytest.raises(AttributeError, match="Alarm has no method 'rung'"):
        objects.get(Alarm).set(1, "rung")
    with pytest.raises(AttributeError, match="Alarm has no method 'rung'"):
        objects.get(Alarm, "new", first="rung")
    assert (objects.names(Alarm), objects._driver.wake_at()) == ([""], None)


@pytest.mark.parametrize(("cls", "method"), [(Alarm, "stored"), (DynamicAlarm, "dynamic")])
def test_timer_may_call_what_is_no_method_of_the_class(cls: type, method: str) -> None:
    objects = LocalObjects(cls)
    alarm = objects.get(cls, first=method)
    alarm.set(1, method)
    objects.advance(1)
    assert alarm.ring() == 3


def test_worker_refuses_an_unknown_method() -> None:
    with WorkerProcess("waiting.Alarm") as worker:
        assert "has no method 'rung'" in repr(worker.call("set", 1, "rung"))


@pytest.mark.parametrize("version", [1, 5])
def test_old_version_accepts_an_unknown_method(capfd, version) -> None:
    with WorkerProcess("waiting.Alarm", version=version) as worker:
        assert worker.call("set", 1, "rung") is None
    assert version == 1 or "WARNING: the object '' has set a timer" in capfd.readouterr().err


def test_built_in_lock_is_refused_since_no_end_of_a_session_would_free_it():
    with pytest.raises(TypeError, match="Lock needs a replica"):
        LocalObjects(concoord.proxy.Lock)
