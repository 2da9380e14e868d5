"""How a worker runs steps on its objects, wherever it keeps them."""

from __future__ import annotations

import abc
import functools
import os
import sys
from typing import TYPE_CHECKING, Any

from concoord import _traceback
from concoord._concoord import Notes
from concoord._host import version as _version
from concoord._host import waits as _waits
from concoord._host.code.classes import CANCELLED_HOOK
from concoord._host.emitted import Outbox
from concoord._host.runtime import determinism
from concoord._host.state import inspection
from concoord._interface import CREATE, INIT
from concoord._json.methods import JsonMethods
from concoord._models.effort import call_budget
from concoord._unrecorded import unrecorded_methods
from concoord.exception import BlockingReturn, ObjectRemovedError, UnblockingReturn

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._host.code.classes import Classes
    from concoord._host.waits import Key, Parked, Timer

Step = tuple[int, int, int, str, "Key | None"]
"""The session, sequence number, thread, method, and the key of the object if a client calls one."""

Ended = tuple[int, int, Any, "tuple[str, str, str] | None"]
"""A parked call that has ended: its session, its sequence number, and its result or exception.

The class, the name and the method that it has called are for the history, which version 1 lacks.
"""


class Host(abc.ABC):
    """The objects of a worker. `src/worker/steps.rs` calls the public methods."""

    def __init__(self, classes: Classes) -> None:
        """Start without objects."""
        self._classes = classes
        self._draws = determinism.draws
        self.end = determinism.end
        self.passes_commands = any(hosted.with_command for hosted in classes.values())
        self.plain_methods = {
            (class_name, method): function
            for class_name, hosted in classes.items()
            for method, function in hosted.plain.items()
        }
        """Methods to call directly on the object that `begin_step` returns. Version 1 has none."""
        self.outbox = Outbox()
        self.on_failure: Callable[[BaseException], object] = lambda _: None
        """Gets the exception of each timer or hook, after it was logged."""

    @abc.abstractmethod
    def _enter(self, key: Key) -> Any:
        """Return an object that a step may change, or `None`. Its `Waits` become current."""

    @abc.abstractmethod
    def _peek(self, key: Key) -> Any:
        """Return an object to read, or `None`."""

    @abc.abstractmethod
    def _replace(self, key: Key, instance: Any) -> None:
        """Replace the object that was entered. `None` removes it."""

    @abc.abstractmethod
    def _timers(self, key: Key) -> list[Timer]:
        """Return the timers of an object that exists, in the order in which they are due."""

    def show_state(self, key: Key, clock_start_ms: int, path: list[str | int], offset: int) -> Any:
        """Return a part of the state of an object, or `None` if there is no such object."""
        instance = self._peek(key) if key[0] in self._classes else None
        if instance is None:
            return None
        return inspection.state(instance, self._timers(key), clock_start_ms, path, offset)

    def set_version(self, version: int, /) -> None:
        """Follow the rules of this cluster version from now on."""
        _version.current = version

    def unrecorded(self) -> dict[str, set[str] | None]:
        """Return the `unrecorded_methods` of each class that has any."""
        found = {name: unrecorded_methods(hosted.cls) for name, hosted in self._classes.items()}
        return {name: methods for name, methods in found.items() if methods != set()}

    def begin_read(self, time_ms: int, /) -> None:
        """Begin calls that only read. `time_ms` is the time of the state that they read."""
        determinism.begin_read(time_ms)
        waits = _waits.current()
        waits.step, waits.key = None, None

    def method(self, class_name: str, name: str, method: str) -> Any:
        """Return a method of the object of this step. Create the object if it does not exist."""
        key, _waits.current().name = (class_name, name), name
        instance = self._peek(key)
        if instance is None:
            instance = self._create(key)
            self._replace(key, instance)
        if method == INIT:
            return functools.partial(self._init, key)
        return self._classes[class_name].method(instance, method)

    def creator(self, class_name: str, name: str, _method: str) -> Any:
        """Return the function that creates an object with arguments if it does not exist."""
        key, _waits.current().name = (class_name, name), name
        return functools.partial(self._init, key) if self._peek(key) is None else _exists

    def method_for_read(self, class_name: str, name: str, method: str) -> Any:
        """Return a read-only method of an object, or of a temporary one if it does not exist.

        Return `None` for other methods: the read may have been sent before an upgrade.
        """
        hosted = self._classes[class_name]
        if method not in hosted.read_only:
            return None
        instance, _waits.current().name = self._peek((class_name, name)), name
        if instance is None:
            with _waits.separate(name):
                instance = hosted.cls()
        return hosted.method(instance, method)

    def json_method(self, finder: str, class_name: str, name: str, method: str) -> Any:
        """Return what the method `finder` returns, for arguments that are marked as JSON.

        They are converted before `finder` runs, so that invalid ones create no object.
        """
        if finder == "method_for_read":
            call_budget.steps = 0
        is_read = method in self._classes[class_name].read_only
        typed = self._json_methods.get(class_name, INIT if method == CREATE else method)
        if typed is None or (finder == "method_for_read" and not is_read):
            return None
        find = functools.partial(getattr(self, finder), class_name, name, method)
        return functools.partial(typed.call, find)

    def json_schemas(self) -> str:
        """Return the schemas of all methods, for the gateway."""
        return self._json_methods.schemas

    @functools.cached_property
    def _json_methods(self) -> JsonMethods:
        # Replicas get here at different steps, and annotations may run code.
        with determinism.Apart():
            return JsonMethods({name: hosted.cls for name, hosted in self._classes.items()})

    def blocking_outcome(self, error: BaseException) -> tuple[bool, Any] | None:
        """Handle a `BlockingReturn` or `UnblockingReturn`, as `Waits.blocking_outcome` does."""
        if isinstance(error, BlockingReturn) and not self.passes_commands:
            return None  # no method could ever wake the call
        return _waits.current().blocking_outcome(error)

    def remove(self, class_name: str, name: str) -> bool:
        """Remove an object. Return whether it existed."""
        key = (class_name, name)
        existed = self._enter(key) is not None
        self._replace(key, None)
        waits = _waits.current()
        waits.forget_object(waits.key, removed_error(name))
        return existed

    def reap(self, process: int) -> bool:
        """Wait for a process that wrote the state. Return whether it succeeded."""
        _, status = os.waitpid(process, 0)
        return status == 0

    def _create(self, key: Key, /, *args: Any, **kwargs: Any) -> Any:
        waits = _waits.current()
        before = waits.last_number
        try:
            return self._classes[key[0]].cls(*args, **kwargs)
        except BaseException:
            waits.stop_timers_after(before)
            raise

    def _init(self, key: Key, /, *args: Any, **kwargs: Any) -> None:
        """Replace an object by a new one. If the constructor fails, the old object stays."""
        waits = _waits.current()
        before = waits.last_number
        instance = self._create(key, *args, **kwargs)
        # The same error as for calls that wait for built-in objects.
        error = RuntimeError("it was initialised anew while the call waited")
        waits.forget_object(waits.key, error, before)
        self._replace(key, instance)

    def _cancelled(self, key: Key, parked: Parked) -> None:
        if hasattr(self._classes[key[0]].cls, CANCELLED_HOOK):
            self._call_internally(
                key, parked.command.client.session, CANCELLED_HOOK, parked.command
            )

    def _fire(self, key: Key, timer: Timer, session: int | None = None) -> None:
        self._call_internally(key, session, timer.method, *timer.args, **timer.kwargs)

    def _call_internally(
        self, key: Key, session: int | None, method: str, /, *args: Any, **kwargs: Any
    ) -> None:
        """Call a method for a timer, or as a hook for a session. Exceptions are only logged."""
        instance = self._enter(key)
        if instance is None:
            return
        waits = _waits.current()
        waits.step, waits.name = None, key[1]
        Notes.begin_internal(key, method, args, kwargs, session)
        try:
            try:
                Notes.end(getattr(instance, method)(*args, **kwargs), False)
            except UnblockingReturn as error:
                waits.blocking_outcome(error)
                Notes.end(error.returnvalue, False)
        except BaseException as error:
            Notes.end(error, True)
            self.outbox.end_call(False)
            self._report_failure(key, instance, method, error)
        else:
            self.outbox.end_call(True)

    def _report_failure(self, key: Key, instance: Any, method: str, error: BaseException) -> None:
        # Includes SystemExit, since the process also hosts other objects.
        where = f"{method} of the {type(instance).__name__} object {key[1]!r:.200} has failed"
        sys.stderr.write(f"WARNING: {where}:\n{_traceback.text(error)}\n")
        self.on_failure(error)


def removed_error(name: str) -> Exception:
    """Return the exception for calls that were parked at an object that is removed."""
    return ObjectRemovedError(f"{name!r} was removed")


def _exists(*_: Any, **__: Any) -> bool:
    """Return False: the object exists, so it was not created."""
    return False
