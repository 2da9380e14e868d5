"""Limits BLAS and OpenMP to one thread.

BLAS multiplies matrices for numpy and scipy, and OpenMP runs the loops of scikit-learn. Both round
differently with different numbers of threads, and by default they start one thread per processor.
So replicas on different hosts could get different results.

An environment variable would not work here. A library reads it only when it is loaded, and the
worker does not know the cluster version yet at that time. So the worker calls the function that
sets the number of threads, in each such library that an extension module has loaded.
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
    """A kind of library, with the names of its functions that set and get the threads."""

    setter: str
    getter: str
    variables: tuple[str, ...]
    """The environment variables for the number of threads. If one is set, the worker obeys it."""


class Library(NamedTuple):
    """A loaded library that the worker has limited to one thread."""

    set_threads: Any
    threads_before: int


BLAS_KINDS = [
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

OPENMP = Kind("omp_set_num_threads", "omp_get_max_threads", ("OMP_NUM_THREADS",))

_limited: dict[int | None, Library] = {}
"""The libraries that are limited to one thread, keyed by the address of `set_threads`."""


def follow_rules() -> None:
    """Limit loaded libraries to one thread, if the cluster version asks for that.

    The other libraries get their earlier numbers of threads back.
    """
    for library in _limited.values():
        library.set_threads(library.threads_before)
    _limited.clear()
    for module in list(sys.modules.values()):
        limit_for(module)
    if rules.current.limits_openmp:
        # scikit-learn asks joblib for the number of cores. Without this variable, joblib would try
        # to run `lscpu`, which a method may not do, and would then print a warning.
        os.environ.setdefault("LOKY_MAX_CPU_COUNT", "1")


def limit_for(module: Any) -> None:
    """Limit the libraries that a module is linked with to one thread.

    This does nothing unless the cluster version asks for that limit.
    """
    if not rules.current.limits_blas or not _is_extension_of_a_package(module):
        return
    try:
        import ctypes

        # Looking up a symbol in this handle also searches the libraries that the module links to.
        handle = ctypes.CDLL(module.__spec__.origin, os.RTLD_NOLOAD)
    except (ImportError, OSError):
        return
    for kind in [*BLAS_KINDS, OPENMP] if rules.current.limits_openmp else BLAS_KINDS:
        is_chosen = any(map(os.environ.get, kind.variables))
        if is_chosen or not hasattr(handle, kind.setter) or not hasattr(handle, kind.getter):
            continue
        set_threads = getattr(handle, kind.setter)
        address = ctypes.cast(set_threads, ctypes.c_void_p).value
        _limited.setdefault(address, Library(set_threads, getattr(handle, kind.getter)()))
        set_threads(1)


def _is_extension_of_a_package(module: Any) -> bool:
    # Examine only plain modules. Reading an attribute of a lazy module would load it.
    spec = vars(module).get("__spec__") if type(module) is ModuleType else None
    if spec is None or not isinstance(spec.loader, ExtensionFileLoader):
        return False
    return is_compared(spec.name, module)
