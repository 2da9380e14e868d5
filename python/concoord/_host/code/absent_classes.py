"""Keeps the objects of an *absent class*: a hosted class that the code no longer defines.

A class becomes absent when a program switches to a branch that lacks it. The upgrade leaves its
records untouched, and stores a description of the class in a note of the new code. Workers then
host a *placeholder* class with the same methods and indexes. No record can be loaded for the
placeholder, so the rules for unloadable objects apply: calls raise an error, and timers wait.

The description has the source files with which the records were written, and their outlines. When
the class returns, the old worker exports the records with these, and they migrate as in any other
upgrade.
"""

from __future__ import annotations

import binascii
import json
import zlib
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from concoord._base import code_notes
from concoord._base.index import Index
from concoord._base.interface import CREATE, INIT, READ_ONLY
from concoord._base.recording import unrecorded
from concoord._host.state.records import RecordFormat

if TYPE_CHECKING:
    from collections.abc import Container

    from concoord._host.code.installed import IndexDescription, Installed
    from concoord._host.migration.declarations import Declared
    from concoord._host.migration.shapes import Shape


class AbsentClass(NamedTuple):
    """The description of a class at the time when it became absent."""

    methods: dict[str, bool]
    """The names of the methods, and whether each one is read-only."""
    indexes: dict[str, IndexDescription]
    packed_sources: str
    shapes: dict[str, Shape] | None = None
    """The classes of that code whose pickles lack names, for exports and SQL."""
    declared: dict[str, Declared] | None = None
    """The attributes and defaults of the classes of that code, for SQL."""

    def sources(self) -> dict[str, bytes]:
        """Return the source files of the last code that had the class.

        Its outlines and its versions are among them, unless release 2.4 has described the class.
        """
        texts = json.loads(zlib.decompress(binascii.a2b_base64(self.packed_sources)))
        return {file: text.encode("latin-1") for file, text in texts.items()}

    def placeholder(self, name: str, hosted: Container[str]) -> type:
        """Create the class that workers host instead. `hosted` has the names of all classes."""
        module, _, short_name = name.rpartition(".")
        members: dict[str, Any] = {"__module__": module, "__init__": _refusing(name)}
        for method, is_read_only in self.methods.items():
            members[method] = _refusing(name)
            if is_read_only:
                setattr(members[method], READ_ONLY, True)
        for index_name, index in self.indexes.items():
            parent = index.get("references", "")
            members |= {path.partition(".")[0]: None for path in index["attributes"]}
            members[index_name] = Index(
                *index["attributes"],
                unique=index["unique"],
                references=parent if parent in hosted else None,
            )
        # The real class may keep the arguments of some methods out of the history.
        placeholder: type = unrecorded(type(short_name, (), members))
        return placeholder


class AbsentFormat(RecordFormat):
    """The format of the records of an absent class. It loads none of them."""

    def __init__(self, class_name: str) -> None:
        """Take the name of the class. There is no serializer, since no object is ever saved."""
        self._class_name = class_name

    def load(self, *_: object) -> NoReturn:
        """Raise the error that calls of the object get."""
        raise absence_error(self._class_name)


def stored_in(sources: dict[str, bytes]) -> dict[str, AbsentClass]:
    """Return the absent classes of the code with these source files."""
    note = code_notes.read(sources, code_notes.ABSENT_CLASSES)
    return {name: AbsentClass(**fields) for name, fields in note.items()}


def store(sources: dict[str, bytes], classes: dict[str, AbsentClass]) -> None:
    """Add the note about these absent classes to the source files of new code."""
    note = {
        name: it._asdict() | {"shapes": it.shapes or {}, "declared": it.declared or {}}
        for name, it in classes.items()
    }
    code_notes.write(sources, code_notes.ABSENT_CLASSES, note)


def may_be_missing(installed: Installed, name: str) -> bool:
    """Return whether the upgrade accepts that the local files lack a class."""
    can_describe = name in installed.methods and installed.indexes is not None
    return (installed.keeps_missing and can_describe) or name in stored_in(installed.sources)


def describe(installed: Installed, name: str) -> AbsentClass:
    """Describe an installed class that is absent from the new code."""
    absent = stored_in(installed.sources).get(name) or AbsentClass(
        methods={
            it: flag for it, flag in installed.methods[name].items() if it not in {INIT, CREATE}
        },
        indexes=(installed.indexes or {}).get(name, {}),
        packed_sources=_packed(installed.sources),
        shapes={
            f"{outline['module']}.{class_name}": shape
            for outline in code_notes.outlines_in(installed.sources)
            for class_name, shape in outline["shapes"].items()
            if shape["form"] not in {"ATTRIBUTES", "MODEL"}
        },
        declared={
            f"{outline['module']}.{class_name}": declared
            for outline in code_notes.outlines_in(installed.sources)
            for class_name, declared in outline.get("declared", {}).items()
        },
    )
    indexes = {key: _with_present_parent(it, installed) for key, it in absent.indexes.items()}
    return absent._replace(indexes=indexes)


def absence_error(name: str) -> RuntimeError:
    """Return the error for any use of an absent class."""
    return RuntimeError(
        f"the code no longer defines {name}. Its objects are kept: define the class again to use "
        "them"
    )


def _refusing(name: str) -> Any:
    def method(self: object, /, *args: object, **kwargs: object) -> Any:
        raise absence_error(name)

    return method


def _with_present_parent(index: IndexDescription, installed: Installed) -> IndexDescription:
    parent = installed.renamed.get(index.get("references", ""))
    return index if parent is None else {**index, "references": parent}


def _packed(sources: dict[str, bytes]) -> str:
    texts = {file: text.decode("latin-1") for file, text in sources.items() if _is_kept(file)}
    return binascii.b2a_base64(zlib.compress(json.dumps(texts).encode())).decode()


def _is_kept(file: str) -> bool:
    if code_notes.is_note(file):
        return code_notes.is_outline(file) or file == code_notes.VERSIONS
    return not file.startswith("concoord/object/")
