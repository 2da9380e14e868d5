"""All that the driver needs of Python. The driver's `python/host.rs` declares the same methods."""

from __future__ import annotations

import gc
import os
import pickle
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules, tracebacks
from concoord._base.interface import CREATE, INIT
from concoord._base.search import Search
from concoord._base.unrecorded import unrecorded_methods
from concoord._concoord import JSON_MARK, Contents
from concoord._host import arguments
from concoord._host.arguments import Arguments
from concoord._host.json.methods import JsonMethods
from concoord._host.json.results import plain, plain_outcome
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
    searches,
    sorted_dict,
    timers,
)
from concoord._host.runtime.determinism import Apart, draws
from concoord._host.state import headers, inspection, layouts, mappings, undo
from concoord._host.state.records import Adopted, Unstored
from concoord._host.state.serializer import describe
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
    from concoord._host.code.renames import Renames
    from concoord._host.migration.pages import MigratedPage, StoredPage, Upgrade
    from concoord.exception import UnblockingReturn

FRAMES_RESERVED = 200
"""Python's stack keeps this much room to load and pickle objects."""


class Loaded(NamedTuple):
    """The code that a worker has loaded."""

    interfaces: list[Interface]
    fingerprint: dict[str, str]
    sources: dict[str, bytes]
    warnings: list[str]
    platform: dict[str, str]


class JsonArguments(NamedTuple):
    """Arguments that came as JSON, in their annotated types."""

    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    wants_json: bool
    """Whether the client wants the result in plain JSON."""


