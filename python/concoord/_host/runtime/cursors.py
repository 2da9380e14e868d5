"""Writes and reads the cursors of searches.

A cursor is a sort key with a checksum, in Base64. The checksum detects a truncated cursor, a cursor
of another index, and an object name that was passed by mistake.
"""

from __future__ import annotations

import base64
import binascii
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

_URL_SAFE = bytes.maketrans(b"+/", b"-_")


def cursor_at(index_name: str, key: bytes | None) -> str | None:
    """Return the cursor of one sort key, or `None` for `None`."""
    return None if key is None else cursors_at(index_name, [key])[0]


def cursors_at(index_name: str, keys: Iterable[bytes]) -> list[str]:
    """Return the cursor of each sort key in an index."""
    of_index = binascii.crc_hqx(index_name.encode(), 1)
    checked = [it + binascii.crc_hqx(it, of_index).to_bytes(2, "big") for it in keys]
    return [binascii.b2a_base64(it).translate(_URL_SAFE, b"=\n").decode() for it in checked]


def key_in(index_name: str, cursor: str, prefixes: tuple[bytes, ...] = (b"",)) -> bytes:
    """Return the sort key of a cursor. Raise `ValueError` unless it has one of the prefixes."""
    try:
        key = base64.urlsafe_b64decode(cursor + "==")[:-2]
    except ValueError:
        key = b""
    if cursor_at(index_name, key) != cursor or not key.startswith(prefixes):
        raise ValueError(f"{cursor!r:.80} is no cursor of this search")
    return key
