"""All differences between cluster versions that hosted objects can notice.

A log holds calls, not results, and replicas of two releases must compute the same ones. So whatever
a release changes for hosted objects is a field here: see `docs/design/formats.md`.
"""

from __future__ import annotations

import dataclasses


def _since(version: int) -> bool:
    """Declare a flag that is true from this cluster version on."""
    return dataclasses.field(default=True, metadata={"since": version})


# Generating `__eq__` and `__repr__` would slow the start of each program, and nothing needs them.
@dataclasses.dataclass(frozen=True, eq=False, repr=False)
class Rules:
    """One flag for each behaviour that a cluster version added. The latest version has them all."""

    has_records: bool = _since(2)
    """Each object has a record. All functions that release 2.1 has added need that."""
    knows_models: bool = _since(2)
    """Pydantic models and attrs classes are values that can be sent."""
    explains_missing_names: bool = _since(2)
    """An `AttributeError` says where a ready-made class is, and what a stand-in stands for."""
    isolates_steps: bool = _since(2)
    """A method can't use a proxy. A module that it imports can't see its time or randomness."""
    stores_wait_times: bool = _since(2)
    """The worker stores when each holder acquired a lock, and when each waiter began to wait."""

    undoes_in_place: bool = _since(3)
    """An undo refills lists, dicts, sets and ordinary instances, instead of replacing them."""
    copies_hidden_args: bool = _since(3)
    """An exception is copied between objects even if a field of its class hides its `args`."""
    keeps_sentinels: bool = _since(3)
    """A module's sentinel is pickled by its name."""
    has_unique_timer_numbers: bool = _since(3)
    """No two objects get the same number for a timer."""
    saves_early: bool = _since(3)
    """Small data-only objects are also saved between checkpoints."""
    lists_types: bool = _since(3)
    """The table of each class lists the types that occur in its records."""
    contains_failures: bool = _since(3)
    """Timers alternate with calls, failed timers are kept, and `MemoryError` ends the worker."""
    reads_deferred_annotations: bool = _since(3)
    """JSON converts to a class of Python 3.14 whose fields have names under `TYPE_CHECKING`."""
    has_all_uuids: bool = _since(3)
    """`uuid6`, `uuid7` and `uuid8` of Python 3.14 work."""
    omits_missing_fields: bool = _since(3)
    """A model is sent without the fields that have pydantic's `MISSING` by default."""
    takes_datetimes: bool = _since(3)
    """`call_at` takes a `datetime` with a time zone."""
    explains_mistakes: bool = _since(3)
    """Errors have advice on sending a sentinel or `frozendict`."""
    limits_encoding: bool = _since(3)
    """`emit` and `start_job` encode a value only up to their limit."""
    has_indexes: bool = _since(3)
    """Classes may use indexes, `SortedDict` and explicit creation."""
    adapts_values: bool = _since(3)
    """Values of a changed class get all defaults. Pydantic models also follow their aliases."""
    checks_timers: bool = _since(3)
    """An upgrade checks the arguments of timers."""

    stores_functions: bool = _since(4)
    """Pickles may have lambdas without free variables, and the functions that workers replace."""
    undoes_unpicklable: bool = _since(4)
    """An index can refuse the key of an object that can't be pickled."""
    indexes_copies: bool = _since(4)
    """An object that is replaced by its copy gets the index entries of that copy."""
    survives_zone_changes: bool = _since(4)
    """A stored key stays the same moment when the rules of its time zone change."""
    warns_callers: bool = _since(4)
    """A reply may have warnings. An argument of an unknown class becomes its annotated class."""
    revives_stand_ins: bool = _since(4)
    """An upgrade replaces a stored stand-in if the new code has its class."""
    reads_zones: bool = _since(4)
    """A `datetime` may come with the name of its time zone."""
    allows_changed_lengths: bool = _since(4)
    """The check of a model allows any length where a validator may have changed it."""
    has_secret: bool = _since(4)
    """Random numbers are keyed by a secret of the cluster."""
    limits_blas: bool = _since(4)
    """BLAS computes in one thread, unless the operator has set a number."""
    contains_load_failures: bool = _since(4)
    """An object that can't be loaded raises the reason, and can be removed."""
    marks_partly_run: bool = _since(4)
    """An error of ConCoord that leaves changes of its call in place is a `PartlyRunError`."""
    puts_items_away: bool = _since(4)
    """A savepoint copies a loaded, unreferenced `SortedDict` item only if a method fetches it."""
    restores_in_parts: bool = _since(4)
    """An operator can restore an object in several calls, and several objects in a transaction."""
    repeats_jobs_of_timers: bool = _since(4)
    """A timer that fires again starts its jobs with the same step keys."""
    knows_newer_classes: bool = _since(4)
    """Classes may have numbered migrations, new index options, and constructors with arguments."""
    leaves_per_key_to_task: bool = _since(4)
    """`start_job` passes `per_key` only if it is given."""
    sends_common_values: bool = _since(4)
    """A `deque`, a `range` or an array can be sent, and an iterator or a view as its items."""
    has_facets: bool = _since(4)
    """A result of `concoord.get` has the attributes and operators (*facets*) of its object.

    The name of that object may also be given as an int or a UUID.
    """
    has_list_searches: bool = _since(4)
    """Methods have `any_of`, `where`, `distinct` and the like, and ranges of a `SortedDict`."""

    has_atomic_classes: bool = _since(5)
    """A hosted class may have the decorator `concoord.atomic`."""
    appends_items: bool = _since(5)
    """A `SortedDict` has the method `append`."""
    passes_name_to_constructor: bool = _since(5)
    """`concoord.get` passes the keyword `name` to the constructor, after a positional name."""
    has_numpy_keys: bool = _since(5)
    """The numbers of numpy are keys, and its integers are names of objects."""
    explains_waiting_removal: bool = _since(5)
    """`concoord.remove(wait=True)` says why a method can't use that option."""
    has_edits: bool = _since(5)
    """An operator can replace the values at paths in an object, with `concoord.edit`."""
    has_field_searches: bool = _since(5)
    """Searches have what release 2.4 adds, such as `fields=`, and a class in place of an index."""
    opens_loaded_libraries: bool = _since(5)
    """A method may open a loaded library with `ctypes`, as scikit-learn does."""
    limits_openmp: bool = _since(5)
    """OpenMP and joblib use one thread, unless the operator has set a number."""
    refuses_negative_draws: bool = _since(5)
    """`os.urandom` and `random.randbytes` raise `ValueError` for a negative size."""
    stores_private_names: bool = _since(5)
    """A lambda in a class can be stored even if it uses a name such as `__rank`."""
    limits_unsendable_items: bool = _since(5)
    """The items of an iterator that can't be encoded count with the size of their pickles."""
    obeys_keep_marks: bool = _since(5)
    """An argument of an unknown class stays a stand-in if its client has marked it."""
    warns_of_lost_classes: bool = _since(5)
    """The caller is warned if an argument becomes an annotated class with another name."""
    isolates_timers: bool = _since(5)
    """Other classes change neither the number of a timer nor what it draws."""

    parses_durations_in_rust: bool = _since(6)
    """A duration that is given as text is read by the same parser as in the commands."""
    obeys_failed_removing_hooks: bool = _since(6)
    """Any failure of `__concoord_removing__` keeps the object, unless its removal is forced."""
    links_jobs: bool = _since(6)
    """A job knows the object that has started it, and `start_job` has the option `on_failure`."""
    refuses_unknown_timers: bool = _since(6)
    """Setting a timer raises `AttributeError` if the object lacks the method."""
    compares_constructors: bool = _since(6)
    """An upgrade refuses an incomplete rename of an attribute, and another type of container."""
    refuses_unknown_shapes: bool = _since(6)
    """A conversion refuses a value of an updated package if nothing tells its old fields."""
    erases_at_any_depth: bool = _since(6)
    """A descendant that is removed during an erasure is erased, however many ancestors it has."""
    marks_secrets: bool = _since(6)
    """An instance of a subclass of `SecretStr` or the like is sent with a mark."""
    freezes_instances: bool = _since(6)
    """The instances in the copy of an attribute refuse assignments."""
    freezes_items: bool = _since(6)
    """The items of another object refuse changes, as its attributes do."""
    forwards_all_operators: bool = _since(6)
    """A result of `concoord.get` has `bool`, `str` and loops as the proxy of a program has them."""
    chains_inner_calls: bool = _since(6)
    """If a method returns `self` to another object, that object gets its proxy and no copy."""
    edits_like_methods: bool = _since(6)
    """An edit keeps types and shared values, enters lists and a `SortedDict`, and deletes items."""
    has_complete_fields: bool = _since(6)
    """`fields` gives the defaults of a class, and raises where it would omit a value."""
    wakes_with_true: bool = _since(6)
    """A call that is woken with `True` returns `True`."""
    refuses_lost_classes: bool = _since(6)
    """An argument does not become an annotated class with another name, but raises `TypeError`."""
    refuses_unfit_stand_ins: bool = _since(6)
    """An argument raises `TypeError` if a stand-in would take the place of an annotated class."""
    checks_validated_models: bool = _since(6)
    """The lengths and patterns of a model count even if the whole model has a validator."""
    refuses_lost_sentinels: bool = _since(6)
    """An upgrade is refused if the new code has no name for a stored sentinel."""
    keeps_zones: bool = _since(6)
    """A `ZoneInfo` is kept in each encoded value, or the value is refused."""
    keeps_decimal_digits: bool = _since(6)
    """A number of JSON becomes a `Decimal` as it is written, or the error names the limit."""
    refuses_merged_keys: bool = _since(6)
    """A JSON object is refused if two of its keys become the same key of a dict."""
    keeps_unknown_fields: bool = _since(6)
    """A field that the receiver's class lacks is kept, or the value is refused."""
    sends_frozendicts: bool = _since(6)
    """A `frozendict` can be sent, and the values in its copy refuse changes."""
    refuses_mixed_keys: bool = _since(6)
    """A new key or a searched value raises `TypeError` if the stored keys have another kind.

    In a reference, searches and unique keys take `7` and `"7"` as the same parent.
    """
    has_complete_searches: bool = _since(6)
    """A search is refused if it might miss rows because its index awaits a rebuild.

    The reply to a search with several pages also identifies the item of `each` in each row.
    """
    names_start_job: bool = _since(6)
    """The error of `start_job` outside an atomic method names that function, and not `get`."""
    shows_urls: bool = _since(6)
    """The short text of a URL of pydantic has the address, and is not `Url()`."""
    shows_deques_with_brackets: bool = _since(6)
    """The short text of a deque is `deque([1, 2])`, and not `deque(1, 2)`."""
    shows_fields_in_order: bool = _since(6)
    """The result of an edit has the fields of a dataclass or a model in their declared order."""


def _of(version: int) -> Rules:
    return Rules(*(flag.metadata["since"] <= version for flag in dataclasses.fields(Rules)))


VERSION_1, VERSION_2, VERSION_3, VERSION_4, VERSION_5 = map(_of, range(1, 6))
LATEST = Rules()

current = LATEST

is_worker = False
"""Whether this process is a worker. Clients and tests import hosted classes, too."""


def follow(version: int) -> Rules:
    """Follow the rules of a cluster version from now on, and return them."""
    global current
    earlier = {1: VERSION_1, 2: VERSION_2, 3: VERSION_3, 4: VERSION_4, 5: VERSION_5}
    current = earlier.get(version, LATEST)
    return current


def check_list_searches(feature: str) -> None:
    """Before cluster version 4, raise `AttributeError`, as release 2.2 does for this feature."""
    if not current.has_list_searches:
        raise AttributeError(f"{feature} needs cluster version 4")
