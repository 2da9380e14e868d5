"""The proxies of the built-in and ready-made objects, as in `from concoord.proxy import Lock`.

Each class also has a module, as in `concoord.proxy.lock.Lock`.
"""

from typing import Any

from concoord._base.ready_made import READY_MADE
from concoord._client.builtin_objects import proxy_class
from concoord._client.class_modules import ready_made_proxy


def __getattr__(name: str) -> Any:
    """Create a class at its first use."""
    if name in READY_MADE:
        return ready_made_proxy(__name__, name)
    globals()[name] = cls = proxy_class(name)
    return cls
