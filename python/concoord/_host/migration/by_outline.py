"""Reads stored objects without the code that has written them, for a conversion.

In an upgrade, a worker with the old code exports each object (`export.py`). In a conversion, a
worker with the *new* code takes its place. That worker has the outlines of the old code
(`outlines.py`). If a class still has its old shape, its instances load as usual. The instances of
any other class load as placeholders, which keep the stored values under their old names. Exporting
a placeholder gives the pickle that the old code would have exported.
"""

from __future__ import annotations

import functools
import importlib
import io
import pickle
from typing import TYPE_CHECKING, Any, ClassVar

from concoord._base import code_notes
from concoord._host.migration import by_name, outlines
from concoord._host.migration.checks import MigrationError
from concoord._host.migration.edits import Earlier
from concoord._host.migration.procedure import restore_error
from concoord._values import generics

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._host.migration.outlines import Outline, Shape


class OutlinedCode:
    """The old code of a conversion, as its outlines describe it."""

    def __init__(self, notes: dict[str, bytes]) -> None:
        """Read the outlines, and compare their classes with those of the loaded code."""
        described: list[Outline] = code_notes.outlines_in(notes)
        self._hosted = {name: it for outline in described for name, it in outline["hosted"].items()}
        self._changed: dict[type, Shape] = {}
        """The old shape of each class whose shape has changed."""
        for outline in described:
            for name, shape in outline["shapes"].items():
                cls = _present_class(outline["module"], name)
                if cls is not None and outlines.shape_of(cls) != shape:
                    self._changed[cls] = shape

    def earlier(self, class_name: str) -> Earlier:
        """Return the description of the old version of a hosted class."""
        if class_name not in self._hosted:
            raise MigrationError(f"the stored code has no outline of {class_name}")
        fields = self._hosted[class_name]["earlier"].items()
        sets: dict[str, Any] = {name: set(it) if type(it) is list else it for name, it in fields}
        return Earlier(**sets)

    def lacked_attributes(self, class_name: str, instance: Any) -> set[str]:
        """Return the attributes that an object lacked, although the old constructor sets them."""
        if type(instance) is _Placeholder:
            own = instance.attributes()
        else:
            own = getattr(instance, "__dict__", {})
        return set(self._hosted[class_name]["needed"]).difference(own)

    def loads(self, pickled: bytes, what: str) -> Any:
        """Load a record. `what` names the record in errors."""
        try:
            if not self._changed:
                return pickle.loads(pickled)  # noqa: S301 - a replica wrote this pickle, not a client
            return _Unpickler(pickled, self._changed).load()
        except Exception as error:
            raise restore_error(error, what) from None


def _present_class(module: str, name: str) -> type | None:
    """Return the class that a stored name refers to now, or `None` if the code lacks it."""
    try:
        found = functools.reduce(getattr, name.split("."), importlib.import_module(module))
    except Exception:
        return None
    return found if isinstance(found, type) else None


class _Placeholder:
    """Holds the stored values of an instance whose class has another shape now."""

    def __init__(self, cls: type, shape: Shape, arguments: tuple[Any, ...]) -> None:
        self._class = cls
        self._form = shape["form"]
        self._names = tuple(shape["names"])
        self._arguments = arguments
        self._state: Any = None

    def __setstate__(self, state: Any) -> None:
        self._state = state

    def attributes(self) -> dict[str, Any]:
        return by_name.values_in(by_name.Format[self._form], self._names, self._state)

    def __reduce__(self) -> tuple[Any, ...]:
        if self._form == "TUPLE":
            values = dict(zip(self._names, self._arguments, strict=True))
            return by_name.load_tuple, (self._class, values), self._state
        stored = self._form, self._names, self._state
        created = by_name.load_object, (self._class, self._names)
        return *created, stored, None, None, by_name.load_state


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


class _Unpickler(pickle._Unpickler):  # noqa: SLF001 - documented as the pure-Python version
    """Creates placeholders for the instances of changed classes.

    Only the unpickler that is written in Python lets a subclass decide how instances are created.
    """

    stack: list[Any]
    dispatch: ClassVar[dict[int, Callable[[Any], None]]] = dict(pickle._Unpickler.dispatch)  # noqa: SLF001 - the same

    def __init__(self, pickled: bytes, changed: dict[type, Shape]) -> None:
        super().__init__(io.BytesIO(pickled))
        self._changed = changed

    def _old_shape(self, cls: Any) -> Shape | None:
        return self._changed.get(generics.origin(cls)) if isinstance(cls, type) else None

    def _create_instance(self) -> None:
        arguments = self.stack.pop()
        cls = self.stack.pop()
        shape = self._old_shape(cls)
        # If `__new__` takes arguments, as that of `str` does, the class has a format of its own.
        if shape is not None and (shape["form"] == "TUPLE" or not arguments):
            self.stack.append(_Placeholder(cls, shape, arguments))
        else:
            self.stack.append(cls.__new__(cls, *arguments))

    def _call(self) -> None:
        arguments = self.stack.pop()
        function = self.stack.pop()
        shape = self._old_shape(function)
        if shape is not None and shape["form"] in {"ENUM", "FLAG"}:
            self.stack.append(_Member(function, shape, *arguments))
        else:
            self.stack.append(function(*arguments))

    dispatch[pickle.NEWOBJ[0]] = _create_instance
    dispatch[pickle.REDUCE[0]] = _call
