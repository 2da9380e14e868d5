"""All differences between cluster versions that hosted objects can notice.

A log holds calls, not results, and replicas of two releases must compute the same ones. So whatever
a release changes for hosted objects is a field here: see `docs/internals/formats.md`.
"""

from __future__ import annotations

import dataclasses


# Generating `__eq__` and `__repr__` would slow the start of each program, and nothing needs them.
@dataclasses.dataclass(frozen=True, eq=False, repr=False)
class Rules:
    """One flag for each behaviour that a cluster version added. The latest version has them all."""

    # From version 2 on.
    has_records: bool = True
    """Each object has a record. All functions that release 2.1 has added need that."""
    knows_models: bool = True
    """Pydantic models and attrs classes are values that can be sent."""
    explains_missing_names: bool = True
    """An `AttributeError` says where a ready-made class is, and what a stand-in stands for."""
    isolates_steps: bool = True
    """A method can't use a proxy. A module that it imports can't see its time or randomness."""
    stores_wait_times: bool = True
    """The worker stores when each holder acquired a lock, and when each waiter began to wait."""

    # From version 3 on.
    undoes_in_place: bool = True
    """An undo refills lists, dicts, sets and ordinary instances, instead of replacing them."""
    copies_hidden_args: bool = True
    """An exception is copied between objects even if a field of its class hides its `args`."""
    keeps_sentinels: bool = True
    """A module's sentinel is pickled by its name."""
    has_unique_timer_numbers: bool = True
    """No two objects get the same number for a timer."""
    saves_early: bool = True
    """Small data-only objects are also saved between checkpoints."""
    lists_types: bool = True
    """The table of each class lists the types that occur in its records."""
    contains_failures: bool = True
    """Timers alternate with calls, failed timers are kept, and `MemoryError` ends the worker."""
    reads_deferred_annotations: bool = True
    """JSON converts to a class of Python 3.14 whose fields have names under `TYPE_CHECKING`."""
    has_all_uuids: bool = True
    """`uuid6`, `uuid7` and `uuid8` of Python 3.14 work."""
    omits_missing_fields: bool = True
    """A model is sent without the fields that have pydantic's `MISSING` by default."""
    takes_datetimes: bool = True
    """`call_at` takes a `datetime` with a time zone."""
    explains_mistakes: bool = True
    """Errors have advice on sending a sentinel or `frozendict`."""
    limits_encoding: bool = True
    """`emit` and `start_job` encode a value only up to their limit."""
    has_indexes: bool = True
    """Classes may use indexes, `SortedDict` and explicit creation."""
    adapts_values: bool = True
    """Values of a changed class get all defaults. Pydantic models also follow their aliases."""
    checks_timers: bool = True
    """An upgrade checks the arguments of timers."""

    # From version 4 on. Each field here is false in `VERSION_3`.
    stores_functions: bool = True
    """Pickles may have lambdas without free variables, and the functions that workers replace."""
    undoes_unpicklable: bool = True
    """An index can refuse the key of an object that can't be pickled."""
    indexes_copies: bool = True
    """An object that is replaced by its copy gets the index entries of that copy."""
    survives_zone_changes: bool = True
    """A stored key stays the same moment when the rules of its time zone change."""
    warns_callers: bool = True
    """A reply may have warnings. An argument of an unknown class becomes its annotated class."""
    revives_stand_ins: bool = True
    """An upgrade replaces a stored stand-in if the new code has its class."""
    reads_zones: bool = True
    """A `datetime` may come with the name of its time zone."""
    allows_changed_lengths: bool = True
    """The check of a model allows any length where a validator may have changed it."""
    has_secret: bool = True
    """Random numbers are keyed by a secret of the cluster."""
    limits_blas: bool = True
    """BLAS computes in one thread, unless the operator has set a number."""
    contains_load_failures: bool = True
    """An object that can't be loaded raises the reason, and can be removed."""
    marks_partly_run: bool = True
    """An error of ConCoord that leaves changes of its call in place is a `PartlyRunError`."""
    puts_items_away: bool = True
    """A savepoint copies a loaded, unreferenced `SortedDict` item only if a method fetches it."""
    restores_in_parts: bool = True
    """An operator can restore an object in several calls, and several objects in a transaction."""
    repeats_jobs_of_timers: bool = True
    """A timer that fires again starts its jobs with the same step keys."""
    knows_newer_classes: bool = True
    """Classes may have numbered migrations, new index options, and constructors with arguments."""
    leaves_per_key_to_task: bool = True
    """`start_job` passes `per_key` only if it is given."""
    sends_common_values: bool = True
    """A `deque`, a `range` or an array can be sent, and an iterator or a view as its items."""
    has_facets: bool = True
    """A result of `concoord.get` has the attributes and operators (*facets*) of its object.

    The name of that object may also be given as an int or a UUID.
    """
    has_list_searches: bool = True
    """Methods have `any_of`, `where`, `distinct` and the like, and ranges of a `SortedDict`."""

    # From version 5 on. Each field here is false in `VERSION_4`.
    has_atomic_classes: bool = True
    """A hosted class may have the decorator `concoord.atomic`."""
    appends_items: bool = True
    """A `SortedDict` has the method `append`."""
    passes_name_to_constructor: bool = True
    """`concoord.get` passes the keyword `name` to the constructor, after a positional name."""
    has_numpy_keys: bool = True
    """The numbers of numpy are keys, and its integers are names of objects."""
    explains_waiting_removal: bool = True
    """`concoord.remove(wait=True)` says why a method can't use that option."""
    has_edits: bool = True
    """An operator can replace the values at paths in an object, with `concoord.edit`."""
    has_field_searches: bool = True
    """Searches have what release 2.4 adds, such as `fields=`, and a class in place of an index."""
    opens_loaded_libraries: bool = True
    """A method may open a loaded library with `ctypes`, as scikit-learn does."""
    limits_openmp: bool = True
    """OpenMP and joblib use one thread, unless the operator has set a number."""
    refuses_negative_draws: bool = True
    """`os.urandom` and `random.randbytes` raise `ValueError` for a negative size."""
    stores_private_names: bool = True
    """A lambda in a class can be stored even if it uses a name such as `__rank`."""
    limits_unsendable_items: bool = True
    """The items of an iterator that can't be encoded count with the size of their pickles."""
    obeys_keep_marks: bool = True
    """An argument of an unknown class stays a stand-in if its client has marked it."""
    warns_of_lost_classes: bool = True
    """The caller is warned if an argument becomes an annotated class with another name."""
    isolates_timers: bool = True
    """Other classes change neither the number of a timer nor what it draws."""


