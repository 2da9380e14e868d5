"""Makes BLAS, which multiplies the matrices of numpy and scipy, compute in one thread.

The order of its additions depends on the number of its threads, and that on the processors of the
host. A library reads its variable only when it is loaded, and the cluster version is unknown then.
So the worker calls the functions of the libraries that extension modules have loaded.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import ExtensionFileLoader
from types import ModuleType
from typing import Any, NamedTuple

from concoord._base import rules
from concoord._host.code.fingerprint import is_compared


class Kind(NamedTuple):
    """An implementation of BLAS."""

    setter: str
    getter: str
    variables: tuple[str, ...]
    """With any of these, the operator has chosen a number."""


class Library(NamedTuple):
    """A loaded library that the worker has limited."""

    set_threads: Any
    threads_before: int


KINDS = [
    *(
        Kind(
            f"{prefix}openblas_set_num_threads{suffix}",
            f"{prefix}openblas_get_num_threads{suffix}",
            ("OPENBLAS_NUM_THREADS", "GOTO_NUM_THREADS", "OMP_NUM_THREADS"),
        )
        for prefix in ("", "scipy_")
        for suffix in ("", "64_", "_64")
    ),
    Kind("MKL_Set_Num_Threads", "MKL_Get_Max_Threads", ("MKL_NUM_THREADS", "OMP_NUM_THREADS")),
    Kind(
        "flexiblas_set_num_threads",
        "flexiblas_get_num_threads",
        ("FLEXIBLAS_NUM_THREADS", "OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS"),
    ),
]

_limited: dict[int | None, Library] = {}
"""By the addresses of their setters."""


def follow_rules() -> None:
    """Limit all loaded libraries, or give them their own numbers back."""
    if rules.current.limits_blas:
        for module in list(sys.modules.values()):
            limit_for(module)
        return
    for library in _limited.values():
        library.set_threads(library.threads_before)
    _limited.clear()


def limit_for(module: Any) -> None:
    """Limit the libraries that a module is linked with, if the rules say so."""
    if not rules.current.limits_blas or not _is_extension_of_a_package(module):
        return
    try:
        import ctypes

        # A look-up in this handle also searches the libraries that the module needs.
        handle = ctypes.CDLL(module.__spec__.origin, os.RTLD_NOLOAD)
    except (ImportError, OSError):
        return
    for kind in KINDS:
        is_chosen = any(map(os.environ.get, kind.variables))
        if is_chosen or not hasattr(handle, kind.setter) or not hasattr(handle, kind.getter):
            continue
        set_threads = getattr(handle, kind.setter)
        address = ctypes.cast(set_threads, ctypes.c_void_p).value
        _limited.setdefault(address, Library(set_threads, getattr(handle, kind.getter)()))
        set_threads(1)


def _is_extension_of_a_package(module: Any) -> bool:
    # A lazy module has another class, and would be loaded if it were asked.
    spec = vars(module).get("__spec__") if type(module) is ModuleType else None
    if spec is None or not isinstance(spec.loader, ExtensionFileLoader):
        return False
    return is_compared(spec.name, module)
