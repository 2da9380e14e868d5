"""Warns if a method changes the copy of an instance that pickles itself, such as a `DataFrame`.

Its attributes may be caches, or hidden in an extension type. But its pickle has its state, so that
is compared at the end of the call. No client can get such an instance.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable


class Hooks(NamedTuple):
    """What only a process that runs methods has."""

    is_in_method: Callable[[], bool]
    digest: Callable[[object], bytes | None]


hooks: Hooks | None = None


class _Copy:
    """The opaque instances of one copy. They have one digest, since they may share large parts."""

    def __init__(self, instances: list[object], digest: Callable[[object], bytes | None]) -> None:
        self.instances = instances
        self._digest = digest
        self.accepted = self._digest(instances)
        self._sent_ids: set[int] = set()

    def note_sent(self, instance: object) -> None:
        """Accept the changes so far once all instances have gone somewhere."""
        self._sent_ids.add(id(instance))
        if len(self._sent_ids) == len(self.instances):
            self._sent_ids.clear()
            self.accepted = self._digest(self.instances)

    def is_changed(self) -> bool:
        return self._digest(self.instances) != self.accepted


_by_instance_id: dict[int, _Copy] = {}


def watch(instances: list[object]) -> None:
    """Note the state that the opaque instances of one copy have now."""
    if instances and hooks is not None and hooks.is_in_method():
        _by_instance_id.update(dict.fromkeys(map(id, instances), _Copy(instances, hooks.digest)))


def is_watching() -> bool:
    """Return whether any instance is watched."""
    return bool(_by_instance_id)


def note_sent(instance: object) -> None:
    """Note that the changes of an instance so far go somewhere."""
    if watched := _by_instance_id.get(id(instance)):
        watched.note_sent(instance)


def take_changed_classes() -> list[str]:
    """Return the names of the classes in the copies that the call has changed, and forget all."""
    copies = dict.fromkeys(_by_instance_id.values())
    _by_instance_id.clear()
    return sorted(
        {type(it).__name__ for each in copies if each.is_changed() for it in each.instances}
    )


def begin_call() -> None:
    """Stop watching the copies of earlier calls."""
    _by_instance_id.clear()
