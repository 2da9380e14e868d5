"""The command `concoord object`: writes the proxy of a class next to its source.

Programs that lack the class can import the proxy.
"""

from __future__ import annotations

import argparse
import inspect
import os
import re
import sys
import textwrap
from inspect import Parameter as Kind
from pathlib import Path
from typing import TYPE_CHECKING

from concoord._base.interface import CREATE, INIT, Interface, Method, Parameter, interface_of
from concoord._client.source import Style, class_name, class_source
from concoord._host.code.class_names import class_name_error, classes_named, is_class_name
from concoord._host.code.load import LoadError, load_class
from concoord._tools.annotations import Annotations
from concoord._tools.terminal import complain, one_line, write

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

COMMAND = "concoord object"

AIO_PREFIX = "Async"
"""The proxy of `Account` for asyncio is `AsyncAccount`."""

# Formatters and linters must leave the files as they are, or `--check` would fail. A method of the
# object may replace a member of the proxy, such as `close`. Its later parameters may be named
# `self`, or have the default `...`.
PRAGMAS = """\
# fmt: off
# ruff: noqa
# mypy: disable-error-code="override"
# pyright: standard, reportSelfClsParameterName=false, reportArgumentType=false
# pyright: reportIncompatibleMethodOverride=false, reportIncompatibleVariableOverride=false
"""


class GenerateError(Exception):
    """The proxy can't be written. The message says why and what to do."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command.

    Return 4 if a class can't be loaded, 3 if a file is out of date, 1 if it can't be written.
    """
    options = _parser().parse_args(arguments)

    def log(text: str) -> None:
        if options.verbose:
            write(one_line(text))

    try:
        modules = _load(options.objectname, log)
        log("Creating the proxy")
        files: dict[Path, str] = {}
        for path, classes in modules.items():
            module, stub = sources(classes, with_aio=options.aio)
            files |= {path: module, path.with_suffix(".pyi"): stub}
        if options.check:
            return _check(files)
        for path, classes in modules.items():
            _warn_of_dropped(path, [interface.name for interface in classes.values()])
        for path, source in files.items():
            _replace(path, source)
    except (LoadError, GenerateError) as error:
        complain(COMMAND, error)
        return 4 if isinstance(error, LoadError) else 1
    for path in modules:
        write(f"Client proxy file created with name:  {one_line(path)}")
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=COMMAND,
        description="Write the proxy of a class beside its source.",
    )
    parser.add_argument(
        "-o",
        "--objectname",
        action="append",
        required=True,
        metavar="OBJECTNAME",
        help="client object dotted name: module.Class",
    )
    parser.add_argument("--aio", action="store_true", help="also write a proxy for asyncio")
    parser.add_argument("--check", action="store_true", help="fail if a file is out of date")
    parser.add_argument("-v", "--verbose", action="store_true", help="print each step")
    return parser


def _load(names: list[str], log: Callable[[str], object]) -> dict[Path, dict[type, Interface]]:
    """Load classes, and group them by the file of their proxies."""
    modules: dict[Path, dict[type, Interface]] = {}
    for name in sorted(map(_dotted, names)):
        if not is_class_name(name):
            # No import statement could name the file of the proxy.
            raise LoadError(class_name_error(name))
        log(f"Importing {name}")
        cls = load_class(name)
        interface = interface_of(cls)._replace(name=name)
        for method in interface.methods:
            log(f"  {method.name}{' (read-only)' if method.read_only else ''}")
        try:
            source = Path(inspect.getfile(cls))
        except (TypeError, OSError) as error:
            message = f"{name} has no source file next to which the proxy could be written"
            raise GenerateError(message) from error
        modules.setdefault(source.with_name(f"{source.stem}proxy.py"), {})[cls] = interface
    return modules


def _dotted(name: str) -> str:
    """Add the module to a short name, if one file of the current folder defines that class."""
    if not name.isidentifier():
        return name
    found = classes_named(name)
    if len(found) > 1:
        message = f"{name} is ambiguous: write {' or '.join(found)}"
        raise LoadError(message)
    return found[0] if found else name


