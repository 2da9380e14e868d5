"""Finds each `SortedDict` in the state of an object, and pickles items."""

from __future__ import annotations

import collections
import pickle
from types import FunctionType, GetSetDescriptorType, ModuleType
from typing import TYPE_CHECKING, Any

from concoord._host.runtime.copies import IMMUTABLE
from concoord._host.runtime.determinism import Apart
from concoord._host.runtime.scope import Separate
from concoord._host.runtime.sorted_dict import SortedDict, number_of
from concoord._host.state import pickling
from concoord._host.state.layouts import stays_in_object
from concoord._host.state.state_tree import Parts

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

PATH_CHARS_MAX = 1000

_WITHOUT_ATTRIBUTES = IMMUTABLE | {list, tuple, dict, set}


def dump_pair(pair: Any, is_data_only: bool) -> bytes:
    """Return the record of an item or of an entry. Raise an error unless it can be loaded."""
    with Apart():
        if is_data_only:
            return pickling.dumps(pair)
        pickled = pickling.dumps(pair, reducer_override=_check_part)
        pickle.loads(pickled)  # noqa: S301 - this process has just written the pickle
    return pickled


def _check_part(value: Any) -> Any:
    if stays_in_object(type(value)):
        raise TypeError(
            f"an item can't contain a {type(value).__name__}: use tuples as the keys of one "
            "mapping, an ordinary dict, or an object in place of the item"
        )
    return NotImplemented


def find(
    instance: Any, numbers: Collection[int], name: str, state: Callable[[], Any]
) -> dict[int, str]:
    """Return the dotted attribute path of each numbered `SortedDict` that `state` contains."""
    for search in _nearby_paths, paths:
        found = search(instance, set(numbers))
        if len(found) == len(numbers):
            return found

    def note_mapping(value: Any) -> Any:
        if type(value) is SortedDict and (number := number_of(value)):
            found.setdefault(number, "")
        return NotImplemented

    # Only pickle sees all places, such as the arguments of timers.
    try:
        with Apart(), Separate(name):
            pickling.dumps(state(), reducer_override=note_mapping)
    except MemoryError:
        raise
    except BaseException:
        return dict.fromkeys(numbers, "") | found
    return found


def _nearby_paths(instance: Any, wanted: set[int]) -> dict[int, str]:
    """Search only the attributes of ordinary instances. That is far quicker, and mostly enough."""
    found: dict[int, str] = {}
    pending, seen = [("", instance)], {id(instance)}
    for prefix, value in pending:
        cls = type(value)
        reader = vars(cls).get("__dict__") if type(cls) is type and cls is not type else None
        if type(reader) is not GetSetDescriptorType or cls is FunctionType:
            continue
        attributes = reader.__get__(value)
        for name, part in attributes.items() if type(attributes) is dict else ():
            if type(part) in _WITHOUT_ATTRIBUTES or type(name) is not str or id(part) in seen:
                continue
            seen.add(id(part))
            if type(part) is not SortedDict:
                pending.append((f"{prefix}{name}."[:PATH_CHARS_MAX], part))
            elif (number := number_of(part) or 0) in wanted:
                found.setdefault(number, _printable(prefix + name))
        if len(found) == len(wanted):
            break
    return found


def _printable(path: str) -> str:
    return path[:PATH_CHARS_MAX].encode(errors="replace").decode()


def paths(instance: Any, wanted: set[int]) -> dict[int, str]:
    """Return the dotted attributes of mappings. It searches all parts, level by level."""
    found: dict[int, str] = {}
    slots: dict[int, list[Any]] = {}
    pending, seen = collections.deque([("", instance)]), {id(instance)}
    while pending and len(found) < len(wanted):
        prefix, value = pending.popleft()
        parts = Parts(value, slots)
        for at, (key, _, part) in enumerate(parts.page(0, parts.size)):
            if type(part) in IMMUTABLE or id(part) in seen:
                continue
            seen.add(id(part))
            is_shown = type(key) is str or (type(key) is int and key.bit_length() < PATH_CHARS_MAX)
            path = f"{prefix}{key if is_shown else at}"[:PATH_CHARS_MAX]
            if type(part) is SortedDict:
                if (number := number_of(part) or 0) in wanted:
                    found.setdefault(number, _printable(path))
            # The order of a set may differ between replicas.
            elif not issubclass(type(part), (set, frozenset, type, FunctionType, ModuleType)):
                pending.append((f"{path}.", part))
    return found
