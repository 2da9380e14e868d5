"""The proxies of the built-in objects, as in `concoord.proxy.Lock`.

Each class also has a module, as in `concoord.proxy.lock.Lock`.
"""

from typing import Any

from concoord._client.builtin_objects import proxy_class


def __getattr__(name: str) -> Any:
    """Create a class at its first use."""
    globals()[name] = cls = proxy_class(name)
    return cls
