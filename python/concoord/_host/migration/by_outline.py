"""Reads stored objects without the code that has written them, for a conversion.

In an upgrade, a worker with the old code exports each object (`export.py`). In a conversion, a
worker with the *new* code takes its place. That worker has the outlines of the old code
(`outlines.py`). If a class still has its old shape, its instances load as usual. The instances of
any other class load as placeholders, which keep the stored values under their old names. Exporting
a placeholder gives the pickle that the old code would have exported.

The old code of a backup or of an absent class may still import, but with other releases of its
packages. So it reads the objects by its own outlines, too.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import io
import pickle
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

from concoord._base import code_notes, rules
from concoord._host.migration import by_name
from concoord._host.migration.changed_packages import Releases, present_class
from concoord._host.migration.checks import MigrationError, lacked_by_class
from concoord._host.migration.edits import Earlier
from concoord._host.migration.package_outlines import Described
from concoord._host.migration.procedure import restore_error
from concoord._host.migration.shapes import is_nameless, is_same, shape_of
from concoord._host.state.model_state import FIELDS_SET
from concoord._values import generics
from concoord._values.kinds import fields_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._host.code.classes import HostedClass
    from concoord._host.migration.outlines import Outline
    from concoord._host.migration.shapes import Shape

    _Find = Callable[[str, str], tuple[Any, "_Old | None"]]


class OutlinedCode:
    """The code that has written some records, as its outlines describe it."""

    def __init__(self, notes: dict[str, bytes], *, is_replaced: bool) -> None:
        """Read the outlines. If the code `is_replaced`, this worker has other hosted classes."""
        self.is_replaced = is_replaced
        outlines: list[Outline] = code_notes.outlines_in(notes)
        self._hosted = {name: it for outline in outlines for name, it in outline["hosted"].items()}
        self._described = Described.read(notes)
        self._releases = Releases(code_notes.read(notes, code_notes.VERSIONS), notes)
        self._found: dict[tuple[str, str], tuple[Any, _Old | None]] = {}

    def earlier(self, hosted: HostedClass) -> Earlier:
        """Return the description of the old version of a hosted class."""
        if not self.is_replaced:
            return Earlier.of(hosted)
        if hosted.name not in self._hosted:
            raise MigrationError(f"the stored code has no outline of {hosted.name}")
        fields = self._hosted[hosted.name]["earlier"].items()
        sets: dict[str, Any] = {name: set(it) if type(it) is list else it for name, it in fields}
        return Earlier(**sets)

    def lacked_attributes(self, hosted: HostedClass, instance: Any) -> set[str]:
        """Return the attributes that an object lacked, although the old constructor sets them."""
        if type(instance) is _Placeholder:
            own = instance.attributes()
        else:
            own = getattr(instance, "__dict__", {})
        if self.is_replaced:
            return set(self._hosted[hosted.name]["needed"]).difference(own)
        return lacked_by_class(hosted.cls).difference(own)

    def loads(self, pickled: bytes, what: str) -> tuple[Any, bool]:
        """Load a record, and tell whether it has placeholders. `what` names it in errors."""
        try:
            with contextlib.suppress(_ChangedClassError):
                return _FastUnpickler(pickled, self._find).load(), False
            return _Unpickler(pickled, self._find).load(), True
        except Exception as error:
            raise restore_error(error, what) from None

    def _find(self, module: str, name: str) -> tuple[Any, _Old | None]:
        """Return what a pickle refers to. For a changed class, also return its old form."""
        if (module, name) not in self._found:
            found = self._definition(module, name)
            old = self._old_form(found, module, name) if isinstance(found, type) else None
            self._found[module, name] = found, old
        return self._found[module, name]

    def _definition(self, module: str, name: str) -> Any:
        """Find a definition. If a package has moved a class, follow its other names."""
        try:
            return functools.reduce(getattr, name.split("."), importlib.import_module(module))
        except (ImportError, AttributeError):
            outer, dot, inner = name.partition(".")
            aliases = self._described.aliases.get(f"{module}:{outer}", ())
            classes = {present_class(f"{it}{dot}{inner}") for it in aliases} - {None}
            if len(classes) == 1:
                return classes.pop()
        # This raises the usual error of pickle.
        return pickle.Unpickler(io.BytesIO()).find_class(module, name)  # noqa: S301 - it reads no data

    def _old_form(self, cls: type, module: str, name: str) -> _Old | None:
        # The outline of `Page` also describes `Page[Item]`.
        key = f"{module}:{name.partition('[')[0]}"
        old = self._described.shapes.get(key)
        new = shape_of(generics.origin(cls))
        if old is not None:
            return None if is_same(old, new) else _Old(old, self._described.defaults.get(key, {}))
        is_uncertain = is_nameless(new) and rules.current.refuses_unknown_shapes
        if is_uncertain and (former := self._releases.former(cls.__module__)):
            package, version = former
            raise MigrationError(
                f"stored values have the class {module}.{name}, whose fields or members in "
                f"{package} {version} are unknown. Install that version again, add `import "
                f"{module}` at the top of your module, and install that code. Then update "
                f"{package}. If the class has not changed, you can also restore the data with "
                "--by-position"
            )
        return None


class _Old(NamedTuple):
    """How a class that has changed was defined."""

    shape: Shape
    defaults: dict[str, str]


class _Placeholder:
    """Holds the stored values of an instance whose class has another shape now."""

    def __init__(self, cls: type, old: _Old, arguments: tuple[Any, ...]) -> None:
        self._class = cls
        self._form = old.shape["form"]
        self._names = tuple(old.shape["names"])
        self._defaults = old.defaults
        self._arguments = arguments
        self._state: Any = None

    def __setstate__(self, state: Any) -> None:
        self._state = state

    def attributes(self) -> dict[str, Any]:
        return by_name.values_in(by_name.Format[self._form], self._names, self._state)

    def __reduce__(self) -> tuple[Any, ...]:
        if self._form == "TUPLE":
            values = dict(zip(self._names, self._arguments, strict=True))
            return by_name.load_tuple, (self._class, self._needed(values)), self._state
        stored: tuple[str, by_name.Names, Any] = self._form, self._names, self._state
        if self._defaults and not by_name.has_own_setstate(self._class):
            stored = self._without_needless() or stored
        created = by_name.load_object, (self._class, stored[1])
        return *created, stored, None, None, by_name.load_state

    def _without_needless(self) -> tuple[str, by_name.Names, Any] | None:
        values = self.attributes()
        needed = self._needed(values)
        if not (dropped := values.keys() - needed.keys()):
            return None
        if needed.get(FIELDS_SET):
            needed[FIELDS_SET] = set(sorted(needed[FIELDS_SET] - dropped))  # noqa: C414 - in a fixed order
        return "ATTRIBUTES", tuple(it for it in self._names if it not in dropped), needed

    def _needed(self, values: dict[str, Any]) -> dict[str, Any]:
        """Drop the fields that a package has lost and that have their defaults, as in a rollback.

        If the class has also gained a field, that may be the same one under another name.
        """
        fields = fields_of(self._class)
        if fields is None or fields.keys() - self._names:
            return values
        lost = self._defaults.keys() - fields.keys()
        if all(repr(values[it]) == self._defaults[it] for it in lost & values.keys()):
            return {name: it for name, it in values.items() if name not in lost}
        return values


class _Member:
    """Holds the stored value of a member of an enum that has other members now."""

    def __init__(self, cls: type, shape: Shape, value: Any) -> None:
        self._class = cls
        self._shape = shape
        self._value = value

    def __reduce__(self) -> tuple[Any, ...]:
        shape = self._shape
        names_by_value = dict(zip(shape["values"], shape["names"], strict=True))
        if name := names_by_value.get(repr(self._value)):
            return by_name.load_member, (self._class, name, self._value)
        if shape["form"] != "FLAG":
            # `_missing_` has created this member.
            return self._class, (self._value,)
        bits = {}
        rest = self._value
        for text, name in names_by_value.items():
            flag = int(text)
            if flag and flag & rest == flag:
                bits[name] = flag
                rest &= ~flag
        return by_name.load_flags, (self._class, bits, rest)


class _ChangedClassError(Exception):
    """A pickle refers to a class that has changed."""


class _FastUnpickler(pickle.Unpickler):
    """Loads a record unless it needs placeholders."""

    def __init__(self, pickled: bytes, find: _Find) -> None:
        super().__init__(io.BytesIO(pickled))
        self._find = find

    def find_class(self, module: str, name: str, /) -> Any:
        found, old = self._find(module, name)
        if old is not None:
            raise _ChangedClassError
        return found


class _Unpickler(pickle._Unpickler):  # noqa: SLF001 - documented as the pure-Python version
    """Creates placeholders for the instances of changed classes.

    Only the unpickler that is written in Python lets a subclass decide how instances are created.
    """

    stack: list[Any]
    dispatch: ClassVar[dict[int, Callable[[Any], None]]] = dict(pickle._Unpickler.dispatch)  # noqa: SLF001 - the same

    def __init__(self, pickled: bytes, find: _Find) -> None:
        super().__init__(io.BytesIO(pickled))
        self._find = find
        self._changed: dict[type, _Old] = {}

    def find_class(self, module: str, name: str) -> Any:
        found, old = self._find(module, name)
        if old is not None:
            self._changed[generics.origin(found)] = old
        return found

    def _old_form(self, cls: Any) -> _Old | None:
        return self._changed.get(generics.origin(cls)) if isinstance(cls, type) else None

    def _create_instance(self) -> None:
        arguments = self.stack.pop()
        cls = self.stack.pop()
        old = self._old_form(cls)
        # If `__new__` takes arguments, as that of `str` does, the class has a format of its own.
        if old is not None and (old.shape["form"] == "TUPLE" or not arguments):
            self.stack.append(_Placeholder(cls, old, arguments))
        else:
            self.stack.append(cls.__new__(cls, *arguments))

    def _call(self) -> None:
        arguments = self.stack.pop()
        function = self.stack.pop()
        old = self._old_form(function)
        if old is not None and old.shape["form"] in {"ENUM", "FLAG"}:
            self.stack.append(_Member(function, old.shape, *arguments))
        else:
            self.stack.append(function(*arguments))

    dispatch[pickle.NEWOBJ[0]] = _create_instance
    dispatch[pickle.REDUCE[0]] = _call