LATEST = Rules()
VERSION_4 = dataclasses.replace(
    LATEST,
    has_atomic_classes=False,
    appends_items=False,
    passes_name_to_constructor=False,
    has_numpy_keys=False,
    explains_waiting_removal=False,
    has_edits=False,
    has_field_searches=False,
    opens_loaded_libraries=False,
    limits_openmp=False,
    refuses_negative_draws=False,
    stores_private_names=False,
    limits_unsendable_items=False,
    obeys_keep_marks=False,
    warns_of_lost_classes=False,
    isolates_timers=False,
)
VERSION_3 = dataclasses.replace(
    VERSION_4,
    stores_functions=False,
    undoes_unpicklable=False,
    indexes_copies=False,
    survives_zone_changes=False,
    warns_callers=False,
    revives_stand_ins=False,
    reads_zones=False,
    allows_changed_lengths=False,
    has_secret=False,
    limits_blas=False,
    contains_load_failures=False,
    marks_partly_run=False,
    puts_items_away=False,
    restores_in_parts=False,
    repeats_jobs_of_timers=False,
    knows_newer_classes=False,
    leaves_per_key_to_task=False,
    sends_common_values=False,
    has_facets=False,
    has_list_searches=False,
)
VERSION_2 = dataclasses.replace(
    VERSION_3,
    undoes_in_place=False,
    copies_hidden_args=False,
    keeps_sentinels=False,
    has_unique_timer_numbers=False,
    saves_early=False,
    lists_types=False,
    contains_failures=False,
    reads_deferred_annotations=False,
    has_all_uuids=False,
    omits_missing_fields=False,
    takes_datetimes=False,
    explains_mistakes=False,
    limits_encoding=False,
    has_indexes=False,
    adapts_values=False,
    checks_timers=False,
)
VERSION_1 = Rules(*(False for _ in dataclasses.fields(Rules)))

current = LATEST

is_worker = False
"""Whether this process is a worker. Clients and tests import hosted classes, too."""


def follow(version: int) -> Rules:
    """Follow the rules of a cluster version from now on, and return them."""
    global current
    current = {1: VERSION_1, 2: VERSION_2, 3: VERSION_3, 4: VERSION_4}.get(version, LATEST)
    return current


def check_list_searches(feature: str) -> None:
    """Before cluster version 4, raise `AttributeError`, as release 2.2 does for this feature."""
    if not current.has_list_searches:
        raise AttributeError(f"{feature} needs cluster version 4")
