"""Keeps the fields of a pydantic model that the receiver's class lacks, and sends them on.

They are in the model's `__dict__`, under a private name. Pydantic copies and pickles such an entry
with the model, but does not dump or compare it.

A worker refuses such an argument instead, since its method would neither check nor use the field.
But it drops a field that the sender has only passed on, since neither of their classes has it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NoReturn

from concoord._values.adapter import BUILT, PASSED_ON

if TYPE_CHECKING:
    from collections.abc import Container

    from concoord._values.adapter import Attributes, Parts, Values

KEY = "_concoord_unknown_fields"

_EMPTY: tuple[object, ...] = None, False, 0, 0.0, "", b"", [], (), {}, set(), frozenset()


def keep(model: Any, fields: Values, private: Values, unset: list[str]) -> None:
    """Store unknown fields and private attributes. `unset` is the `BUILT` that has arrived."""
    vars(model)[KEY] = fields, private, unset


def added_to(parts: Parts, model: Any) -> Parts:
    """Return the parts of a model with what `keep` has stored."""
    fields, private, unset = vars(model)[KEY]
    known = dict(parts.compared)
    unknown = [(name, it) for name, it in fields.items() if name not in known]
    others = dict(parts.others)
    # The names keep their order, since `compare_and_set` of a built-in object compares this list.
    names = {*others.pop(BUILT), *(name for name, _ in unknown if name in unset)}
    built = [it for it in dict.fromkeys([*unset, *known]) if it in names]
    passed_on = [*dict(unknown), *(name for name in private if name not in others)]
    further: Attributes = [(PASSED_ON, passed_on), *{**private, **others}.items(), (BUILT, built)]
    return parts._replace(compared=parts.compared + unknown, others=further)


def refuse_data(cls: type, values: Values, unset: Container[str]) -> None:
    """Raise `TypeError` unless each of these unknown fields is empty, and was never set."""
    for name, value in values.items():
        if name not in unset or not any(type(value) is type(it) and value == it for it in _EMPTY):
            refuse(cls, name)


def refuse(cls: type, name: str) -> NoReturn:
    """Raise the error for an argument with a field that its class lacks."""
    raise TypeError(
        f"the class {cls.__qualname__} of the replica lacks the field {name!r:.200}, whose value "
        "would be lost: upgrade the class in the cluster first, or send a value without that field"
    )
