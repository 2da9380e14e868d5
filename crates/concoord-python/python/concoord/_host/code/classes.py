"""The classes that a worker hosts: imports them, and finds the methods of their objects."""

from __future__ import annotations

import hashlib
import os
import sys
from types import FunctionType
from typing import TYPE_CHECKING, Any

from concoord._host import waits as _waits
from concoord._host.code import signatures
from concoord._host.code.fingerprint import fingerprint, imported_since, references
from concoord._host.code.importer import Importer
from concoord._host.code.load import LoadError, add_current_folder, load_class
from concoord._host.runtime import determinism
from concoord._host.runtime.determinism import Code
from concoord._host.state import model_state, pickling
from concoord._host.state.serializer import ObjectSerializer, describe
from concoord._interface import (
    COMMAND,
    INIT,
    READ_ONLY,
    callables_of,
    interface_of,
    module_name,
    needed_by,
    wants_command,
)
from concoord._records import find_only_in
from concoord.exception import NonDeterministicError

if TYPE_CHECKING:
    from collections.abc import Callable

CHECK_READONLY = "CONCOORD_CHECK_READONLY"
"""Set by `concoord.testing`: check that read-only methods change nothing, which slows each call."""

LOST_HOOK, CANCELLED_HOOK = "__concoord_lost__", "__concoord_cancelled__"
"""Methods of a class that the worker calls when a session ends or a parked call is cancelled."""

REMOVING_HOOK = "__concoord_removing__"
"""The method that runs before a client removes its object. It may raise `RefusedError`."""

GUARDS_HOOK = "__concoord_guards__"
"""The method that says whether a fencing token of its object is still valid. It only reads."""

REPLACED_BY = "replaced_by"
"""An attribute of a `LOST_HOOK` that is meant only for version 1, which lacks `call_when_lost`.

It names a method that calls `call_when_lost` for all sessions that concern the object. The worker
calls that when the version is raised, and omits the hook for sessions that end later. Ready-made
classes need this, since clusters of either version store their source.
"""


class InternalName(str):
    """The name of an internal method. It equals only itself, so no name from a client finds it."""

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        """Compare by identity."""
        return self is other


class HostedClass:
    """A class whose objects the worker hosts."""

    def __init__(self, name: str, cls: type) -> None:
        """Examine the class."""
        model_state.install()
        self.cls = cls
        self.interface = interface_of(self.cls)._replace(name=name)
        internal = callables_of(cls, internal=True)
        self.internal_names = {name: InternalName(name) for name in internal}
        self.callables = callables_of(self.cls)
        self.callables.update(zip(self.internal_names.values(), internal.values(), strict=True))
        self.with_command = {
            method for method, attribute in self.callables.items() if wants_command(attribute)
        }
        self.read_only = {method.name for method in self.interface.methods if method.read_only}
        self.read_only.update(
            own for name, own in self.internal_names.items() if hasattr(internal[name], READ_ONLY)
        )
        self.lazy = signatures.lazy_methods(cls)
        self.changing_nothing = {*self.read_only, *self.lazy}
        self.plain = {
            method: attribute
            for method, attribute in self.callables.items()
            if type(attribute) is FunctionType
            if method not in {INIT, *self.changing_nothing, *self.with_command}
        }
        """The methods that may change an object, and need nothing but it and their arguments."""
        self.checked = {GUARDS_HOOK, *self.read_only} if CHECK_READONLY in os.environ else set()
        self.has_lost_hook = hasattr(cls, LOST_HOOK)
        self.lost_hook_replacement = lost_hook_replacement(cls)
        self.serializer = ObjectSerializer(self.cls, self.create_separate)

    def create(self) -> Any:
        """Create an object in its initial state, as before the first log entry."""
        determinism.begin(0, 0)
        try:
            return self.cls()
        finally:
            determinism.end()

    def create_separate(self, name: str = "") -> Any:
        """Create an object that is not part of the state, or not yet."""
        with _waits.separate(name):
            return self.create()

    def digest(self, instance: Any) -> bytes:
        """Return a digest of the state of an object."""
        # A deep state is pickled by a thread.
        with determinism.unguarded():
            return hashlib.sha256(pickling.dumps(self.serializer.to_value(instance))).digest()

    def method(self, instance: Any, name: str) -> Any:
        """Return a method of an object that clients may call, or `None`."""
        attribute = self.callables.get(name)
        if attribute is None:
            return None
        method = attribute.__get__(instance, self.cls)
        if name in self.with_command:
            method = _with_command(method)
        if name in self.checked:
            method = _checked(method, lambda: self.digest(instance))
        return method

    def guards(self, instance: Any, token: int) -> bool:
        """Return whether a fencing token is valid. No token of an absent object is."""
        if not hasattr(self.cls, GUARDS_HOOK):
            message = f"{self.interface.name} can't guard calls: it has no method {GUARDS_HOOK}"
            raise TypeError(message)
        if instance is None:
            return False
        hook = getattr(instance, GUARDS_HOOK)
        if GUARDS_HOOK in self.checked:
            hook = _checked(hook, lambda: self.digest(instance), "must only read")
        is_valid = hook(token)
        if not isinstance(is_valid, bool):
            message = f"{GUARDS_HOOK} must return a bool, not {type(is_valid).__name__}"
            raise TypeError(message)
        return is_valid