def sources(classes: dict[type, Interface], *, with_aio: bool) -> tuple[str, str]:
    """Return the source of a module with the proxies of some classes, and of the module's stub."""
    names = [
        prefix + class_name(interface)
        for interface in classes.values()
        for _, prefix in _styles(stub=False, with_aio=with_aio)
    ]
    if len(set(names)) < len(names):
        message = f"two proxies would be named {max(names, key=names.count)}: rename a class"
        raise GenerateError(message)
    # Within its class, a method such as `list` hides the type of that name.
    method_names = [method.name for interface in classes.values() for method in interface.methods]
    annotations = Annotations(names + method_names)
    interfaces = [annotations.typed(cls, interface) for cls, interface in classes.items()]
    imports = {"import concoord", *(["import concoord.aio"] if with_aio else [])}
    stub_imports = imports | annotations.imports

    header = _header(interfaces, with_aio=with_aio)
    # Programs that lack the class can import the module, but pyright checks it beside its stub.
    module = [
        f"{header}\nfrom __future__ import annotations\n\n"
        f"from typing import TYPE_CHECKING\n\n{_lines(imports)}\n"
        f"if TYPE_CHECKING:\n{textwrap.indent(_lines(annotations.imports), '    ')}"
    ]
    stub = [f"{header}\n{_lines(stub_imports)}"]
    for interface in interfaces:
        module += [
            class_source(interface, *style) for style in _styles(stub=False, with_aio=with_aio)
        ]
        for style, prefix in _styles(stub=True, with_aio=with_aio):
            methods = [_constructor(interface, style), *interface.methods]
            stub.append(class_source(interface._replace(methods=methods), style, prefix))
    return "\n\n".join(module), "\n".join(stub)


def _styles(*, stub: bool, with_aio: bool) -> Iterator[tuple[Style, str]]:
    """Yield the style of each proxy of a class, and the prefix of its name."""
    yield Style(stub, "concoord.Proxy"), ""
    if with_aio:
        yield Style(stub, "concoord.aio.Proxy", is_awaited=True), AIO_PREFIX


def _header(interfaces: list[Interface], *, with_aio: bool) -> str:
    words = [f"-o {interface.name}" for interface in interfaces]
    words += ["--aio"] if with_aio else []
    return f'"""Written by `concoord object {" ".join(words)}`. Do not edit it."""\n{PRAGMAS}'


def _lines(statements: set[str]) -> str:
    return "".join(f"{statement}\n" for statement in sorted(statements))


def _constructor(interface: Interface, style: Style) -> Method:
    """Return the constructor of a proxy: its own parameters, then the class's parameters."""
    lender = "concoord.Session | concoord.aio.Proxy" if style.is_awaited else "concoord.Session"
    own = {
        "bootstrap": ("''", "str"),
        "timeout": ("60", "concoord.Duration"),
        "name": ("''", "str"),
        "session": ("None", f"{lender} | None"),
    }
    parameters = [Parameter(name, Kind.POSITIONAL_OR_KEYWORD, *rest) for name, rest in own.items()]
    methods = {method.name: method for method in interface.methods}
    for each in () if CREATE in methods else methods[INIT].parameters:
        if each.kind == Kind.VAR_KEYWORD:
            parameters.append(each._replace(name="arguments") if each.name in own else each)
        elif each.kind in (Kind.POSITIONAL_OR_KEYWORD, Kind.KEYWORD_ONLY) and each.name not in own:
            # The proxy of an object that exists needs none of them.
            parameters.append(each._replace(kind=Kind.KEYWORD_ONLY, default="..."))
    return Method("__init__", "", parameters, "None", read_only=False)


def _check(files: dict[Path, str]) -> int:
    """Name the files that lack this content. Return the exit code."""
    code = 0
    for path, source in files.items():
        try:
            if path.read_text(encoding="utf-8-sig", errors="replace") == source:
                continue
            problem = "is out of date"
        except OSError as error:
            problem = f"can't be read: {error.strerror}"
        complain(COMMAND, f"{path} {problem}")
        code = 3
    return code


def _warn_of_dropped(path: Path, names: list[str]) -> None:
    """Name the classes whose proxies the file has now, and will lose."""
    try:
        header = path.read_text(encoding="utf-8-sig", errors="replace").partition("\n")[0]
    except OSError:
        return
    if dropped := [name for name in re.findall(r" -o ([\w.]+)", header) if name not in names]:
        message = f"{path} loses the proxies of {', '.join(dropped)}: to keep one, add it with -o"
        complain(COMMAND, message)


def _replace(path: Path, source: str) -> None:
    """Write a file atomically."""
    # Not with `tempfile`, whose files only their owner can read.
    new = path.with_name(f".{path.name}.{os.urandom(8).hex()}")
    try:
        with new.open("x", encoding="utf-8") as file:
            file.write(source)
        new.replace(path)
    except OSError as error:
        message = f"can't write {path}: {error.strerror}"
        raise GenerateError(message) from error
    finally:
        new.unlink(missing_ok=True)


if __name__ == "__main__":
    sys.exit(main())
