"""The search functions for hosted methods. `search_results.py` runs their searches.

These functions take `**options`, because a logged call must get the `TypeError` of its cluster
version for a wrong option. That error depends on which keywords were given, and in which order.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, TypeVar, overload

from concoord._base import rules
from concoord._base.argument_types import check_type
from concoord._base.index import AN_INDEX, AN_INDEX_OR_CLASS, Index
from concoord._base.search import (
    COUNTED_MAX,
    PAGE_ROWS_MAX,
    RANGES_MAX_IN_VERSION_4,
    AnyOf,
    Search,
    ValueCount,
    distinct_values,
    only_name,
)
from concoord._host.old_versions import version4_signatures
from concoord._host.runtime.functions import get
from concoord._host.runtime.search_results import read_page
from concoord.exception import TooLargeError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from typing_extensions import Unpack

    from concoord._base.index import IndexOf
    from concoord._base.search import (
        CountOptions,
        DistinctOptions,
        FieldsRow,
        FindFieldsOptions,
        FindOptions,
        Row,
    )

T = TypeVar("T")


def any_of(values: Iterable[object], /) -> AnyOf:
    """Match any one of several values in a search.

    >>> rows = db.find(Order.by_customer, concoord.any_of(["ada", "bob"]))
    >>> [row.key for row in rows]
    [('bob', 500), ('bob', 900), ('ada', 1200)]

    The search merges the rows of all values, in the order of the following attributes of the index.

    Args:
        values: A list, a set or another iterable, with up to 10,000 distinct values.

    Returns:
        A value to pass to a search in place of a single value.

    Raises:
        TypeError: `values` is a string, or is not iterable.
    """
    rules.check_list_searches("concoord.any_of")
    if isinstance(values, str | bytes) or not isinstance(values, Iterable):
        raise TypeError(f"any_of takes a list or a set of values, not {values!r:.80}")
    if not rules.current.has_field_searches:
        return AnyOf(list(values))
    # A short list stays as it is. A longer one may be endless, and may have many repeated values.
    unread = iter(values)
    first = list(itertools.islice(unread, RANGES_MAX_IN_VERSION_4 + 1))
    if len(first) <= RANGES_MAX_IN_VERSION_4:
        return AnyOf(first)
    return AnyOf(distinct_values(itertools.chain(first, unread)))


@overload
def find(index: Index | type, /, *values: object, **options: Unpack[FindOptions]) -> list[Row]: ...
@overload
def find(
    index: Index | type, /, *values: object, **options: Unpack[FindFieldsOptions]
) -> list[FieldsRow]: ...
def find(index: Index | type, /, *values: object, **options: Any) -> list[Any]:
    """Search an index or a class in an atomic or read-only method.

    >>> class Report:
    ...     @concoord.readonly
    ...     def orders_of(self, customer):
    ...         return [row.name for row in concoord.find(Order.by_customer, customer)]
    >>> db = LocalObjects(Report, Order)
    >>> _ = db.get(Order, 1, customer="ada", cents=1200)
    >>> db.get(Report).orders_of("ada")
    ['1']

    The parameters are those of `Session.find`. An index is updated when a method ends, so the
    search finds an object whose method is still running under its earlier key.

    Returns:
        A list of `Row`, or with `fields` of `FieldsRow`.

    Raises:
        TooLargeError: The result would have more than 1,000 rows. Read it in parts, with `limit`
            and `after`.
    """
    search = _search_of("find", index, values, options)
    page = _whole_page(index, search, "rows at a time: use limit= and after=")
    return list(search.rows(page))


def one(index: IndexOf[T], /, *values: object) -> T | None:
    """Return the only object with these values in an index, in an atomic or read-only method.

    >>> class Report:
    ...     @concoord.readonly
    ...     def has_order(self, customer):
    ...         return concoord.one(Order.by_customer, customer) is not None
    >>> LocalObjects(Report, Order).get(Report).has_order("eve")
    False

    The parameters are those of `Session.one`.

    Returns:
        A proxy as from `concoord.get`, or `None` if no object matches.

    Raises:
        LookupError: Several objects match.
    """
    check_type("index", index, Index, AN_INDEX)
    name = only_name(index, find(index, *values, limit=2))
    return None if name is None else get(index.owner, name)


def count(index: Index | type, /, *values: object, **options: Unpack[CountOptions]) -> int:
    """Count the objects that a search finds, in an atomic or read-only method.

    >>> class Report:
    ...     @concoord.readonly
    ...     def orders_of(self, customer):
    ...         return concoord.count(Order.by_customer, customer)
    >>> db = LocalObjects(Report, Order)
    >>> _ = db.get(Order, 1, customer="ada", cents=1200)
    >>> db.get(Report).orders_of("ada")
    1

    The parameters are those of `Session.count`.

    Raises:
        TooLargeError: The count exceeds 100,000, or visits too many keys. A count of all objects of
            a class has no limit.
    """
    search = _search_of("count", index, values, options)
    number, cursor = read_page(index, search)
    if cursor and number < COUNTED_MAX:
        raise TooLargeError("this count visits too many keys for a method: let a client make it")
    if cursor:
        message = f"a method counts at most {COUNTED_MAX:,} objects: keep a total in an object"
        raise TooLargeError(message)
    return int(number)


def distinct(index: Index, /, *values: object, **options: Unpack[DistinctOptions]) -> list[Any]:
    """Return the different values of an attribute of an index, in an atomic or read-only method.

    >>> class Report:
    ...     @concoord.readonly
    ...     def customers(self):
    ...         return concoord.distinct(Order.by_customer)
    >>> db = LocalObjects(Report, Order)
    >>> _ = db.get(Order, 1, customer="ada", cents=1200)
    >>> db.get(Report).customers()
    ['ada']

    The parameters and the result are those of `Session.distinct`.

    Raises:
        TooLargeError: The result would have more than 1,000 values. Or, with `counts`, these values
            have more than 100,000 rows.
    """
    search = _search_of("distinct", index, values, options)
    advice = "values at a time: use limit= and start="
    if not search.with_counts:
        return _whole_page(index, search, advice)
    page, cursor = read_page(index, search)
    counted = [ValueCount(*it) for it in page]
    is_cut = cursor is not None and len(page) != search.limit
    if is_cut and len(page) == PAGE_ROWS_MAX:
        raise TooLargeError(f"a method finds at most {PAGE_ROWS_MAX:,} {advice}")
    if is_cut or any(it.rest for it in counted):
        raise TooLargeError("these counts visit too many keys for a method: let a client make them")
    return [(it.value, it.rows) for it in counted]


def _search_of(
    function: str, index: Index | type, values: tuple[object, ...], options: Mapping[str, Any]
) -> Search:
    """Create the `Search` for a method. Refuse the options that the cluster version lacks."""
    if not rules.current.has_field_searches:
        getattr(version4_signatures, function)(**options)
    if function == "distinct":
        rules.check_list_searches("concoord.distinct")
    if rules.current.has_field_searches:
        check_type("index", index, Index | type, AN_INDEX_OR_CLASS)
    else:
        check_type("index", index, Index, AN_INDEX)
    if not rules.current.has_list_searches and _needs_version_4(options):
        raise TypeError("where, prefix, offset and args need cluster version 4")
    return Search.of(function, index, values, options)


def _needs_version_4(options: Mapping[str, Any]) -> bool:
    defaults = Search._field_defaults
    changed = (it for it in options if it in ("prefix", "offset", "args"))
    return bool(options.get("where")) or any(options[it] != defaults[it] for it in changed)


def _whole_page(index: Index | type, search: Search, advice: str) -> list[Any]:
    page, cursor = read_page(index, search)
    if cursor and len(page) != search.limit:
        raise TooLargeError(f"a method finds at most {PAGE_ROWS_MAX:,} {advice}")
    return list(page)
