"""Sends instances of the classes of users.

An instance is encoded as the name of its class and the values of its attributes. The receiver looks
for the class among the modules that it has imported. A received name causes no import, except
of modules that ConCoord itself uses.

A worker looks only among the modules that its hosted modules have imported. The instance is created
without `__init__`, `__reduce__` or `__setstate__`. A program that lacks the class gets a stand-in
(`standin.py`).
"""

from __future__ import annotations

import contextlib
import contextvars
import datetime
import decimal
import importlib
import inspect
import sys
import uuid
from typing import TYPE_CHECKING, Any, cast

from concoord._base import hooks, rules
from concoord._base.block import Placeholder
from concoord._base.interface import imported_module, module_name
from concoord._values import (
    attrs_classes,
    common,
    data_classes,
    enums,
    field_types,
    former_names,
    frozendicts,
    generics,
    iterators,
    named_tuples,
    own_copies,
    pydantic_models,
    unsendable,
)
from concoord._values.adapter import (
    BUILT,
    DEFAULTS,
    PASSED_ON,
    PLAIN,
    Adapter,
    Attributes,
    Values,
)
from concoord._values.annotated_classes import Fitter
from concoord._values.effort import call_budget
from concoord._values.frozen_instances import plain_class
from concoord._values.kinds import adapter_of, fields_of, is_model
from concoord._values.warning_signs import signs
from concoord.standin import DATACLASS, ENUM, NAMED_TUPLE, VALUE_ENUM, Origin, Record, Row

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

    _Examined = tuple[Adapter, bool, str, str, Attributes]
    """The adapter of a class, whether it is hashable, its module, name and former names."""

_VALIDATING: list[Adapter] = [pydantic_models, attrs_classes, field_types]
"""The adapters that run validators when they build an instance. Release 2.0 lacks them."""

_WITH_OWN_KIND: dict[int, Adapter] = {ENUM: enums, VALUE_ENUM: enums, NAMED_TUPLE: named_tuples}

_EXACT = frozenset({
    *PLAIN, type(None), bool, complex, bytearray, memoryview, datetime.datetime, datetime.date,
    datetime.time, datetime.timedelta, decimal.Decimal, uuid.UUID, Record, Row,
})  # fmt: skip
"""The classes whose own instances have an encoding. Instances of their subclasses have none."""

_STANDARD_MODULES = frozenset({
    "_hashlib", "binascii", "concurrent.futures._base", "json.decoder", "signal",
    "zoneinfo._common", "zoneinfo._tzpath",
})  # fmt: skip
"""Modules with exceptions or enums that `import concoord` loaded in release 2.3.

So programs rely on getting a `JSONDecodeError`, for example, although they never import `json`.
"""

_modules: Container[str] | None = None
"""The modules in which a worker looks for classes. `None` allows all imported modules."""

_local_modules: contextvars.ContextVar[Container[str] | None] = contextvars.ContextVar(
    "modules of LocalObjects", default=None
)

_has_stand_ins = False
"""Whether the arguments of the running call may contain a stand-in.

The flag saves the search for stand-ins in most calls. A stand-in with `_KEEP_MARK` does not set the
flag, and so is not converted. The worker resets the flag before each call.
"""

_KEEP_MARK = "keep"
"""A value of `own_copies.ATTRIBUTE` that the arguments in logs of cluster version 5 may have.

With it, a client asked the worker not to convert the instance to the method's annotated class.
"""

_misfits: contextvars.ContextVar[list[Record | Row]] = contextvars.ContextVar("misfits")


@contextlib.contextmanager
def misfits() -> Iterator[list[Record | Row]]:
    """Collect the decoded values that don't fit their class, while a `with` block runs.

    Such a *misfit* becomes a stand-in although its class is imported, since that class has another
    kind or other fields than the sender's.
    """
    before = _misfits.set([])
    try:
        yield _misfits.get()
    finally:
        _misfits.reset(before)


def find_only_in(modules: Container[str]) -> None:
    """From now on, look for classes in these modules only."""
    global _modules
    _modules = modules


@contextlib.contextmanager
def as_arguments_for(modules: Container[str]) -> Iterator[None]:
    """In the block, decode values as the arguments of a worker that has these modules."""
    before = _local_modules.set(modules)
    try:
        yield
    finally:
        _local_modules.reset(before)


def can_encode(cls: Any) -> bool:
    """Return whether instances of exactly this class have an encoding, if their parts have one."""
    return cls in _EXACT or issubclass(cls, BaseException) or adapter_of(cls) is not None


def can_encode_subclass(cls: type) -> bool:
    """Return whether a value with this annotation may have an encoding, also as a subclass."""
    subclasses: list[type] = type.__subclasses__(cls)
    is_base = any(issubclass(each, cls) for each in _EXACT)
    if any(issubclass(each, cls) for each in common.TYPES) or cls.__module__ == "numpy":
        return True
    if frozendicts.matches(cls):
        return True
    is_lazy = hasattr(cls, "__next__") or issubclass(cls, iterators.VIEWS)
    return is_base or is_lazy or can_encode(cls) or any(map(can_encode_subclass, subclasses))


