"""The classes that a worker hosts: imports them, and finds the methods of their objects."""

from __future__ import annotations

import contextlib
import enum
import functools
import hashlib
import os
import sys
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import code_notes, rules
from concoord._base.facets import Facet, Reach
from concoord._base.index import indexes_of
from concoord._base.interface import (
    ATOMIC,
    EXPLICIT,
    READ_ONLY,
    callables_of,
    interface_of,
    is_explicit,
    module_name,
    needed_by,
    wants_command,
)
from concoord._base.numbered_migrations import migrations_of
from concoord._host.code import absent_classes, method_imports, renames, signatures
from concoord._host.code.facets import Facets
from concoord._host.code.fingerprint import fingerprint, imported_since, references
from concoord._host.code.importer import Importer
from concoord._host.code.index_keys import readers_of
from concoord._host.code.lazy_imports import LazyImports
from concoord._host.code.load import LoadError, add_current_folder, load_class
from concoord._host.code.references import protect_parents, resolve
from concoord._host.old_versions import version5_indexes
from concoord._host.runtime import determinism, sorted_dict, starters
from concoord._host.runtime.atomic_classes import is_atomic_class
from concoord._host.runtime.determinism import Code
from concoord._host.runtime.functions import call_atomically, mark_atomic_class, without_atomic
from concoord._host.runtime.scope import UNCHANGEABLE, Separate
from concoord._host.state import model_state, pickling, sentinels
from concoord._host.state.records import RecordFormat
from concoord._host.state.serializer import ObjectSerializer, describe
from concoord._values.instances import find_only_in
from concoord.exception import NonDeterministicError

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._host.code.absent_classes import AbsentClass
    from concoord._host.code.installed import Installed
    from concoord._host.code.renames import Renames

CHECK_READONLY = "CONCOORD_CHECK_READONLY"
"""Set by `concoord.testing`: check that read-only methods change nothing, which slows each call."""

FACETS_MAX = 256
"""How many lookups of attributes and operators (*facets*) are cached for each class.

The cache needs a limit, because clients may ask for any name.
"""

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


class Atomicity(enum.IntEnum):
    """How much of a method is atomic."""

    PLAIN = 0
    WRAPPED = 1
    """Another decorator runs around `concoord.atomic`."""
    WHOLE = 2

    @classmethod
    def of(cls, attribute: Any) -> Atomicity:
        """Examine a method, as its class stores it."""
        if not hasattr(attribute, ATOMIC):
            return cls.PLAIN
        is_whole = type(attribute) is FunctionType and without_atomic(attribute) is not attribute
        return cls.WHOLE if is_whole else cls.WRAPPED


class Method(NamedTuple):
    """A method that clients or other objects may call."""

    name: str
    attribute: Any
    """The method as its class stores it, such as a function or a `staticmethod`."""
    bind: Callable[[Any, type], Any]
    """Takes an instance and the class, and returns what to call."""
    is_read_only: bool
    atomicity: Atomicity
    is_internal: bool
    """Only other objects may call it."""
    wants_command: bool
    refusal: str | None
    """The error message for a call, if the method is a generator or a coroutine."""


