"""Refuses a key or a searched value of another kind than the stored keys, as 42 among texts."""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._base import rules
from concoord._values import caller_warnings
from concoord._values.sort_kinds import Kind

if TYPE_CHECKING:
    from concoord._concoord import Clash

_NAMES = {
    Kind.NUMBER: "a number",
    Kind.TEXT: "a str",
    Kind.BYTES: "bytes",
    Kind.MEMBER: "a member of an enum",
    Kind.DATE: "a date",
    Kind.NAIVE_DATETIME: "a datetime without a time zone",
    Kind.AWARE_DATETIME: "a datetime with a time zone",
    Kind.NAIVE_TIME: "a time without a time zone",
    Kind.AWARE_TIME: "a time with a time zone",
    Kind.DURATION: "a timedelta",
    Kind.UUID: "a UUID",
    Kind.TUPLE: "a tuple",
}


def report(subject: str, clash: Clash) -> None:
    """Raise `TypeError` for a key of another kind than the stored keys. `subject` has the key."""
    text = (
        f"{subject} has {_NAMES[Kind(clash['kind'])]} where stored keys have "
        f"{_NAMES[Kind(clash['stored_kind'])]}. These are never equal, and sort apart: convert it"
    )
    if rules.current.refuses_mixed_keys:
        raise TypeError(text)
    caller_warnings.add(text)
