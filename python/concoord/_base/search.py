"""The options, the result rows and the limits of a search.

Sessions, hosted methods and `LocalObjects` each have the functions `find`, `count` and `distinct`.
`CountOptions` and its subclasses say which function takes an option. `Search` checks the values,
and is what a client sends.
"""

from __future__ import annotations

import functools
import math
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypedDict

from concoord._base import rules
from concoord._base.argument_types import check_type
from concoord._base.index import AN_INDEX, Index, keeps_none_at
from concoord._base.old_names import keep_old_name
from concoord._base.paths import Path
from concoord._concoord import index_key, sort_key
from concoord.exception import TooLargeError

PAGE_ROWS_MAX = 1000
COUNTED_MAX = 100_000
"""One request counts at most this many objects, and returns at most `PAGE_ROWS_MAX` rows."""

RANGES_MAX = 10_000
"""The limit for the number of combinations of the distinct values in all `any_of` arguments.

It applies to the search itself, and separately to all conditions of `where` together.
"""

RANGES_MAX_IN_VERSION_4 = 1000
"""The limit up to cluster version 4. It counts repeated values, and applies to each condition."""

FIELDS_MAX = 100
CONDITIONS_MAX = 8
OFFSET_MAX = 200_000

_VALUES_MAX = 512
"""No index key consists of more values than this, so a check can ignore any further values."""

_CURSOR_CHARS_MAX = 8192

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    Where = Iterable[Sequence[object]]
    """The type of `where=`: a list of conditions, such as `[(Article.by_tag, "tea")]`.

    Each condition is an index, followed by values for the first attributes of that index.
    """


class CountOptions(TypedDict, total=False):
    """The options that select rows. `count`, `distinct` and `find` all take them."""

    where: Where | None
    start: object
    stop: object
    prefix: str | None


class _PageOptions(CountOptions, total=False):
    reverse: bool
    offset: int
    limit: int | None


class DistinctOptions(_PageOptions, total=False):
    """The options of `distinct`."""

    counts: bool


class FindOptions(_PageOptions, total=False):
    """The options of a `find` that returns each object as a `Row`."""

    after: str | None
    call: str | None
    args: Sequence[object]


class FindFieldsOptions(FindOptions):
    """The options of a `find` that returns each object as a `FieldsRow`."""

    fields: Sequence[str] | Literal[True]


_OPTIONS: dict[str, Mapping[str, object]] = {
    "count": CountOptions.__annotations__,
    "distinct": DistinctOptions.__annotations__,
    "find": FindFieldsOptions.__annotations__,
}
"""For each search function, a dict whose keys are the names of its options."""


class AnyOf:
    """The result of `any_of`: alternative values, of which an attribute must have one."""

    __slots__ = ("values",)

    def __init__(self, values: list[object]) -> None:
        """Store the values, without copying or checking them."""
        self.values = values

    def __repr__(self) -> str:
        """Return the call of `any_of` that creates this object."""
        return f"any_of({self.values!r})"


class Row(NamedTuple):
    """One result of a search: an object that was found in an index or in its class.

    >>> first, second = db.find(Order.by_customer, "bob")
    >>> first.name, first.key
    ('2', ('bob', 500))
    >>> [row.name for row in db.find(Order.by_customer, "bob", after=first.cursor)]
    ['3']
    """

    name: str
    """The name of the object, as `Session.get` takes it."""
    key: tuple[Any, ...]
    """The object's value for each attribute of the index. In a search of a class, `(name,)`."""
    result: Any
    """The result of the method that `call=` names, for this object. `None` without `call=`."""
    cursor: str
    """Pass this as `after=` to the same search, to continue after this row."""


class FieldsRow(NamedTuple):
    """One result of a search with `fields=`.

    >>> [row.fields for row in db.find(Order.by_customer, "ada", fields=True)]
    [{'customer': 'ada', 'cents': 1200}]

    The attributes `name`, `key`, `result` and `cursor` are the same as in a `Row`.
    """

    name: str
    key: tuple[Any, ...]
    result: Any
    cursor: str
    fields: dict[str, Any]
    """A copy of the value at each path. The dict lacks the paths that the object lacks."""


# Hosted objects may store rows, so pickles must name the class by its stable, public module.
Row.__module__ = FieldsRow.__module__ = "concoord"


class ValueCount(NamedTuple):
    """A distinct value and its number of rows, as one request has counted them."""

    value: Any
    rows: int
    rest: str | None
    """If the value has too many rows for one request: the cursor at which the count continues."""


