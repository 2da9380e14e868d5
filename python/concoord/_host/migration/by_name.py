"""Passes stored values to a new version of their class, by the names of their fields.

Pickle stores named tuples and some dataclasses by position, and enums by value. After an edit of
such a class, the values would land in other fields. So an upgrade has these steps:

1. The old worker pickles the state together with the names of the fields (`export.py`).
2. The new worker loads it. The pickle calls the functions `load_*`, which match the names. If the
   new class can't hold the old values, a stand-in holds them.
3. The migrations run. They may set or delete fields, and replace stand-ins.
4. `set_defaults` fills the new fields that still have no value. A model first tries its aliases and
   validators.
5. `check` refuses the upgrade if the state contains a stand-in, the value of a removed field, or
   an object that lacks a new field. It also refuses a sentinel whose name has gone, and a lambda
   that uses such a name.

Defaults come after the migration, so that it sees which attributes an object has stored. Named
tuples and objects that are hashed by their fields can't wait, and get them in step 2.

A class with its own `__reduce__` or `__setstate__` defines its format itself.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import gc
import inspect
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._host.code.load import load_class
from concoord._host.migration.checks import A_MIGRATION, MigrationError
from concoord._host.runtime.determinism import draws
from concoord._host.state import functions, pickling, sentinels
from concoord._host.state.model_state import FIELDS_SET, slots_of
from concoord._values import changed_models, instances, pydantic_models
from concoord._values.kinds import fields_of, is_generated, is_hashed_by_fields, is_model
from concoord.standin import DATACLASS, ENUM, NAMED_TUPLE, Origin, Record, Row

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

Names = tuple[str, ...]
Values = dict[str, Any]

EXTRA, PRIVATE = "__pydantic_extra__", "__pydantic_private__"
CACHED_HASH = "_attrs_cached_hash"


class Format(enum.Enum):
    """The form of the state that `__getstate__` returns."""

    ATTRIBUTES = enum.auto()
    """A dict, or a pair of a dict and the slots."""
    POSITIONS = enum.auto()
    """A sequence in the order of the fields."""
    MODEL = enum.auto()
    """The dict of a pydantic model, which contains its `__dict__`."""


class Change(NamedTuple):
    """How the fields of a class have changed."""

    added: Names
    removed: Names


class _Findings:
    """What remains to do for the state that was loaded."""

    def __init__(self, *, has_hook: bool = True) -> None:
        self.has_hook = has_hook
        self.changed: list[Any] = []
        self.lists_all = not has_hook
        """Whether `changed` has all instances of the changed classes."""
        self.changes: dict[type, Change] = {}
        self.without_defaults: list[tuple[Any, Change]] = []
        self.stand_ins: dict[str, str] = {}
        """For the name of each class, why some of its objects are stand-ins."""
        self.random_defaults: dict[type, str] = {}
        """For each class, a new field whose default has drawn random numbers."""
        self.unordered: set[type] = set()
        """The classes of objects that were loaded through a set without a fixed order."""
        self.has_broken_lambda = False
        self.lost_sentinels: dict[int, str] = {}
        """The old name of each sentinel that the new code lacks, by the id of the sentinel."""


_findings = _Findings()


def begin(*, has_hook: bool) -> None:
    """Prepare for step 2, and tell whether there is a step 3."""
    global _findings
    _findings = _Findings(has_hook=has_hook)


def set_defaults() -> None:
    """Set the new fields of the loaded objects to their defaults, unless they have a value."""
    for instance, change in _findings.without_defaults:
        _set_defaults(instance, change)


def check(state: Callable[[], Any]) -> None:
    """Raise `MigrationError` if the value that `state` returns does not fit the new classes."""
    findings = _findings
    needs_search = findings.stand_ins or findings.has_broken_lambda or findings.lost_sentinels
    if not findings.changes and not needs_search and not findings.random_defaults:
        return

    for cls, field in findings.random_defaults.items():
        if cls in findings.unordered:
            message = (
                f"the default of {cls.__qualname__}.{field} is random, and replicas would assign "
                "its values differently, since a set has these objects in no fixed order: use a "
                f"constant default, and set the field in {A_MIGRATION}, in a sorted order"
            )
            raise MigrationError(message)

    def check_value(value: Any) -> Any:
        if type(value) in {Record, Row} and value.__concoord_class__ in findings.stand_ins:
            raise MigrationError(findings.stand_ins[value.__concoord_class__])
        if id(value) in findings.lost_sentinels:
            raise MigrationError(_lost_sentinel(findings.lost_sentinels[id(value)]))
        if type(value) in findings.changes:
            _check(value, findings.changes[type(value)])
        if findings.has_broken_lambda and (problem := functions.describe_missing_global(value)):
            raise MigrationError(
                f"{problem}, which the new code lacks: keep that name, or replace the lambda in "
                f"{A_MIGRATION}"
            )
        return NotImplemented

    if findings.lists_all and not needs_search:
        with contextlib.suppress(MigrationError):
            for instance in findings.changed:
                check_value(instance)
            return
    # Pickling walks through exactly those objects that will be stored.
    pickling.dumps(state(), reducer_override=check_value)


def load_definition(class_name: str, path: list[str]) -> Any:
    """Return a hosted class, or the class or function that has this path inside of it."""
    return functools.reduce(getattr, path, load_class(class_name, is_local=False))


def load_lambda(module: str, text: str, moved_class: str | None) -> Any:
    """Return a stored lambda. It keeps its text, and uses the globals of the new module.

    If its module is gone, it follows a hosted class that has moved from there.
    """
    try:
        function = functions.load_lambda(module, text)
    except ImportError:
        if moved_class is None:
            raise
        function = functions.load_lambda(load_class(moved_class, is_local=False).__module__, text)
    if functions.describe_missing_global(function):
        _findings.has_broken_lambda = True
    return function


def load_sentinel(cls: type, *names: str) -> object:
    """Return the sentinel that has any of these names, or a placeholder that must not remain."""
    value = sentinels.sentinel(cls, *names)
    if rules.current.refuses_lost_sentinels and not sentinels.is_defined(value):
        _findings.lost_sentinels[id(value)] = names[0]
    return value


def load_export(
    state: Any,
    fields: dict[int, tuple[type, Names]],
    keys: list[list[Any]],
    unordered: list[list[Any]],
) -> Any:
    """Check what an `Export` has noted beside the state. Return the state."""
    for cls, names in fields.values():
        _findings.lists_all = False
        _note_change(cls, _change(cls, names))
    for each in keys:
        seen = set()
        for key in each:
            if key in seen:
                message = (
                    f"several keys of a stored dict or set now equal {key!r:.200}, so only one "
                    "would remain: merge them in an upgrade before this one"
                )
                raise MigrationError(message)
            seen.add(key)
    if unordered and (_findings.without_defaults or _findings.random_defaults):
        _findings.unordered = _classes_in(unordered)
    return state


def _classes_in(value: Any) -> set[type]:
    """Return the classes of all parts of a value. Pickle would fail for fields that are not set."""
    parts, seen = [value], {}
    while parts:
        part = parts.pop()
        if id(part) not in seen and not issubclass(type(part), (type, FunctionType, ModuleType)):
            seen[id(part)] = type(part)
            parts += gc.get_referents(part)
    return set(seen.values())


def _note_change(cls: type, change: Change) -> None:
    if change.added or change.removed:
        # Objects of a class that had no fields may differ in their attributes.
        before = _findings.changes.setdefault(cls, change)
        if before != change:
            removed = tuple(dict.fromkeys(before.removed + change.removed))
            _findings.changes[cls] = change._replace(removed=removed)


def load_stand_in(cls: Callable[..., Record | Row], parts: tuple[Any, ...]) -> Any:
    """Return a stored stand-in, or an instance if the new code has its class."""
    return instances.revived(cls(*parts))


def load_member(cls: Any, name: str, value: Any) -> Any:
    """Return the member of an enum with that name, or a stand-in."""
    member = getattr(cls, "__members__", {}).get(name)
    if member is not None:
        return member
    reason = (
        f"stored objects contain {cls.__qualname__}.{name}, which the new code lacks: keep the "
        f"member, also as an alias of another one, or replace its uses in {A_MIGRATION}"
    )
    return Record(_stand_in(cls, ENUM, reason), {"name": name, "value": value}, {})


def load_flags(cls: Any, bits: dict[str, int], rest: int) -> Any:
    """Return the combination of the flags with these names, or a stand-in."""
    members = [load_member(cls, name, value) for name, value in bits.items()]
    if any(type(member) is Record for member in members):
        origin = Origin(ENUM, True, False, cls.__module__, cls.__qualname__)
        return Record(origin, {"name": "|".join(bits), "value": sum(bits.values()) | rest}, {})
    return functools.reduce(cls.__or__, members, cls(rest))


def load_tuple(cls: Any, values: Values) -> Any:
    """Return an object for the values of a named tuple, or a stand-in."""
    names = tuple(values)
    if not issubclass(cls, tuple):
        instance = load_object(cls, names)
        load_state(instance, (Format.ATTRIBUTES.name, names, values))
        return instance
    fields, (added, removed) = fields_of(cls) or {}, _change(cls, names)
    required = [name for name in added if fields[name] is None]
    if removed or required:
        problem = (
            _removed(cls, removed[0])
            if removed
            else f"{_lacking(cls, required[0])}: give it a default"
        )
        refusal = f"{problem}, or replace them in {A_MIGRATION}"
        return Row(_stand_in(cls, NAMED_TUPLE, refusal), values)
    values.update((name, _default(cls, name, None)) for name in added)
    return tuple.__new__(cls, [values[name] for name in fields or names])


def load_object(cls: Any, names: Names) -> Any:
    """Create an empty instance for a stored object that had these fields, or an empty stand-in."""
    if _keeps_dict(cls, names):
        return cls.__new__(cls)
    removed = _change(cls, names).removed
    if issubclass(cls, (tuple, enum.Enum)):
        problem = (
            f"stored objects of {cls.__qualname__} are of another kind: keep the kind of class"
        )
    elif removed and _is_immutable(cls) and not has_own_setstate(cls):
        # If the class has a migration hook, the hook expects to get a stand-in.
        if _can_adapt(cls) and not _findings.has_hook:
            return cls.__new__(cls)
        problem = _removed(cls, removed[0])
    else:
        return cls.__new__(cls)
    return Record(_stand_in(cls, DATACLASS, f"{problem}, or replace them in {A_MIGRATION}"), {}, {})


def load_state(instance: Any, stored: tuple[str, Names, Any]) -> None:
    """Fill what `load_object` has returned."""
    form, names, state = stored
    cls: Any = type(instance)
    is_dict = type(state) is dict and form == "ATTRIBUTES"
    if is_dict and _keeps_dict(cls, names) and (not names or tuple(state) == names):
        object.__getattribute__(instance, "__dict__").update(state)
        return
    if cls is Record:
        values = values_in(Format[form], names, state)
        fields = {name: values.pop(name) for name in names if name in values}
        Record.__init__(instance, instance.__concoord_origin__, fields, values)
        return
    change = _change(cls, names)
    if not has_own_setstate(cls):
        values = values_in(Format[form], names, state)
        if not names and any(name not in values for name in change.added):
            # The class had no fields, so one of its public attributes may have been renamed.
            change = change._replace(removed=_change(cls, _unknown_to(cls, values)).removed)
        _set_values(instance, values)
    elif state is not None:
        _findings.lists_all = False
        instance.__setstate__(state)
    _note_change(cls, change)
    _findings.changed.append(instance)
    if change.added or change.removed:
        if is_hashed_by_fields(cls):
            _set_defaults(instance, change)
        else:
            _findings.without_defaults.append((instance, change))


@functools.cache
def _keeps_dict(cls: Any, names: Names) -> bool:
    """Return whether an object with these fields needs nothing but its old `__dict__`."""
    fields = fields_of(cls)
    is_same = fields is None or (bool(names) and tuple(fields) == names)
    has_more = slots_of(cls) or has_own_setstate(cls) or issubclass(cls, (tuple, enum.Enum, Record))
    return is_same and bool(cls.__dictoffset__) and not has_more


def _unknown_to(cls: type, names: Iterable[str]) -> Names:
    """Return the public names among `names`, without the cached properties of the class."""
    return tuple(
        name
        for name in names
        if not name.startswith("_")
        and not isinstance(inspect.getattr_static(cls, name, None), functools.cached_property)
    )


def values_in(form: Format, names: Names, state: Any) -> Values:
    """Return the attributes in the result of `__getstate__`."""
    if form is Format.MODEL:
        return {
            **state["__dict__"],
            **{key: state.get(key) for key in (EXTRA, PRIVATE, FIELDS_SET)},
        }
    if state is None or isinstance(state, dict):
        return dict(state or {})
    if form is Format.POSITIONS:
        return dict(zip(names, state, strict=True))
    attributes, slots = state
    return {**(attributes or {}), **(slots or {})}


def _set_values(instance: Any, values: Values) -> None:
    """Set attributes without running code of the class, as pickle does."""
    cls: Any = type(instance)
    fields, slots = fields_of(cls) or {}, slots_of(cls)
    if FIELDS_SET in values or FIELDS_SET in slots:
        _adapt_to_model(cls, values)
    if CACHED_HASH in slots:
        values[CACHED_HASH] = None
    for name in {**fields, **values}:
        if name not in values:
            continue
        if name in slots:
            slots[name].__set__(instance, values[name])
        elif cls.__dictoffset__:
            object.__getattribute__(instance, "__dict__")[name] = values[name]
        elif name != CACHED_HASH:
            message = (
                f"stored objects of {cls.__qualname__} have the attribute '{name}', for which the "
                "new class has no slot: add one, or delete the attribute in an upgrade before"
            )
            raise MigrationError(message)


def _adapt_to_model(cls: Any, values: Values) -> None:
    """Adapt what pydantic stores beside the fields. Either the old or the new class is a model."""
    extra, private = values.pop(EXTRA, None) or {}, values.pop(PRIVATE, None) or {}
    fields_set, fields = values.pop(FIELDS_SET, None), fields_of(cls) or {}
    if not is_model(cls):
        values.update({**extra, **private})
        return
    values.update((name, extra.pop(name)) for name in fields if name in extra)
    allows_extra = cls.model_config.get("extra") == "allow"
    if extra and not allows_extra:
        raise MigrationError(_removed(cls, next(iter(extra))) + ', or extra="allow"')
    for name, attribute in cls.__private_attributes__.items():
        if name in values:
            private[name] = values.pop(name)
        elif name not in private:
            factory = attribute.default_factory
            default = attribute.get_default() if factory is None else factory()
            if type(default).__name__ != "PydanticUndefinedType":
                private[name] = default
    values[FIELDS_SET] = fields.keys() & values if fields_set is None else fields_set
    values[EXTRA] = extra if allows_extra else None
    values[PRIVATE] = private if private or cls.__private_attributes__ else None


def _can_adapt(cls: Any) -> bool:
    return rules.current.adapts_values and is_model(cls) and changed_models.can_adapt(cls)


def _adapt(model: Any, change: Change) -> None:
    cls: Any = type(model)
    attributes, given = vars(model), set(getattr(model, FIELDS_SET))
    stored = {
        it: attributes.pop(it) for it in (*cls.model_fields, *change.removed) if it in attributes
    }
    values = pydantic_models.adapt(cls, stored, is_argument=True)
    attributes.update((it, values[it]) for it in (*cls.model_fields, *values) if it in values)
    given = given - (stored.keys() - values.keys()) | (values.keys() - stored.keys())
    object.__setattr__(model, FIELDS_SET, given)


def _set_defaults(instance: Any, change: Change) -> None:
    cls: Any = type(instance)
    if _can_adapt(cls):
        _adapt(instance, change)
    fields = fields_of(cls) or {}
    for name in change.added:
        if fields[name] is not None and not _stores(instance, name):
            # The `__setattr__` of a frozen class raises an error.
            object.__setattr__(instance, name, _default(cls, name, instance))


def _default(cls: Any, name: str, instance: Any) -> Any:
    fields: Any = fields_of(cls)
    before = draws.taken
    value = fields[name](instance)
    if draws.taken != before:
        _findings.random_defaults[cls] = name
    return value


def _check(instance: Any, change: Change) -> None:
    cls: Any = type(instance)
    for name in change.removed:
        if _stores(instance, name):
            message = f"{_removed(cls, name)}, or delete it from each of them in {A_MIGRATION}"
            raise MigrationError(message)
    for name in change.added:
        if not hasattr(instance, name):
            # Objects with their own format get no defaults.
            has_default = (fields_of(cls) or {})[name] is not None
            advice = "" if has_default else "give it a default, or "
            message = f"{_lacking(cls, name)}: {advice}set it in {A_MIGRATION}"
            raise MigrationError(message)


def _removed(cls: type, name: str) -> str:
    return (
        f"stored objects of {cls.__qualname__} have the field '{name}', which the new class lacks: "
        "if it was renamed, move the value in a method with @concoord.migration. Otherwise keep "
        "the field"
    )


def _lost_sentinel(name: str) -> str:
    module, _, path = name.partition(":")
    return (
        f"stored objects contain the sentinel {module}.{path}, which the new code lacks: if it was "
        f"renamed, add `{path} = NEW_NAME` to the module {module} for this upgrade. Or replace its "
        f"uses in {A_MIGRATION}"
    )


def _lacking(cls: type, name: str) -> str:
    return f"stored objects of {cls.__qualname__} lack the new field '{name}'"


def _stand_in(cls: type, kind: int, reason: str) -> Origin:
    """Return the origin of a stand-in, and remember why it must not remain in the state."""
    _findings.stand_ins.setdefault(f"{cls.__module__}.{cls.__qualname__}", reason)
    return Origin(kind, True, False, cls.__module__, cls.__qualname__)


@functools.cache
def _change(cls: Any, old: Names) -> Change:
    new = fields_of(cls)
    if new is None:
        return Change((), ())
    added = tuple(name for name in new if name not in old)
    return Change(added, tuple(name for name in old if name not in new))


def _stores(instance: Any, name: str) -> bool:
    """Return whether the instance itself has a value for an attribute."""
    cls: Any = type(instance)
    if name in slots_of(cls):
        return hasattr(instance, name)
    return name in getattr(instance, "__dict__", ())


def _is_immutable(cls: type) -> bool:
    """Return whether a migration can't read and then delete a field that the class lacks.

    Objects that differ only in this field would be one key of a dict before the migration begins.
    """
    return not cls.__dictoffset__ or is_hashed_by_fields(cls)


@functools.cache
def has_own_setstate(cls: type) -> bool:
    """Return whether a class defines its format itself."""
    return hasattr(cls, "__setstate__") and not is_generated(cls, "__setstate__")
