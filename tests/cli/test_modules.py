"""Naming a module instead of its classes, and classes whose constructors need arguments."""

from __future__ import annotations

import functools
import importlib
import json
import sys
import types
from typing import TYPE_CHECKING

import pytest

import concoord
from concoord._base.interface import is_explicit
from concoord._values.module_classes import classes_of
from concoord.exception import NoSuchObjectError
from concoord.testing import Cluster, LocalObjects

if TYPE_CHECKING:
    from support.folders import Project

MIXED = """
import abc, dataclasses, enum, typing
from collections import OrderedDict

import pydantic

class Cart: ...
class Room:
    def __init__(self, size): self.size = size
    def count(self): return self.size
Alias = Cart
Numbers = list[int]
class _Private: ...
class Colour(enum.Enum): RED = 1
class Full(Exception): ...
class Point(typing.NamedTuple): x: int
class Row(typing.TypedDict): x: int
class Sized(typing.Protocol): ...
class Draft(pydantic.BaseModel): ...
class Base(abc.ABC):
    @abc.abstractmethod
    def run(self): ...
@dataclasses.dataclass
class Item: ...
"""


def module_of(source: str) -> types.ModuleType:
    module = types.ModuleType("mixed")
    exec(source, vars(module))
    return module


@pytest.mark.parametrize(
    ("end", "expected"),
    [
        ("", ["Cart", "Room"]),
        ("__all__ = ['OrderedDict', 'Item', 'Room', 'abc', 'Numbers']", ["OrderedDict", "Room"]),
    ],
)
def test_module_stands_for_its_classes_with_objects(end: str, expected: list[str]) -> None:
    assert [cls.__name__ for cls in classes_of(module_of(MIXED + end))] == expected


@pytest.mark.parametrize(
    "source",
    [
        "@concoord.atomic\nclass User(pydantic.BaseModel): age: int = 0",
        "@dataclasses.dataclass\nclass User: by_age = concoord.Index('age')",
        "@dataclasses.dataclass\nclass User:\n @concoord.atomic\n def greet(self): pass",
    ],
)
def test_class_of_values_that_is_marked_as_hosted_has_objects(source: str) -> None:
    module = module_of(f"import concoord, dataclasses, pydantic\n{source}")
    assert classes_of(module) == [module.User]


def test_module_without_such_a_class_is_refused() -> None:
    with pytest.raises(ValueError, match="has no class to host"):
        LocalObjects(module_of(MIXED + "__all__ = ['Item']"))


def test_class_is_explicit_only_if_it_can_not_be_created_without_arguments() -> None:
    class Positional:
        def __init__(self, size): ...

    class Keyword:
        def __init__(self, *, size): ...

    class Optional:
        def __init__(self, size=1, *more, colour="", **others): ...

    class Decorated:
        __init__ = functools.wraps(Positional.__init__)(lambda _self: None)

    class Filling(type):
        def __call__(cls):
            return super().__call__(1)

    class Filled(Positional, metaclass=Filling): ...

    class Declined(Positional):
        __concoord_explicit__ = False

    classes = [Positional, Keyword, Optional, Decorated, Filled, Declined, dict]
    assert [cls for cls in classes if is_explicit(cls)] == [Positional, Keyword]


def test_local_objects_take_a_module() -> None:
    module = module_of(MIXED)
    objects = LocalObjects(module)
    with pytest.raises(NoSuchObjectError):
        objects.get(module.Room, "a").count()
    assert concoord.create(objects.get(module.Room, "a"), 3)
    assert objects.get(module.Room, "b", size=4).count() == 4


@pytest.mark.long
def test_commands_and_test_clusters_take_modules(project: Project, monkeypatch) -> None:
    (project.folder / "app").mkdir()
    project.write("app/__init__.py", "print('imported')")
    project.write("app/rooms.py", "class Room:\n def __init__(self, size): self.size = size")
    project.write("broken.py", "class Broken")
    monkeypatch.syspath_prepend(project.folder)
    monkeypatch.delitem(sys.modules, "shop", raising=False)
    shop = importlib.import_module("shop")
    del sys.modules["shop"]
    assert Cluster(1, shop).object == "shop.Cart"
    assert project.command("check", "shop", "app.rooms").returncode == 0
    with Cluster(1, "shop") as cluster:
        upgrade = ["upgrade", "-b", cluster.address, "--json"]
        added = json.loads(project.command(*upgrade, "shop", "app.rooms").stdout)["added"]
        assert added == ["app.rooms.Room"]
        with concoord.connect(cluster.address) as cart:
            assert cart.add("tea") == 1
        refused = project.command(*upgrade, "broken")
        assert (refused.returncode, "SyntaxError" in refused.stderr) == (4, True)