class Search(NamedTuple):
    """A request for one page of search results.

    The client sends the fields as the keyword arguments of the operation `__concoordfind__`.
    """

    index_name: str
    """Empty in a search of a class, whose only attribute is the name of the object."""
    values: tuple[Any, ...] = ()
    """The values for the first attributes of the index. A list among them stands for `any_of`."""
    start: Any = None
    stop: Any = None
    reverse: bool = False
    limit: int | None = None
    after: str | None = None
    call: str | None = None
    counts: bool = False
    """Whether to return only the number of matching rows, instead of the rows."""
    has_texts: bool = False
    """Whether the values and bounds are strings from a URL or a command line.

    If so, the worker converts them to the types of the stored keys, and reads `args` as JSON.
    """
    is_plain: bool = False
    """Whether the worker converts the results to plain JSON data, as the gateway needs them."""
    where: tuple[tuple[str, tuple[Any, ...]], ...] = ()
    """The conditions of `where=`: for each, the name of another index and the values to match."""
    prefix: str | None = None
    offset: int = 0
    args: Sequence[Any] = ()
    is_distinct: bool = False
    """Whether to return distinct values instead of rows, as `Session.distinct` does.

    The values belong to the first attribute of the index for which `values` has no value.
    """
    with_counts: bool = False
    """Whether each distinct value comes with its number of rows: the option `counts` of `distinct`.

    Each result is then a `ValueCount`. With `counts` in place of `is_distinct`, the request asks
    for the rest of a count: the rows after the cursor that have the same value as the cursor.
    """
    fields: Sequence[str] | Literal[True] | None = None
    is_restricted: bool = False
    """Whether the paths of `fields` may pass only through values that can be sent.

    The server sets this if the client's token may not see the whole state of the objects.
    """
    hides_defaults: bool = False
    """The server sets this if the client's token may see stored values, but none of the class."""

    @classmethod
    def of(
        cls,
        function: str,
        index: Index | str | type,
        values: tuple[object, ...],
        options: Mapping[str, Any],
    ) -> Search:
        """Create a search from the arguments of `find`, `count` or `distinct`, and check them.

        `function` is one of these three names.
        """
        # A method may run such a search for each row of a page. It would pass all checks below.
        if not options and type(index) is Index and index.name and are_single(values):
            is_count, is_distinct = function == "count", function == "distinct"
            return cls(index.name, values, counts=is_count, is_distinct=is_distinct)
        for option in options:
            if option not in _OPTIONS[function]:
                raise TypeError(f"{function}() got an unexpected keyword argument {option!r}")
        expected = "a class, an index, or a name such as 'shop.User.by_email'"
        check_type("index", index, Index | str | type, expected)
        given = dict(options)
        given["where"] = tuple(_condition(index, it) for it in options.get("where") or ())
        given["with_counts"] = options.get("counts", False)
        given["counts"] = function == "count"
        given["is_distinct"] = function == "distinct"
        if options.get("fields") is False:
            del given["fields"]
        name = _index_name(index)
        search = cls(name, _with_lists(index, values), **given)
        search.check()
        return search

    def arguments(self) -> dict[str, Any]:
        """Return the keyword arguments to send: the fields that differ from their defaults."""
        fields = self._asdict()
        for name, default in self._field_defaults.items():
            if type(fields[name]) is type(default) and fields[name] == default:
                del fields[name]
        return fields

    def check(self) -> None:
        """Raise an error if an argument is invalid for any index, such as a negative offset."""
        check_type("reverse", self.reverse, bool, "a bool")
        check_type("after", self.after, str | None, "the cursor of a row")
        check_type("call", self.call, str | None, "the name of a read-only method")
        check_type("prefix", self.prefix, str | None, "a str")
        check_type("args", self.args, tuple | list, "a tuple, such as (viewer,)")
        check_limit(self.limit)
        if not isinstance(self.offset, int) or self.offset < 0:
            raise ValueError(f"offset must be a whole number from 0 on, not {self.offset!r:.80}")
        if self.offset > OFFSET_MAX:
            raise TooLargeError(f"offset may be at most {OFFSET_MAX:,}: continue with after=")
        if len(self.after or "") > _CURSOR_CHARS_MAX:
            raise ValueError(f"{self.after!r:.80} is no cursor of this search")
        if self.args and self.call is None:
            raise TypeError("args needs call=, the method that gets them")
        if len(self.where) > CONDITIONS_MAX:
            raise TooLargeError(f"where may have at most {CONDITIONS_MAX} conditions")
        _check_combinations(self)
        check_type("counts", self.with_counts, bool, "a bool")
        if self.fields is not None and self.fields is not True:
            _check_paths(self.fields)
        if not self.index_name and rules.current.has_field_searches:
            _check_search_of_class(self)

    def rows(self, page: Iterable[Iterable[Any]]) -> Iterator[Any]:
        """Convert the tuples of a page to instances of `Row` or `FieldsRow`."""
        # This takes half the time of `Row._make`.
        create = functools.partial(tuple.__new__, Row if self.fields is None else FieldsRow)
        return map(create, page)


def are_single(values: Iterable[object]) -> bool:
    """Return whether the values of a search include neither `None` nor an `any_of`."""
    for it in values:  # noqa: SIM110 - a generator takes twice as long
        if it is None or type(it) is list or type(it) is AnyOf:
            return False
    return True


def _index_name(index: Index | str | type) -> str:
    if isinstance(index, type):
        return ""
    return index.rpartition(".")[2] if isinstance(index, str) else index.name


