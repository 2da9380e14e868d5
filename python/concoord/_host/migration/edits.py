"""Compares the old and the new version of a hosted class, and updates objects accordingly.

Objects run the numbered migrations that they have not run yet, and get the attributes that the new
constructor sets to a constant. Two rules then refuse an object that still needs a migration:

- If the class loses one attribute and gains another, no object may have only the lost one. An
  attribute is *lost* if new objects no longer start with it, or if no method sets it any more.
  It is *gained* in the opposite cases.
- If an attribute starts with another type of container, no object may keep a container that is not
  of that type.
"""

from __future__ import annotations

import functools
import inspect
from types import MemberDescriptorType
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._base.numbered_migrations import migrations_of
from concoord._host.code.absent_classes import absence_error
from concoord._host.code.index_keys import assigned_in
from concoord._host.migration.checks import (
    MIGRATE,
    MigrationError,
    assigned_by_class,
    hook_of,
    migrating,
)
from concoord._host.migration.constants import CONTAINERS, Constant, constants_of
from concoord._host.migration.containers import Container, assigned_at_creation, containers_of
from concoord._host.migration.rollback import Direction
from concoord._host.runtime.sorted_dict import SortedDict
from concoord._values.kinds import fields_of

if TYPE_CHECKING:
    from collections.abc import Set as AbstractSet

    from concoord._host.code.classes import HostedClass

SHOWN_CHARS_MAX = 40


class Earlier(NamedTuple):
    """A description of the class before the upgrade, which the old worker sends to the new one."""

    numbers: set[int]
    attributes: set[str]
    """The attributes that the constructor of the class may set."""
    all_attributes: set[str]
    """The attributes that any method of the class may set, except its migrations."""
    hook: str | None
    defaulted: AbstractSet[str] = frozenset()
    """The attributes that a method may set, and that start with a value of the class."""
    containers: dict[str, str] | None = None
    """The names of the types in `containers_of`. The outlines of release 2.4 lack them."""

    @classmethod
    def of(cls, hosted: HostedClass) -> Earlier:
        """Describe a hosted class of this worker."""
        changed = _assigned_anywhere(hosted.cls) | _assigned_anywhere(hosted.cls, is_augmented=True)
        return cls(
            numbers=set(hosted.migrations),
            attributes=assigned_by_class(hosted.cls),
            all_attributes=_assigned_anywhere(hosted.cls),
            hook=hook_of(hosted.cls),
            defaulted={it for it in changed if _has_default(hosted.cls, it)},
            containers={name: it.__name__ for name, it in containers_of(hosted.cls).items()},
        )