class HostedClass:
    """A class whose objects the worker hosts."""

    def __init__(self, name: str, cls: type, absent: AbsentClass | None = None) -> None:
        """Examine the class. If `absent` is given, `cls` is the placeholder of that class."""
        model_state.install()
        self.absent = absent
        self.name, self.cls = name, cls
        self.is_atomic = is_atomic_class(cls)
        try:
            mark_atomic_class(cls)
        except TypeError as error:
            raise LoadError(str(error)) from None
        self.interface = interface_of(cls)._replace(name=name)
        self._checks_reads = CHECK_READONLY in os.environ
        internal, lazy = callables_of(cls, internal=True), signatures.lazy_methods(cls)
        read_only = {method.name for method in self.interface.methods if method.read_only}
        read_only.update(method for method, it in internal.items() if hasattr(it, READ_ONLY))
        self.methods = {
            method: Method(
                method,
                attribute,
                self._checking(attribute.__get__) if method in read_only else attribute.__get__,
                is_read_only=method in read_only,
                atomicity=Atomicity.of(attribute),
                is_internal=method in internal,
                wants_command=wants_command(attribute),
                refusal=str(lazy[method]) if method in lazy else None,
            )
            for method, attribute in (callables_of(cls) | internal).items()
        }
        self.methods = {key: self._as_its_class_says(it) for key, it in self.methods.items()}
        self._facets = Facets(cls)
        self.facet = functools.lru_cache(FACETS_MAX)(self._facet)
        members = {key: it for base in reversed(cls.__mro__) for key, it in vars(base).items()}
        functions = (key for key, it in members.items() if type(it) is FunctionType)
        self._atomic = {key: members[key] for key in functions if hasattr(members[key], ATOMIC)}
        if shared := [key for key, it in members.items() if type(it) is sorted_dict.SortedDict]:
            raise LoadError(f"{name}.{shared[0]} would not be stored: create it in __init__")
        self.is_explicit = is_explicit(cls)
        self.key_readers = [it for each in indexes_of(cls).items() for it in readers_of(*each)]
        self.migrations = migrations_of(cls)
        self.last_migration = max(self.migrations, default=0)
        self.has_lost_hook = hasattr(cls, LOST_HOOK)
        self.lost_hook_replacement = lost_hook_replacement(cls)
        self.serializer = ObjectSerializer(self.cls, self.create_separate)
        self.format = absent_classes.AbsentFormat(name) if absent else RecordFormat(self.serializer)

    def _facet(self, method: str) -> Method | None:
        """Return the `Method` for a call of an attribute or operator, or `None` to refuse it."""
        facet = Facet.of(method)
        # Reading a signature may run user code, and replicas fill this cache during different
        # calls. So hide the running call's time and random numbers from that code.
        with determinism.Apart():
            found = self._facets.find(facet)
            if found is None:
                return None
            attribute, bind, is_internal = found
            is_read_only = facet.reach is not Reach.WRITE
            plain = Method(
                method,
                attribute,
                self._checking(bind) if is_read_only else bind,
                is_read_only=is_read_only,
                atomicity=Atomicity.of(attribute),
                is_internal=is_internal,
                wants_command=wants_command(attribute),
                refusal=None,
            )
            return self._as_its_class_says(plain)

    def _as_its_class_says(self, method: Method) -> Method:
        """In an atomic class, make the call of anything atomic that may change the object.

        The public methods of such a class are atomic already. This covers operators, properties,
        static methods, and the methods of a base such as `dict`.
        """
        if not self.is_atomic or method.is_read_only or method.atomicity is Atomicity.WHOLE:
            return method
        return method._replace(
            attribute=call_atomically,
            bind=lambda it, cls: functools.partial(call_atomically, method.bind(it, cls)),
            atomicity=Atomicity.WHOLE,
        )

    def atomicity(self, method: str) -> Atomicity:
        """Examine the method of a timer or hook. An attribute of the object may replace it."""
        is_atomic = method in self._atomic or self._is_atomic_timer(method)
        return Atomicity.WRAPPED if is_atomic else Atomicity.PLAIN

    def is_wholly_atomic(self, method: str) -> bool:
        return self._has_atomic_outermost(method) or self._is_atomic_timer(method)

    def bind_timer(self, instance: Any, method: str) -> Any:
        """Return the function that a timer or hook of an atomic class calls."""
        bound = getattr(instance, method)
        if self._is_atomic_timer(method) and not self._has_atomic_outermost(method):
            return functools.partial(call_atomically, bound)
        return bound

    def _has_atomic_outermost(self, method: str) -> bool:
        return Atomicity.of(self._atomic.get(method)) is Atomicity.WHOLE

    def _is_atomic_timer(self, method: str) -> bool:
        """Return whether the class makes this call of the driver atomic. A hook is not affected."""
        return self.is_atomic and method not in (LOST_HOOK, CANCELLED_HOOK, REMOVING_HOOK)

    def check_sample(self, instance: Any) -> None:
        """Raise `LoadError` if a new object can't be stored."""
        if not self.is_explicit and not self.absent:
            self.serializer.check(self.name, instance)
            for reader in self.key_readers:
                reader.check(instance)

    def create(self) -> Any:
        """Create an object in its initial state, as before the first log entry.

        An explicit class gives an empty one, since its constructor may need arguments. So does an
        absent class.
        """
        if self.is_explicit or self.absent:
            cls: Any = self.cls
            return cls.__new__(cls)
        determinism.begin(0, 0)
        try:
            return self.cls()
        finally:
            determinism.end()

    def create_separate(self, name: str = "") -> Any:
        """Create an object that is not part of the state, or not yet."""
        with Separate(name):
            return self.create()

    def create_temporary(self, name: str) -> Any:
        """Create what a read sees in place of an object that does not exist."""
        with Separate(name):
            return self.cls()

    def digest(self, instance: Any) -> bytes:
        """Return a digest of the state of an object."""
        # Allow threads, because pickling a deeply nested state starts one.
        with determinism.unguarded():
            return hashlib.sha256(pickling.dumps(self.serializer.to_value(instance))).digest()

    def _checking(self, bind: Callable[[Any, type], Any]) -> Any:
        """Return `Method.bind` for a read-only method."""
        if not self._checks_reads:
            return bind
        return lambda it, cls: _checked(bind(it, cls), lambda: self.digest(it))

    def check_method(self, instance: Any, name: str, method: str, must_exist: bool) -> None:
        """Report a timer's method that an object certainly lacks. This runs none of its code."""
        cls = type(instance)
        is_dynamic = hasattr(cls, "__getattr__") or isinstance(cls.__getattribute__, FunctionType)
        if is_dynamic or hasattr(cls, method) or method in getattr(instance, "__dict__", ()):
            return
        message = f"{self.name} has no method {method!r:.200}"
        if must_exist or rules.current.refuses_unknown_timers:
            raise AttributeError(message)
        sys.stderr.write(f"WARNING: the object {name!r:.200} has set a timer, but {message}\n")

    def guards(self, instance: Any, name: str, token: int) -> bool:
        """Return whether a fencing token is valid. No token of a missing object is."""
        if not hasattr(self.cls, GUARDS_HOOK):
            message = f"{self.interface.name} can't guard calls: it has no method {GUARDS_HOOK}"
            raise TypeError(message)
        if instance is None:
            return False
        hook = getattr(instance, GUARDS_HOOK)
        if self._checks_reads:
            hook = _checked(hook, lambda: self.digest(instance), "must only read")
        with Separate(name, UNCHANGEABLE):
            is_valid = hook(token)
        if not isinstance(is_valid, bool):
            message = f"{GUARDS_HOOK} must return a bool, not {type(is_valid).__name__}"
            raise TypeError(message)
        return is_valid


