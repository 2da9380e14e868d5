"""`concoord.Index` and `concoord.each`, with which a hosted class declares its indexes."""

from __future__ import annotations

import copy
from typing import TYPE_CHECKING, Generic, Literal, NamedTuple, TypeVar, cast

from concoord._base.argument_types import check_type
from concoord._base.old_names import keep_old_name

if TYPE_CHECKING:
    from collections.abc import Mapping

T = TypeVar("T")

AN_INDEX = "an index, such as Order.by_customer"
AN_INDEX_OR_CLASS = f"{AN_INDEX}, or a class"


class Each(NamedTuple):
    """The result of `each`: an attribute with a collection, whose items are indexed one by one."""

    attribute: str


def each(attribute: str, /) -> Each:
    """Index an object once for each distinct item in one of its lists, tuples or sets.

    >>> @concoord.atomic
    ... class Article:
    ...     by_tag = concoord.Index(concoord.each("tags"))
    ...
    ...     def __init__(self, tags):
    ...         self.tags = tags
    >>> db = LocalObjects(Article)
    >>> _ = db.get(Article, "brewing", tags=["tea", "water"])
    >>> [row.name for row in db.find(Article.by_tag, "tea")]
    ['brewing']

    Args:
        attribute: The name of the attribute. Its collection may have up to 1,000 items. An object
            with an empty collection has no entry.

    Returns:
        A value to pass to `Index` in place of the name of an attribute.
    """
    check_type("the attribute of each", attribute, str, "its name, as a str")
    return Each(attribute)


