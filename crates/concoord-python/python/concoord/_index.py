"""The declaration of an index, and what a search in it takes and returns."""

from __future__ import annotations

import copy
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar, cast

from concoord._argument_types import check_type

T = TypeVar("T")

AN_INDEX = "an index, such as Order.by_customer"

PAGE_ROWS_MAX = 1000
COUNTED_MAX = 100_000
"""One request returns or counts at most so many objects."""


class Index:
    """Finds the objects of a hosted class by the values of their attributes.

    >>> class Order:
    ...     by_number = concoord.Index("number", unique=True)
    ...     by_customer = concoord.Index("customer", "data.created")

    An object with `None` in one of the attributes is left out. A call that would give a second
    object the key of a unique index is undone, and raises `DuplicateError`.
    """

    def __init__(self, attribute: str, /, *further: str, unique: bool = False) -> None:
        """Take the names of stored attributes. Dots lead to nested ones, and to keys of dicts."""
        self.attributes, self.unique = (attribute, *further), unique
        check_type("unique", unique, bool, "a bool")
        for each in self.attributes:
            check_type("each attribute of an Index", each, str, "its name, as a str")
            if not all(map(str.isidentifier, each.split("."))):
                message = f"{each!r} is no name of an attribute, such as 'email' or 'data.status'"
                raise ValueError(message)
        self.owner: type = object
        self.name = ""

    def __set_name__(self, owner: type, name: str) -> None:
        """Note where it is declared."""
        self.owner, self.name = owner, name

    def __get__(self, instance: object, owner: type[T]) -> IndexOf[T]:
        """Return the index of that class. A subclass has objects of its own."""
        if owner is self.owner:
            return cast("IndexOf[T]", self)
        inherited = copy.copy(self)
        inherited.owner = owner
        return cast("IndexOf[T]", inherited)

    def __repr__(self) -> str:
        """Return the class and the name."""
        return f"{self.owner.__name__}.{self.name}"


if TYPE_CHECKING:

    class IndexOf(Index, Generic[T]):
        """Tells type checkers the class of the objects in an index."""

        owner: type[T]


class Row(NamedTuple):
    """An object that a search has found."""

    name: str
    key: tuple[Any, ...]
    """Its value for each attribute of the index."""
    result: Any
    """What the method of `call=` has returned."""
    cursor: str
    """With `after=cursor`, the same search continues after this row."""


class Search(NamedTuple):
    """A request for one page. Its fields are the keyword arguments of the operation."""

    index_name: str
    values: tuple[Any, ...] = ()
    start: Any = None
    stop: Any = None
    reverse: bool = False
    limit: int | None = None
    after: str | None = None
    call: str | None = None
    counts: bool = False
    """Whether the page is only the number of its rows."""
    has_texts: bool = False
    """Whether the values and bounds are texts that a person has typed."""
    is_plain: bool = False
    """Whether the results become plain JSON."""

    def check(self) -> None:
        """Raise an error for an argument that no index would take."""
        check_type("reverse", self.reverse, bool, "a bool")
        check_type("after", self.after, str | None, "the cursor of a row")
        check_type("call", self.call, str | None, "the name of a read-only method")
        check_limit(self.limit)
        if any(it is None for it in self.values):
            raise TypeError("an index leaves out the objects with None, so it can't find them")


def only_name(index: Index, rows: list[Row]) -> str | None:
    """Return the name of the object that `one` has found, given the first two rows."""
    if len(rows) > 1:
        raise LookupError(f"several objects have these values in {index}: use find")
    return rows[0].name if rows else None


def check_limit(limit: object) -> None:
    """Raise an error unless this is `None` or a count."""
    if limit is not None and (not isinstance(limit, int) or limit < 0):
        message = f"limit must be None or a whole number from 0 on, not {limit!r:.80}"
        raise ValueError(message)


def indexes_of(cls: type) -> dict[str, Index]:
    """Return the indexes of a class by their names."""
    members = {name: it for base in reversed(cls.__mro__) for name, it in vars(base).items()}
    return {name: it.__get__(None, cls) for name, it in members.items() if type(it) is Index}


# Objects may store rows.
Row.__module__ = "concoord"