def serialize(
    value: Any, examined: dict[type, _Examined] | None = None
) -> tuple[int, bool, bool, str, str, Attributes, Attributes] | None:
    """Return the parts of a dataclass, model, named tuple or enum member, and otherwise `None`.

    The parts are: kind, hashable, ordered, module, class name, compared attributes, other
    attributes. The encoder passes the same dict `examined` for all instances in one value, so that
    each class is examined only once.
    """
    cls = type(value)
    if examined and (known := examined.get(cls)):
        its_adapter, is_hashable, module, name, former = known
        kind, is_ordered, compared, others = its_adapter.take_apart(value)
        return kind, is_hashable, is_ordered, module, name, compared, others + former
    cls = plain_class(cls)
    if cls is Placeholder:
        value._refuse()  # noqa: SLF001 - of this package
    if cls is own_copies.OwnCopy:
        parts = serialize(value.value, examined)
        return parts and (*parts[:-1], [*parts[-1], (own_copies.ATTRIBUTE, True)])
    if cls is Record:
        _, (origin, fields, others) = value.__reduce__()
        return (*cast("Origin", origin), list(fields.items()), list(others.items()))
    if cls is Row:
        return (*cast("Origin", value.__concoord_origin__), list(value._asdict().items()), [])
    if (adapter := _usable_adapter(cls)) is None:
        return None
    kind, is_ordered, compared, others = adapter.take_apart(value)
    named = generics.origin(cls) if adapter in _VALIDATING else cls
    module = field_types.standard_module(cls) or module_name(named)
    name = named.__qualname__
    former = former_names.attributes(named)
    is_hashable = kind != DATACLASS or cls.__hash__ is not None
    if examined is not None:
        examined[cls] = adapter, is_hashable, module, name, former
    return kind, is_hashable, is_ordered, module, name, compared, others + former


def advice(value: object) -> str | None:
    """Return what to send in place of a value that has no encoding."""
    return unsendable.advice(value)


def deserialize(
    kind: int,
    hashable: bool,
    ordered: bool,
    module: str,
    name: str,
    fields: Attributes,
    others: Attributes,
    is_argument: bool = False,
) -> Any:
    """Create an instance of the class, or a stand-in if the class is missing or has changed."""
    named = dict(fields)
    further = dict(others)
    mark = further.pop(own_copies.ATTRIBUTE, None) if rules.current.sends_common_values else None
    is_own_copy = mark is True
    keeps_class = rules.current.obeys_keep_marks and type(mark) is str and mark == _KEEP_MARK
    if module == common.MODULE and rules.current.sends_common_values:
        # A worker uses numpy only if the hosted code has imported it, so that all replicas agree.
        numpy = sys.modules["numpy"] if find("numpy", "ndarray") else None
        if (value := common.build(name, named, numpy)) is not NotImplemented:
            if is_argument:
                common.count_unsent_items(value, call_budget)
            return value
        further.clear()
    origin = Origin(kind, hashable, ordered, module, name)
    value = _instance_or_stand_in(
        origin, named, further, is_argument=is_argument, keeps_class=keeps_class
    )
    if is_own_copy and not rules.is_worker:
        own_copies.note(value)
    return value


def _instance_or_stand_in(
    origin: Origin, named: Values, further: Values, *, is_argument: bool, keeps_class: bool
) -> Any:
    global _has_stand_ins
    kind = origin.kind
    module = origin.module
    name = origin.name
    sent_names = []
    if further and rules.current.revives_stand_ins:
        sent_names = former_names.sent_in(further.pop(former_names.ATTRIBUTE, None))
        further.pop(DEFAULTS, None)
    cls = field_types.standard_class(module, name) or find_by_any(module, name, sent_names)
    is_argument = is_argument or _local_modules.get() is not None
    if cls is not None:
        fitter = _Revival().fitter if is_argument and _has_stand_ins else None
        values = fitter.fit_fields(cls, named) if fitter else named
        instance = _build(cls, kind, dict(values), dict(further), is_argument=is_argument)
        if instance is not None:
            if fitter:
                fitter.refuse_loss(f"a field of {cls.__qualname__}")
            return instance
    stand_in = Row(origin, named) if kind == NAMED_TUPLE else Record(origin, named, further)
    if cls is not None:
        _misfits.get([]).append(stand_in)
    if is_argument and rules.current.warns_callers and not keeps_class:
        _has_stand_ins = True
        signs.add("a stand-in")
    return stand_in


def take_mark_of_stand_ins() -> bool:
    """Return whether an argument was decoded with a stand-in since this function last ran."""
    global _has_stand_ins
    had_stand_ins = _has_stand_ins
    _has_stand_ins = False
    return had_stand_ins


