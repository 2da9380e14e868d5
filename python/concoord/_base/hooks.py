"""The functions that a lower layer calls, but a higher layer implements.

No layer imports a higher one. Yet `Session.jobs`, for example, returns a class of the layer of
jobs. So the client calls `hooks.proxy_class`. `concoord._wiring` sets all these names while the
package is imported.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractContextManager

proxy_class: Callable[[str], Any]
"""Returns the proxy class of a built-in or ready-made class, such as `"Lock"` or `"Jobs"`."""

asyncio_proxy_class: Callable[[str], Any]
"""Returns the same proxy class for asyncio."""

load_own_class: Callable[[str, str], None]
"""Makes sure that a class of ConCoord itself is loaded. It takes the module and the name."""

load_names_for_methods: Callable[[], None]
"""Loads the public names that hosted methods use."""

unguarded: Callable[[], AbstractContextManager[None]]
"""Returns a block in which a worker allows I/O, also while a method runs."""

apart: Callable[[], AbstractContextManager[None]]
"""Returns a block in which a worker hides the time and the random numbers of the running method."""
