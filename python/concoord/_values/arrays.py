"""Takes numpy's numbers and arrays of numbers apart for sending, and builds them again.

This module never imports numpy: a program that has such a value has imported numpy already.
"""

from __future__ import annotations

import math
import sys
from typing import Any

ITEM_BYTES = {
    "bool": 1, "int8": 1, "int16": 2, "int32": 4, "int64": 8, "uint8": 1, "uint16": 2, "uint32": 4,
    "uint64": 8, "float16": 2, "float32": 4, "float64": 8, "complex64": 8, "complex128": 16,
}  # fmt: skip
"""The size of an item, for each dtype that can be sent. Their format is the same on all hosts."""

DIMENSIONS_MAX = 32

EMPTY_SHAPE_MAX = 1 << 20
"""For an array with a length of 0: the limit for the product of its other lengths.

An array of the shape `(10**12, 0)` has no data, but a loop over its rows would run for hours.
"""

_NUMBERS = {"b": bool, "i": int, "u": int, "f": float, "c": complex}


def is_array(value: Any) -> bool:
    """Return whether a value is an array that can be sent."""
    is_exact = type(value) is getattr(sys.modules.get("numpy"), "ndarray", None)
    return is_exact and value.dtype.name in ITEM_BYTES


def is_number(value: Any) -> bool:
    """Return whether a value is a number of numpy that can be sent."""
    is_scalar = issubclass(type(value), getattr(sys.modules.get("numpy"), "generic", ()))
    return is_scalar and type(value) is value.dtype.type and value.dtype.name in ITEM_BYTES


def is_integer(value: Any) -> bool:
    """Return whether a value is a signed or unsigned integer of numpy."""
    return is_number(value) and value.dtype.kind in "iu"


def is_real(value: Any) -> bool:
    """Return whether a value is a bool, an integer or a float of numpy, and so has an order."""
    return is_number(value) and value.dtype.kind in "biuf"


def array_fields(array: Any) -> dict[str, Any]:
    """Return the fields that are sent for an array. `data` is row-major and little-endian."""
    check_shape(list(array.shape))
    data = array.astype(array.dtype.newbyteorder("<"), copy=False).tobytes()
    return {"dtype": array.dtype.name, "shape": list(array.shape), "data": data}


def check_shape(shape: Any) -> None:
    """Raise `ValueError` unless an array with these lengths may be sent."""
    if type(shape) is not list or len(shape) > DIMENSIONS_MAX:
        raise ValueError(f"the shape of an array is a list of at most {DIMENSIONS_MAX} lengths")
    if not all(type(it) is int and 0 <= it <= sys.maxsize for it in shape):
        raise ValueError("the lengths of an array are whole numbers from 0 on")
    if 0 in shape and math.prod(filter(None, shape)) > EMPTY_SHAPE_MAX:
        raise ValueError(f"an empty array may have at most {EMPTY_SHAPE_MAX} rows and columns")


def build_array(numpy: Any, dtype: Any, shape: Any, data: Any) -> Any:
    """Create an array from its received fields. Raise `ValueError` if they are invalid."""
    check_shape(shape)
    if type(data) is not bytes or len(data) != math.prod(shape) * _item_bytes(dtype):
        raise ValueError("the data of an array does not fit its shape")
    return numpy.frombuffer(data, numpy.dtype(dtype).newbyteorder("<")).astype(dtype).reshape(shape)


def build_number(numpy: Any, name: Any, value: Any) -> Any:
    """Create a number of the dtype `name`. If `numpy` is `None`, return Python's own number."""
    _item_bytes(name)
    if type(value) is not _NUMBERS[name[0]]:
        raise ValueError(f"a {type(value).__name__} is no {name}")
    if numpy is None:
        return value
    if type(value) is int and not numpy.iinfo(name).min <= value <= numpy.iinfo(name).max:
        raise ValueError(f"the number is too large for {name}")
    with numpy.errstate(over="ignore"):
        return numpy.dtype(name).type(value)


def _item_bytes(dtype: Any) -> int:
    if type(dtype) is not str or dtype not in ITEM_BYTES:
        raise ValueError(f"{dtype!r:.40} is no type of numbers")
    return ITEM_BYTES[dtype]
