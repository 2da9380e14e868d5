"""The record that `concoord.caller` returns."""

from __future__ import annotations

import dataclasses


@dataclasses.dataclass(frozen=True)
class Caller:
    """The client whose call is running, as `concoord.caller` returns it.

    >>> @concoord.atomic
    ... class Page:
    ...     def edit(self):
    ...         self.editor = concoord.caller()
    >>> db = LocalObjects(Page)
    >>> db.caller = concoord.Caller(name="web")
    >>> db.get(Page, "home").edit()
    >>> db.get(Page, "home").editor.name
    'web'

    Objects may store and return a `Caller`. The replicas check `name` and `session`. The client
    itself reports `host` and `program`, so base no right on these two attributes.
    """

    name: str = ""
    """The name in the client's token. It is empty for an operator, who has the cluster key."""
    host: str = ""
    """The name of the client's host."""
    program: str = ""
    """The name of the client's program."""
    session: int = 1
    """The client's session, as `call_when_lost` takes it."""


# Stored objects and results name the class, so it must not depend on this file.
Caller.__module__ = "concoord"
