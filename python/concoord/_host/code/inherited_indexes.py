"""Refuses new code in which one hosted class inherits a unique index from another one.

Each class has its own entries, so an object of the subclass could take the key of an object of the
base class. A base class that is not hosted has no objects, and only shares the declaration.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._base.index import indexes_of
from concoord._host.code.load import LoadError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from concoord._host.code.installed import Installed


def check(
    classes: Mapping[str, type], sources: Mapping[str, bytes], installed: Installed | None
) -> None:
    """Raise `LoadError` for such a subclass, unless it is `installed` with the same `sources`."""
    names = {cls: name for name, cls in classes.items()}
    for name, cls in classes.items():
        for base in filter(names.__contains__, cls.__mro__[1:]):
            if installed and _is_unchanged(cls, [name, names[base]], sources, installed):
                continue
            for index in indexes_of(base).values():
                if index.unique and _declaring(cls, index.name) is _declaring(base, index.name):
                    own, other = cls.__name__, base.__name__
                    raise LoadError(
                        f"{own} inherits the unique index {index}, but each class has its own "
                        f"keys, so an object of {own} could get the same "
                        f"{', '.join(index.attributes)} as an object of {other}. Use only the "
                        f"class {other}, with an attribute that tells the two kinds apart. If the "
                        f"keys need to be unique only within each class, declare {index.name} "
                        f"again in the body of {own}"
                    )


def _declaring(cls: type, name: str) -> type:
    return next(base for base in cls.__mro__ if name in vars(base))


def _is_unchanged(
    cls: type, names: list[str], sources: Mapping[str, bytes], installed: Installed
) -> bool:
    """Return whether the named classes are installed, with the present files of `cls`."""
    stems = [base.__module__.replace(".", "/") for base in cls.__mro__]
    files = [stem + end for stem in stems for end in (".py", "/__init__.py")]
    has_same_files = all(installed.sources.get(it) == sources.get(it) for it in files)
    return has_same_files and all(map(installed.name_before, names))
