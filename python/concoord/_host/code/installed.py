"""The code that a cluster has before an upgrade, as the worker that collects the new code sees it.

That worker never runs the installed code. It gets a description in a file, which
`crates/concoord-server/src/hosting/next_code.rs` writes.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, NotRequired, TypedDict

from concoord._base import code_notes

if TYPE_CHECKING:
    from collections.abc import Container

    from concoord._host.code.index_keys import KeyReader

OPTION = "--installed="
"""Begins the worker's argument that names the file with the description."""


class IndexDescription(TypedDict):
    """An index, as `JsonMethods.schemas` describes it."""

    attributes: list[str]
    unique: bool
    references: NotRequired[str]
    """The name of the parent class."""


class Installed(NamedTuple):
    """The installed code, and what the upgrade may do with its classes."""

    methods: dict[str, dict[str, bool]]
    """For each hosted class, the names of its methods, and whether each one is read-only."""
    sources: dict[str, bytes]
    indexes: dict[str, dict[str, IndexDescription]] | None
    """The indexes of each class by name, or `None` if they are not known."""
    renamed: dict[str, str]
    """The new name of each class that the upgrade renames."""
    keeps_missing: bool
    """Whether the upgrade keeps a class that the local files lack. Otherwise it fails."""

    @classmethod
    def read(cls, path: str) -> Installed:
        """Read the description from a file."""
        fields = json.loads(Path(path).read_bytes())
        fields["sources"] = {file: it.encode("latin-1") for file, it in fields["sources"].items()}
        # No worker describes the indexes of code that no longer runs, but its outlines do.
        if fields["indexes"] is None:
            outlines = code_notes.outlines_in(fields["sources"])
            hosted = {name: it for outline in outlines for name, it in outline["hosted"].items()}
            if any(not name.startswith("concoord.") for name in hosted):
                fields["indexes"] = {name: it["indexes"] for name, it in hosted.items()}
        return cls(**fields)

    def name_before(self, name: str) -> str | None:
        """Return the installed name of a class of the new code, or `None` if the class is new."""
        before = next((old for old, new in self.renamed.items() if new == name), name)
        return before if before in self.methods else None

    def former_names(self, names: Container[str]) -> dict[str, str]:
        """Map each former name of a class of the new code, which has these `names`, to its name."""
        earlier = code_notes.read(self.sources, code_notes.RENAMED_CLASSES)
        renamed = {old: self.renamed.get(new, new) for old, new in earlier.items()} | self.renamed
        return {old: new for old, new in renamed.items() if new in names and old not in names}

    def dropped_constraints(self, name: str, readers: list[KeyReader]) -> list[str]:
        """Return a warning for each unique index and each reference that a class no longer has."""
        unique = [list(it.index.attributes) for it in readers if it.is_unique]
        references = {
            (it.index.attributes[0], it.reference.parent_class) for it in readers if it.reference
        }
        warnings = []
        for index, old in (self.indexes or {}).get(self.name_before(name) or "", {}).items():
            if old["unique"] and old["attributes"] not in unique:
                warnings.append(
                    f"the new code drops the unique index {name}.{index}, so objects may get the "
                    f"same {', '.join(old['attributes'])}"
                )
            if "references" in old:
                parent = self.renamed.get(old["references"], old["references"])
                if (old["attributes"][0], parent) not in references:
                    warnings.append(
                        f"the new code drops the reference {name}.{index}, so objects may name a "
                        f"{parent} that does not exist"
                    )
        return warnings