def fit(value: Any, annotation: Any, place: str) -> Any:
    """Return an argument whose stand-ins are instances of their annotated classes, if they fit.

    Raise `TypeError` if that drops the name of a class. `place` describes the parameter.
    """
    fitter = _Revival().fitter
    fitted = fitter.fit(value, annotation)
    fitter.refuse_loss(place)
    return fitted


def revived(stand_in: Record | Row) -> Any:
    """Return an instance for a stored stand-in if its class is here and fits, else the stand-in."""
    origin = stand_in.__concoord_origin__
    cls = find_by_any(origin.module, origin.name, [])
    instance = None if cls is None else _Revival(is_argument=False).revive(stand_in, cls)
    return stand_in if instance is None else instance


class _Revival:
    """Revives stand-ins: creates an instance of a real class with the fields of each."""

    def __init__(self, *, is_argument: bool = True) -> None:
        self._is_argument = is_argument
        self.fitter = Fitter(self.revive, _is_known)

    def revive(self, stand_in: Record | Row, cls: type) -> Any:
        """Create an instance. Return `None` if it would lose or lack a field, or be invalid."""
        origin, fields, *rest = stand_in.__reduce__()[1]
        others = dict(*rest)
        others.pop(PASSED_ON, None)
        may_be_key = origin.hashable and origin.kind in {DATACLASS, ENUM}
        if self._is_argument and may_be_key:
            # Earlier calls may have stored this stand-in as a key. An instance would not equal it.
            return None
        if not _has_same_fields(cls, fields, others):
            return None
        if adapter_of(cls) is data_classes:
            others.pop(BUILT, None)
        values = self.fitter.fit_fields(cls, fields)
        try:
            return _build(cls, origin.kind, values, others, is_argument=self._is_argument)
        except MemoryError:
            raise
        except Exception:
            return None


def _has_same_fields(cls: Any, fields: Values, others: Values) -> bool:
    """Return whether a class takes all these attributes, and needs no further ones."""
    declared = fields_of(cls)
    if declared is None:
        return True
    required = {name for name, default in declared.items() if default is None}
    if required - fields.keys() - others.keys():
        return False
    if not is_model(cls):
        return fields.keys() <= declared.keys()
    if others.keys() - {BUILT, generics.ARGUMENTS, *cls.__private_attributes__}:
        return False
    return fields.keys() <= declared.keys() or cls.model_config.get("extra") == "allow"


def _is_known(cls: type) -> bool:
    return find(module_name(cls), cls.__qualname__) is cls


def find_by_any(module: str, name: str, sent_names: list[former_names.Name]) -> type | None:
    """Find a class by its name, or by a former name that this worker or the sender knows."""
    found = find(module, name) or former_names.present(module, name)
    return found or next(filter(None, (find(*it) for it in sent_names)), None)


def find(module: str, name: str) -> type | None:
    """Return an imported class by its name, without running any code of a user."""
    modules = _local_modules.get() or _modules
    if modules is not None and module not in modules:
        return None
    found = _find_imported(module, name)
    if found is not None:
        return found
    # ConCoord loads its modules lazily, which must not decide what a value becomes.
    if module in _STANDARD_MODULES:
        importlib.import_module(module)
    elif module == "concoord" or module.startswith("concoord._"):
        hooks.load_own_class(module, name)
    return _find_imported(module, name)


def _find_imported(module: str, name: str) -> type | None:
    found: Any = imported_module(module)
    for part in name.split("."):
        # Not `getattr`: a module's `__getattr__` may import other modules.
        found = getattr(found, "__dict__", {}).get(part)
        if not issubclass(type(found), type):
            return None
    # Accept a class only under the name that defines it, not in a module that has imported it.
    is_original = (module_name(found), found.__qualname__) == (module, name)
    return found if is_original else None


def _usable_adapter(cls: type) -> Adapter | None:
    adapter = adapter_of(cls)
    return adapter if rules.current.knows_models or adapter not in _VALIDATING else None


def _build(cls: type, kind: int, fields: Values, others: Values, *, is_argument: bool) -> Any:
    """Create an instance. Return `None` if the class has another kind or other fields."""
    adapter = _usable_adapter(cls)
    own_kind = adapter if adapter in _WITH_OWN_KIND.values() else None
    if adapter is None or own_kind is not _WITH_OWN_KIND.get(kind):
        return None
    if adapter not in _VALIDATING:
        return adapter.build(cls, fields, others, is_argument=is_argument)
    if inspect.isabstract(cls):
        return None
    try:
        if adapter is pydantic_models and generics.ARGUMENTS in others:
            cls = generics.apply(cls, others[generics.ARGUMENTS], _find_argument)
        return adapter.build(cls, fields, others, is_argument=is_argument)
    except Exception as error:
        if is_argument or isinstance(error, (ValueError, TypeError, MemoryError)):
            raise
        # A validator may raise anything. A client turns a `ValueError` into an `Unreadable` value.
        raise ValueError(repr(error)) from error


def _find_argument(module: str, name: str) -> type | None:
    found = find(module, name)
    return found if found is not None and can_encode(found) else None