class Index:
    """Lets searches find the objects of a class by the values of their attributes.

    >>> @concoord.atomic
    ... class User:
    ...     by_email = concoord.Index("email", unique=True)
    ...
    ...     def __init__(self, email):
    ...         self.email = email
    >>> db = LocalObjects(User)
    >>> _ = db.get(User, "ada", email="ada@example.com")
    >>> concoord.object_name(db.one(User.by_email, "ada@example.com"))
    'ada'

    Declare an index in the body of a class, and search it with `Session.find` or `Session.one`. The
    values of the indexed attributes are the key of an object. An attribute that is not set counts
    as `None`. ConCoord updates the index when the outermost method of the object ends, and undoes a
    call that leaves an invalid key. So in a class with an index, each write costs as much as an
    atomic method. A subclass has its own copy of the index, and each copy finds only the objects of
    its own class.

    A key may take 1 KiB, and consists of these kinds of values: numbers except NaN, `str`, `bytes`,
    members of enums, `date`, `datetime`, `time`, `timedelta`, `UUID`, and tuples of these. Values
    sort as in Python, and members of a plain enum sort by name. A value whose kind differs from the
    kinds of all stored keys raises `TypeError`, even in a search. An example is a time without a
    zone among times with a zone. If keys of several kinds are stored nevertheless, they sort in the
    order of the list above, and times without a zone come before times with a zone.

    A `datetime` with a zone counts as its moment in UTC. If the zone gets new rules for daylight
    saving time, a stored key stays the same moment, so a search for its local time misses the key
    until the object is written again. If the local time is what matters, index a `datetime` without
    a zone, and the name of the zone.
    """

    def __init__(
        self,
        attribute: str | Each,
        /,
        *further: str | Each,
        unique: bool = False,
        keep_none: bool | None = None,
        references: type | str | None = None,
        on_remove: Literal["refuse", "cascade"] = "refuse",
    ) -> None:
        """Declare an index over one or several stored attributes.

        Args:
            attribute: The name of the first attribute. A dotted name, such as `"data.created"`,
                leads to a nested attribute or to a dict key. One attribute of an index may be a
                `concoord.each`.
            *further: The names of further attributes. They sort the objects that have equal first
                attributes.
            unique: Whether each key may belong to only one object. A call that would give the key
                to a second object is undone, and raises `DuplicateError`.
            keep_none: Whether to index an object that has `None` in one of the attributes. By
                default, only `None` in the first attribute leaves the object out, and a key with
                `None` is never a duplicate. With `True`, `None` is a value like any other. With
                `False`, `None` in any attribute leaves the object out.
            references: A class, or its name, which makes the index a foreign key. The first
                attribute must then be `None` or the name of an object of that class, the parent. A
                call that names a missing parent is undone, and raises `BrokenReferenceError`. With
                `concoord.each`, every item names a parent.
            on_remove: What happens when you remove a parent that has children. `"refuse"` refuses
                the removal, and `"cascade"` removes the children, too. A cascade begins after the
                call that removes the parent. It removes up to 250 descendants immediately, and the
                rest in the background. Until it has ended, the name of the parent can't be used for
                a new object. A child's hook `__concoord_removing__` runs when the parent is already
                gone, and can't prevent the removal.

        Raises:
            ValueError: A name is invalid, two attributes use `each`, or `"cascade"` lacks
                `references`.
        """
        given = attribute, *further
        self.attributes = tuple(it.attribute if isinstance(it, Each) else it for it in given)
        positions = [at for at, it in enumerate(given) if isinstance(it, Each)]
        if len(positions) > 1:
            raise ValueError("an index may have only one attribute with each")
        self.each_position = next(iter(positions), None)
        check_type("unique", unique, bool, "a bool")
        check_type("keep_none", keep_none, bool | None, "a bool")
        check_type("references", references, type | str | None, "a hosted class, or its name")
        if on_remove not in ("refuse", "cascade"):
            raise ValueError(f"on_remove must be 'refuse' or 'cascade', not {on_remove!r:.80}")
        if on_remove == "cascade" and references is None:
            raise ValueError("on_remove needs references=, the class of the parents")
        for name in self.attributes:
            check_type("each attribute of an Index", name, str, "its name, as a str")
            if not all(map(str.isidentifier, name.split("."))):
                message = f"{name!r} is no name of an attribute, such as 'email' or 'data.status'"
                raise ValueError(message)
        self.unique = unique
        self.keep_none = keep_none
        self.references = references
        self.on_remove = on_remove
        self.owner: type = object
        self.name = ""

    def __set_name__(self, owner: type, name: str) -> None:
        """Remember the class that declares this index, and the name of the index there."""
        self.owner, self.name = owner, name

    def __get__(self, instance: object, owner: type[T]) -> IndexOf[T]:
        """Return the index, bound to the class through which it was accessed.

        A subclass gets a copy of an inherited index, so that a search finds the subclass's objects.
        """
        if owner is self.owner:
            return cast("IndexOf[T]", self)
        inherited = copy.copy(self)
        inherited.owner = owner
        return cast("IndexOf[T]", inherited)

    def __repr__(self) -> str:
        """Return the names of the class and the index, as in `Order.by_customer`."""
        return f"{self.owner.__name__}.{self.name}"


if TYPE_CHECKING:

    class IndexOf(Index, Generic[T]):
        """Tells type checkers the class of the objects in an index."""

        owner: type[T]


def keeps_none_at(index: Index, position: int) -> bool:
    """Return whether an index has the objects whose attribute at `position` is `None`."""
    return position > 0 if index.keep_none is None else index.keep_none


def indexes_of(cls: type) -> dict[str, Index]:
    """Return the indexes that a class declares or inherits, keyed by name."""
    members = {name: it for base in reversed(cls.__mro__) for name, it in vars(base).items()}
    return {name: it.__get__(None, cls) for name, it in members.items() if type(it) is Index}


def parent_class(classes: Mapping[str, type], index: Index) -> str:
    """Return the name of the hosted class that an index references, or raise `LookupError`."""
    wanted = index.references
    found = [name for name, cls in classes.items() if wanted in (cls, name, cls.__name__)]
    if len(found) > 1:
        found = [it for it in found if classes[it].__module__ == index.owner.__module__] or found
    if len(found) == 1:
        return found[0]
    shown = getattr(wanted, "__name__", wanted)
    reason = f"is one of {', '.join(found)}: name it in full" if found else "is not hosted"
    raise LookupError(f"the index {index} references {shown}, which {reason}")


keep_old_name(__name__)