def _check_combinations(search: Search) -> None:
    own = _combinations(search.values)
    of_conditions = [_combinations(values) for _, values in search.where]
    if max([own, *of_conditions]) > ranges_max():
        raise TooLargeError(
            f"any_of may have at most {ranges_max():,} values, or their combinations"
        )
    if sum(of_conditions) > RANGES_MAX:
        raise TooLargeError(
            f"the conditions of where may have at most {RANGES_MAX:,} values in all"
        )


def ranges_max() -> int:
    """Return how many combinations of the values in `any_of` the cluster version allows."""
    return RANGES_MAX if rules.current.has_field_searches else RANGES_MAX_IN_VERSION_4


def _combinations(values: tuple[Any, ...]) -> int:
    lists = [it for it in values[:_VALUES_MAX] if type(it) is list]
    number = math.prod(len(it) or 1 for it in lists)
    if number <= RANGES_MAX_IN_VERSION_4 or not rules.current.has_field_searches:
        return number
    return math.prod(len(distinct_values(it)) or 1 for it in lists)


def distinct_values(values: Iterable[object]) -> list[object]:
    """Return the values of an `any_of`, without those that are the same key as an earlier one.

    Stop at the first value beyond `RANGES_MAX`, since a search refuses such a list anyway.
    """
    by_key: dict[bytes, object] = {}
    for value in values:
        by_key.setdefault(index_key((value,)), value)
        if len(by_key) > RANGES_MAX:
            break
    return list(by_key.values())


def _check_paths(fields: Sequence[str]) -> None:
    check_type("fields", fields, list | tuple, "True, or a list such as ['customer', 'data.cents']")
    if len(fields) > FIELDS_MAX:
        raise TooLargeError(f"fields may have at most {FIELDS_MAX} paths: use fields=True")
    for text in fields:
        if not Path(text).is_public:
            raise ValueError(f"the path {text!r:.200} is private: let a read-only method return it")


def _check_search_of_class(search: Search) -> None:
    if search.is_distinct or search.with_counts:
        raise TypeError("distinct needs an index, such as Order.by_customer, and not a class")
    if search.where:
        raise TypeError("where needs a search in an index: search the index of one condition")
    has_bound = any(it is not None for it in (search.start, search.stop, search.prefix))
    if len(search.values) + has_bound > 1:
        raise TypeError(
            "the only key of a class is the name: give one name, any_of, or start, stop and prefix"
        )
    check_type("start", search.start, str | None, "a str, since names sort as texts")
    check_type("stop", search.stop, str | None, "a str, since names sort as texts")


def _condition(searched: Index | str | type, given: Any) -> tuple[str, tuple[Any, ...]]:
    if not isinstance(given, tuple | list) or not given[1:]:
        raise TypeError("where takes a list of conditions, such as [(Article.by_tag, 'tea')]")
    index, *values = given
    check_type("the first part of a condition", index, Index | str, AN_INDEX)
    if isinstance(index, str):
        return index.rpartition(".")[2], _with_lists(index, values)
    if isinstance(searched, Index) and not issubclass(searched.owner, index.owner):
        raise TypeError(f"where needs an index of {searched.owner.__name__}, not {index}")
    return index.name, _with_lists(index, values)


def _with_lists(index: Index | str | type, values: Sequence[object]) -> tuple[Any, ...]:
    for value in (it for it in values if type(it) is list):
        try:
            sort_key(value)
        except TypeError as error:
            advice = ": for any of its items, use any_of" if rules.current.has_list_searches else ""
            raise TypeError(f"{error}{advice}") from None
    converted = tuple(it.values if type(it) is AnyOf else it for it in values)
    if isinstance(index, Index):
        check_none(index, converted)
    return converted


def check_none(index: Index, values: tuple[Any, ...]) -> None:
    """Raise `TypeError` if a search asks for `None`, but the index omits objects with `None`."""
    omitting = (it for at, it in enumerate(values) if not keeps_none_at(index, at))
    items = (item for it in omitting for item in (it if type(it) is list else (it,)))
    if any(it is None for it in items):
        advice = ": give it keep_none=True" if rules.current.has_list_searches else ""
        raise TypeError(f"an index leaves out the objects with None, so it can't find them{advice}")


def only_name(index: Index, rows: list[Row]) -> str | None:
    """Return the name of the only object in the rows, or `None` if there are no rows.

    `one` reads up to two rows. If it has found a second one, this raises `LookupError`.
    """
    if len(rows) > 1:
        raise LookupError(f"several objects have these values in {index}: use find")
    return rows[0].name if rows else None


def check_limit(limit: object) -> None:
    """Raise `ValueError` unless `limit` is `None` or a non-negative int."""
    if limit is not None and (not isinstance(limit, int) or limit < 0):
        message = f"limit must be None or a whole number from 0 on, not {limit!r:.80}"
        raise ValueError(message)


keep_old_name(__name__)
