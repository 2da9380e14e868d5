"""The classes whose `__dict__` a read must leave alone."""

import functools
import io

LAZY_DICTS = (BaseException, functools.partial, io.BytesIO, io.StringIO)
"""Their instances get a `__dict__` when it is first read, and that changes their pickle."""
