"""The built-in objects as local classes, as in `concoord.object.Lock`.

Each class also has a module, as in `concoord.object.lock.Lock`. Some modules contain examples in
Python, such as `concoord.object.bank.Bank`.
"""

from typing import Any

from concoord._base import rules as _rules
from concoord._base.ready_made import READY_MADE


def __getattr__(name: str) -> Any:
    """Create a class at its first use."""
    if name.startswith("_"):
        # `from concoord.object import _timetable` asks for this attribute before it imports.
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if name in READY_MADE and _rules.current.explains_missing_names:
        message = f"{name} is not built in: import it from {__name__}.{name.lower()}"
        raise AttributeError(message)
    # It loads the whole client, which a worker with ready-made classes does not need.
    from concoord._client.builtin_objects import local_class

    globals()[name] = cls = local_class(name)
    return cls
