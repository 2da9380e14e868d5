"""Imports hosted classes from the source files in the replicated state.

A worker that starts from the files of its host *collects* the source files. It takes each `.py`
file that the import of a class can reach below the folder of that class, or below the current
folder. The standard library and installed packages are not collected. The collected files become
the cluster's code when a replica creates a cluster, and at `concoord upgrade`.

A worker that runs the cluster's code gets the files from its replica. It ignores the `.py` files
in these folders.
"""

from __future__ import annotations

import ast
import contextlib
import importlib.util
import itertools
import linecache
import os
import sys
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import CodeType
from typing import TYPE_CHECKING, Any

from concoord._concoord import SOURCE_BYTES_MAX
from concoord._host.code import ready_made_files
from concoord._host.code.fingerprint import Packages, is_standard
from concoord._host.code.load import LoadError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

INSTALL_FOLDERS = ("site-packages", "dist-packages")


class Importer:
    """A finder for `sys.meta_path` that imports modules from `sources`."""

    def __init__(
        self, classes: Iterable[str], sources: dict[str, bytes] | None, *, is_renewing: bool = False
    ) -> None:
        """Import from `sources`, keyed by relative path. With `None`, collect this host's files.

        With `is_renewing`, take the files of the ready-made classes from this host in any case.
        """
        self.sources = sources or {}
        self._is_collecting = sources is None
        self._is_renewing = is_renewing
        if is_renewing:
            self.sources |= ready_made_files.changed_in(self.sources)
        self._packages = Packages()
        self._fallback: dict[str, bytes] = {}
        self._borrowed: dict[str, dict[str, bytes]] = {}
        """The collected files that this host lacks, each with the stored files that had it."""
        self._roots = {Path.cwd()}
        for name in classes:
            spec = self._find_on_host(name.partition(".")[0], None)
            self._roots.update(_folders_of(spec))

    def find_spec(self, name: str, path: Sequence[str] | None, _: Any = None) -> ModuleSpec | None:
        """Find a module, as `importlib.abc.MetaPathFinder` does."""
        if name.startswith("concoord.object."):
            return self._find_ready_made(name, path)
        if name.partition(".")[0] == "concoord":
            return None
        on_host = self._find_on_host(name, path)
        replicated_file = self._replicated_file(on_host)
        if replicated_file and self._is_collecting:
            self._collect(*replicated_file)
        # A switch of branches may leave the folder of a package behind, with only `__pycache__`.
        if on_host is None or on_host.origin is None:
            self._borrow(name, self._fallback)
        for file in _files_of(name):
            if file in self.sources:
                return self._spec(name, file, on_host)
        # A folder without `__init__.py` is a namespace package.
        folder = name.replace(".", "/") + "/"
        if (on_host is None or replicated_file) and any(
            file.startswith(folder) for file in (*self.sources, *self._fallback)
        ):
            return ModuleSpec(name, None, is_package=True)
        if replicated_file:
            # Other hosts may lack this file, or have another version of it.
            message = f"No module named '{name}' in the cluster's code"
            raise ModuleNotFoundError(message, name=name)
        return on_host

    @contextlib.contextmanager
    def borrowing(self, module: str, stored: dict[str, bytes]) -> Iterator[None]:
        """If this host lacks a module, let a block import missing modules from `stored` files."""
        paths = (Path(folder, file) for folder in sys.path for file in _files_of(module))
        self._fallback = {} if any(map(os.path.isfile, paths)) else stored
        try:
            yield
        finally:
            self._fallback = {}

    def is_borrowed(self, module: str) -> bool:
        """Return whether a module was collected from stored files, since this host lacks it."""
        return any(file in self._borrowed for file in _files_of(module))

    def uninstall(self) -> None:
        """Stop finding modules, and forget the user's modules that were loaded from `sources`."""
        sys.meta_path.remove(self)
        for name, module in list(sys.modules.items()):
            is_stored = isinstance(getattr(module, "__loader__", None), _Loader)
            if is_stored and not name.startswith("concoord."):
                del sys.modules[name]

    def check_needed(self, class_name: str) -> None:
        """Refuse a needed class whose file later workers would look for among the sources."""
        package = self._find_on_host(class_name.partition(".")[0], None)
        for folder in set(_folders_of(package)) - self._roots:
            files = _files_of(class_name.rpartition(".")[0])
            if any(self._is_replicated(folder, file) for file in files):
                message = f"{class_name} is needed, and is in another folder: name it, too"
                raise LoadError(message)

    def finish(self) -> None:
        """Stop collecting. First add the files that methods import when they are called."""
        scanned: set[str] = set()
        while self._is_collecting and (files := self.sources.keys() - scanned):
            scanned |= files
            # The ready-made classes import only ConCoord and the standard library.
            for file in (it for it in files if not it.startswith(ready_made_files.FOLDER)):
                for name in _imports(file, self.sources[file]):
                    self._collect_without_import(name)
                    for module in itertools.accumulate(name.split("."), "{}.{}".format):
                        self._borrow(module, self._borrowed.get(file, {}))
        self._is_collecting = False
        size = sum(len(file) + len(text) for file, text in self.sources.items())
        if size > SOURCE_BYTES_MAX:
            largest = max(self.sources, key=lambda file: len(self.sources[file]))
            message = (
                f"the class imports {size} bytes of source files, but the limit is "
                f"{SOURCE_BYTES_MAX}: install large modules, such as {largest}, as a package"
            )
            raise LoadError(message)

    def _find_ready_made(self, name: str, path: Sequence[str] | None) -> ModuleSpec | None:
        """Find the module of a class that comes with ConCoord, such as `Schedule`.

        The cluster stores it, too. Otherwise replicas of different releases might diverge.
        """
        on_host = self._find_on_host(name, path)
        _, file = _files_of(name)
        if (self._is_collecting or self._is_renewing) and on_host and on_host.origin:
            self.sources[file] = Path(on_host.origin).read_bytes()
        return self._spec(name, file, on_host) if file in self.sources else None

    def _find_on_host(self, name: str, path: Sequence[str] | None) -> ModuleSpec | None:
        finders = [it for it in sys.meta_path if it is not self and hasattr(it, "find_spec")]
        return next(filter(None, (finder.find_spec(name, path) for finder in finders)), None)

    def _replicated_file(self, spec: ModuleSpec | None) -> tuple[Path, str] | None:
        """Return the folder and the relative path of a module, if the cluster must store it."""
        if spec is None or spec.origin is None:
            return None
        for root in self._roots:
            for file in _files_of(spec.name):
                if str(root / file) == spec.origin and self._is_replicated(root, file):
                    return root, file
        return None

    def _is_replicated(self, root: Path, file: str) -> bool:
        path = root / file
        if root.name in INSTALL_FOLDERS or is_standard(str(path)) or not path.is_file():
            return False
        return self._packages.owner(str(path)) is None

    def _collect(self, root: Path, file: str) -> None:
        if file not in self.sources:
            self.sources[file] = (root / file).read_bytes()

    def _borrow(self, module: str, stored: dict[str, bytes]) -> None:
        files = _files_of(module)
        if any(file in self.sources for file in files):
            return
        for file in filter(stored.__contains__, files):
            self.sources[file] = stored[file]
            self._borrowed[file] = stored

    def _collect_without_import(self, name: str) -> None:
        top, *rest = name.split(".")
        spec = None if top == "concoord" else self._find_on_host(top, None)
        if replicated_file := self._replicated_file(spec):
            self._collect(*replicated_file)
        # Look only into folders that a finder has accepted: others may belong to another user.
        if spec is None or not spec.submodule_search_locations:
            return
        for root in self._roots.intersection(_folders_of(spec)):
            for end in range(1, len(rest) + 1):
                for file in _files_of(".".join([top, *rest[:end]])):
                    if self._is_replicated(root, file):
                        self._collect(root, file)

    def _spec(self, name: str, file: str, on_host: ModuleSpec | None) -> ModuleSpec:
        # `__file__` and `__path__` are those on this host, if there are any: data files and
        # extension modules are not replicated.
        origin = (on_host.origin if on_host else None) or file
        loader = _Loader(name, file, self.sources[file], origin)
        spec = ModuleSpec(name, loader, origin=origin)
        spec.has_location = True
        if file.endswith("/__init__.py"):
            folders = on_host.submodule_search_locations if on_host else None
            spec.submodule_search_locations = list(folders or ())
        return spec


