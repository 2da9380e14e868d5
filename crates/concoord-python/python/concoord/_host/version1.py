"""The keys of objects in protocol version 1.

There, each worker has an object of its first class from the start, and leaves the name of that
class out of its key. If it is the default class, all its objects have such keys. If not, no call
can reach that one object. A worker converts the keys when it first sees version 2.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from concoord._host.waits import Key

FIRST: Key = ("", "")
"""The key of that object. A state has the keys of version 1 if it has this one."""


def converted(key: Key, default_class: str | None) -> Key | None:
    """Return the key in version 2, or `None` to drop the object. The default class is hosted."""
    class_name, name = key
    if class_name:
        return key
    return None if default_class is None else (default_class, name)
