"""`Host`, the one Python object through which the worker's Rust driver uses this package.

The driver's `python/host.rs` declares the same methods.
"""

from __future__ import annotations

import contextlib
import gc
import os
import pickle
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import code_notes, rules, tracebacks
from concoord._base.inherited_mark import RECORDED, UNRECORDED
from concoord._base.interface import CREATE, EDIT, INIT
from concoord._base.recording import marked_methods
from concoord._base.search import Search
from concoord._concoord import JSON_MARK, Contents
from concoord._host import arguments
from concoord._host.arguments import Arguments
from concoord._host.code import absent_classes, builds, inherited_indexes, ready_made_files
from concoord._host.json.methods import JsonMethods
from concoord._host.json.results import plain, plain_outcome
from concoord._host.old_versions import version5_indexes
from concoord._host.platform_parts import platform_parts
from concoord._host.runtime import (
    blas,
    copies,
    determinism,
    functions,
    origins,
    results,
    scope,
    search_plans,
    search_results,
    sorted_dict,
    starters,
    timers,
)
from concoord._host.runtime.determinism import Apart, draws
from concoord._host.state import headers, inspection, layouts, mappings, undo
from concoord._host.state.records import Adopted, Unstored
from concoord._host.state.serializer import describe
from concoord._host.state.shadows import ShadowHost
from concoord._host.waits import (
    Client,
    Command,
    EndedCall,
    ObjectWaits,
    PlainCommand,
    report_dropped,
)
from concoord._values import (
    caller_warnings,
    exceptions,  # noqa: F401 - in version 1, a step may be unable to import it
    frozen,
    instances,
    partly_run,
    zones,  # noqa: F401 - the same
)
from concoord._values.effort import call_budget
from concoord._values.warning_signs import signs

if TYPE_CHECKING:
    from collections import deque

    from concoord._base.interface import Interface
    from concoord._concoord import Running
    from concoord._host.code.classes import Classes, HostedClass
    from concoord._host.code.installed import Installed
    from concoord._host.code.renames import Renames
    from concoord._host.editing.edits import Edited, EditedObject, Undoable
    from concoord._host.migration.pages import MigratedPage, StoredPage, Upgrade
    from concoord.exception import UnblockingReturn

FRAMES_RESERVED = 200
"""How many stack frames must stay free, so that the worker can still load and pickle objects."""


class Loaded(NamedTuple):
    """What a worker reports to its replica about the code that it has loaded."""

    interfaces: list[Interface]
    fingerprint: dict[str, str]
    sources: dict[str, bytes]
    warnings: list[str]
    platform: dict[str, str]
    needs_renewal: bool


class JsonArguments(NamedTuple):
    """Arguments that arrived as JSON, after conversion to their annotated types."""

    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    wants_json: bool
    """Whether the client wants the result in plain JSON."""


