"""Finds the proxy of a ready-made class in its module, such as `concoord.proxy.jobs`."""

import importlib
from typing import Any


def ready_made_proxy(package: str, name: str) -> Any:
    """Import one of `READY_MADE` from its module in `concoord.proxy` or `concoord.aio`."""
    return getattr(importlib.import_module(f"{package}.{name.lower()}"), name)
