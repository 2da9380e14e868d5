"""The classes whose `__dict__` must not be read by code that only inspects a value."""

import functools
import io

LAZY_DICTS = (BaseException, functools.partial, io.BytesIO, io.StringIO)
"""Python creates the `__dict__` of such an instance at its first read, which changes the pickle."""
