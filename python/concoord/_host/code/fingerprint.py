"""The fingerprint of the code that hosted classes import. It must match on all replicas.

- Local files are compared by content: `rules.py` with a digest. So are zipped modules, C extensions
  and modules that exist only as bytecode.
- Installed packages are compared by version: `requests 2.31.0`. Files of an editable install are
  local files.
- Python is compared by its minor version, which stands for the standard library.

ConCoord itself is not compared: replicas negotiate their protocol version. Modules that were loaded
before the import (by a debugger or a `.pth` file, for example) are compared only if the modules of
the classes refer to them. Files are identified by module name, so the folders may differ.
"""

from __future__ import annotations

import functools
import hashlib
import os
import sys
import sysconfig
from pathlib import Path
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any

from concoord._concoord import FINGERPRINT_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable, Iterator

PYC_HEADER_BYTES = 16
"""Length of the header of bytecode, which contains the modification time of the source."""

OTHERS = "other files and packages"

# The folder of `os`, since Python may be in a zip file. `get_path` imports a module, so a finder
# must not be the first to call it.
_STANDARD_FOLDERS = {os.path.dirname(os.__file__), sysconfig.get_path("platstdlib")}  # noqa: PTH120


def imported_since(before: Container[str]) -> dict[str, ModuleType]:
    """Return the modules that an import loaded, or that the loaded modules refer to.

    Modules of the standard library and of ConCoord are excluded.
    """
    found = {name: module for name, module in sys.modules.items() if name not in before}
    return _reachable(
        {name: it for name, it in found.items() if is_compared(name, it)}, is_compared
    )


def with_own_imports(modules: Iterable[ModuleType]) -> Iterable[ModuleType]:
    """Return these modules, and all modules that they refer to and that a cluster would store."""
    packages = Packages()

    def is_own(name: str, module: ModuleType) -> bool:
        return is_compared(name, module) and packages.owner(module.__file__ or "") is None

    return _reachable({it.__name__: it for it in modules}, functools.cache(is_own)).values()


class KnownModules:
    """Estimates which modules a worker for these hosted modules would have imported.

    A worker decodes only the classes of imported modules. All installed packages count as imported,
    because only a new process could tell which of them really are.
    """

    def __init__(self, hosted: Iterable[ModuleType]) -> None:
        """Find the modules that they refer to."""
        own = list(with_own_imports(hosted))
        self._known = {it.__name__: True for it in own}
        self._known |= {name: True for it in own for name in references(it)}
        self._packages = Packages()

    def __contains__(self, name: object) -> bool:
        """Return whether a worker would probably have imported the module with this name."""
        name = str(name)
        if name not in self._known:
            module = sys.modules.get(name)
            if module is None:
                # This may be the name under which a worker imports the running program.
                return "__main__" in self._known
            is_own = is_compared(name, module) and not self._packages.owner(module.__file__ or "")
            self._known[name] = not is_own
        return self._known[name]


def _reachable(
    found: dict[str, ModuleType], is_wanted: Callable[[str, ModuleType], bool]
) -> dict[str, ModuleType]:
    queue = list(found.values())
    while queue:
        for name in references(queue.pop()):
            module = sys.modules.get(name)
            if name not in found and module is not None and is_wanted(name, module):
                found[name] = module
                queue.append(module)
    return found


def references(module: ModuleType) -> Iterator[str]:
    """Yield the names of modules that `module` refers to, as after `from x import name`."""
    for value in list(vars(module).values()):
        # Not `isinstance`, which might run code of a lazy proxy object.
        if issubclass(type(value), ModuleType):
            yield str(value.__name__)
        elif issubclass(type(value), (type, FunctionType)):
            yield str(value.__module__)


