"""Warns of a change within the copy of an attribute, if the copy can't refuse it.

An instance can't, as containers do: a subclass would not equal the original. Nor can a list that C
code changes. So they are compared later: in a worker at the end of the call, and elsewhere when
they are freed.

All attributes count, except those that are named as caches. But an *opaque* instance, which pickles
itself, may have other caches. So `opaque_copies.py` compares its pickle instead of its private
attributes.
"""

from __future__ import annotations

import array
import collections
import contextlib
import decimal
import functools
import itertools
import operator
import sys
import types
import weakref
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import program_warnings
from concoord._values import caches, opaque_copies

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

ADVICE = "so the change is lost: call a method of the object that makes it"

LIST_WARNING = f"a list was changed only in the copy of an attribute, {ADVICE}, or change a .copy()"

_NAMED_CLASSES_MAX = 3

_UNSET = object()
_END = object()
"""Ends the items of a nested container."""
_CONTENTS = "items()"
"""Stands for the contents of a container among its attributes."""

_COMPARED = int, float, str, bytes, decimal.Decimal
"""An equal value of these types is no change."""

_PARTS_OF_MODELS = "__pydantic_private__", "__pydantic_extra__"
"""These dicts have further attributes."""


class _Watched(NamedTuple):
    cls: type
    read: Callable[[], dict[str, Any]]
    """Returns the attributes that the instance has now."""
    first: dict[str, Any]
    is_opaque: bool

    def warnings(self) -> list[str]:
        now = self.read()
        return [
            f"{self.cls.__name__}.{name} was changed only in the copy of an attribute, {ADVICE}, "
            f"or {_remedy(name)}"
            for name in self.first | {it: None for it in now if self._is_new(it)}
            if _differ(self.first.get(name, _UNSET), now.get(name, _UNSET))
        ]

    def _is_new(self, name: str) -> bool:
        is_state = _is_state(name, is_opaque=self.is_opaque)
        return is_state and not caches.is_computed(self.cls, name)


def _remedy(name: str) -> str:
    for_cache = ". If it is a cache of your class, end its name with _cache"
    return "change a copy.copy() of it" + (for_cache if name.startswith("_") else "")


class _Items(tuple[Any, ...]):
    """What a container that can't refuse changes has now."""

    __slots__ = ()


def _differ(first: Any, now: Any) -> bool:
    if first is now:
        return False
    if type(first) is _Items:
        return type(now) is not _Items or not are_same(first, now)
    return type(first) is not type(now) or type(first) not in _COMPARED or bool(first != now)


def are_same(first: Sequence[Any], now: Sequence[Any]) -> bool:
    """Return whether two sequences have the very same items."""
    return len(first) == len(now) and all(map(operator.is_, first, now))


_by_id: dict[int, _Watched] = {}

_of_this_call: list[object] | None = None
"""The watched instances, so that their ids stay theirs. `None` outside of a worker."""


class _Held:
    """Keeps the instances whose attributes would go with them, until nobody else has them."""

    def __init__(self) -> None:
        self._instances: dict[int, object] = {}
        self._patience = 0

    def add(self, instance: object) -> None:
        self._instances[id(instance)] = instance
        self._patience -= 1

    def read(self, instance_id: int) -> dict[str, Any]:
        return _attributes(self._instances[instance_id])

    def release_unused(self) -> None:
        """Compare them, after as many reads and new instances as there were the last time."""
        self._patience -= 1
        if self._patience > 0 or not self._instances:
            return
        unshared = sys.getrefcount({0: object()}[0]) + 1
        # An instance comes before its parts.
        for instance_id in list(self._instances):
            if sys.getrefcount(self._instances.get(instance_id)) == unshared:
                _warn_program(instance_id)
                self._instances.pop(instance_id, None)
        self._patience = len(self._instances)

    def compare_all(self) -> None:
        for instance_id in list(self._instances):
            _warn_program(instance_id)


_held = _Held()
compare_all = _held.compare_all
release_unused = _held.release_unused


def begin_call() -> None:
    """Stop watching the copies of earlier calls."""
    global _of_this_call
    _of_this_call = []
    _by_id.clear()


def watch(instance: object, *, is_opaque: bool) -> None:
    """Note the attributes that an instance has now."""
    cls = type(instance)
    first = _state(_attributes(instance), is_opaque=is_opaque)
    if not first and not cls.__dictoffset__ and not _python_slots(cls):
        return
    instance_id = id(instance)
    if _of_this_call is not None:
        _of_this_call.append(instance)
        read = functools.partial(_attributes, instance)
    elif _has_lasting_dict(instance, first):
        read = functools.partial(dict, vars(instance))
        weakref.finalize(instance, _warn_program, instance_id)
    else:
        read = functools.partial(_held.read, instance_id)
        _held.add(instance)
    _by_id[instance_id] = _Watched(cls, read, first, is_opaque)


