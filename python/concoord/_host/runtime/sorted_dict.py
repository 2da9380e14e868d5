"""A mapping with a record for each item. The driver's `collections/items.rs` stores the items."""

# ruff: noqa: SLF001 - the functions of this module are not for users, so they are no methods

from __future__ import annotations

import bisect
import contextlib
import copy
import itertools
import operator
import reprlib
import sys
from collections.abc import ItemsView, KeysView, MutableMapping, ValuesView
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar, cast, final, overload

from concoord._base import rules
from concoord._base.ready_made import is_ready_made
from concoord._base.search import check_limit
from concoord._concoord import sort_key
from concoord._host.runtime import copies, key_kinds, scope
from concoord._host.runtime.determinism import check_version_3, is_loading
from concoord._host.runtime.zoned_keys import AWARE, as_stored
from concoord._values import unsendable
from concoord._values.sort_kinds import Kind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from concoord._concoord import RecordRange, StoredItems

K = TypeVar("K")
V = TypeVar("V")
F = TypeVar("F", bound="Callable[..., Any]")

Span = tuple[bytes, bytes, bool]
"""A range of sort keys: its start, its exclusive stop, and whether it is read in reverse."""

END = b"\xff"
"""No sort key and no name begins with this byte."""

AFTER_NONE = bytes([Kind.NONE + 1])
"""The sort keys of all values but `None` come after this."""

PAGE_MIN, PAGE_MAX = 16, 1024
"""A loop reads ever larger pages, since it may end early."""

APPENDED_KEYS_MAX = 1 << 63
"""The driver stores the next key of `append` in 64 bits."""

NOT_COPIED = "a migration can move a stored SortedDict, but can't copy it"

MOVED = -1
"""Replaces the number of a `SortedDict` after a migration has moved its items to another one."""

_created: list[SortedDict[Any, Any]] | None = None


def _from_version_5(append: F) -> F:
    """Hide the method `append` from the logged calls of earlier cluster versions, which lack it."""

    class Hidden:
        def __get__(self, mapping: object, cls: type) -> Any:
            if rules.current.appends_items or is_loading():
                return append.__get__(mapping, cls)
            owner = "type object {!r}" if mapping is None else "{!r} object"
            raise AttributeError(f"{owner.format(cls.__name__)} has no attribute 'append'")

    return cast("F", Hidden())