def fingerprint(modules: dict[str, ModuleType], sources: dict[str, bytes]) -> dict[str, str]:
    """Return each file with its digest, and each package with its version."""
    packages = Packages()
    parts = {"Python": f"{sys.version_info.major}.{sys.version_info.minor}"}
    for name, module in modules.items():
        file = module.__spec__.origin if module.__spec__ else None
        assert file is not None  # noqa: S101 - checked by `is_compared`
        if getattr(module.__loader__, "path", None) in sources:
            continue
        package = packages.owner(file)
        if package is not None:
            parts[package[0]] = package[1]
        else:
            parts[_relative(name, module, file)] = _digest(_contents(module, file))
    parts.update((file, _digest(text)) for file, text in sources.items())
    return _bounded(parts)


def is_compared(name: str, module: Any) -> bool:
    """Return whether a module has a file, and belongs neither to Python nor to ConCoord."""
    if name in {"__main__", "__mp_main__"} or name.partition(".")[0] == "concoord":
        return False
    spec = getattr(module, "__spec__", None)
    # Namespace packages have no file, and neither do modules that a program creates.
    if spec is None or not spec.has_location or not spec.origin:
        return False
    return not is_standard(spec.origin)


def is_standard(file: str) -> bool:
    """Return whether a file belongs to the standard library."""
    for folder in _STANDARD_FOLDERS:
        prefix = os.path.join(folder, "")  # noqa: PTH118
        if file.startswith(prefix):
            return not file[len(prefix) :].startswith(("site-packages", "dist-packages"))
    return False


class Packages:
    """Installed packages, found by the list of files that an installer writes (`RECORD`)."""

    def __init__(self) -> None:
        """Start with an empty cache of `RECORD` files."""
        self._records: dict[str, dict[Path, str]] = {}

    def owner(self, file: str) -> tuple[str, str] | None:
        """Return the name and the version of the package that installed a file."""
        for folder in sys.path:
            prefix = os.path.join(folder, "")  # noqa: PTH118
            if folder and file.startswith(prefix):
                line = f"\n{file[len(prefix) :]},"
                for package, record in self._records_in(folder).items():
                    if line in record:
                        return name_and_version(package)
        return None

    def _records_in(self, folder: str) -> dict[Path, str]:
        # Not with `importlib.metadata`, whose import takes as long as the start of the worker.
        if folder not in self._records:
            records = Path(folder).glob("*.dist-info/RECORD")
            self._records[folder] = {
                record.parent: "\n" + record.read_text(errors="replace") for record in records
            }
        return self._records[folder]


def name_and_version(information: Path) -> tuple[str, str]:
    """Return the package that a `.dist-info` folder describes."""
    name, _, version = information.stem.rpartition("-")
    # Installers write the same name in different ways.
    return name.lower().replace("-", "_").replace(".", "_"), version


def _relative(name: str, module: ModuleType, file: str) -> str:
    """Return the path of a module's file as it is imported: `shop/rules.py`."""
    package = "/__init__" if hasattr(module, "__path__") else ""
    return name.replace(".", "/") + package + Path(file).suffix


def _contents(module: ModuleType, file: str) -> bytes:
    loader = module.__spec__.loader if module.__spec__ else None
    read = getattr(loader, "get_data", None)
    data: bytes = Path(file).read_bytes() if read is None else read(file)
    return data[PYC_HEADER_BYTES:] if file.endswith(".pyc") else data


def _digest(data: bytes) -> str:
    """Return a digest that is short enough to compare by eye.

    It detects differences between honest replicas, and is too short to resist forgery.
    """
    return "sha256 " + hashlib.sha256(data).hexdigest()[:16]


def _bounded(parts: dict[str, str]) -> dict[str, str]:
    """Combine the files and packages beyond the size limit into one entry."""
    bounded, size, rest = {}, len(OTHERS) + 64, []
    for name, version in sorted(parts.items()):
        size += len(name.encode()) + len(version.encode())
        if size <= FINGERPRINT_BYTES_MAX:
            bounded[name] = version
        else:
            rest.append((name, version))
    if rest:
        bounded[OTHERS] = _digest(repr(rest).encode())
    return bounded