class Classes(dict[str, HostedClass]):
    """The classes by their names."""

    def load(
        self, names: list[str], sources: dict[str, bytes] | None
    ) -> tuple[Any, tuple[list[Any], dict[str, str], dict[str, bytes]]]:
        """Import the classes from `sources` or from this host, and add those that they need.

        Return an object of the first one. Also return their interfaces, the fingerprint of the
        code, and its source files.
        """
        add_current_folder()
        importer = Importer(names, sources)
        sys.meta_path.insert(0, importer)
        before = frozenset(sys.modules)
        determinism.begin(0, 0)
        determinism.end()
        with determinism.loading(Code.NEW if sources is None else Code.STORED):
            objects = [self._add(it, load_class(it, is_local=sources is None)) for it in names]
            for cls in needed_by(hosted.cls for hosted in self.values()):
                # Later workers get this name, so it must be one that they can import.
                name = f"{module_name(cls)}.{cls.__qualname__}"
                importer.check_needed(name)
                self._add(name, load_class(name, is_local=False))
        classes = list(self.values())
        modules = imported_since(before)
        found = {name for module in modules.values() for name in references(module)}
        # Add the modules of the classes, since `modules` lacks the examples in `concoord.object`.
        find_only_in(found.union(modules, (name.rpartition(".")[0] for name in self)))
        importer.finish()
        code = fingerprint(modules, importer.sources)
        code.update((f"class {hosted.interface.name}", "hosted") for hosted in classes[1:])
        interfaces = [hosted.interface for hosted in classes]
        return next(iter(objects), None), (interfaces, code, importer.sources)

    def warnings(self) -> list[str]:
        """Describe the methods whose results can't be sent. Release 2.0 hosted such classes."""
        return [str(fault) for hosted in self.values() for fault in signatures.faults(hosted.cls)]

    def _add(self, name: str, cls: type) -> Any:
        hosted = HostedClass(name, cls)
        try:
            instance = hosted.create_separate() if self else hosted.create()
        except (Exception, SystemExit) as error:
            message = f"{name}() can't be created without arguments: {describe(error)}"
            raise LoadError(message) from error
        hosted.serializer.check(name, instance)
        self[name] = hosted
        return instance


def lost_hook_replacement(cls: type) -> str | None:
    """Return the method that `REPLACED_BY` names, if any."""
    return getattr(getattr(cls, LOST_HOOK, None), REPLACED_BY, None)


def _with_command(method: Any) -> Any:
    """Wrap a method so that it receives the current `Command`."""

    def call(*args: Any, **kwargs: Any) -> Any:
        return method(*args, **{**kwargs, COMMAND: _waits.current().command})

    return call


def _checked(
    method: Any, digest: Callable[[], bytes], rule: str = "is marked concoord.readonly"
) -> Any:
    """Wrap a read-only method so that it raises an error if it changes the object."""

    def call(*args: Any, **kwargs: Any) -> Any:
        before = digest()
        result = method(*args, **kwargs)
        if digest() != before:
            message = f"{method.__qualname__} {rule}, but changes the object"
            raise NonDeterministicError(message)
        return result

    return call
