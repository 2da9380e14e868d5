"""Stand-ins for objects whose class this program lacks.

A method may return instances of dataclasses, named tuples and enums. A program that has imported
the class gets an instance of it. Any other program gets a `Record` or a `Row` with the same
attributes. If it sends the stand-in to a program that has the class, that program gets an instance
of the class.

`Unreadable` stands in for a value that Python can't create at all.
"""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules as _rules

if TYPE_CHECKING:
    from typing import Self

__all__ = ["Record", "Row", "Unreadable"]

DATACLASS, NAMED_TUPLE, ENUM, VALUE_ENUM = range(4)
"""The kinds of classes, in the order of `InstanceKind` in the Rust core.

Members of a `VALUE_ENUM` equal their values, as members of an `IntEnum` do.
"""


class Origin(NamedTuple):
    """The original class of a stand-in."""

    kind: int
    hashable: bool
    ordered: bool
    module: str
    name: str


class Record:
    """A stand-in for an instance of a dataclass or a member of an enum.

    >>> import dataclasses
    >>> @dataclasses.dataclass
    ... class Seat:
    ...     row: int
    >>> data = concoord.encode(Seat(row=7))
    >>> del Seat  # as in a program that lacks the class
    >>> seat = concoord.decode(data)
    >>> type(seat), seat.row
    (<class 'concoord.standin.Record'>, 7)

    A member of an enum has the attributes `name` and `value`.
    """

    __slots__ = ("__concoord_names__", "__concoord_origin__", "__dict__")

    def __init__(self, origin: Origin, fields: dict[str, Any], others: dict[str, Any]) -> None:
        """Store the original class, the attributes that are compared, and the other attributes."""
        self.__concoord_origin__ = origin
        self.__concoord_names__ = tuple(fields)
        vars(self).update(others)
        vars(self).update(fields)

    @property
    def __concoord_class__(self) -> str:
        """The name of the original class, as in `"booking.Seat"`."""
        return f"{self.__concoord_origin__.module}.{self.__concoord_origin__.name}"

    if not TYPE_CHECKING:  # a checker would accept any attribute

        def __getattr__(self, name: str) -> Any:
            """Raise an error that names the original class."""
            raise _no_attribute(self, name)

    def __eq__(self, other: object) -> bool:
        """Compare the fields with another stand-in for the same class."""
        if isinstance(other, Record) and other.__concoord_class__ == self.__concoord_class__:
            return _fields_of(self) == _fields_of(other)
        if self.__concoord_origin__.kind == VALUE_ENUM:
            return bool(vars(self)["value"] == other)
        return NotImplemented

    def __hash__(self) -> int:
        """Hash the fields. Raise `TypeError` if the original class is not hashable."""
        origin = self.__concoord_origin__
        if not origin.hashable:
            message = f"unhashable type: {origin.name!r}"
            raise TypeError(message)
        if origin.kind == VALUE_ENUM:
            return hash(vars(self)["value"])
        return hash(
            (self.__concoord_class__, *(vars(self).get(name) for name in self.__concoord_names__))
        )

    def __repr__(self) -> str:
        """Return the same text as the original class would."""
        name, fields = self.__concoord_origin__.name, _fields_of(self)
        if self.__concoord_origin__.kind in {ENUM, VALUE_ENUM}:
            return f"<{name}.{fields.get('name')}: {fields.get('value')!r}>"
        return f"{name}({', '.join(f'{field}={value!r}' for field, value in fields.items())})"

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the stand-in with the name of the original class."""
        fields = _fields_of(self)
        others = {name: value for name, value in vars(self).items() if name not in fields}
        return Record, (self.__concoord_origin__, fields, others)


def _fields_of(record: Record) -> dict[str, Any]:
    # A function, since an attribute of the record may have any name.
    names = record.__concoord_names__
    return {name: value for name, value in vars(record).items() if name in names}


class Row(tuple[Any, ...]):
    """A stand-in for a named tuple.

    >>> from typing import NamedTuple
    >>> class Point(NamedTuple):
    ...     x: int
    ...     y: int
    >>> data = concoord.encode(Point(x=3, y=4))
    >>> del Point  # as in a program that lacks the class
    >>> point = concoord.decode(data)
    >>> type(point), point.x, point[1]
    (<class 'concoord.standin.Row'>, 3, 4)
    """

    __concoord_origin__: Origin
    _fields: tuple[str, ...]

    def __new__(cls, origin: Origin, fields: dict[str, Any]) -> Self:
        """Store the original class, and the values by name."""
        row = super().__new__(cls, fields.values())
        row.__concoord_origin__, row._fields = origin, tuple(fields)
        return row

    @property
    def __concoord_class__(self) -> str:
        """The name of the original class, as in `"booking.Point"`."""
        return f"{self.__concoord_origin__.module}.{self.__concoord_origin__.name}"

    def _asdict(self) -> dict[str, Any]:
        """Return the values by name, as a named tuple does."""
        return dict(zip(self._fields, self, strict=True))

    def __getattr__(self, name: str) -> Any:
        """Return a value by its name."""
        if name in vars(self).get("_fields", ()):
            return self[self._fields.index(name)]
        raise _no_attribute(self, name)

    def __repr__(self) -> str:
        """Return the same text as the original class would."""
        fields = ", ".join(f"{name}={value!r}" for name, value in self._asdict().items())
        return f"{self.__concoord_origin__.name}({fields})"

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the stand-in with the name of the original class."""
        return Row, (self.__concoord_origin__, self._asdict())


def _no_attribute(stand_in: Record | Row, name: str) -> AttributeError:
    message = f"{type(stand_in).__name__!r} object has no attribute {name!r}"
    # Python asks for special names before the origin is set. Release 2.0 has the short text.
    if not name.startswith("__") and _rules.current.explains_missing_names:
        fields = stand_in._fields if isinstance(stand_in, Row) else stand_in.__concoord_names__
        message += (
            f": it stands in for {stand_in.__concoord_class__}, because this program has not "
            f"imported that class, or the class no longer fits the fields ({', '.join(fields)})"
        )
    return AttributeError(message)


@dataclasses.dataclass(frozen=True)
class Unreadable:
    """A stand-in for a value that Python refuses, such as the 32nd of a month or a set of lists.

    >>> from concoord.proxy import Map
    >>> from concoord.standin import Unreadable
    >>> deadlines = db.get(Map, "deadlines")
    >>> date_in_cbor = bytes.fromhex("d903ec6a") + b"2027-01-32"
    >>> deadlines.put("tax", Unreadable("date", "", date_in_cbor))  # as another client might
    >>> deadlines.get("tax")
    Unreadable(kind='date', reason='...')

    A client in another language may have stored it. As an argument, the stand-in is that value
    again, so `map.remove(key)` works with it.
    """

    kind: str
    """The name of the type, such as `"date"`."""
    reason: str = dataclasses.field(compare=False)
    """The exception that Python has raised, as text."""
    encoded: bytes = dataclasses.field(repr=False)
    """The value as CBOR."""
