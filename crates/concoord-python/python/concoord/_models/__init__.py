"""Pydantic models and attrs classes as values. They have the encoding of a dataclass.

These modules use either package only if the program has imported it.

What a receiver does depends on whether an instance has the uncompared attribute `BUILT`:

- With it, Python has built the instance, and the fields are the *output* of its validators. The
  receiver sets them as they are, since a validator may change its own output again. A worker also
  checks an argument, which `model_construct` or an assignment may have made invalid.
- Without it, the fields are *input*, as from HTTP or Rust. The receiver validates them in full.
"""

from __future__ import annotations

from typing import Any

Attributes = list[tuple[str, Any]]
Values = dict[str, Any]

BUILT = "__unset__"
"""Its value lists the fields that are not in `model_fields_set`."""
