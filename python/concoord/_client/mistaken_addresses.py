"""Explains a place that `concoord.open` reads as addresses, but that is probably a folder."""

from __future__ import annotations

import os
import sys

from concoord._base.place import folder_advice, is_bare_name, is_relative_path
from concoord._concoord import has_address
from concoord.exception import BootstrapError

_DATABASE_SUFFIXES = (".db", ".sqlite", ".sqlite3")
_LOOK_UP_SECONDS = 5


def check_addresses(place: str, *, has_classes: bool) -> None:
    """Raise `BootstrapError` for a URL, a path, or the name of a database that is no host.

    Only print a notice for any other unknown name. A host often gets its name later than its
    clients start, as under Docker Compose.
    """
    addresses = place.partition("?")[0].strip()
    if addresses == ":memory:":
        raise BootstrapError(
            "ConCoord keeps its objects in a folder: write './data'. For objects that need not "
            "last, open a temporary folder, or use concoord.testing.LocalObjects in a test"
        )
    if "://" in addresses:
        raise BootstrapError(
            f"{addresses!r} is a URL: write addresses as 'host1:14000,host2:14000'"
        )
    if is_relative_path(addresses) or (addresses and os.path.isdir(addresses)):  # noqa: PTH112 - never raises
        raise BootstrapError(f"{addresses!r} looks like a folder: {folder_advice(addresses)}")
    if not is_bare_name(place.strip()):
        return
    is_like_file = addresses.lower().endswith(_DATABASE_SUFFIXES)
    is_like_folder = has_classes and "." not in addresses
    if not (is_like_file or is_like_folder) or has_address(place, _LOOK_UP_SECONDS):
        return
    unknown = f"no host is named {addresses!r}"
    if is_like_file:
        raise BootstrapError(f"{unknown}. For a folder, {folder_advice(addresses)}")
    sys.stderr.write(
        f"concoord: {unknown}, so calls will wait for such a host. For a folder, "
        f"{folder_advice(addresses)}\n"
    )
