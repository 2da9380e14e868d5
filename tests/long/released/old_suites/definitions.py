"""Removes the tests of an old release that use private names, since those names may change.

A test suite is read as a set of top-level *definitions*: imports, constants, helpers, fixtures and
tests. A definition is *private* if its text contains a private name of ConCoord, or if it needs
another private definition. Private definitions are removed entirely, and all others stay unchanged.

`python_definitions.py` and `rust_definitions.py` read the definitions, and decide which names are
private. They look only at the old release, never at this build.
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
"""The files that start replicas and find programs.

Differences in these files are ignored when deciding whether two releases have the same test.
"""

READS_FILES = re.compile(r"__file__|\bROOT\b|CARGO_MANIFEST_DIR|include_(str|bytes)!")
"""Matches code that may read other files of its release, such as pages of the documentation."""


class Name(NamedTuple):
    """A name at the top level of a file."""

    file: Path
    identifier: str


@dataclass(eq=False)
class Definition:
    """A top-level Python statement or Rust item. Each imported name is its own definition."""

    file: Path
    lines: range
    text: str
    identifiers: set[str]
    """The names that this definition defines."""
    needs: set[Name] = field(default_factory=set)
    private_name: str | None = None
    """The first private name in the definition's own text, if there is one."""
    test: str | None = None
    """The full name of the test, if this definition is a test."""
    is_import: bool = False


class Definitions:
    """All definitions of one test suite, and the dependencies between them."""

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
        """Return the tests whose text and helpers equal one of `tests` in a later suite."""
        later_texts = later._texts()
        known = {later_texts[test] for test in tests if test in later_texts}
        return {test for test, texts in self._texts().items() if texts in known}

    def drop_private(self) -> None:
        """Replace the private definitions in the files by empty lines, so line numbers stay."""
        for file in {it.file for it in self._private}:
            lines = file.read_text().split("\n")
            for dropped in (it for it in self._private if it.file == file):
                lines[dropped.lines.start : dropped.lines.stop] = [""] * len(dropped.lines)
                lines[dropped.lines.start] = self._rest_of_import(dropped)
            file.write_text("\n".join(lines))

    def _texts(self) -> dict[str, frozenset[str]]:
        """Return for each public test the texts of the test and of all definitions that it needs.

        Definitions in the `HARNESS` files are omitted. So are tests that may read files of their
        release, because equal texts don't prove that such tests are the same.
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
