"""Splits the Rust integration tests of a release into definitions. See `definitions.py`.

A path is private if it begins with a ConCoord crate other than the `PUBLIC_CRATES`, or with an item
that a public crate marks `#[doc(hidden)]`. An `impl` block counts as part of its type.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from long.released.old_suites.definitions import Definition, Definitions, Name

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

TESTED_CRATES = "concoord-cli", "concoord-server"
PUBLIC_CRATES = "concoord", "concoord_server"

KEPT = {
    "concoord_test": "the tools of the tests",
    "concoord_auth::Credentials": "finds the key file for each command that a test runs",
    "concoord_auth::KeyStore": "creates that file",
    "concoord_etcd::api": "the messages of etcd's public API",
    "concoord_etcd::Connection": "a client of that API",
    "concoord_etcd::Responses": "its streams",
    "concoord_etcd::ClientError": "its errors",
}
"""Paths of private crates that this build still supports, each with its purpose.

Old tests may use everything that begins with one of these paths.
"""

COMMENT_OR_LITERAL = re.compile(
    r"""//[^\n]*|/\*.*?\*/|\bb?r(\#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.[^']*|[^'\\])'""", re.DOTALL
)
HEAD = re.compile(
    r"^(?:pub(?:\(\w+\))? )?(?:(?:const|async|unsafe) (?=fn))?"
    r"(use|mod|fn|struct|enum|trait|type|const|static|impl|macro_rules!)(?:<.*?>)? ([^{;=]*)",
    re.MULTILINE,
)
PATH = re.compile(r"(?<![\w:])(?<![^.]\.)\w+(?:::\w+)*")


class Item(NamedTuple):
    lines: range
    text: str
    code: str
    """The item's text, with comments and literals replaced by spaces."""
    keyword: str
    head: str
    """What follows the keyword, up to the body."""


def read(root: Path) -> Definitions:
    """Read the tests of a release. Each test is named `CRATE/MODULE.rs::NAME`."""
    hidden, definitions = _hidden_paths(root), []
    for crate in TESTED_CRATES:
        folder = root / "crates" / crate / "tests/it"
        for file in sorted(folder.rglob("*.rs")):
            definitions += _File(folder, file, hidden).definitions(crate)
    return Definitions(definitions)


class _File:
    def __init__(self, folder: Path, file: Path, hidden: set[str]) -> None:
        self._folder = folder
        self._file = file
        self._hidden = hidden
        self._module = file.relative_to(folder).with_suffix("").parts

    def definitions(self, crate: str) -> Iterator[Definition]:
        for item in _items(self._file.read_text()):
            if item.keyword == "use":
                yield from self._imports(item)
                continue
            name = re.match(
                r"\w+", item.head.rpartition(" for ")[2] if _is_impl(item) else item.head
            )
            definition = Definition(self._file, item.lines, item.text, {name[0]})
            # A format string may name a constant.
            self._add_paths(definition, PATH.findall(item.code) + re.findall(r"{(\w+)", item.text))
            if re.search(r"^#\[(tokio::)?test\b", item.code, re.MULTILINE):
                first, *rest = self._module
                definition.test = "::".join([f"{crate}/{first}.rs", *rest, name[0]])
            yield definition

    def _imports(self, item: Item) -> Iterator[Definition]:
        before = " ".join(item.code.partition("use ")[0].split())
        for path, identifier in _imported(item):
            text = f"{before} use {path} as {identifier};"
            definition = Definition(self._file, item.lines, text, {identifier}, is_import=True)
            self._add_paths(definition, [path])
            yield definition

    def _add_paths(self, definition: Definition, paths: list[str]) -> None:
        definition.needs = set(map(self._name, paths))
        definition.private_name = next(filter(self._is_private, paths), None)

    def _name(self, path: str) -> Name:
        """Return the top-level name in this test program to which the start of a path refers."""
        first, *rest = path.split("::")
        if first not in {"crate", "super"} or not rest:
            return Name(self._file, first)
        module = self._folder.joinpath(*(self._module[:-1] if first == "super" else ()))
        while len(rest) > 1 and (module / f"{rest[0]}.rs").exists():
            module /= rest.pop(0)
        file = module / "main.rs" if module == self._folder else module.with_suffix(".rs")
        return Name(file, rest[0])

    def _is_private(self, path: str) -> bool:
        def begins_with(prefix: str) -> bool:
            return f"{path}::".startswith(f"{prefix}::")

        if any(map(begins_with, KEPT)):
            return False
        is_of_private_crate = re.match(r"concoord_\w+::", path) and not any(
            map(begins_with, PUBLIC_CRATES)
        )
        return bool(is_of_private_crate) or any(map(begins_with, self._hidden))


def _is_impl(item: Item) -> bool:
    return item.keyword == "impl"


def _hidden_paths(root: Path) -> set[str]:
    hidden = set()
    for crate in PUBLIC_CRATES:
        source = root / "crates" / crate.replace("_", "-") / "src/lib.rs"
        for item in _items(source.read_text()):
            if re.search(r"^#\[doc\(hidden\)\]", item.code, re.MULTILINE):
                is_import = item.keyword == "use"
                names = [it for _, it in _imported(item)] if is_import else item.head.split()[:1]
                hidden.update(f"{crate}::{name}" for name in names)
    return hidden


def _items(source: str) -> Iterator[Item]:
    """Split a Rust file into its top-level items. The file must be formatted by rustfmt."""
    code = COMMENT_OR_LITERAL.sub(lambda it: re.sub(r"[^\n]", " ", it[0]), source)
    text_lines, code_lines = source.split("\n"), code.split("\n")
    start = depth = 0
    for end, line in enumerate(code_lines, 1):
        depth += sum(map(line.count, "([{")) - sum(map(line.count, ")]}"))
        if depth:
            continue
        is_blank_before_item = not text_lines[end - 1] and start == end - 1
        if is_blank_before_item or text_lines[end - 1].startswith("//!"):
            start = end
        elif line.rstrip().endswith((";", "}")) or code_lines[start].startswith("#!"):
            own_code = "\n".join(code_lines[start:end])
            if head := HEAD.search(own_code):
                text = "\n".join(text_lines[start:end])
                yield Item(range(start, end), text, own_code, head[1], head[2].strip())
            start = end


def _imported(item: Item) -> Iterator[tuple[str, str]]:
    """Yield each path of a `use`, with the identifier that it gets."""
    prefixes, path = [""], ""
    for token in re.findall(r"[{},;]|[^{},;]+", item.code.partition("use ")[2]):
        if token == "{":
            prefixes.append(prefixes[-1] + path)
            path = ""
        elif token in "},;":
            if path:
                whole, _, alias = (prefixes[-1] + path).partition(" as ")
                whole = whole.removesuffix("::self")
                yield whole, alias or whole.rpartition("::")[2]
            path = ""
            if token == "}":
                prefixes.pop()
        else:
            path = token.strip()