class Host:
    """The hosted classes, and the operations on their values."""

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

    attributes_of = staticmethod(layouts.attributes_of)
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
    ) -> None:
        """`failures` gets the exception of each timer or hook, after it was logged."""
        self._renames = renames
        self.hosted = hosted
        self._failures = failures
        self._json_by_rule: dict[bool, JsonMethods] = {}
        self.first: Unstored | None = None
        """The object that was created with the first class, until it is taken."""
        self.default_class: str | None = None
        """The name of that class, if this is the default object."""

    def load(self, names: list[str], sources: dict[str, bytes] | None, default: str) -> Loaded:
        """Load the classes as `Classes.load` does."""
        # First, since the importer of the classes would add a local `tzdata` to the code.
        platform = platform_parts()
        separate = scope.Separate()
        with separate:
            (first, created), code = self.hosted.load(names, sources, self._renames)
        self.first = Unstored(Contents(first, separate.waits), created) if names else None
        has_default = names[:1] == [default] and not self.hosted[default].is_explicit
        self.default_class = default if has_default else None
        # Stored code got its warnings when it was deployed.
        warnings = self.hosted.warnings() if sources is None else []
        return Loaded(*code, warnings=warnings, platform=platform)

    def take_objects(self) -> list[Adopted]:
        """Return the default object, if it is here."""
        first = self.first
        self.first = None
        return [Adopted(self.default_class, "", first)] if first and self.default_class else []

    def classes(self) -> list[HostedClass]:
        """Return the classes in the order in which they were loaded."""
        return list(self.hosted.values())

    def unrecorded(self) -> dict[str, set[str] | None]:
        """Return the `unrecorded_methods` of each class that has any."""
        found = {name: unrecorded_methods(hosted.cls) for name, hosted in self.hosted.items()}
        # Stored fingerprints have the first class a second time, without its name.
        found |= {"": next(iter(found.values()), set())}
        return {name: methods for name, methods in found.items() if methods != set()}

    def activate(self, running: Running) -> None:
        """Make the functions of `concoord` use this driver."""
        scope.current = scope.running = running

    def follow_rules(self, secret: bytes) -> None:
        """Adapt the process to new rules. `secret` is empty if they have none."""
        determinism.follow_rules(secret)
        blas.follow_rules()
        functions.follow_rules()

    # Random numbers are derived from the `repr` of a seed, so its form never changes.

    def seed_step(
        self,
        session: int,
        sequence: int,
        thread: int,
        method: str,
        class_name: str | None,
        name: str | None,
    ) -> None:
        """Begin the random numbers and the budget of a step. Only a call has a class and a name."""
        # As `_forget_last_call` does. Calling that would slow each step.
        call_budget.steps = call_budget.unsent_bytes = 0
        if signs:
            _forget_warnings()
        called = None if class_name is None else (class_name, name)
        draws.step = session, sequence, thread, method, called
        origins.timer = None

    def seed_timer(self, class_name: str, name: str, number: int) -> None:
        """Begin the random numbers and the budget of a timer."""
        _forget_last_call()
        draws.step = "timer", (class_name, name), number
        origins.timer = origins.Timer(class_name, name, number)

    def seed_lost_hook(self, class_name: str, name: str, session: int) -> None:
        """Begin the random numbers and the budget of `__concoord_lost__`."""
        _forget_last_call()
        draws.step = "lost", (class_name, name), session
        origins.timer = None

    def seed_removal(self, class_name: str, name: str) -> None:
        """Begin the random numbers and the budget of the hook of a child in a cascade."""
        call_budget.steps = call_budget.unsent_bytes = 0
        draws.step = "removal", (class_name, name)
        origins.timer = None

    def reset_budget(self) -> None:
        """Begin the budget of a read. It continues the random numbers of its request."""
        _forget_last_call()

    def command(self, session: int, thread: int, sequence: int, method: str) -> Command:
        """Return the value of the parameter `_concoord_command`."""
        return Command(Client(session, thread), sequence, method)

    def take_woken(self, waits: ObjectWaits) -> list[EndedCall]:
        """Return the parked calls that have ended."""
        return [
            EndedCall.of(command, plain_outcome(value) if type(command) is PlainCommand else value)
            for command, value in waits.take_woken()
        ]

    def unblock(self, signal: UnblockingReturn) -> Any:
        """Wake the calls that a method has named, and return its result."""
        for command, value in dict(signal.unblockeddict).items():
            timers.wake(command, value)
        return signal.returnvalue

    def check_stack(self) -> None:
        """Keep the reserved frames free. Only a worker that has evicted an object needs them."""
        # A shallow stack needs no slow test, even if each frame counts several times.
        try:
            sys._getframe(sys.getrecursionlimit() // 5)  # noqa: SLF001 - documented
        except ValueError:
            return
        # Calls through C may count towards the limit, too. So try it.
        try:
            _recurse(FRAMES_RESERVED)
        except RecursionError:
            message = "the recursion is too deep for concoord.get or an atomic method"
            raise RecursionError(message) from None

    def report_failure(self, cls: type, name: str, method: str, error: BaseException) -> None:
        """Log the exception of a timer or a hook."""
        where = f"{method} of the {cls.__name__} object {name!r:.200}"
        self.warn(f"{where} has failed:\n{tracebacks.text(error)}")
        if self._failures is not None:
            self._failures.append(error)

    def warn_of_removal(self, class_name: str, error: BaseException) -> None:
        """Tell the caller of a removal that the hook has failed."""
        caller_warnings.add(
            f"the object of {class_name} is removed, but __concoord_removing__ has not done its "
            f"work ({type(error).__name__}). See the log of the replica"
        )

    def warn_of_late_erasure(self, class_names: list[str]) -> None:
        """Tell the caller of an erasure that descendants of these classes may be gone already."""
        caller_warnings.add(
            f"objects of {', '.join(class_names):.300} may have been removed earlier without an "
            "erasure. If any were descendants of this object, they keep their events and history: "
            "erase each of them by its name"
        )

    def warn_of_distant_erasure(self, class_name: str) -> None:
        """Tell the caller of a removal that the search for an erased ancestor has given up."""
        caller_warnings.add(
            f"an object of {class_name} with over 100 ancestors was removed during an erasure. If "
            "it is a descendant of the erased object, erase it and its children by their names"
        )

    def warning_signs(self) -> set[str]:
        """Return a set that is empty whenever `take_warnings` would return nothing."""
        return signs

    def take_warnings(self) -> list[str]:
        """Return the warnings for the caller of the call that has just ended."""
        return caller_warnings.take()

    def warn(self, text: str) -> None:
        """Write to the log of the replica."""
        sys.stderr.write(f"WARNING: {text}\n")

    @staticmethod
    def layout(value: Any) -> layouts.Layout:
        """Return the layout of a value. Replicas first need it in different steps."""
        with Apart():
            return layouts.layout_of(value)

    @staticmethod
    def layout_of_instances(cls: type) -> layouts.Layout:
        """Do the same for a class whose instance is about to be loaded."""
        with Apart():
            return layouts.layout_of_instances(cls)

    def fail_undo(self, error: BaseException) -> None:
        """End the worker. The cluster then skips the step, which undoes it, too."""
        message = f"an atomic method can't be undone: {describe(error)}"
        if not rules.is_worker:
            raise RuntimeError(message) from error
        sys.stderr.write(message + "\n")
        os._exit(1)

    def collect_garbage(self) -> None:
        """Free the dropped objects that have cycles."""
        with Apart(), scope.Separate():
            gc.collect()

    def search(self, class_name: str, kwargs: dict[str, Any] | None) -> Any:
        """Return a page for the operation `Find`."""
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
        index = search_plans.index_named(hosted.cls, search.index_name)
        page = searches.read_page(index, search, is_for_client=True)
        return plain(page) if search.is_plain else page

    def fit_arguments(
        self, class_name: str, method: str, args: tuple[Any, ...], kwargs: dict[str, Any] | None
    ) -> Arguments:
        """Replace the stand-ins in arguments that were just decoded, as `arguments.fit` does."""
        given = Arguments(args, kwargs or {})
        if not instances.take_mark_of_stand_ins():
            return given
        return arguments.fit(self.hosted[class_name], method, given)

    def json_arguments(
        self, class_name: str, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> JsonArguments:
        """Convert marked arguments, as `JsonMethod.convert` does."""
        converter = self._json.get(class_name, INIT if method == CREATE else method)
        (args, kwargs), wants_json = converter.convert(args, kwargs)
        return JsonArguments(args, kwargs, wants_json)

    def json_schemas(self) -> str:
        """Return the schemas of all methods, for the gateway."""
        return self._json.schemas

    @property
    def _json(self) -> JsonMethods:
        rule = rules.current.reads_deferred_annotations
        if rule not in self._json_by_rule:
            # Replicas get here at different steps, and annotations may run code.
            with Apart():
                classes = {name: hosted.cls for name, hosted in self.hosted.items()}
                self._json_by_rule[rule] = JsonMethods(classes)
        return self._json_by_rule[rule]

    # Only an upgrade calls these four methods, so other workers start without `migration`.

    def export_page(self, page: StoredPage, renamed: dict[str, str], direction: int) -> bytes:
        """Pickle records for a worker with other code."""
        from concoord._host.migration import pages, rollback

        return pages.export_page(self.hosted, page, renamed, rollback.Direction(direction))

    def describe_types(
        self, name: str, listed: bytes, renamed: dict[str, str], direction: int
    ) -> bytes:
        """Describe the types in the table of a class, for a worker with other code."""
        from concoord._host.migration import rollback, stored_types

        return stored_types.describe(
            self.hosted, name, listed, renamed, rollback.Direction(direction)
        )

    def compare_types(self, pipe: int) -> None:
        """Read such a description. Raise the reason if the table needs a migration."""
        from concoord._host.migration import stored_types

        stored_types.compare(self.hosted, pipe)

    def migrate_page(self, pipe: int, upgrade: Upgrade) -> MigratedPage:
        """Read such a page, and adapt its objects to this code."""
        from concoord._host.migration import pages

        return pages.migrate_page(self.hosted, pipe, upgrade)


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
