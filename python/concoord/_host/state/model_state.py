"""Adapts pydantic, so that models can be part of the state of an object.

- Pickle finds a class by its name, and `Page[Item]` usually has none. So it is pickled as `Page`
  and `Item`.
- Each model has a set with the names of the fields that were given. The order of a set depends on
  its history, so an object with sets is loaded again at each checkpoint, however large it is. A
  worker rebuilds this set from its sorted names whenever it is read or replaced. Its order then
  depends only on its contents, and it need not count as a set.

Neither applies in cluster version 1.
"""

from __future__ import annotations

import copyreg
import functools
import gc
import operator
import sys
from types import MemberDescriptorType
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._values import generics

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

FIELDS_SET = "__pydantic_fields_set__"


class FieldsSet:
    """Takes the place of the slot in which a model has that set."""

    def __init__(self, slot: Any) -> None:
        """Wrap the slot."""
        self.slot = slot

    def __get__(self, model: Any, cls: type | None = None) -> Any:
        """Return the set of a model."""
        return self if model is None else _rebuilt(self.slot.__get__(model))

    def __set__(self, model: Any, names: Any) -> None:
        """Replace the set."""
        self.slot.__set__(model, _rebuilt(names))

    def __delete__(self, model: Any) -> None:
        """Empty the slot."""
        self.slot.__delete__(model)


def install() -> None:
    """Adapt pydantic 2, if the hosted classes have imported it."""
    base = _base_model()
    if base is None:
        return
    metaclasses = [type(base)]
    for each in metaclasses:
        copyreg.pickle(each, _reduce_class)
        metaclasses += type.__subclasses__(each)
    if rules.is_worker and type(vars(base)[FIELDS_SET]) is not FieldsSet:
        type.__setattr__(base, FIELDS_SET, FieldsSet(vars(base)[FIELDS_SET]))


@functools.cache
def slots_of(cls: type) -> dict[str, MemberDescriptorType]:
    """Return the slots of a class and its bases."""
    return {
        name: attribute
        for base in reversed(cls.__mro__)
        for name, attribute in vars(base).items()
        if type(attribute) in {MemberDescriptorType, FieldsSet}
    }


def copier_of(cls: Any) -> Callable[[Any, dict[str, Any]], Any] | None:
    """Return a function that copies a model of this class, or `None` unless pydantic pickles it.

    The function gets a model and a copy of its fields. It returns `None` for a model with extra or
    private attributes.
    """
    base = _base_model()
    hooks = "__new__", "__reduce_ex__", "__reduce__", "__getstate__", "__setstate__"
    if base not in cls.__mro__ or any(getattr(cls, it) is not getattr(base, it) for it in hooks):
        return None
    slots: Any = vars(base)
    # The copy needs no sorting of the names, since each read of the set sorts them.
    given = slots[FIELDS_SET].slot if type(slots[FIELDS_SET]) is FieldsSet else slots[FIELDS_SET]
    extra = slots["__pydantic_extra__"]
    private = slots["__pydantic_private__"]

    def copy(model: Any, fields: dict[str, Any]) -> Any:
        if extra.__get__(model) is not None or private.__get__(model) is not None:
            return None
        copied = object.__new__(cls)
        object.__setattr__(copied, "__dict__", fields)
        given.__set__(copied, given.__get__(model).copy())
        extra.__set__(copied, None)
        private.__set__(copied, None)
        return copied

    return copy


def referents(parts: Collection[Any], kinds: set[type]) -> list[Any]:
    """Return what the parts refer to, except for those sets. `kinds` has the parts' classes."""
    base = _base_model()
    wrapper = None if base is None else vars(base)[FIELDS_SET]
    models = {kind for kind in kinds if base in kind.__mro__}
    if not models or not isinstance(wrapper, FieldsSet):
        return gc.get_referents(*parts)
    found = gc.get_referents(*(part for part in parts if type(part) not in models))
    for model in (part for part in parts if type(part) in models):
        own = gc.get_referents(model)
        sets = [each for each in own if type(each) is set]
        # Another set is in a slot of a subclass, or is a field in a dict that Python has inlined.
        is_only_set = len(sets) == 1 and sets[0] is getattr(model, FIELDS_SET, None)
        found += [each for each in own if each is not sets[0]] if is_only_set else own
    return found


def _base_model() -> Any:
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    return base if FIELDS_SET in getattr(base, "__slots__", ()) else None


def _rebuilt(names: Any) -> Any:
    if type(names) is set and rules.current.knows_models:
        # In place, since pydantic and users add to the set that they get.
        ordered = sorted(names)
        names.clear()
        names.update(ordered)
    return names


def _reduce_class(cls: Any) -> Any:
    if not rules.current.knows_models or generics.origin(cls) is cls:
        return cls.__qualname__
    has_name = getattr(sys.modules[cls.__module__], cls.__name__, None) is cls
    # An argument such as `Annotated[int, ...]` may contain functions that can't be pickled.
    if has_name and generics.describe(cls) is None:
        return cls.__qualname__
    return operator.getitem, (generics.origin(cls), cls.__pydantic_generic_metadata__["args"])
