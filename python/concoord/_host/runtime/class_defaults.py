"""Finds the *defaults* of a class: the values in its body that an instance may override."""

from __future__ import annotations

import functools

from concoord._base.facets import Kind, kind_of
from concoord._base.index import Index
from concoord._host.runtime.determinism import Apart
from concoord._values.adapter import annotations_of


@functools.lru_cache(maxsize=1024)
def names_of(cls: type) -> tuple[str, ...]:
    """Return the names of the defaults. A `ClassVar` or a name in capitals is no default."""
    if not cls.__dictoffset__:
        return ()
    bases = cls.__mro__[::-1]
    # Evaluating annotations may run user code, and replicas fill this cache during different calls.
    with Apart():
        annotations = [annotations_of(base, at_any_version=True) for base in bases]
    of_class = {name for each in annotations for name, it in each.items() if "ClassVar" in str(it)}
    members = {name: it for base in bases for name, it in vars(base).items() if type(name) is str}
    return tuple(
        name
        for name, member in members.items()
        if not (name.startswith("__") or name.isupper() or name in of_class)
        and type(member) is not Index
        and kind_of(cls, name) is Kind.CONSTANT
    )
