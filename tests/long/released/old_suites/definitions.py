"""The rule that drops the old tests which use private names.

A suite is a set of top-level definitions: imports, constants, helpers, fixtures and tests. One is
*private* if it has a private name in its text, or needs a private definition. Private definitions
are left out as a whole, and all others keep their text.

`python_definitions.py` and `rust_definitions.py` read the definitions, and say which names are
private. They look only at the old release.
"""

from __future__ import annotations

import collections
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

HARNESS = {"cluster.py", "conftest.py", "needs.py", "processes.rs", "tls_stream.rs"}
"""These files start replicas and find programs. They are not compared between releases."""

READS_FILES = re.compile(r"__file__|\bROOT\b|CARGO_MANIFEST_DIR|include_(str|bytes)!")
"""Such code may use other files of its release, such as pages."""


class Name(NamedTuple):
    """A name at the top level of a file."""

    file: Path
    identifier: str


@dataclass(eq=False)
class Definition:
    """A statement or an item. Each name of an import is a definition of its own."""

    file: Path
    lines: range
    text: str
    identifiers: set[str]
    """Those that it defines."""
    needs: set[Name] = field(default_factory=set)
    private_name: str | None = None
    """The first one in its own text."""
    test: str | None = None
    """Its name, if it is a test."""
    is_import: bool = False


class Definitions:
    """Those of one suite."""

    def __init__(self, definitions: Iterable[Definition]) -> None:
        self._all = list(definitions)
        self._named = collections.defaultdict(list)
        for definition in self._all:
            for identifier in definition.identifiers:
                self._named[Name(definition.file, identifier)].append(definition)
        self._private = self._find_private()

    def private_tests(self) -> dict[str, str]:
        """Return each private test, with a private name that it uses."""
        return {it.test: name for it, name in self._private.items() if it.test}

    def public_tests(self) -> list[str]:
        return [it.test for it in self._all if it.test and it not in self._private]

    def repeated_in(self, later: Definitions, tests: Iterable[str]) -> set[str]:
        """Return the tests that have the same text and helpers as one of these later ones."""
        later_texts = later._texts()
        known = {later_texts[test] for test in tests if test in later_texts}
        return {test for test, texts in self._texts().items() if texts in known}

    def drop_private(self) -> None:
        """Blank the lines of the private definitions in the files."""
        for file in {it.file for it in self._private}:
            lines = file.read_text().split("\n")
            for dropped in (it for it in self._private if it.file == file):
                lines[dropped.lines.start : dropped.lines.stop] = [""] * len(dropped.lines)
                lines[dropped.lines.start] = self._rest_of_import(dropped)
            file.write_text("\n".join(lines))

    def _texts(self) -> dict[str, frozenset[str]]:
        """Return the text of each public test and of all that it needs, but for the `HARNESS`.

        Tests that may read files of their release are missing: the text says too little of them.
        """
        found = {}
        for test in self._all:
            if test.test and test not in self._private:
                needed = self._compared_with(test)
                texts = frozenset(it.text for it in needed if not it.is_import)
                if not any(map(READS_FILES.search, texts)):
                    found[test.test] = texts
        return found

    def _rest_of_import(self, dropped: Definition) -> str:
        same = (it for it in self._all if it.lines == dropped.lines and it.file == dropped.file)
        return " ".join(it.text for it in same if it not in self._private).strip()

    def _needed_by(self, definition: Definition) -> list[Definition]:
        return [it for name in sorted(definition.needs) for it in self._named.get(name, ())]

    def _compared_with(self, test: Definition) -> list[Definition]:
        found = [test]
        for definition in found:
            for needed in self._needed_by(definition):
                if needed.file.name not in HARNESS and needed not in found:
                    found.append(needed)
        return found

    def _find_private(self) -> dict[Definition, str]:
        users = collections.defaultdict(list)
        for definition in self._all:
            for needed in self._needed_by(definition):
                users[needed].append(definition)
        private = {it: it.private_name for it in self._all if it.private_name}
        pending = list(private)
        for definition in pending:
            for user in users[definition]:
                if user not in private:
                    private[user] = private[definition]
                    pending.append(user)
        return private