class Classes(dict[str, HostedClass]):
    """The classes by their names."""

    _importer: Importer
    imported: dict[str, ModuleType]
    """The modules of the user and of packages that `load` has imported."""

    def load(
        self,
        names: list[str],
        sources: dict[str, bytes] | None,
        asked: Renames | None = None,
        installed: Installed | None = None,
        *,
        is_renewing: bool = False,
    ) -> tuple[Any, tuple[list[Any], dict[str, str], dict[str, bytes]]]:
        """Import the classes from `sources` or from this host, and add those that they need.

        Return an object of the first one, with its mappings. Also return their interfaces, the
        fingerprint of the code, and its source files. `installed` is the code that the files of
        this host are to replace. `ready_made_files.py` explains `is_renewing`.
        """
        add_current_folder()
        importer = self._importer = Importer(names, sources, is_renewing=is_renewing)
        sys.meta_path.insert(0, importer)
        if sources is None or is_renewing:
            code_notes.write(importer.sources, code_notes.INDEX_ENTRIES, {"version": 6})
        before, lazy = frozenset(sys.modules), LazyImports()
        determinism.begin(0, 0)
        determinism.end()
        with determinism.loading(Code.NEW if sources is None else Code.STORED):
            objects = []
            for name in names:
                if sources is None:
                    found_class = _local_class(name, importer, installed)
                else:
                    found_class = _stored_class(name, sources)
                if isinstance(found_class, type):
                    objects.append(self._add(name, found_class))
                else:
                    objects.append(
                        self._add(name, found_class.placeholder(name, names), found_class)
                    )
            for cls in needed_by(hosted.cls for hosted in self.values()):
                # Later workers import the class by this name, so check that they will be able to.
                name = f"{module_name(cls)}.{cls.__qualname__}"
                importer.check_needed(name)
                self._add(name, load_class(name, is_local=False))
        self.resolve_references()
        classes = list(self.values())
        lazy.load(importer.sources, {it.__name__ for it in self.modules()}, is_new=sources is None)
        importer.finish()
        if sources is None:
            own = (it for it in classes if not it.absent and not it.name.startswith("concoord."))
            method_imports.write(importer.sources, [it.cls for it in own])
        # A listed module counts even if a debugger or a `.pth` file has imported it before.
        before -= method_imports.load(importer.sources)
        modules = self.imported = imported_since(before)
        found = {name for module in modules.values() for name in references(module)}
        # Add the modules of the classes, since `modules` lacks the examples in `concoord.object`.
        find_only_in(found.union(modules, (name.rpartition(".")[0] for name in self)))
        stored = (
            it
            for it in modules.values()
            if getattr(it.__loader__, "path", None) in importer.sources
        )
        sentinels.find_in({*stored, *self.modules()})
        if asked is not None and sources is None:
            asked.write(importer.sources, [hosted.cls for hosted in classes])
        renames.install(importer.sources)
        if installed is not None and sources is None:
            self._write_notes(installed, importer.sources)
        starters.install(importer.sources)
        compared = {
            file: it for file, it in importer.sources.items() if not code_notes.is_note(file)
        }
        code = fingerprint(modules, compared)
        # `Code::is_absent` in `concoord-protocol` reads these entries.
        code.update((f"class {it.name} is absent", "kept") for it in classes if it.absent)
        code.update((f"class {hosted.interface.name}", "hosted") for hosted in classes[1:])
        interfaces = [hosted.interface for hosted in classes]
        return next(iter(objects), (None, [])), (interfaces, code, importer.sources)

    def resolve_references(self) -> None:
        """Raise `LoadError` unless the references of all indexes fit these classes."""
        readers = {name: hosted.key_readers for name, hosted in self.items() if not hosted.absent}
        resolve({name: hosted.cls for name, hosted in self.items()}, readers)
        of_absent = [it for hosted in self.values() if hosted.absent for it in hosted.key_readers]
        protect_parents(of_absent, readers)

    def for_export(self, name: str, absent: AbsentClass | None) -> Classes:
        """Return the classes with which the records of a class can be loaded for an upgrade.

        If the class is `absent` in the old code, this replaces the imported modules by those that
        the class last had. So only the forked process of an export may call it.
        """
        if absent is None:
            return self
        self._importer.uninstall()
        sources = absent.sources()
        sys.meta_path.insert(0, Importer([name], sources))
        before = frozenset(sys.modules)
        with determinism.Apart(), Separate(), determinism.loading(Code.STORED):
            try:
                hosted = HostedClass(name, load_class(name, is_local=False))
            except LoadError as error:
                raise LoadError(
                    f"the kept objects of {name} need the source that this class last had, but "
                    f"{error}\nInstall what that source imports, or delete these objects with "
                    f"--remove {name} --delete-objects"
                ) from None
        modules = imported_since(before).values()
        sentinels.find_in(it for it in modules if getattr(it.__loader__, "path", None) in sources)
        renames.install(sources)
        return Classes({name: hosted})

    @property
    def sources(self) -> dict[str, bytes]:
        """The source files that the cluster stores for these classes, by relative path."""
        return self._importer.sources

    def modules(self) -> set[ModuleType]:
        """Return the modules of the classes and their bases, unless they are Python's or ours."""
        names = {base.__module__ for hosted in self.values() for base in hosted.cls.__mro__}
        others = {"concoord", *sys.stdlib_module_names}
        own = (name for name in names if name.partition(".")[0] not in others)
        return set(filter(None, map(sys.modules.get, own)))

    def check_version(self) -> None:
        """Raise an error if the cluster version lacks what a class declares."""
        for name, hosted in self.items():
            if hosted.key_readers or hosted.is_explicit:
                determinism.check_version_3(f"{name} has indexes or explicit creation, which")
            if not rules.current.knows_newer_classes and (what := _newer_feature(hosted)):
                raise RuntimeError(f"{name} has {what}: that needs cluster version 4")
            if hosted.is_atomic and not rules.current.has_atomic_classes:
                raise RuntimeError(
                    f"{name} has @concoord.atomic on its class: that needs cluster version 5. "
                    "Until then, put the decorator on each method"
                )

    def can_wake(self) -> bool:
        """Return whether any method gets its `Command`, and so could wake a parked call."""
        return any(it.wants_command for hosted in self.values() for it in hosted.methods.values())

    def warnings(self) -> list[str]:
        """Describe the methods whose results can't be sent."""
        return [str(fault) for hosted in self.values() for fault in signatures.faults(hosted.cls)]

    def _write_notes(self, installed: Installed, sources: dict[str, bytes]) -> None:
        """Compare these classes with the installed ones, and add the notes to their `sources`."""
        # Only the worker of an upgrade command needs this module.
        from concoord._host.code import known_migrations

        absent_classes.store(sources, {name: it.absent for name, it in self.items() if it.absent})
        classes = {name: None if it.absent else it.cls for name, it in self.items()}
        conflicts = known_migrations.carry_over(installed, classes, sources)
        code_notes.write(sources, code_notes.RENAMED_CLASSES, installed.former_names(self))
        dropped = []
        for name, hosted in self.items():
            dropped += installed.dropped_constraints(name, hosted.key_readers)
        findings = {
            "refusals": conflicts.refusals,
            "edited_migrations": conflicts.edits,
            "dropped_constraints": dropped,
        }
        code_notes.write(sources, code_notes.FINDINGS, findings)

    def _add(self, name: str, cls: type, absent: AbsentClass | None = None) -> Any:
        if code_notes.INDEX_ENTRIES not in self.sources and not absent:
            version5_indexes.keep_old_entries(cls)
        hosted = HostedClass(name, cls, absent)
        try:
            with sorted_dict.collecting() as created:
                instance = hosted.create_separate() if self else hosted.create()
        except (Exception, SystemExit) as error:
            message = f"{name}() can't be created without arguments: {describe(error)}"
            raise LoadError(message) from error
        with sorted_dict.as_if_stored(created):
            hosted.check_sample(instance)
        self[name] = hosted
        return instance, created