class _Loader(SourceFileLoader):
    """Loads a module from its text. It does not use the `__pycache__` of a user's files."""

    def __init__(self, name: str, file: str, text: bytes, origin: str) -> None:
        super().__init__(name, file)
        self._text = text
        self._origin = origin

    def get_resource_reader(self, name: str | None = None) -> Any:
        # `importlib.resources` reads the files beside the module on this host.
        return SourceFileLoader(self.name, self._origin).get_resource_reader(name)

    def get_data(self, path: str) -> bytes:
        return self._text if path == self.path else super().get_data(path)

    def get_code(self, _: str) -> CodeType:
        # Tracebacks use this cache. Without a modification time, it never checks the disk.
        lines = [f"{line}\n" for line in importlib.util.decode_source(self._text).split("\n")]
        linecache.cache[self.path] = (len(self._text), None, lines, self.path)
        cached = self._code_of_this_release()
        return cached or compile(self._text, self.path, "exec", dont_inherit=True)

    def _code_of_this_release(self) -> CodeType | None:
        """Return the bytecode of a ready-made module, if this release has the same text.

        Each folder hosts these modules, and compiling them would slow each start. Their installed
        bytecode is as reliable as that of all other modules of ConCoord.

        A user's files are always compiled. Python misses an edit that keeps a file's size and
        second of modification. And a constant set may have another order in cached bytecode, so
        replicas could differ. The ready-made modules have no such set.
        """
        if not self.name.startswith("concoord.object.") or self._origin == self.path:
            return None
        installed = SourceFileLoader(self.name, self._origin)
        try:
            if installed.get_data(self._origin) != self._text:
                return None
            code = installed.get_code(self.name)
        except OSError:
            return None
        return code and _with_file_name(code, self.path)


