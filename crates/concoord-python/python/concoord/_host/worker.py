"""The worker, a process that hosts the objects of one replica.

Its standard input is a socket to the replica. `concoord._concoord.Worker` receives the messages and
calls the `Host` in this module, which imports the classes, stores the objects, and forks to write
their state.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from concoord import _traceback
from concoord._concoord import OPEN_FILES_FOLDER, Worker
from concoord._host import by_name, determinism, pickling, version1
from concoord._host import version as _version
from concoord._host import waits as _waits
from concoord._host.determinism import Code
from concoord._host.export import Export
from concoord._host.fingerprint import fingerprint, imported_since, references
from concoord._host.importer import Importer
from concoord._host.load import LoadError, add_current_folder, load_class
from concoord._host.migration import MigrationError, check_attributes, check_waits, migrate
from concoord._host.state import ObjectSerializer, State, StateSerializer, describe
from concoord._interface import COMMAND, CREATE, INIT, callables_of, interface_of, wants_command
from concoord._records import find_only_in
from concoord.exception import (
    BlockingReturn,
    NonDeterministicError,
    ObjectRemovedError,
    UnblockingReturn,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._host.waits import Key, Timer

ENVIRONMENT = {"PYTHONHASHSEED": "0", "TZ": "UTC", "LC_ALL": "C.UTF-8"}
STARTED = "CONCOORD_WORKER"
CHECK_READONLY = "CONCOORD_CHECK_READONLY"
"""Set by `concoord.testing`: check that read-only methods change nothing, which slows each call."""

LOST_HOOK, CANCELLED_HOOK = "__concoord_lost__", "__concoord_cancelled__"
"""Methods of a class that the worker calls when a session ends or a parked call is cancelled."""


class HostedClass:
    """A class whose objects the worker hosts."""

    def __init__(self, name: str, cls: type) -> None:
        """Examine the class."""
        self.cls = cls
        self.interface = interface_of(self.cls)._replace(name=name)
        self.callables = callables_of(self.cls)
        self.with_command = {
            method for method, attribute in self.callables.items() if wants_command(attribute)
        }
        self.read_only = {method.name for method in self.interface.methods if method.read_only}
        self.checked = self.read_only if CHECK_READONLY in os.environ else set()
        self.serializer = ObjectSerializer(self.cls, self.create_separate)

    def create(self) -> Any:
        """Create an object in its initial state, as before the first log entry."""
        determinism.begin(0, 0)
        try:
            return self.cls()
        finally:
            determinism.end()

    def create_separate(self) -> Any:
        """Create an object that is not part of the state, or not yet."""
        with _waits.separate():
            return self.create()

    def digest(self, instance: Any) -> bytes:
        """Return a digest of the state of an object."""
        # A deep state is pickled by a thread.
        with determinism.unguarded():
            return hashlib.sha256(pickling.dumps(self.serializer.to_value(instance))).digest()


class Host:
    """The objects of the worker. `src/worker.rs` calls these methods."""

    def __init__(self) -> None:
        """Start without objects."""
        determinism.install()
        self._draws = determinism.draws
        self.end = determinism.end
        self._classes: dict[str, HostedClass] = {}
        self._objects: dict[Key, Any] = {}
        self._methods: dict[Key, dict[str, Any]] = {}
        self._states = StateSerializer(lambda key: self._hosted(key).serializer)
        self._default_class: str | None = None
        self.passes_commands = False

    def load(
        self, names: list[str], sources: dict[str, bytes] | None, default_class: str
    ) -> tuple[list[Any], dict[str, str], dict[str, bytes]]:
        """Import the classes from `sources` or from this host. Create the object of the first one.

        Return their interfaces, the fingerprint of the code, and its source files.
        """
        self._default_class = default_class if names[:1] == [default_class] else None
        add_current_folder()
        importer = Importer(names, sources)
        sys.meta_path.insert(0, importer)
        before = frozenset(sys.modules)
        determinism.begin(0, 0)
        determinism.end()
        with determinism.loading(Code.NEW if sources is None else Code.STORED):
            for name in names:
                self._add_class(name, load_class(name, is_local=sources is None))
        classes = [self._classes[name] for name in dict.fromkeys(names)]
        self.passes_commands = any(hosted.with_command for hosted in classes)
        modules = imported_since(before)
        found = {name for module in modules.values() for name in references(module)}
        # Add the modules of the classes, since `modules` lacks the examples in `concoord.object`.
        find_only_in(found.union(modules, (name.rpartition(".")[0] for name in names)))
        importer.finish()
        code = fingerprint(modules, importer.sources)
        code.update((f"class {hosted.interface.name}", "hosted") for hosted in classes[1:])
        return [hosted.interface for hosted in classes], code, importer.sources

    def set_version(self, version: int, /) -> None:
        """Follow the rules of this cluster version from now on."""
        _version.current = version
        self._convert_keys()

    @property
    def unnamed_class(self) -> str | None:
        """The class that is the empty string in keys, as long as they are those of version 1."""
        return self._default_class if version1.FIRST in self._objects else None

    def methods_of(self, class_name: str, name: str) -> dict[str, Any]:
        """Return the methods of an object. Create the object if it does not exist."""
        key = (class_name, name)
        if key not in self._methods:
            self._set_object(key, self._create(key))
        return self._methods[key]

    def create(self, class_name: str, name: str) -> dict[str, Any]:
        """Return the method that creates an object with arguments if it does not exist."""
        key = (class_name, name)
        return {CREATE: _exists if key in self._objects else functools.partial(self._init, key)}

    def method_for_read(self, class_name: str, name: str, method: str) -> Any:
        """Return a read-only method of an object, or of a temporary one if it does not exist.

        Return `None` for other methods: the read may have been sent before an upgrade.
        """
        key = (class_name, name)
        if method not in self._classes[class_name].read_only:
            return None
        if key in self._methods:
            return self._methods[key][method]
        with _waits.separate():
            return self._bound(key, self._hosted(key).cls())[method]

    def begin(self, index: int, time_ms: int, clock_ms: int, skips_first: bool) -> None:
        """Begin a log entry, or a further part of it. Fire the timers that are due.

        If the first step of the entry is skipped, no timer fires (see `Waits.begin`).
        """
        determinism.begin(index, time_ms)
        waits = _waits.current()
        for timer in waits.begin(index, clock_ms, skips_first):
            waits.key = timer.key
            # An earlier timer may have stopped this one.
            if waits.stop_timer(timer.number):
                self._fire(timer)

    def begin_read(self, time_ms: int, /) -> None:
        """Begin calls that only read. `time_ms` is the time of the state that they read."""
        determinism.begin_read(time_ms)
        waits = _waits.current()
        waits.step, waits.key = None, None

    def begin_step(self, step: tuple[int, int, int, str, Key | None], /) -> None:
        """Begin a step.

        `step` is the session, sequence number, thread, method, and the key of the object if a
        client calls one.
        """
        # Random numbers depend on the step only, so that they don't change if another step of the
        # entry is skipped, or was executed by an earlier worker.
        self._draws.step = step
        waits = _waits.current()
        waits.step, waits.key = step, step[4]

    def blocking_outcome(self, error: BaseException) -> tuple[bool, Any] | None:
        """Handle a `BlockingReturn` or `UnblockingReturn`, as `Waits.blocking_outcome` does."""
        if isinstance(error, BlockingReturn) and not self.passes_commands:
            return None  # no method could ever wake the call
        return _waits.current().blocking_outcome(error)

    def take_ended(self) -> list[tuple[int, int, Any]]:
        """Return the parked calls that ended: session, sequence number, result or exception."""
        ended = _waits.current().take_ended()
        return [(each.client.session, each.clientcommandnumber, value) for each, value in ended]

    def wake_at(self) -> int | None:
        """Return when the next timer is due, or `None`."""
        return _waits.current().wake_at()

    def end_session(self, session: int) -> None:
        """Release the locks of a session that ended, and call the hooks of all objects."""
        _waits.current().end_session(session)
        hooked = {name for name, hosted in self._classes.items() if hasattr(hosted.cls, LOST_HOOK)}
        for key in [key for key in self._objects if key[0] in hooked]:
            self._call_internally(key, LOST_HOOK, session)

    def cancel(self, session: int, sequence: int) -> bool:
        """Cancel a parked call. Return False if it no longer waits."""
        parked = _waits.current().cancel(session, sequence)
        if parked is None:
            return False
        if hasattr(self._hosted(parked.key).cls, CANCELLED_HOOK):
            self._call_internally(parked.key, CANCELLED_HOOK, parked.command)
        return True

    def remove(self, class_name: str, name: str) -> None:
        """Remove an object."""
        key = (class_name, name)
        self._objects.pop(key, None)
        self._methods.pop(key, None)
        _waits.current().forget_object(key, ObjectRemovedError(f"{name!r} was removed"))

    def remove_class(self, class_name: str) -> None:
        """End the calls that were parked at the objects of a class that an upgrade has removed."""
        waits = _waits.current()
        for key in waits.keys_with_parked():
            if key[0] == class_name:
                self.remove(*key)

    def snapshot(self, to: int, status: int) -> int:
        """Write the current state to a pipe, in a forked process. Return its id."""
        return self._states.write(self._state(), to, status)

    def exporter(self, renamed: dict[str, str], removed: set[str]) -> Callable[[int, int], int]:
        """Return a function like `snapshot`, for a worker with other code and these classes."""

        def new_key(key: Key) -> Key | None:
            return None if key[0] in removed else (renamed.get(key[0], key[0]), key[1])

        def dumps() -> bytes:
            # This runs in the forked process, so it may change the state.
            for old, new in renamed.items():
                self._classes[new] = self._classes[old]
            self._change_keys(new_key)
            classes = {self._classes[new].cls: new for new in renamed.values()}
            return Export(self._states.to_value(self._state()), classes).dumps()

        return functools.partial(self._states.write_bytes, dumps)

    def normalize(self, to: int, status: int) -> int:
        """Replace the objects by restored ones, and write their state like `snapshot`.

        Sets then have the same order here as on replicas that restore this state.
        """
        pickled = self._states.dump(self._state())
        self._set_state(self._states.load(pickled))
        return self._states.write_bytes(lambda: pickled, to, status)

    def reap(self, process: int) -> bool:
        """Wait for a process that wrote the state. Return whether it succeeded."""
        _, status = os.waitpid(process, 0)
        return status == 0

    def restore(self, pipe: int) -> None:
        """Restore a state that `snapshot` wrote on a replica of this cluster."""
        self._set_state(self._states.load_from(pipe))

    def migrate(self, pipe: int, migration: tuple[int, int, int]) -> None:
        """Restore a state that other code wrote, and adapt its objects to this code.

        `migration` contains the id of the upgrade, its time, and its log time.
        """
        upgrade, time_ms, clock_ms = migration
        if _version.current >= _version.V2:
            # The defaults of new fields may use the time and random numbers.
            determinism.begin(upgrade, time_ms)
            determinism.end()
            self._draws.step = ("loading",)
        try:
            self._set_state(self._states.load_from(pipe, if_empty=({}, _waits.Waits())))
        except MigrationError:
            raise
        except BaseException as error:
            message = f"the new code can't restore the objects:\n{_traceback.user_text(error)}"
            if isinstance(error, ModuleNotFoundError):
                message += (
                    "\nStored values have classes of that module. For this upgrade, keep a module "
                    "of that name that imports them, and import it in the new one."
                )
            elif "Can't get attribute" in str(error):
                message += "\nIf you renamed that class, add `OldName = NewName` for this upgrade."
            raise MigrationError(message) from error
        samples = {name: hosted.create_separate() for name, hosted in self._classes.items()}
        waits = _waits.current()
        waits.clock = clock_ms
        determinism.begin(upgrade, time_ms)
        for key, instance in self._objects.items():
            waits.key, self._draws.step = key, ("migration", key)
            migrate(instance, key[1])
        waits.key, self._draws.step = None, ("defaults",)
        by_name.set_defaults()
        determinism.end()
        by_name.check(lambda: self._states.to_value(self._state()))
        for key, instance in self._objects.items():
            check_attributes(instance, samples[key[0]])
        check_waits(waits, self._objects, can_wake=self.passes_commands)

    def _add_class(self, name: str, cls: type) -> None:
        hosted = HostedClass(name, cls)
        _waits.current().key = version1.FIRST
        try:
            instance = hosted.create_separate() if self._classes else hosted.create()
        except (Exception, SystemExit) as error:
            message = f"{name}() can't be created without arguments: {describe(error)}"
            raise LoadError(message) from error
        hosted.serializer.check(name, instance)
        if not self._classes:
            # The first state has the keys of version 1, since the version is not known yet.
            self._classes[""] = hosted
            self._set_object(version1.FIRST, instance)
        self._classes[name] = hosted

    def _state(self) -> State:
        return self._objects, _waits.current()

    def _set_state(self, state: State) -> None:
        objects, waits = state
        self._objects, self._methods = {}, {}
        _waits.set_current(waits)
        for key, instance in objects.items():
            self._set_object(key, instance)
        self._convert_keys()

    def _convert_keys(self) -> None:
        if _version.current >= _version.V2 and version1.FIRST in self._objects:
            self._change_keys(lambda key: version1.converted(key, self._default_class))

    def _change_keys(self, new_key: Callable[[Key], Key | None]) -> None:
        """Give each object a new key, or drop it. Its parked calls stay for `remove_class`."""
        objects, waits = self._state()
        waits.change_keys(new_key)
        kept = {new: instance for key, instance in objects.items() if (new := new_key(key))}
        self._set_state((kept, waits))

    def _hosted(self, key: Key) -> HostedClass:
        return self._classes[key[0]]

    def _set_object(self, key: Key, instance: Any) -> None:
        self._objects[key] = instance
        self._methods[key] = self._bound(key, instance)

    def _bound(self, key: Key, instance: Any) -> dict[str, Any]:
        hosted = self._hosted(key)
        bound = {
            name: attribute.__get__(instance, hosted.cls)
            for name, attribute in hosted.callables.items()
        }
        for name in hosted.with_command:
            bound[name] = _with_command(bound[name])
        for name in hosted.checked:
            bound[name] = _checked(bound[name], lambda: hosted.digest(instance))
        return {**bound, INIT: functools.partial(self._init, key)}

    def _create(self, key: Key, /, *args: Any, **kwargs: Any) -> Any:
        waits = _waits.current()
        before = waits.last_number
        try:
            return self._hosted(key).cls(*args, **kwargs)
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
        waits.forget_object(key, error, before)
        self._set_object(key, instance)

    def _fire(self, timer: Timer) -> None:
        self._draws.step = ("timer", timer.number)
        self._call_internally(timer.key, timer.method, *timer.args, **timer.kwargs)

    def _call_internally(self, key: Key, method: str, /, *args: Any, **kwargs: Any) -> None:
        """Call a method for a timer or as a hook. Log exceptions, which have no other effect."""
        instance = self._objects.get(key)
        if instance is None:
            return
        waits = _waits.current()
        waits.step, waits.key = None, key
        try:
            try:
                getattr(instance, method)(*args, **kwargs)
            except UnblockingReturn as error:
                waits.blocking_outcome(error)
        except BaseException as error:
            # Includes SystemExit, since the process also hosts other objects.
            sys.stderr.write(_traceback.text(error) + "\n")


def _exists(*_: Any, **__: Any) -> bool:
    """Return False: the object exists, so it was not created."""
    return False


def _with_command(method: Any) -> Any:
    """Wrap a method so that it receives the current `Command`."""

    def call(*args: Any, **kwargs: Any) -> Any:
        return method(*args, **{**kwargs, COMMAND: _waits.current().command})

    return call


def _checked(method: Any, digest: Callable[[], bytes]) -> Any:
    """Wrap a read-only method so that it raises an error if it changes the object."""

    def call(*args: Any, **kwargs: Any) -> Any:
        before = digest()
        result = method(*args, **kwargs)
        if digest() != before:
            message = f"{method.__qualname__} is marked concoord.readonly, but changes the object"
            raise NonDeterministicError(message)
        return result

    return call


def _restart_deterministic() -> None:
    """Restart this process once, so that hashes, addresses and the locale match all replicas."""
    wanted = {**ENVIRONMENT, STARTED: "1"}
    if STARTED in os.environ:
        del os.environ[STARTED]
        return
    # If a sandbox forbids this, only classes that print or sort addresses are affected.
    with contextlib.suppress(OSError):
        Worker.disable_address_randomization()
    _close_files_on_exec()
    os.execve(sys.executable, sys.orig_argv, {**os.environ, **wanted})  # noqa: S606 - this program


def _close_files_on_exec() -> None:
    """Give up the files that the replica has inherited itself. They may contain credentials."""
    for path in Path(OPEN_FILES_FOLDER).glob("*"):
        if int(path.name) > sys.stderr.fileno():
            # The descriptor that listed the folder is closed already.
            with contextlib.suppress(OSError):
                os.set_inheritable(int(path.name), False)


def main() -> None:
    """Serve one replica until it closes the connection."""
    _restart_deterministic()
    # Ctrl-C also reaches the replica, which ends its worker once it has left the cluster.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # Output of methods appears in the replica's log at once.
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    worker = Worker()
    with open(os.devnull, "rb") as devnull:  # noqa: PTH123
        os.dup2(devnull.fileno(), 0)
    worker.serve(Host())


if __name__ == "__main__":
    main()
