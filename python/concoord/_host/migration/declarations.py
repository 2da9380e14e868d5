"""Describes the attributes and defaults that classes declare, since SQL runs none of their code.

`outlines.py` stores the descriptions, and `declarations.rs` in `concoord-json` reads them.
"""

from __future__ import annotations

import binascii
import contextlib
import dataclasses
import enum
import inspect
import pathlib
import pickle
import uuid
from types import MemberDescriptorType
from typing import TYPE_CHECKING, Any, TypedDict

from concoord._base import code_notes
from concoord._host.migration.constants import VALUES
from concoord._host.migration.containers import containers_of
from concoord._host.migration.shapes import classes_in, has_own_format
from concoord._host.runtime import class_defaults
from concoord._host.runtime.sorted_dict import SortedDict
from concoord._host.state.serializer import SNAPSHOT
from concoord._values.kinds import fields_of, is_generated, is_model, is_named_tuple

if TYPE_CHECKING:
    from collections.abc import Collection
    from types import ModuleType

_PICKLE_BYTES_MAX = 4096
"""SQL repeats a default in each row, so a larger one counts as unknown."""

_PICKLE_PROTOCOL = 5

_SCALARS = int, float, str, bytes

_ADDED_BY_TYPING = "_is_protocol", "_is_runtime_protocol"


class Declared(TypedDict, total=False):
    """What one class declares. Empty parts are left out."""

    attributes: list[str]
    """For a hosted class, the attributes that its objects may have."""
    mappings: list[str]
    """For a hosted class, the attributes to which its constructor assigns a `SortedDict`."""
    is_scalar: bool
    """Whether the class inherits from a type such as `int`, and is pickled like that type."""
    defaults: list[tuple[str, str | None]]
    """The attributes whose default is data, each with the pickle of that default in Base64.

    A default that SQL can't know has `None` instead, and SQL refuses its attribute.
    """
    class_values: list[str]
    """The names of the other values in the class, such as constants in capitals and loggers.

    SQL leaves such a name out, and refuses it if only some instances have assigned it.
    """


class Declarations:
    """Describes the classes of one version of the user's code."""

    def __init__(self, files: dict[str, bytes]) -> None:
        """Take the stored files of that code."""
        self._source = b"\n".join(it for file, it in files.items() if not code_notes.is_note(file))

    def of_module(self, module: ModuleType) -> dict[str, Declared]:
        """Describe the classes of a module, by their qualified names."""
        described = {}
        for cls in classes_in(module):
            # A class that can't be examined must not stop the code.
            with contextlib.suppress(Exception):
                if declared := self._of_class(cls):
                    described[cls.__qualname__] = declared
        return described

    def of_hosted(self, cls: Any, assigned: Collection[str]) -> Declared:
        """Describe a hosted class, whose methods may set the `assigned` attributes."""
        declared = self._of_class(cls)
        # The code of such a class decides what it stores.
        has_own_state = cls.__getstate__ is not object.__getstate__ and not (
            is_model(cls) or is_generated(cls, "__getstate__")
        )
        if has_own_state or hasattr(cls, SNAPSHOT) or has_own_format(cls):
            return declared
        defaults = [name for name, pickled in declared.get("defaults", ()) if pickled]
        names = dict.fromkeys([*(fields_of(cls) or ()), *sorted(assigned), *defaults])
        declared["attributes"] = [it for it in names if _is_stored(cls, it)]
        containers = containers_of(cls).items()
        declared["mappings"] = [name for name, it in containers if it.cls is SortedDict]
        return declared

    def _of_class(self, cls: Any) -> Declared:
        # The instances of these classes have all their values.
        if issubclass(cls, enum.Enum) or is_named_tuple(cls) or is_model(cls):
            return {}
        if issubclass(cls, _SCALARS):
            is_plain = any(cls.__getnewargs__ is it.__getnewargs__ for it in _SCALARS)
            return {"is_scalar": True} if is_plain and not has_own_format(cls) else {}
        members = {name: it for base in cls.__mro__[::-1] for name, it in vars(base).items()}
        # A class that loads its own state may assign an attribute that is not stored.
        loads_itself = hasattr(cls, "__setstate__") and not is_generated(cls, "__setstate__")
        is_known = not loads_itself and not has_own_format(cls)
        names = class_defaults.names_of(cls)
        declared: Declared = {}
        for name, value in members.items():
            if name.endswith("__") or name in _ADDED_BY_TYPING or hasattr(type(value), "__get__"):
                continue
            pickled = self._pickled(value) if name in names else None
            if pickled or (name in names and isinstance(value, str | bytes)):
                declared.setdefault("defaults", []).append((name, pickled if is_known else None))
            else:
                declared.setdefault("class_values", []).append(name)
        return declared

    def _pickled(self, value: object) -> str | None:
        with contextlib.suppress(RecursionError, pickle.PicklingError, AttributeError):
            if self._is_constant(value):
                pickled = pickle.dumps(value, _PICKLE_PROTOCOL)
                if len(pickled) <= _PICKLE_BYTES_MAX:
                    return binascii.b2a_base64(pickled, newline=False).decode()
        return None

    def _is_constant(self, value: Any) -> bool:
        if isinstance(value, enum.Enum):
            return True
        if isinstance(value, str | bytes):
            # Any other text may be a secret from the environment, which must not be stored.
            text = value.encode(errors="replace") if isinstance(value, str) else value
            escaped = repr(value).removeprefix("b")[1:-1].encode()
            return text in self._source or escaped in self._source
        if isinstance(value, uuid.UUID | pathlib.PurePath):
            return self._is_constant(str(value))
        if type(value) is dict:
            return all(map(self._is_constant, value.items()))
        if type(value) in {tuple, list, set, frozenset} or is_named_tuple(type(value)):
            return all(map(self._is_constant, value))
        if dataclasses.is_dataclass(type(value)):
            slots = [getattr(value, it.name) for it in dataclasses.fields(value)]
            return all(map(self._is_constant, [*slots, *getattr(value, "__dict__", {}).values()]))
        return type(value) in VALUES or isinstance(value, int | float)


def _is_stored(cls: type, name: str) -> bool:
    """Return whether an assignment to this attribute is stored under its name."""
    member = inspect.getattr_static(cls, name, None)
    return type(member) is MemberDescriptorType or not inspect.isdatadescriptor(member)
