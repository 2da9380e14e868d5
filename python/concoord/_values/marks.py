"""Results that stand for something which stays in the worker."""

from __future__ import annotations

from typing import Any, ClassVar


class Mark:
    """One of three constants. An enum would reach older clients as an ordinary value."""

    __slots__ = ("name",)

    ITSELF: ClassVar[Mark]
    """The object whose method was called."""
    METHOD: ClassVar[Mark]
    """The attribute is an ordinary method, which the class of the client lacks."""
    CALLABLE: ClassVar[Mark]
    """The attribute is any other callable. For a view, a tuple has this mark and the items."""

    def __init__(self, name: str) -> None:
        """Create a constant."""
        self.name = name

    def __reduce__(self) -> tuple[Any, ...]:
        """Keep the identity in a copy."""
        return getattr, (Mark, self.name)

    def __repr__(self) -> str:
        """Return a text for the proxies that don't replace a mark."""
        return "<the object itself>" if self is Mark.ITSELF else "<a method of the object>"


Mark.ITSELF = Mark("ITSELF")
Mark.METHOD = Mark("METHOD")
Mark.CALLABLE = Mark("CALLABLE")