class Host:
    """Holds the hosted classes, and does the driver's work that needs Python code."""

    set_rewound = staticmethod(determinism.set_rewound)
    begin_entry = staticmethod(determinism.begin)
    begin_reads = staticmethod(determinism.begin_read)
    end_request = staticmethod(determinism.end)
    new_waits = waits_from = ObjectWaits
    report_dropped = staticmethod(report_dropped)

    deliverable = staticmethod(results.deliverable)
    copy = staticmethod(copies.copy)
    detached = staticmethod(copies.detached)
    raised_again = staticmethod(copies.raised_again)
    copy_parts = staticmethod(copies.copy_parts)
    replace_parts = staticmethod(copies.replace_parts)

    mark_partly_run = staticmethod(partly_run.marked)
    mark_if_own = staticmethod(partly_run.marked_if_own)

    shadow_host = ShadowHost
    begin_freezing = staticmethod(frozen.begin_atomic)
    thaw = staticmethod(frozen.end_atomic)
    attributes_of = staticmethod(layouts.attributes_of)
    attribute_values = staticmethod(layouts.attribute_values)
    set_attribute_values = staticmethod(layouts.set_attribute_values)
    refill = staticmethod(layouts.refill)
    dump_opaque = staticmethod(undo.dump_opaque)
    load_opaque = staticmethod(undo.load_opaque)
    dump_header = staticmethod(headers.dump)
    load_header = staticmethod(headers.load)

    dump_pair = staticmethod(mappings.dump_pair)
    load_pair = staticmethod(pickle.loads)
    take_items = staticmethod(sorted_dict.take_items)
    json_result = staticmethod(plain)
    show_state = staticmethod(inspection.state)
    show_waits = staticmethod(inspection.waits)
    show_held = staticmethod(inspection.held)

    def __init__(
        self,
        hosted: Classes,
        failures: deque[BaseException] | None = None,
        renames: Renames | None = None,
        installed: Installed | None = None,
        *,
        is_converting: bool = False,
        is_renewing: bool = False,
        is_restoring: bool = False,
        has_stored_code: bool = False,
    ) -> None:
        """Create the host of these classes.

        If `failures` is given, each exception of a timer or hook is appended to it after it is
        logged. `LocalObjects` uses that to raise the exception in the test.

        A worker that `is_converting` takes part in a conversion. If it gets the notes of the old
        code, it exports the stored objects in place of the old worker. If it migrates the objects,
        its source files are the stored ones, so it does not run their migration hooks again.
        `code/ready_made_files.py` explains `is_renewing`. A worker whose replica `has_stored_code`
        refuses no file for its findings, because stored data must always open, unless the
        `installed` code shows that the file has changed. A worker that `is_restoring` migrates
        single objects of a backup.
        """
        self._is_converting = is_converting
        self._is_renewing = is_renewing
        self._is_restoring = is_restoring
        self._has_stored_code = has_stored_code
        self._old_notes: dict[str, bytes] | None = None
        self._renames = renames
        self._installed = installed
        self.hosted = hosted
        self._failures = failures
        self._json_by_rule: dict[tuple[bool, bool], JsonMethods] = {}
        self.first: Unstored | None = None
        """The object that `load` created of the first class, until the driver takes it over."""
        self.default_class: str | None = None
        """The name of the first class, if `first` is the cluster's default object."""

    def load(self, names: list[str], sources: dict[str, bytes] | None, default: str) -> Loaded:
        """Import the hosted classes with `Classes.load`, and describe the loaded code."""
        # Examine the platform before the importer of the classes is installed. That importer would
        # add a local `tzdata` package to the cluster's code.
        platform = platform_parts()
        stored = self._installed.sources if self._installed else sources or {}
        versions = code_notes.read(stored, code_notes.VERSIONS)
        if sources is not None:
            sources.pop(code_notes.VERSIONS, None)
            self._old_notes = code_notes.take_old_notes(sources) or None
        separate = scope.Separate()
        with separate:
            (first, created), code = self.hosted.load(
                names, sources, self._renames, self._installed, is_renewing=self._is_renewing
            )
        interfaces, fingerprint, files = code
        if sources is None and (self._installed or not self._has_stored_code):
            self._refuse_lost_state(files)
            classes = {name: it.cls for name, it in self.hosted.items()}
            inherited_indexes.check(classes, files, self._installed)
        present = builds.installed(fingerprint)
        # An upgrade to the same files must find the labels that the replicas find.
        own = (it for it in files if not code_notes.is_note(it))
        has_same_files = sources is not None or all(stored.get(it) == files[it] for it in own)
        self._label_reinstalled(present, stored, has_same_files=has_same_files)
        fingerprint |= {name: it["version"] for name, it in present.items()}
        if sources is None or self._is_converting or self._is_renewing:
            from concoord._host.migration import outlines  # most workers never need it

            files = outlines.renewed(self.hosted, files, present)
        if any(
            name not in files and versions.get(name, it) != it for name, it in fingerprint.items()
        ):
            from concoord._host.migration import changed_packages  # most workers never need it

            if name := changed_packages.changed_class(
                stored, versions, self.hosted.imported, has_same_files=sources is not None
            ):
                files = dict(files)
                code_notes.write(files, code_notes.CHANGED_CLASS, {"name": name})
        self.first = Unstored(Contents(first, separate.waits), created) if names else None
        has_default = names[:1] == [default] and not self.hosted[default].is_explicit
        self.default_class = default if has_default else None
        # Warn only about new local code. The cluster's stored code got its warnings when it was
        # installed.
        warnings = self.hosted.warnings() if sources is None else []
        indexes = (it.index for hosted in self.hosted.values() for it in hosted.key_readers)
        needs_renewal = sources is not None and (
            bool(ready_made_files.changed_in(files))
            or any(map(version5_indexes.awaits_rebuild, indexes))
            or self._lacks_outlines(files)
        )
        return Loaded(interfaces, fingerprint, files, warnings, platform, needs_renewal)

    def _label_reinstalled(
        self, present: dict[str, builds.Build], stored: dict[str, bytes], *, has_same_files: bool
    ) -> None:
        """Label each package that has the version of the `stored` code, but other classes."""
        for name, former in builds.stored_in(stored).items():
            build = present.get(name)
            if build is None or build["version"] != builds.without_label(former["version"]):
                continue
            version = build["version"] = former["version"]
            if build["digest"] != former["digest"]:
                from concoord._host.migration import changed_packages  # most workers never need it

                if changed_packages.changed_class(
                    stored, {name: version}, self.hosted.imported, has_same_files=has_same_files
                ):
                    build["version"] = builds.with_new_label(version, build)

    def _lacks_outlines(self, files: dict[str, bytes]) -> bool:
        """Return whether a release before 3.0 has installed code that has packages or defaults."""
        # Later code may lack the outlines because of their size, which no renewal would change.
        if code_notes.INDEX_ENTRIES in files:
            return False
        from concoord._host.migration import outlines  # most workers never need it

        return outlines.has_defaults(self.hosted, files) or any(
            getattr(vars(it).get("__loader__"), "path", None) not in files
            for it in self.hosted.imported.values()
        )

    def _refuse_lost_state(self, files: dict[str, bytes]) -> None:
        own = (it for it in self.hosted.values() if not it.name.startswith("concoord."))
        if classes := {it.name: it.cls for it in own if not it.absent}:
            from concoord._host.check import refusal  # most workers never need it

            refusal.refuse_lost_state(classes, files, self._installed)

    def take_objects(self) -> list[Adopted]:
        """Hand over the default object, with which a cluster before version 6 starts, if any."""
        first = self.first
        self.first = None
        return [Adopted(self.default_class, "", first)] if first and self.default_class else []

    def classes(self) -> list[HostedClass]:
        """Return the classes in the order in which they were loaded."""
        return list(self.hosted.values())

    def unrecorded(self) -> dict[str, set[str] | None]:
        """Return the names of the `@unrecorded` methods of each class that has any.

        `None` means that the whole class is unrecorded.
        """
        found = {name: marked_methods(UNRECORDED, it.cls) for name, it in self.hosted.items()}
        # List the first class again under the empty name, since stored fingerprints have it so.
        found |= {"": next(iter(found.values()), set())}
        return {name: methods for name, methods in found.items() if methods != set()}

    def recorded(self) -> dict[str, tuple[set[str] | None, set[str]]]:
        """Return the `@recorded` methods of each class, and its methods that take secrets.

        `None` means that the whole class is recorded. The secrets of a class without marks matter,
        too, since its methods may call recorded ones.
        """
        marked = {name: marked_methods(RECORDED, it.cls) for name, it in self.hosted.items()}
        if all(methods == set() for methods in marked.values()):
            return {}
        from concoord._host.json.secret_parameters import methods_with_secrets

        found = {}
        for name, methods in marked.items():
            cls = self.hosted[name].cls
            with_secrets = methods_with_secrets(cls)
            # An edit can set what an unrecorded method would set.
            if marked_methods(UNRECORDED, cls):
                with_secrets.add(EDIT)
            if methods != set() or with_secrets:
                found[name] = methods, with_secrets
        return found

    def activate(self, running: Running) -> None:
        """Make `concoord.get`, `concoord.emit` and similar functions call this driver."""
        scope.current = scope.running = running

    def follow_rules(self, secret: bytes) -> None:
        """Adapt the process after the cluster version has changed.

        `secret` keys the random numbers of methods. It is empty before cluster version 4.
        """
        determinism.follow_rules(secret)
        blas.follow_rules()
        functions.follow_rules()

    def set_secret(self, secret: bytes) -> None:
        """Replace the key of the random numbers of methods, because the log has a new salt."""
        determinism.set_secret(secret)

    # A method's random numbers are derived from the `repr` of `draws.step`. So the form of the
    # tuples below must never change, or logged calls would get other results.

    def seed_step(
        self,
        session: int,
        sequence: int,
        thread: int,
        method: str,
        class_name: str | None,
        name: str | None,
    ) -> None:
        """Prepare for a step: seed its random numbers, and reset its budget and its warnings.

        The budget counts the work of validating a call's arguments, and the size of their ranges.
        `class_name` and `name` are `None` unless the step is a call of an object.
        """
        # This is `_forget_last_call`, inlined because a function call would slow every step.
        call_budget.steps = call_budget.unsent_bytes = 0
        if signs:
            _forget_warnings()
        called = None if class_name is None else (class_name, name)
        draws.step = session, sequence, thread, method, called
        origins.timer = None

    def seed_timer(self, class_name: str, name: str, number: int, due: int) -> None:
        """Prepare for a timer: seed its random numbers, and reset its budget and its warnings."""
        _forget_last_call()
        if rules.current.isolates_timers:
            # This seed lacks the running entry, since the timers of other classes may delay the
            # timer to a later entry. A retry keeps the timer's number, but is due at another time.
            draws.reset(f"timer {number} of {class_name, name}, due at {due}".encode())
        else:
            draws.step = "timer", (class_name, name), number
        origins.timer = origins.Timer(class_name, name, number)

    def seed_lost_hook(self, class_name: str, name: str, session: int) -> None:
        """Prepare for `__concoord_lost__`: seed its random numbers, and reset its budget."""
        _forget_last_call()
        draws.step = "lost", (class_name, name), session
        origins.timer = None

    def seed_removal(self, class_name: str, name: str) -> None:
        """Prepare for the removal hook of a child in a cascade: seed it, and reset its budget."""
        call_budget.steps = call_budget.unsent_bytes = 0
        draws.step = "removal", (class_name, name)
        origins.timer = None

    def reset_budget(self) -> None:
        """Prepare for a read-only call: reset its budget and its warnings.

        It gets no seed of its own. All reads of one request share a sequence of random numbers.
        """
        _forget_last_call()

    def command(self, session: int, thread: int, sequence: int, method: str) -> Command:
        """Return the `Command` that a method receives in its parameter `_concoord_command`."""
        return Command(Client(session, thread), sequence, method)

    def take_woken(self, waits: ObjectWaits) -> list[EndedCall]:
        """Remove and return the waiting calls of an object that were woken, with their results."""
        return [
            EndedCall.of(command, plain_outcome(value) if type(command) is PlainCommand else value)
            for command, value in waits.take_woken()
        ]

    def unblock(self, signal: UnblockingReturn) -> Any:
        """Handle an `UnblockingReturn`: wake the calls that it names, and return its result."""
        for command, value in dict(signal.unblockeddict).items():
            # Classes for the original ConCoord pass `True` to ask for the planned result.
            planned = scope.waits_to_change("wake").planned_result(command)
            timers.wake(command, planned if value is True and planned is not None else value)
        return signal.returnvalue

    def check_stack(self) -> None:
        """Raise `RecursionError` unless `FRAMES_RESERVED` more frames fit on the stack.

        A worker that has evicted an object needs those frames to load it. All workers check, so
        that the call fails on every replica alike. This test is slow, so the driver's
        `python/stack.rs` skips it if the stack is shallow.
        """
        # Calls through C code may also count towards the limit, so counting Python frames is not
        # enough. Recurse for real instead.
        try:
            _recurse(FRAMES_RESERVED)
        except RecursionError:
            message = "the recursion is too deep for concoord.get or an atomic method"
            raise RecursionError(message) from None

    def report_failure(self, cls: type, name: str, method: str, error: BaseException) -> None:
        """Log the exception of a timer or a hook. Its text may have values, which no log gets."""
        where = f"{method} of the {cls.__name__} object {name!r:.200}"
        text = tracebacks.without_values(error) if rules.is_worker else tracebacks.text(error)
        self.warn(f"{where} has failed:\n{text}")
        if self._failures is not None:
            self._failures.append(error)

    def note_kept_object(self, error: BaseException) -> None:
        """Add advice to the exception with which `__concoord_removing__` has stopped a removal."""
        note = (
            "The object is not removed, because __concoord_removing__ has not succeeded. To remove "
            "it all the same, use force=True, or --force in the command. An erasure has deleted "
            "its history nevertheless."
        )
        # This does what `add_note` does, but also works for a frozen exception.
        vars(error)["__notes__"] = [*vars(error).get("__notes__", ()), note]

    def warn_of_removal(self, class_name: str, error: BaseException) -> None:
        """Warn the caller of a removal that the object's `__concoord_removing__` has failed."""
        caller_warnings.add(
            f"the object of {class_name} is removed, but __concoord_removing__ has not done its "
            f"work ({type(error).__name__}). See the log of the replica",
            is_logged=False,
        )

    def warn_of_late_erasure(self, class_names: list[str]) -> None:
        """Warn the caller of an erasure that it may have missed descendants of these classes.

        The descendants are the objects that `on_remove="cascade"` removes with the erased object.

        Objects of these classes were removed earlier without an erasure, so their events and
        history remain, and nothing links them to the erased object any more.
        """
        caller_warnings.add(
            f"objects of {', '.join(class_names):.300} may have been removed earlier without an "
            "erasure. If any were descendants of this object, they keep their events and history: "
            "erase each of them by its name",
            is_logged=False,
        )

    def warn_of_distant_erasure(self, class_name: str) -> None:
        """Warn the caller that a removed object may not have been erased with its ancestor.

        An ancestor is an object whose removal reaches this object through `on_remove="cascade"`.

        Before cluster version 6, the worker stops searching for an erased one after 100 ancestors.
        """
        caller_warnings.add(
            f"an object of {class_name} with over 100 ancestors was removed during an erasure. If "
            "it is a descendant of the erased object, erase it and its children by their names"
        )

    def starter_keys(self, class_name: str, name: str) -> list[str]:
        """Return the values by which an index finds the jobs that an object has started."""
        return starters.keys(class_name, name)

    def warning_signs(self) -> set[str]:
        """Return a live set that is non-empty whenever there may be warnings for the caller.

        The driver checks the set after each call, which is cheaper than calling `take_warnings`.
        """
        return signs

    def take_warnings(self) -> list[str]:
        """Return the warnings for the caller of the call that has just ended."""
        return caller_warnings.take()

    def warn(self, text: str) -> None:
        """Write a warning to the log of the replica."""
        sys.stderr.write(f"WARNING: {text}\n")

    @staticmethod
    def layout(value: Any) -> layouts.Layout:
        """Return the layout of a value, which tells the driver how to take the value apart.

        Replicas compute a layout during different calls, so this hides the running call from any
        user code that it runs.
        """
        with Apart():
            return layouts.layout_of(value)

    @staticmethod
    def layout_of_instances(cls: type) -> layouts.Layout:
        """Return the layout of the instances of a class, before an instance is loaded."""
        with Apart():
            return layouts.layout_of_instances(cls)

    def fail_undo(self, error: BaseException) -> None:
        """Exit the worker, because a failed atomic method can't be undone.

        The cluster treats the exit as a crash and skips the call, which also discards its changes.
        Outside of a worker, raise `RuntimeError` instead.
        """
        message = f"an atomic method can't be undone: {describe(error)}"
        if not rules.is_worker:
            raise RuntimeError(message) from error
        sys.stderr.write(f"an atomic method can't be undone: {type(error).__name__}\n")
        os._exit(1)

    def collect_garbage(self) -> None:
        """Run the garbage collector, to free dropped objects that contain reference cycles."""
        with Apart(), scope.Separate():
            gc.collect()

    def search(self, class_name: str, kwargs: dict[str, Any] | None) -> Any:
        """Run a client's search (the operation `Find`), and return one page."""
        hosted = self.hosted[class_name]
        search = Search(**kwargs or {})
        search.check()
        if search.call in hosted.methods and hosted.methods[search.call].is_internal:
            raise TypeError(f"{hosted.cls.__name__} has no read-only method {search.call!r}")
        if search.args and search.call in hosted.methods:
            args = tuple(search.args)
            if search.has_texts:
                mark: dict[str, Any] = {JSON_MARK: (False, {}, JSON_MARK)}
                args = self.json_arguments(class_name, search.call, args, mark).args
            else:
                args = self.fit_arguments(class_name, search.call, args, None).args
            search = search._replace(args=args)
        cls = hosted.cls
        searched = search_plans.index_named(cls, search.index_name) if search.index_name else cls
        page = search_results.reply_to_client(searched, search)
        # These have no fields, or have checked each one while reading it.
        is_checked = search.counts or search.is_distinct or search.is_restricted
        is_checked = is_checked or search.fields in (None, True)
        # A worker's driver notices by itself that a page can't be encoded, unless it gets JSON.
        if not is_checked and (search.is_plain or not rules.is_worker):
            search_results.check_fields(cls, page)
        return plain(page) if search.is_plain else page

    def check_fields(self, class_name: str, page: tuple[Any, ...]) -> None:
        """After a page with fields could not be encoded, raise an error that names the field."""
        search_results.check_fields(self.hosted[class_name].cls, page)

    def fit_arguments(
        self, class_name: str, method: str, args: tuple[Any, ...], kwargs: dict[str, Any] | None
    ) -> Arguments:
        """Convert arguments of unknown classes to their annotated classes, with `arguments.fit`.

        Call this right after decoding the arguments, since the decoder notes whether it has created
        any stand-ins.
        """
        given = Arguments(args, kwargs or {})
        if not instances.take_mark_of_stand_ins():
            return given
        return arguments.fit(self.hosted[class_name], method, given)

    def json_arguments(
        self, class_name: str, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> JsonArguments:
        """Convert arguments that arrived as JSON to the types in the method's annotations."""
        converter = self._json.get(class_name, INIT if method == CREATE else method)
        (args, kwargs), wants_json = converter.convert(args, kwargs)
        return JsonArguments(args, kwargs, wants_json)

    def json_schemas(self) -> str:
        """Return the JSON schemas of all methods, from which the gateway builds its OpenAPI."""
        return self._json.schemas

    @property
    def _json(self) -> JsonMethods:
        rule = rules.current.reads_deferred_annotations, rules.current.sends_frozendicts
        if rule not in self._json_by_rule:
            # Evaluating annotations may run user code, and replicas get here during different
            # calls. So hide the running call's time and random numbers from that code.
            with Apart():
                classes = {name: hosted.cls for name, hosted in self.hosted.items()}
                self._json_by_rule[rule] = JsonMethods(classes)
        return self._json_by_rule[rule]

    # The next three methods import `editing` late, so that workers start faster.

    def edit(
        self, edited: EditedObject, args: tuple[Any, ...], kwargs: dict[str, Any] | None
    ) -> Edited:
        """Replace or delete values of an object (the operation `Edit`)."""
        hosted = self.hosted[edited["class_name"]]
        if not rules.current.edits_like_methods:
            from concoord._host.old_versions import version5_edits

            return version5_edits.edit(hosted.cls, edited["name"], edited["instance"], args, kwargs)
        from concoord._host.editing import edits

        return edits.edit(hosted, edited, args, kwargs or {})

    def undo_edit(self, instance: Any, replaced: Undoable) -> None:
        """Put back the values that `edit` has replaced."""
        replaced.put_back(instance)

    def advise_edit(self, class_name: str, name: str, instance: Any, attribute: str | None) -> str:
        """Return the advice for an object whose `attribute` can't be pickled. It may be empty."""
        from concoord._host.editing import advice

        return advice.for_unpicklable(class_name, name, instance, attribute)

    # Only an upgrade calls the next four methods. They import `migration` late, so that other
    # workers start faster.

    def prepare_export(self) -> None:
        """Import the code for an upgrade once. Otherwise each forked process would import it."""
        # The installation may have changed. The forked process then reports the error, and this
        # worker goes on serving.
        with contextlib.suppress(Exception):
            from concoord._host.migration import by_outline, pages, stored_types  # noqa: F401

    def export_page(self, page: StoredPage, renamed: dict[str, str], direction: int) -> bytes:
        """In the old worker of an upgrade: pickle a page of records for the new worker."""
        from concoord._host.migration import by_outline, pages, rollback

        class_name = page["class_name"]
        if self._old_notes is None:
            absent = self.hosted[class_name].absent
        else:
            absent = absent_classes.stored_in(self._old_notes).get(class_name)
        # The records of a class that was absent are older than the outlines of the old code.
        notes = absent.sources() if absent else self._old_notes
        outlined = None
        if notes is not None:
            is_replaced = self._is_converting and absent is None
            outlined = by_outline.OutlinedCode(notes, is_replaced=is_replaced)
        classes = self.hosted.for_export(class_name, absent)
        renamed = {old: new for old, new in renamed.items() if old in classes}
        return pages.export_page(classes, page, renamed, rollback.Direction(direction), outlined)

    def describe_types(
        self, name: str, listed: bytes, renamed: dict[str, str], direction: int
    ) -> bytes:
        """In the old worker of an upgrade: describe the types that a class's records contain."""
        from concoord._host.migration import rollback, stored_types

        return stored_types.describe(
            self.hosted, name, listed, renamed, rollback.Direction(direction)
        )

    def compare_types(self, pipe: int) -> None:
        """In the new worker: read the result of `describe_types` from a pipe, and compare it.

        Raise `MigrationError` with the reason if the records of the class need a migration.
        """
        from concoord._host.migration import stored_types

        stored_types.compare(self.hosted, pipe)

    def migrate_page(self, pipe: int, upgrade: Upgrade) -> MigratedPage:
        """In the new worker: read the result of `export_page` from a pipe, and migrate it."""
        from concoord._host.migration import pages

        runs_hooks = not self._is_converting
        return pages.migrate_page(
            self.hosted, pipe, upgrade, runs_hooks=runs_hooks, is_restoring=self._is_restoring
        )


def _forget_last_call() -> None:
    call_budget.steps = call_budget.unsent_bytes = 0
    if signs:
        _forget_warnings()


def _forget_warnings() -> None:
    caller_warnings.clear()
    if rules.is_worker:
        frozen.begin_call()
    instances.take_mark_of_stand_ins()


def _recurse(levels: int) -> None:
    if levels:
        _recurse(levels - 1)