@final
class SortedDict(MutableMapping[K, V]):
    """A dict in the order of its keys, for an attribute with many items.

    >>> scores = concoord.SortedDict({"bob": 7, "ada": 9})
    >>> scores["eve"] = 4
    >>> scores.keys(limit=2)
    ['ada', 'bob']
    >>> scores.values(reverse=True, limit=2)
    [4, 7]
    >>> other = scores.copy()
    >>> scores.clear()
    >>> len(scores), len(other)
    (0, 3)

    As an attribute of a stored object, a `SortedDict` stores each item separately. So a call costs
    only the items that it touches. Anywhere else, the items are in memory.

    Keys are strings, bytes, numbers, dates, times, UUIDs, members of enums, or tuples of these,
    with the same rules as for an `Index`. If a time zone gets new rules, a lookup by local time
    misses the key until you store the key again. You may change the mapping while you loop over it.

    A method can change a value in place, as in `self.messages[7].seen = True`. The change is saved
    when the outermost method of the object ends. After that, a reference to the value is only a
    copy.

    One call may read, assign and delete items 100,000 times, and then raises `TooLargeError`. A
    `SortedDict` can't be an argument, a result, an event, a class attribute, a base class, or part
    of an item of another `SortedDict`.

    A migration of the object can't read the items. To convert them in an upgrade, give your class
    the static method `__concoord_migrate_item__(attribute, key, value)`, where `attribute` is the
    path that the mapping had before the upgrade, such as `"messages"`. The method either changes
    the value in place or returns a new value. Later upgrades call the method again, so it must
    recognize the values that it has already converted. To turn a `dict` into a `SortedDict`, write
    `self.notes = concoord.SortedDict(self.notes)` in a migration.
    """

    __slots__ = ("_place",)
    _place: int | _Memory

    def __init__(self, items: Mapping[K, V] | Iterable[tuple[K, V]] = (), /, **named: V) -> None:
        """Create the mapping from the same arguments as a `dict`."""
        check_version_3("concoord.SortedDict")
        if type(items) is SortedDict and items._place in _migrated_lengths() and not named:
            # Move the items instead of copying them. A migration hook such as
            # `self.x = SortedDict(self.x)` runs again at each later upgrade, when `x` is converted
            # already.
            self._place, items._place = items._place, MOVED
            return
        running = scope.running
        number = running.create_mapping() if running and scope.current is running else None
        self._place = number or _Memory()
        if _created is not None:
            _created.append(self)
        self.update(items, **named)

    def __init_subclass__(cls) -> None:
        """Refuse it: nothing would store its attributes."""
        raise TypeError("SortedDict can't be a base class: keep one in an attribute")

    def __len__(self) -> int:
        """Return the stored length."""
        length = _migrated_lengths().get(self._place)
        return items_of(self).length() if length is None else length

    def __contains__(self, key: object) -> bool:
        """Return whether there is such an item, without loading it."""
        if key is None:
            return False
        items = items_of(self)
        return items.has(_checked(items, key))

    def __getitem__(self, key: K) -> V:
        """Return the value of an item."""
        if key is None:
            raise KeyError(key)
        items = items_of(self)
        pair: tuple[K, V] | None = items.get(_checked(items, key))
        if pair is None:
            raise KeyError(key)
        return pair[1]

    def __setitem__(self, key: K, value: V) -> None:
        """Add or replace an item."""
        items = items_of(self)
        items.put(_checked(items, key), (key, value))

    def __delitem__(self, key: K) -> None:
        """Delete an item."""
        items = items_of(self)
        if not items.delete(_checked(items, key)):
            raise KeyError(key)

    def __ior__(self, items: Mapping[K, V] | Iterable[tuple[K, V]]) -> SortedDict[K, V]:
        """Add or replace items."""
        self.update(items)
        return self

    def __iter__(self) -> Iterator[K]:
        """Yield the keys in order. The loop may change the mapping."""
        return iter(self.keys())

    def __reversed__(self) -> Iterator[K]:
        """Yield the keys, the greatest first."""
        return iter(self.keys(reverse=True))

    @overload
    def keys(
        self, *, start: Any = None, stop: Any = None, reverse: bool = False
    ) -> KeysView[K]: ...
    @overload
    def keys(
        self, *, start: Any = None, stop: Any = None, reverse: bool = False, limit: int
    ) -> list[K]: ...
    def keys(
        self,
        *,
        start: Any = None,
        stop: Any = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Any:
        """Return the keys in a range. `SortedDict.items` describes the parameters."""
        return _Keys(self, start, stop, reverse).limited(limit)

    @overload
    def values(
        self, *, start: Any = None, stop: Any = None, reverse: bool = False
    ) -> ValuesView[V]: ...
    @overload
    def values(
        self, *, start: Any = None, stop: Any = None, reverse: bool = False, limit: int
    ) -> list[V]: ...
    def values(
        self,
        *,
        start: Any = None,
        stop: Any = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Any:
        """Return the values in a range. `SortedDict.items` describes the parameters."""
        return _Values(self, start, stop, reverse).limited(limit)

    @overload
    def items(
        self, *, start: Any = None, stop: Any = None, reverse: bool = False
    ) -> ItemsView[K, V]: ...
    @overload
    def items(
        self, *, start: Any = None, stop: Any = None, reverse: bool = False, limit: int
    ) -> list[tuple[K, V]]: ...
    def items(
        self,
        *,
        start: Any = None,
        stop: Any = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Any:
        """Return the pairs of a key and a value in a range of keys.

        >>> scores = concoord.SortedDict(ada=9, bob=7, eve=4)
        >>> scores.items(start="b", limit=10)
        [('bob', 7), ('eve', 4)]

        Args:
            start: The keys must be at least this value.
            stop: The keys must be less than this value.
            reverse: Whether the greatest key comes first.
            limit: Return at most this many items.

        Returns:
            With `limit`, a list. Otherwise a view, which loads the items as a loop needs them.

        Raises:
            TypeError: `start` or `stop` can't be compared with any of the keys.
        """
        return _Items(self, start, stop, reverse).limited(limit)

    def count(self, *, start: Any = None, stop: Any = None) -> int:
        """Return how many items have `start <= key < stop`, without loading any item.

        >>> concoord.SortedDict(ada=9, bob=7, eve=4).count(start="b")
        2
        """
        rules.check_list_searches("SortedDict.count")
        return len(_View(self, start, stop, reverse=False))

    def delete_range(self, *, start: Any = None, stop: Any = None, limit: int | None = None) -> int:
        """Delete the items in a range of keys, without loading any item.

        >>> scores = concoord.SortedDict(ada=9, bob=7, eve=4)
        >>> scores.delete_range(stop="c")
        2

        Args:
            start: The keys must be at least this value.
            stop: The keys must be less than this value.
            limit: Delete only this many items, beginning with the least key.

        Returns:
            The number of deleted items.

        Raises:
            TooLargeError: The range has too many items for one call. No item was deleted.
        """
        rules.check_list_searches("SortedDict.delete_range")
        check_limit(limit)
        view = _View(self, start, stop, reverse=False)
        count = len(self) if limit is None else min(limit, len(self))
        return items_of(self).delete_range(view._start, view._stop, count)

    @_from_version_5
    def append(self: SortedDict[int, V], value: V, /) -> int:
        """Add a value under a new integer key, which is greater than all present keys.

        >>> messages = concoord.SortedDict()
        >>> messages.append("hello"), messages.append("bye")
        (0, 1)

        Returns:
            The new key. The keys begin at 0. No key is returned twice, even if its item was
            deleted.

        Raises:
            TypeError: The greatest key is no integer.
        """
        items = items_of(self)
        key = items.next_key()
        # Usually the last key is from the previous `append`, and no item has to be read.
        if items.last() >= sort_key(key):
            key = max(key, _after_greatest_key(self))
        if key >= APPENDED_KEYS_MAX:
            raise OverflowError("append needs keys below 2**63: assign this item with [] instead")
        self[key] = value
        items.set_next_key(key + 1)
        return key

    def popitem(self, *, last: bool = True) -> tuple[K, V]:
        """Remove the item with the greatest key, and return its key and its value.

        >>> concoord.SortedDict(ada=9, bob=7).popitem()
        ('bob', 7)

        Args:
            last: With False, remove the item with the least key instead.

        Raises:
            KeyError: The mapping is empty.
        """
        for key, value in self.items(reverse=last, limit=1):
            del self[key]
            return key, value
        raise KeyError("the SortedDict is empty")

    def clear(self) -> None:
        """Remove all items at once, without loading any item."""
        items_of(self).clear()

    def copy(self) -> SortedDict[K, V]:
        """Return another `SortedDict` with the same items."""
        copied = SortedDict(self.items())
        _copy_next_key(self, copied)
        return copied

    __copy__ = copy

    def __deepcopy__(self, memo: dict[int, Any]) -> SortedDict[K, V]:
        """Return another mapping with copies of the items."""
        copied = memo[id(self)] = SortedDict[K, V]()
        copied.update(copy.deepcopy(pair, memo) for pair in self.items())
        _copy_next_key(self, copied)
        return copied

    def __getstate__(self) -> dict[str, Any]:
        """Return only the number, if the items are records."""
        copies.pickled_mappings += 1
        if self._place == MOVED:
            raise TypeError(NOT_COPIED)
        if number_of(self) is not None:
            return {"number": self._place}
        state: dict[str, Any] = {"items": list(self.items())}
        # Omit a 0, so that a mapping without appended items has the same pickle as in release 2.3.
        if next_key := items_of(self).next_key():
            state["next_key"] = next_key
        return state

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Take the result of `__getstate__`."""
        self._place = state.get("number") or _Memory(state["items"], state.get("next_key", 0))

    @reprlib.recursive_repr()
    def __repr__(self) -> str:
        """Return the items, unless they are records."""
        return f"SortedDict({dict(self.items()) if number_of(self) is None else '...'})"


# Records have this name.
SortedDict.__module__ = "concoord"


class _View:
    """The items in a span, as they are whenever it is used."""

    def __init__(self, mapping: SortedDict[Any, Any], start: Any, stop: Any, reverse: bool) -> None:
        self._mapping, self._is_reverse = mapping, bool(reverse)
        self._start = b"" if start is None else sort_key(start)
        self._stop = END if stop is None else sort_key(stop)
        self._limit: int | None = None
        for bound, key in (start, self._start), (stop, self._stop):
            if bound is not None and key[:1] != items_of(mapping).last()[:1]:
                check_bound(items_of(mapping), b"", bound, lambda pair: pair[0])

    def limited(self, limit: int | None) -> Any:
        check_limit(limit)
        self._limit = limit
        return self if limit is None else list(iter(self))

    def __iter__(self) -> Iterator[Any]:
        for page in pages(self._mapping, (self._start, self._stop, self._is_reverse), self._limit):
            items_of(self._mapping).read_ahead(page)
            for key in page:
                # The loop may have deleted it.
                if pair := self._load(key):
                    if AWARE in key:
                        pair = as_stored(pair[0], key), pair[1]
                    yield self._part(pair)

    def __reversed__(self) -> Iterator[Any]:
        view = copy.copy(self)
        view._is_reverse = not self._is_reverse
        return iter(view)

    def __len__(self) -> int:
        if (self._start, self._stop) == (b"", END):
            return len(self._mapping)
        items = items_of(self._mapping)
        # This may also move a stored bound of the mapping, as in release 2.2.
        first = items.scan(self._start, self._stop, is_reverse=False, count=1)
        return items.count(first[0], self._stop) if first else 0

    def __bool__(self) -> bool:
        return any(pages(self._mapping, (self._start, self._stop, self._is_reverse), 1))

    def _has(self, key: Any) -> bool:
        return key in self._mapping and self._start <= sort_key(key) < self._stop

    def _load(self, key: bytes) -> Any:
        return items_of(self._mapping).get(key)

    def _part(self, pair: Any) -> Any:
        return pair


class _Keys(_View, KeysView[Any]):
    def __contains__(self, key: object) -> bool:
        return self._has(key)

    def _load(self, key: bytes) -> Any:
        return items_of(self._mapping).peek(key)

    def _part(self, pair: Any) -> Any:
        return pair[0]


class _Values(_View, ValuesView[Any]):
    def __contains__(self, value: object) -> bool:
        return value in iter(self)

    def _part(self, pair: Any) -> Any:
        return pair[1]


class _Items(_View, ItemsView[Any, Any]):
    def __contains__(self, item: Any) -> bool:
        return self._has(item[0]) and super().__contains__(item)


class _Memory:
    """The items of a mapping that no hosted object has. It has the methods of `StoredItems`."""

    def __init__(self, pairs: Iterable[tuple[Any, Any]] = (), next_key: int = 0) -> None:
        self._pairs = {sort_key(pair[0]): pair for pair in pairs}
        self._order = sorted(self._pairs)
        self._next_key = next_key

    def next_key(self) -> int:
        return self._next_key

    def set_next_key(self, key: int) -> None:
        self._next_key = key

    def length(self) -> int:
        return len(self._pairs)

    def last(self) -> bytes:
        return self._order[-1] if self._order else b""

    def has(self, key: bytes) -> bool:
        return key in self._pairs

    def get(self, key: bytes) -> Any:
        return self._pairs.get(key)

    peek = get

    def put(self, key: bytes, pair: tuple[Any, Any]) -> None:
        if key not in self._pairs:
            bisect.insort(self._order, key)
        self._pairs[key] = pair

    def delete(self, key: bytes) -> bool:
        if existed := key in self._pairs:
            del self._pairs[key], self._order[bisect.bisect_left(self._order, key)]
        return existed

    def clear(self) -> None:
        self._pairs, self._order = {}, []

    def scan(self, start: bytes, stop: bytes, is_reverse: bool, count: int) -> list[bytes]:
        places = self._places(start, stop)
        return [self._order[at] for at in places[:: -1 if is_reverse else 1][:count]]

    def count(self, start: bytes, stop: bytes) -> int:
        return len(self._places(start, stop))

    def delete_range(self, start: bytes, stop: bytes, limit: int) -> int:
        places = self._places(start, stop)[:limit]
        for at in places:
            del self._pairs[self._order[at]]
        del self._order[places.start : places.start + len(places)]
        return len(places)

    def _places(self, start: bytes, stop: bytes) -> range:
        return range(*(bisect.bisect_left(self._order, it) for it in (start, stop)))

    def read_ahead(self, keys: list[bytes]) -> None:
        pass


def items_of(mapping: SortedDict[Any, Any]) -> StoredItems | _Memory:
    """Return the items of a mapping, for one operation."""
    place, running = mapping._place, scope.running
    if not isinstance(place, int):
        return place
    if place == MOVED:
        raise TypeError(NOT_COPIED)
    if running is not scope.current and place in _migrated_lengths():
        raise RuntimeError(
            "items migrate apart from their object: change them in __concoord_migrate_item__, or "
            "read them in a method that call_later(0, ...) calls"
        )
    if running is None:
        raise RuntimeError("only methods can use the items of a SortedDict: pickle it as a whole")
    return running.items(place)


def _checked(items: StoredItems | _Memory, key: object) -> bytes:
    """Return the sort key. Refuse it if the stored keys are of another kind."""
    checked = sort_key(key)
    if isinstance(items, _Memory) or not rules.current.warns_callers:
        return checked
    # Ready-made classes mix kinds on purpose, also in the stored source of earlier releases.
    if scope.current.class_name.startswith("concoord.object."):
        return checked
    clash = items.clash(checked)
    if clash and not (rules.current.refuses_mixed_keys and _has_ready_made_base()):
        key_kinds.report(f"a key for a SortedDict of {scope.current.class_name}", clash)
    return checked


def _has_ready_made_base() -> bool:
    """Return whether the class of the running method inherits from a ready-made class."""
    module, _, name = scope.current.class_name.rpartition(".")
    cls = getattr(sys.modules.get(module), name, object)
    return any(map(is_ready_made, cls.__mro__))


def _after_greatest_key(mapping: SortedDict[Any, Any]) -> int:
    """Return the integer after the greatest key, or 0 for an empty mapping."""
    for greatest in mapping.keys(reverse=True, limit=1):
        try:
            return operator.index(greatest) + 1
        except TypeError:
            message = f"append needs integers as keys, but the greatest key is {greatest!r:.120}"
            raise TypeError(f"{message}: assign this item with [] instead") from None
    return 0


def _copy_next_key(source: SortedDict[Any, Any], to: SortedDict[Any, Any]) -> None:
    if next_key := items_of(source).next_key():
        items_of(to).set_next_key(next_key)


def _migrated_lengths() -> Mapping[object, int]:
    return scope.current.lengths if isinstance(scope.current, scope.Separate) else {}


def number_of(mapping: SortedDict[Any, Any]) -> int | None:
    """Return the number of a mapping whose items are records."""
    return mapping._place if isinstance(mapping._place, int) else None


def check_bound(
    records: RecordRange | StoredItems | _Memory,
    prefix: bytes,
    bound: object,
    key_of: Callable[[Any], object],
) -> None:
    """Refuse a bound that Python could compare with no key. It would select all or nothing."""
    kind = sort_key(bound)[0]
    if not records.scan(
        prefix + bytes([kind]), prefix + bytes([kind + 1]), is_reverse=False, count=1
    ):
        start = prefix + AFTER_NONE
        for other in records.scan(start, prefix + END, is_reverse=False, count=1):
            example = key_of(records.peek(other))
            raise TypeError(f"{bound!r:.120} can't be compared with keys such as {example!r:.120}")


def after(span: Span, key: bytes) -> Span:
    """Return the part of a span that comes after a key."""
    start, stop, is_reverse = span
    return (start, min(stop, key), True) if is_reverse else (max(start, key + b"\0"), stop, False)


def pages(
    mapping: SortedDict[Any, Any], span: Span, limit: int | None = None
) -> Iterator[list[bytes]]:
    """Yield the sort keys in a span."""
    size, left = limit or PAGE_MIN, sys.maxsize if limit is None else limit
    while size := min(size, left, PAGE_MAX):
        yield (page := items_of(mapping).scan(*span, size))
        if len(page) < size:
            return
        span, size, left = after(span, page[-1]), 4 * size, left - size


def pairs_at(mapping: SortedDict[Any, Any], start: int, count: int) -> list[tuple[Any, Any]]:
    """Return the items from a position on. It counts keys from the nearer end."""
    size = len(mapping)
    stop = min(start + count, size)
    if start >= stop:
        return []
    if is_reverse := size - start < stop:
        start, stop = size - stop, size - start
    keys = itertools.chain.from_iterable(pages(mapping, (b"", END, is_reverse), stop))
    return [items_of(mapping).get(key) for key in sorted(itertools.islice(keys, start, None))]


@contextlib.contextmanager
def collecting() -> Iterator[list[SortedDict[Any, Any]]]:
    """List the mappings that the block creates, for an object that the driver does not have yet."""
    global _created
    outer, _created = _created, []
    try:
        yield _created
    finally:
        _created = outer


@contextlib.contextmanager
def as_if_stored(created: list[SortedDict[Any, Any]]) -> Iterator[dict[int, SortedDict[Any, Any]]]:
    """Give the mappings from `collecting` unused numbers during the block.

    Their pickles then omit their items, as they do once the object is saved.
    """
    places, numbered = [(it, it._place) for it in created], dict(enumerate(created, 1 << 64))
    for number, each in numbered.items():
        each._place = number
    try:
        yield numbered
    finally:
        for each, place in places:
            each._place = place


class Item(NamedTuple):
    """An item that has no record yet."""

    sort_key: bytes
    pair: Any


class TakenItems(NamedTuple):
    """The contents of a mapping that has no records yet."""

    items: list[Item]
    next_key: int


def take_items(mapping: SortedDict[Any, Any], number: int) -> TakenItems:
    """Give a mapping from `collecting` its number. Return its items in order."""
    items = items_of(mapping)
    mapping._place = number
    keys = items.scan(b"", END, is_reverse=False, count=items.length())
    return TakenItems([Item(key, items.get(key)) for key in keys], items.next_key())


def _advice(value: object) -> str | None:
    is_own = type(value) is SortedDict or type(value).__module__ == __name__
    return copies.NOT_SENT if is_own else None


unsendable.advisers.append(_advice)