class Edit:
    """The difference between a class before the upgrade and the class that this worker has."""

    def __init__(
        self,
        earlier: Earlier,
        hosted: HostedClass,
        direction: Direction,
        *,
        is_edited: bool = True,
        is_restoring: bool = False,
    ) -> None:
        """Compare the two classes. A rollback runs no migration, and adds no attribute.

        `is_edited` is false if the stored code is converted to another Python or other packages.
        `is_restoring` is true if a cluster gets objects of a backup, and keeps its code.
        """
        if hosted.absent:
            raise MigrationError(str(absence_error(hosted.name)))
        self._earlier = earlier
        self._hosted = hosted
        self._direction = direction
        self._subject = "the backup's objects" if is_restoring else "existing objects"
        is_forward = direction.runs_migrations
        self._migrations = hosted.migrations if is_forward else {}
        self._new_numbers = sorted(self._migrations.keys() - earlier.numbers)
        self._has_lost_last = is_forward and hosted.last_migration < max(earlier.numbers, default=0)
        self._added: dict[str, Constant] = {
            name: constant
            for name, constant in (constants_of(hosted.cls) if is_forward else {}).items()
            if name not in earlier.attributes and not _has_default(hosted.cls, name)
        }
        self._lost = earlier.all_attributes - _assigned_anywhere(hosted.cls)
        self._gained = set(self._added)
        self._retyped: dict[str, Container] = {}
        # Only a user who has edited the class can follow the advice of a refusal.
        is_installation = is_edited and is_forward and direction is not Direction.RENEWAL
        if is_installation and rules.current.compares_constructors:
            self._compare_constructors()
        if is_restoring or (is_installation and rules.current.compares_constructors):
            self._compare_containers()

    def _compare_constructors(self) -> None:
        cls = self._hosted.cls
        old = self._earlier
        new = Earlier.of(self._hosted)
        self._lost |= _removed(old, new) - {name for name, _ in assigned_at_creation(cls)}
        self._lost -= new.defaulted
        # `by_name.py` checks the declared fields, and a property stores nothing under its own name.
        gained = _removed(new, old).difference(fields_of(cls) or ())
        self._gained |= {it for it in gained if not _is_property(cls, it)}

    def _compare_containers(self) -> None:
        old = self._earlier
        if old.containers is not None:
            self._retyped = {
                name: container
                for name, container in containers_of(self._hosted.cls).items()
                if (name in old.all_attributes or name in old.containers)
                and old.containers.get(name) != container.__name__
            }

    @property
    def irreversible(self) -> str | None:
        """In a rollback: the name of a migration that can't be undone, or `None`.

        If the code that is being rolled back has such a migration, the rollback needs `--force`.
        """
        if self._direction is not Direction.ROLLBACK:
            return None
        if self._earlier.hook:
            return self._earlier.hook
        later = [it for it in self._earlier.numbers if it > self._hosted.last_migration]
        return f"the migration {min(later)}" if later else None

    def reasons(self) -> list[str]:
        """Return the reasons why the objects must be migrated. The list is empty if none exist."""
        reasons = []
        if self.irreversible:
            reasons.append(f"it has {self.irreversible}")
        if self._direction.runs_migrations and (hook := hook_of(self._hosted.cls)):
            reasons.append(f"it has {hook}")
        reasons += (f"it has the new migration {it}" for it in self._new_numbers)
        if self._has_lost_last:
            reasons.append("it has lost its last migration")
        if self._added:
            listed = (f"{name} = {it.text:.{SHOWN_CHARS_MAX}}" for name, it in self._added.items())
            lack = "still lack after the migrations" if self._new_numbers else "lack"
            reasons.append(f"objects get the new attributes that they {lack} ({', '.join(listed)})")
        if self._lost and self._gained:
            reasons.append(f"it has lost the attribute {min(self._lost)}, and gained another")
        reasons += (f"{name} is now a {it.__name__}" for name, it in self._retyped.items())
        return reasons

    def check_numbers(self) -> None:
        """Raise `MigrationError` if new numbers would make objects skip or repeat a migration."""
        installed = max(self._earlier.numbers, default=0)
        if self._new_numbers and self._new_numbers[0] < installed:
            raise MigrationError(
                f"the migration {self._new_numbers[0]} of {self._hosted.name} is new, but its "
                f"objects have had migration {installed}: give it a higher number"
            )
        if self._has_lost_last:
            raise MigrationError(
                f"{self._hosted.name} has lost its migration {installed}, but new objects need the "
                "highest number: keep that method, if need be with an empty body"
            )

    def is_due(self, number: int) -> bool:
        """Return whether an object whose last migration was `number` needs a later migration."""
        return number < self.number_after(number)

    def number_after(self, number: int) -> int:
        """Return the last migration of an object after the upgrade, given its last one before."""
        return max(number, *self._migrations, 0)

    def run_migrations(self, instance: Any, name: str, number: int) -> None:
        """Run the migrations with a higher number than `number`, the object's last migration."""
        for each, method in self._migrations.items():
            if each > number:
                with migrating(instance, name):
                    method(instance)

    def add_attributes(self, instance: Any, name: str) -> None:
        """Give an object the attributes that the new constructor sets to a constant.

        Raise `MigrationError` instead if the object lacks a gained attribute, and has a lost one.
        With `--drop-values`, delete the lost attribute, unless a method still sets it.
        """
        missing = [it for it in self._added if not hasattr(instance, it)]
        others = self._gained.difference(self._added)
        lacked = missing or sorted(it for it in others if not _stores(instance, it))
        left = sorted(it for it in self._lost if _stores(instance, it))
        if lacked and self._direction is Direction.DROPPING_VALUES:
            still_used = _assigned_anywhere(self._hosted.cls)
            for each in set(left) - still_used:
                _delete(instance, each)
            left = [it for it in left if it in still_used]
        if lacked and left:
            raise MigrationError(
                f"{self._subject} of {type(instance).__name__} lack the attribute '{lacked[0]}', "
                f"and have '{left[0]}', which the class no longer sets in a new object. If that is "
                "its old name, move the value in a method with @concoord.migration. Otherwise "
                f"set '{lacked[0]}' there"
            )
        with migrating(instance, name):
            for each in missing:
                setattr(instance, each, self._added[each].create())

    def check_containers(self, instance: Any) -> None:
        """Raise `MigrationError` if an attribute whose container has changed has another one."""
        for name, container in self._retyped.items():
            value = getattr(instance, name) if _stores(instance, name) else None
            if not isinstance(value, CONTAINERS) or container.fits(value):
                continue
            if not self._direction.runs_migrations:
                advice = "a rollback runs no migration, so use a backup from before that change"
            elif isinstance(value, SortedDict):
                advice = "a migration can't read its items, so use another attribute for that"
            else:
                advice = "convert it in a method with @concoord.migration"
            raise MigrationError(
                f"{self._subject} of {type(instance).__name__} have a {type(value).__name__} in "
                f"the attribute '{name}', but new objects get a {container.__name__}: {advice}"
            )


def _removed(one: Earlier, other: Earlier) -> set[str]:
    """Return the attributes that a class loses if it changes from one version to the other."""
    initial = (one.attributes | one.defaulted) - (other.attributes | other.defaulted)
    return initial | (one.all_attributes - other.all_attributes)


def _stores(instance: Any, name: str) -> bool:
    """Return whether an object has its own value for an attribute, in its `__dict__` or a slot."""
    if name in getattr(instance, "__dict__", ()):
        return True
    is_slot = rules.current.compares_constructors and _is_slot(type(instance), name)
    return is_slot and hasattr(instance, name)


def _delete(instance: Any, name: str) -> None:
    if name in getattr(instance, "__dict__", ()):
        del vars(instance)[name]
    else:
        object.__delattr__(instance, name)


@functools.cache
def _assigned_anywhere(cls: type, *, is_augmented: bool = False) -> set[str]:
    """Return the attributes that any method of a class may set, except its migrations.

    Migrations don't count, because they still use the attribute names of older versions.
    """
    migrations = [getattr(cls, MIGRATE, None), *migrations_of(cls).values()]
    members = (it for base in cls.__mro__ for it in vars(base).values())
    methods = (it for it in members if all(it is not other for other in migrations))
    return {name for it in methods for name in assigned_in(it, is_augmented=is_augmented)}


def _has_default(cls: type, name: str) -> bool:
    return hasattr(cls, name) and not _is_slot(cls, name)


def _is_slot(cls: type, name: str) -> bool:
    return type(inspect.getattr_static(cls, name, None)) is MemberDescriptorType


def _is_property(cls: type, name: str) -> bool:
    member = inspect.getattr_static(cls, name, None)
    return inspect.isdatadescriptor(member) and not _is_slot(cls, name)