def _local_class(name: str, importer: Importer, installed: Installed | None) -> type | AbsentClass:
    """Import a class from the files of this host. Describe it if it is gone, and may be kept."""
    if installed is None or not absent_classes.may_be_missing(installed, name):
        return load_class(name)
    module = name.rpartition(".")[0]
    try:
        with importer.borrowing(module, installed.sources):
            return load_class(name)
    except LoadError:
        lacks_class = getattr(sys.modules.get(module), "__file__", None) is not None
        # A stored module may import something that the local files no longer have.
        if not lacks_class and not importer.is_borrowed(module):
            raise
    return absent_classes.describe(installed, name)


def _stored_class(name: str, sources: dict[str, bytes]) -> type | AbsentClass:
    """Import a class from the cluster's files, or return its description if it is absent."""
    absent = absent_classes.stored_in(sources).get(name)
    if absent is None:
        return load_class(name, is_local=False)
    # The worker that collected the files has tried this import, too. The fingerprints match only if
    # both workers have imported the same packages.
    with contextlib.suppress(LoadError):
        load_class(name, is_local=False)
    return absent


def _newer_feature(hosted: HostedClass) -> str | None:
    """Name a feature that a class uses and that cluster version 3 lacks, or return `None`."""
    if hosted.migrations:
        return "numbered migrations"
    if hosted.is_explicit and not hasattr(hosted.cls, EXPLICIT):
        return "a constructor with arguments"
    for index in (it.index for it in hosted.key_readers):
        if index.each_position is not None or index.keep_none or index.references is not None:
            return "an index with each, keep_none or references"
    return None


def lost_hook_replacement(cls: type) -> str | None:
    """Return the method that `REPLACED_BY` names, if any."""
    return getattr(getattr(cls, LOST_HOOK, None), REPLACED_BY, None)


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