def _with_file_name(code: CodeType, file: str) -> CodeType:
    """Change the file name in a module's bytecode, so that tracebacks are equal on all hosts."""
    constants = (_with_file_name(it, file) if type(it) is CodeType else it for it in code.co_consts)
    return code.replace(co_filename=file, co_consts=tuple(constants))


def _files_of(name: str) -> tuple[str, str]:
    """Return the relative paths that a module may have."""
    stem = name.replace(".", "/")
    return f"{stem}/__init__.py", f"{stem}.py"


def _folders_of(spec: ModuleSpec | None) -> list[Path]:
    """Return the folders in which a top-level module or package was found."""
    if spec is None or spec.name == "concoord":
        return []
    files = [spec.origin] if spec.has_location and spec.origin else []
    return [Path(path).parent for path in spec.submodule_search_locations or files]


def _imports(file: str, text: bytes) -> Iterator[str]:
    """Yield the modules that the import statements of a file may load."""
    try:
        tree = ast.parse(text, file)
    except SyntaxError as error:
        message = f"{file}, line {error.lineno}: {error.msg}"
        raise LoadError(message) from error
    package = ".".join(file.split("/")[:-1])
    for node in _statements(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            with contextlib.suppress(ImportError):
                base = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
                yield from (f"{base}.{alias.name}" for alias in node.names)


def _statements(tree: ast.AST) -> list[ast.AST]:
    """Return what `ast.walk` yields, but without expressions, which contain no statements."""
    nodes = [tree]
    # The list grows during the loop.
    for node in nodes:
        nodes += (it for it in ast.iter_child_nodes(node) if not isinstance(it, ast.expr))
    return nodes
