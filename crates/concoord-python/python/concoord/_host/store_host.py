"""Runs steps on the objects of a worker that has a store. A step costs the objects that it touches.

RecordHost ─┬─ SweepHost ── TimerHost ─┬─ StoreHost
└─ UpgradeHost ────────────┘
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from concoord._host import waits as _waits
from concoord._host.code.classes import REMOVING_HOOK
from concoord._host.state.records import Loaded
from concoord._host.timer_host import TimerHost
from concoord._host.upgrade_host import UpgradeHost
from concoord._interface import INIT
from concoord._models.effort import call_budget
from concoord.exception import BlockingReturn, RefusedError, UnblockingReturn

if TYPE_CHECKING:
    from concoord._concoord import Records
    from concoord._host.host import Ended, Step
    from concoord._host.object_waits import ObjectWaits
    from concoord._host.waits import Key


class StoreHost(TimerHost, UpgradeHost):
    """The objects of a worker from version 2 on."""

    unnamed_class = None

    def with_store(self, records: Records, keeps_objects: bool) -> StoreHost:
        """Return this host, or one that has only what the store has."""
        return self if keeps_objects else type(self)(self._classes, records)

    def adopt(self, key: Key, instance: Any, waits: ObjectWaits) -> None:
        """Take over an object that has no record yet."""
        self._objects.changed[key] = Loaded(None, waits, 0)
        self._objects.replace(key, instance)
        self._objects.report_progress(len(self._objects.changed))
        if waits.has_sessions():
            self._with_sessions.add(key)
        if method := self._classes[key[0]].lost_hook_replacement:
            self._call_internally(key, None, method)
            self._leave()

    def begin_read(self, time_ms: int, /) -> None:
        """Begin calls that only read."""
        self._leave()
        super().begin_read(time_ms)

    def begin_step(self, step: Step, /) -> Any:
        """Begin a step. Each call passes here, so the usual case calls no further method.

        Return the object that a client calls, if it exists.
        """
        call_budget.steps = 0
        if self._removed:
            self._finish_removals()
        key, instance = step[4], None
        if key is not None:
            if self._is_ending or self._has_overdue_timers or self._hooked:
                self._do_share_of(key)
            current = self._current
            if current is None or current[0] != key or current[1].entry != self._entry:
                instance = self._enter(key)
                _waits.current().step = step
            else:
                instance, current[1].waits.step = current[1].instance, step
        # Random numbers depend on the step only, so that they don't change if another step of the
        # entry is skipped, or was executed by an earlier worker.
        self._draws.step = step
        return instance

    def _do_share_of(self, key: Key) -> None:
        self._end_pending_sessions(key)
        while self._has_overdue_timers and self._fire_next(key):
            pass
        self._call_lost_hook(key)

    def method(self, class_name: str, name: str, method: str) -> Any:
        """Return a method of the object of this step. Its call creates the object, if need be."""
        hosted = self._classes[class_name]
        # The log contains a read if that acknowledges replies.
        if method in hosted.changing_nothing:
            return self.method_for_read(class_name, name, method)
        if self._current is None or self._current[1].instance is None or method == INIT:
            # The arguments are not decoded yet. If they are refused, nothing may be created.
            is_known = method in hosted.callables or method == INIT
            call = functools.partial(self._create_and_call, (class_name, name), method)
            return call if is_known else None
        return hosted.method(self._current[1].instance, method)

    def _create_and_call(self, key: Key, method: str, /, *args: Any, **kwargs: Any) -> Any:
        try:
            function = super().method(*key, method)
        except (BlockingReturn, UnblockingReturn) as error:
            message = f"the constructor of {key[0]} can't raise {type(error).__name__}"
            raise RuntimeError(message) from error
        return function(*args, **kwargs)

    def take_ended(self) -> list[Ended]:
        """Return the parked calls that ended."""
        if self._removed:
            self._finish_removals()
        if self._current is not None:
            self._collect_ended(self._current[0], self._current[1].waits)
        ended, self._ended = self._ended, []
        return ended

    def remove(self, class_name: str, name: str) -> bool:
        """Remove an object for a client. Return whether it existed."""
        key = class_name, name
        if self._has_removing_hook(key):
            instance, emitted = self._peek(key), len(self.outbox)
            try:
                if instance is not None:
                    self._call_removing_hook(key)
            except BaseException as error:
                if type(error) is RefusedError:
                    raise
                # A broken object must not be able to stay for ever.
                del self.outbox[emitted:]
                self._report_failure(key, instance, REMOVING_HOOK, error)
        return self._remove(*key)

    def _has_removing_hook(self, key: Key) -> bool:
        return key[0] in self._classes and hasattr(self._classes[key[0]].cls, REMOVING_HOOK)

    def _call_removing_hook(self, key: Key) -> None:
        # Without a step, the hook can't make the client wait.
        hook = getattr(self._enter(key), REMOVING_HOOK)
        try:
            hook()
        except UnblockingReturn as error:
            _waits.current().blocking_outcome(error)
        except BlockingReturn:
            message = f"{REMOVING_HOOK} can't wait"
            raise RuntimeError(message) from None
