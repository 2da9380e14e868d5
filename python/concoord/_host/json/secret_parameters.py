"""Finds the methods whose arguments may become secret types, such as `SecretStr`.

A caller may send a secret as an ordinary text, as JSON always does, and the history could not mask
that. So it keeps no values of a call if an annotation of the method's parameters has a secret type.
"""

from __future__ import annotations

import dataclasses
import inspect
import typing
from typing import Any

from concoord._base.facets import declared
from concoord._base.interface import CREATE, EDIT, INIT, callables_of, parameters_of
from concoord._host.json.annotations import Scope, scope_of
from concoord._values.adapter import annotations_of
from concoord._values.field_types import is_secret
from concoord._values.kinds import is_model


def methods_with_secrets(cls: type) -> set[str]:
    """Return the names of these methods. An edit counts as one if the class has any secret."""
    methods = {**callables_of(cls), INIT: declared(cls, "__init__")}
    names = {name for name, it in methods.items() if _takes_secret(cls, name, it)}
    if INIT in names:
        names.add(CREATE)
    if names or _Search().finds(cls, scope_of(cls, {})):
        names.add(EDIT)
    return names


def _takes_secret(cls: type, name: str, attribute: Any) -> bool:
    function = inspect.unwrap(getattr(attribute, "__func__", attribute))
    scope = scope_of(cls, {})
    scope = scope._replace(module=getattr(function, "__globals__", scope.module))
    parameters, _ = parameters_of(cls, name, attribute)
    search = _Search()
    # The constructor of a model or a dataclass takes the fields of the class.
    if name == INIT and (is_model(cls) or dataclasses.is_dataclass(cls)):
        return search.finds(cls, scope)
    return any(search.finds(it.annotation, scope) for it in parameters)


class _Search:
    """Looks for a secret type in annotations, which may be recursive."""

    def __init__(self) -> None:
        self._seen: dict[object, object] = {}
        """The annotations that were examined. The values keep their ids in use."""

    def finds(self, annotation: Any, scope: Scope) -> bool:
        """Return whether a value of this type can contain a secret."""
        text = getattr(annotation, "__forward_arg__", annotation)
        key = (id(scope.module), text) if isinstance(text, str) else id(annotation)
        if key in self._seen:
            return False
        self._seen[key] = annotation
        if isinstance(text, str):
            return self.finds(scope.evaluate(annotation), scope)
        if isinstance(annotation, type):
            return is_secret(annotation) or self._finds_in_fields(annotation)
        return any(self.finds(it, scope) for it in _parts(annotation))

    def _finds_in_fields(self, cls: Any) -> bool:
        if is_model(cls):
            fields = cls.model_fields.items()
            return any(self.finds(it.annotation, scope_of(cls, {}, name)) for name, it in fields)
        return any(
            self.finds(it, scope_of(base, {}))
            for base in cls.__mro__
            for it in annotations_of(base, at_any_version=True).values()
        )


def _parts(annotation: Any) -> list[Any]:
    """Return the types of which an annotation is made, if it is no class."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Literal:
        return []
    if origin is typing.Annotated:
        return [arguments[0]]
    if origin is not None:
        return [origin, *arguments]
    if isinstance(annotation, dataclasses.InitVar):
        return [annotation.type]
    try:
        return [getattr(annotation, it, None) for it in ("__supertype__", "__bound__", "__value__")]
    except NameError:  # an alias uses a name that exists only under `TYPE_CHECKING`
        return []