def is_watching() -> bool:
    """Return whether any instance is watched."""
    return bool(_by_id) or opaque_copies.is_watching()


def note_sent(instance: object) -> None:
    """Accept the changes of an instance so far, since they go somewhere."""
    opaque_copies.note_sent(instance)
    if watched := _by_id.get(id(instance)):
        watched.first.clear()
        watched.first.update(_state(watched.read(), is_opaque=watched.is_opaque))


def warnings_of_call() -> list[str]:
    """Return a warning for each change that the running call of a worker has made."""
    watched = _by_id.values() if _of_this_call else ()
    # Replicas must agree, and the instances of a set come in the order of their addresses.
    texts = sorted({text for it in watched for text in it.warnings()})
    classes = opaque_copies.take_changed_classes()
    if classes and not texts:
        if len(classes) > _NAMED_CLASSES_MAX:
            classes[_NAMED_CLASSES_MAX:] = ["another class"]
        texts.append(
            f"an instance of {' or '.join(classes)} was changed only in the copy of an attribute, "
            f"{ADVICE}, or change a copy.deepcopy() of it"
        )
    return texts


def parts_of_model(instance: object) -> list[dict[str, Any]]:
    """Return the dicts in which a model of pydantic keeps its private and extra attributes."""
    if not hasattr(type(instance), "__pydantic_validator__"):
        return []
    parts = (getattr(instance, name, None) for name in _PARTS_OF_MODELS)
    return [it for it in parts if it is not None]


@functools.lru_cache(maxsize=1024)
def slots_of(cls: type) -> list[Any]:
    """Return the descriptors of the slots of a class and its bases."""
    members = (it for base in cls.__mro__ for it in vars(base).values())
    return [it for it in members if type(it) is types.MemberDescriptorType]


def _attributes(instance: Any) -> dict[str, Any]:
    cls: Any = type(instance)
    found = dict(object.__getattribute__(instance, "__dict__")) if cls.__dictoffset__ else {}
    for slot in _python_slots(cls):
        with contextlib.suppress(AttributeError):  # it is empty
            found[slot.__name__] = slot.__get__(instance)
    for part in parts_of_model(instance):
        found |= {name: _with_nested(it) for name, it in part.items()}
    if (contents := _contents(instance)) is not None:
        found[_CONTENTS] = contents
    return found


def _with_nested(value: Any) -> Any:
    """Return a plain container with its parts at any depth, and other values as they are."""
    if type(value) not in _PLAIN:
        return value
    found = [value]
    opened = set()
    for part in found:
        if type(part) in _PLAIN and id(part) not in opened:
            opened.add(id(part))
            found += (*(_contents(part) or ()), _END)
    return _Items(found)


def _contents(value: Any) -> _Items | bytes | None:
    cls = type(value)
    if issubclass(cls, bytearray | array.array):
        return bytes(memoryview(value))
    if issubclass(cls, dict):
        return _Items(itertools.chain.from_iterable(dict.items(value)))
    if base := next((it for it in _SEQUENCES if issubclass(cls, it)), None):
        return _Items(base.__iter__(value))
    return None


_SEQUENCES: tuple[Any, ...] = list, tuple, set, collections.deque
_PLAIN = frozenset(
    {*_SEQUENCES, dict, collections.defaultdict, collections.OrderedDict, collections.Counter}
)


def _python_slots(cls: type) -> list[Any]:
    """Leave out the members of classes in C, which may be new objects each time."""
    return [it for it in slots_of(cls) if hasattr(it.__objclass__, "__slots__")]


def _state(attributes: dict[str, Any], *, is_opaque: bool) -> dict[str, Any]:
    return {name: it for name, it in attributes.items() if _is_state(name, is_opaque=is_opaque)}


def _is_state(name: str, *, is_opaque: bool) -> bool:
    if not name.startswith("_"):
        return True
    return not (is_opaque or name.endswith("__") or caches.is_named_as_cache(name))


def _has_lasting_dict(instance: Any, first: dict[str, Any]) -> bool:
    """Return whether a `__dict__` that outlives the instance has all those attributes."""
    cls = type(instance)
    # Such a model of pydantic gets a new one with each assignment.
    is_model = hasattr(cls, "__pydantic_validator__")
    is_replaced = is_model and getattr(cls, "model_config", {}).get("validate_assignment")
    has_slot = any(not it.__name__.endswith("__") for it in _python_slots(cls))
    if is_replaced or has_slot or parts_of_model(instance):
        return False
    if not (cls.__weakrefoffset__ and cls.__dictoffset__):
        return False
    return all(name in vars(instance) for name in first)


def _warn_program(instance_id: int) -> None:
    if watched := _by_id.pop(instance_id, None):
        program_warnings.show(watched.warnings(), may_raise=False)
