"""Tells the attributes that a read may change from the state of an instance."""

from __future__ import annotations

import types


def is_named_as_cache(name: str) -> bool:
    """Return whether this is a private name such as `_cache` or `_Account__cached_total`."""
    own_name = name.rstrip("_").rpartition("__")[2].lower()
    is_cache = own_name.endswith("cache") or "_cached" in f"_{own_name}"
    return name.startswith("_") and is_cache


def is_computed(cls: type, name: str) -> bool:
    """Return whether a descriptor such as `cached_property` may add this name when it is read."""
    member = getattr(cls, name, None)
    return hasattr(member, "__get__") and type(member) is not types.MemberDescriptorType
