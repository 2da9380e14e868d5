"""Resolves the `references=` of indexes, and checks that each cascading removal can complete."""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._base.index import parent_class
from concoord._host.code.index_keys import KeyReader, Reference
from concoord._host.code.load import LoadError

if TYPE_CHECKING:
    from collections.abc import Mapping


def resolve(classes: Mapping[str, type], readers: Mapping[str, list[KeyReader]]) -> None:
    """Find the parent class of each index with `references=`, and store it in the index's reader.

    Both mappings are keyed by the name of a hosted class. Raise `LoadError` if a parent class is
    not hosted, or if one index could refuse a removal that another index cascades to.
    """
    refusing: dict[str, KeyReader] = {}
    cascading: dict[str, KeyReader] = {}
    for name, of_class in readers.items():
        for reader in (it for it in of_class if it.index.references is not None):
            try:
                parent = parent_class(classes, reader.index)
            except LookupError as error:
                raise LoadError(str(error)) from None
            reader.reference = Reference(parent, cascades=reader.index.on_remove == "cascade")
            if reader.reference.cascades:
                cascading[name] = reader
            else:
                refusing[parent] = reader
    if name := min(cascading.keys() & refusing.keys(), default=""):
        raise LoadError(
            f"the index {cascading[name]} cascades, but {refusing[name]} could refuse to remove "
            "its objects: give both the same on_remove"
        )


def protect_parents(absent: list[KeyReader], readers: Mapping[str, list[KeyReader]]) -> None:
    """Let the indexes of absent classes refuse the removal of their parents.

    A cascade can't be refused halfway. So an index among `readers` that cascades to such a parent
    refuses, too, as long as the class is absent.
    """
    protected = []
    for reader in absent:
        if isinstance(parent := reader.index.references, str):
            reader.reference = Reference(parent, cascades=False)
            protected.append(parent)
    # The list grows during the loop.
    for name in protected:
        for reader in readers.get(name, ()):
            if reader.reference and reader.reference.cascades:
                reader.reference = reader.reference._replace(cascades=False)
                protected.append(reader.reference.parent_class)
