"""Constants that a worker sends in place of the called object, or of a callable attribute."""

from __future__ import annotations

from typing import Any, ClassVar


class Mark:
    """One of the three constants below. A proxy replaces it by itself, or by a function.

    This is no enum, because a client of an earlier release would take a member for a real result.
    """

    __slots__ = ("name",)

    ITSELF: ClassVar[Mark]
    """The result is the called object itself."""
    METHOD: ClassVar[Mark]
    """The attribute is an ordinary method, which the client's version of the class lacks."""
    CALLABLE: ClassVar[Mark]
    """The attribute is any other callable. A callable view is sent as `(CALLABLE, items)`."""

    def __init__(self, name: str) -> None:
        """Create a constant."""
        self.name = name

    def __reduce__(self) -> tuple[Any, ...]:
        """Make pickle load the very same constant, since marks are compared with `is`."""
        return getattr, (Mark, self.name)

    def __repr__(self) -> str:
        """Describe the mark. A program sees this text if its kind of proxy replaces no marks."""
        return "<the object itself>" if self is Mark.ITSELF else "<a method of the object>"


Mark.ITSELF = Mark("ITSELF")
Mark.METHOD = Mark("METHOD")
Mark.CALLABLE = Mark("CALLABLE")
