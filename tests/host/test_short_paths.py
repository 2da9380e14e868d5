"""Each short path for a usual case gives the same bytes and errors as the general code."""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import enum
import functools
import pickle
import random
import sys
import types
import uuid
from importlib.machinery import SourceFileLoader
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypeVar
from unittest import mock

import pydantic
import pytest

import concoord
import concoord.object
from concoord._base import search
from concoord._base.facets import MISSING, Facet, Reach
from concoord._host.code import importer
from concoord._host.code.facets import Facets
from concoord._host.host import Host
from concoord._host.runtime import key_kinds, search_plans
from concoord._values import (
    caller_warnings,
    data_classes,
    former_names,
    forwarding,
    frozen,
    instances,
)
from concoord.testing import LocalObjects


@dataclasses.dataclass
class Line:
    product: str = "tea"


class Text(str):
    __slots__ = ()

    def __call__(self) -> None: ...


DATA = [
    "", "tea", 0, 1 << 70, 1.5, b"x", True, None, [1], (1, [2]), {"a": 1}, {1}, frozenset({1}),
    datetime.datetime(2026, 1, 2), datetime.date(2026, 1, 2), datetime.time(3),
    datetime.timedelta(4), decimal.Decimal("1.50"), uuid.UUID(int=5),
]  # fmt: skip
VALUES = [*DATA, Line(), Text("a"), collections.deque([1]), {1: 2}.keys(), iter(()), len, Line]
NAMES = "a", "b", "c"


def outcome(function: Any, *args: Any) -> Any:
    """Return the encoded result of a function, or its error."""
    try:
        return concoord.encode(function(*args))
    except Exception as error:
        return type(error), str(error)


def random_member(draws: random.Random) -> Any:
    def method(*_: object) -> str:
        return "computed"

    # Marks are also remembered by the name of their function.
    method.__qualname__ = "random_member"
    marked = draws.choice(
        [lambda it: it, concoord.readonly, concoord.internal, concoord.unrecorded]
    )
    wrapped = draws.choice([lambda it: it, property, staticmethod, functools.partial])
    return draws.choice(VALUES) if draws.random() < 0.5 else wrapped(marked(method))


def random_class(draws: random.Random) -> type:
    def members() -> dict[str, Any]:
        return {name: random_member(draws) for name in NAMES if draws.random() < 0.2}

    root = draws.choice([object, object, object, dict, Exception])
    own = members()
    if draws.random() < 0.3:
        own["__slots__"] = [it for it in NAMES if it not in own]
    if draws.random() < 0.1:
        own["__getattr__"] = lambda _, name: f"any {name}"
    if draws.random() < 0.1:
        own["__getattribute__"] = lambda it, name: [object.__getattribute__(it, name)]
    if draws.random() < 0.1:
        own["__dict__"] = property(lambda _: {"a": "shown"})
    inherited = members() | ({"__slots__": ()} if draws.random() < 0.5 else {})
    return type("Hosted", (type("Base", (root,), inherited),), own)


@pytest.mark.parametrize("seed", range(4))
def test_worker_reads_random_attributes_as_without_its_short_path(seed):
    draws = random.Random(seed)
    short_reads = 0
    for _ in range(150):
        cls = random_class(draws)
        instance = cls()
        for name in NAMES:
            outcome(object.__setattr__, instance, name, draws.choice([*VALUES, instance]))
        short = Facets(cls)
        general = Facets(cls)
        general._plain_data = lambda *_: MISSING
        facets = [Facet(reach, name, is_called=False) for reach in Reach for name in (*NAMES, "d")]
        found = [(it, short.find(it), general.find(it)) for it in facets]
        # The second round reads from a class that was patched after the lookup.
        for _ in range(2):
            for facet, one, other in (it for it in found if it[1] is not None):
                assert outcome(one.bind(instance, cls)) == outcome(other.bind(instance, cls)), facet
                short_reads += short._plain_data(instance, facet.name) is not MISSING
            setattr(cls, draws.choice(NAMES), random_member(draws))
    assert short_reads > 300


def test_value_that_overrides_an_internal_method_stays_refused():
    """Release 2.3 then refuses each attribute with that value, and all replicas must agree."""

    class Base:
        @concoord.internal
        def secret(self) -> None: ...

    cls = type("Hosted", (Base,), {"secret": None})
    instance = cls()
    instance.note = None
    with pytest.raises(AttributeError, match="no public method 'note'"):
        Facets(cls).find(Facet.of("_stored:note")).bind(instance, cls)()


class Cart:
    def __init__(self) -> None:
        self.total = 1

    def add(self) -> str:
        return "added"


def test_proxy_follows_patches_of_its_class():
    cart = LocalObjects(Cart).get(Cart)
    assert (cart.total, cart.add()) == (1, "added")
    with mock.patch.object(Cart, "total", property(lambda _: 2), create=True):
        assert cart.total == 2
    with mock.patch.object(Cart, "add", "constant"):
        assert cart.add == "constant"
    assert (cart.total, cart.add()) == (1, "added")


def test_calls_of_an_attribute_have_the_names_of_the_protocol():
    assert forwarding.reads_of(Cart, "total") == ["_stored:total", "_read:total", "_write:total"]


@pytest.mark.parametrize("value", DATA, ids=repr)
def test_value_is_frozen_as_it_would_be_in_a_list(value):
    alone = frozen.frozen(value)
    (in_list,) = frozen.frozen([value])
    assert (type(alone), alone) == (type(in_list), in_list)


def random_value_class(draws: random.Random) -> Any:
    names = draws.sample(NAMES, draws.randint(1, 3))
    if draws.random() < 0.3:
        fields = dict.fromkeys(names, (Any, None))
        return pydantic.create_model("Changing", __module__=__name__, **fields)
    compared = [
        (it, Any, dataclasses.field(default=0, compare=draws.random() < 0.7)) for it in names
    ]
    options = {it: draws.random() < 0.3 for it in ("frozen", "order", "slots")}
    cls = dataclasses.make_dataclass("Changing", compared, **options)
    cls.__module__ = __name__
    return cls


@pytest.mark.parametrize("seed", range(4))
def test_instances_are_sent_as_if_their_class_were_examined_each_time(seed, monkeypatch):
    draws = random.Random(seed)
    classes = [random_value_class(draws) for _ in range(6)]

    def sent_and_received(value: Any) -> Any:
        sent = concoord.encode(value)
        received = concoord.decode(sent)
        return sent, classes.index(type(received)) if type(received) in classes else None, received

    for _ in range(100):
        # The receiver may have another version of the class, as after a reload of its module.
        monkeypatch.setattr(sys.modules[__name__], "Changing", draws.choice(classes), raising=False)
        value = draws.choice(classes)()
        for name in draws.sample([*NAMES, "further"], 2):
            outcome(object.__setattr__, value, name, draws.choice(DATA))
        with monkeypatch.context() as patch:
            for name in "_compared", "_is_ordered":
                patch.setattr(data_classes, name, getattr(data_classes, name).__wrapped__)
            expected = outcome(sent_and_received, value)
        assert type(expected) is bytes
        assert outcome(sent_and_received, value) == expected


T = TypeVar("T")


class Box(pydantic.BaseModel, Generic[T]):
    content: Any = None


class Color(enum.Enum):
    RED = 1
    BLUE = object()


class Pair(NamedTuple):
    a: Any = None
    b: Any = None


@pytest.mark.parametrize("seed", range(4))
def test_instances_in_one_value_are_sent_as_if_each_were_alone(seed, monkeypatch):
    draws = random.Random(seed)
    classes = [*(random_value_class(draws) for _ in range(4)), Line, Box, Box[int], Box[str]]
    monkeypatch.setattr(former_names, "_classes", {"old.Row": Line, "old.Crate": Box})
    serialize = instances.serialize

    def random_value(depth: int) -> Any:
        if depth == 0 or draws.random() < 0.3:
            return draws.choice(VALUES if draws.random() < 0.1 else [*DATA, *Color, Path("a")])
        if draws.random() < 0.2:
            return Pair(random_value(depth - 1), random_value(depth - 1))
        value = draws.choice(classes)()
        for name in draws.sample([*NAMES, "content", "further"], 2):
            outcome(object.__setattr__, value, name, random_value(depth - 1))
        return value

    results = collections.Counter()
    for number in range(100):
        # A class may change between two values.
        draws.choice(classes[:4]).__qualname__ = f"Changed{number}"
        values = [random_value(2) for _ in range(10)]
        with monkeypatch.context() as patch:
            patch.setattr(instances, "serialize", lambda value, _: serialize(value))
            expected = outcome(list, values)
        assert outcome(list, values) == expected
        results[type(expected)] += 1
    assert min(results[bytes], results[tuple]) > 5


class Favourite:
    by_pair = concoord.Index("reader", "article")
    by_article = concoord.Index("article", keep_none=True)
    by_tag = concoord.Index(concoord.each("tags"), "reader")

    def fill(self, reader: Any, article: Any, tags: list[Any]) -> None:
        self.reader = reader
        self.article = article
        self.tags = tags


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("seed", range(4))
def test_random_searches_end_as_without_their_short_paths(seed, monkeypatch):
    draws = random.Random(seed)
    keys = ["ada", "bob", 1, 2]
    objects = LocalObjects(Favourite)
    # A migration or an earlier release may leave keys of several kinds.
    with monkeypatch.context() as patch:
        patch.setattr(key_kinds, "report", lambda *_: None)
        for name in range(20):
            objects.get(Favourite, name).fill(*draws.choices(keys, k=2), draws.sample(keys, 2))
    warnings: list[str] = []
    monkeypatch.setattr(caller_warnings, "add", warnings.append)

    def results(function: Any, index: Any, values: list[Any], options: dict[str, Any]) -> Any:
        def run() -> Any:
            found = function(index, *values, **options)
            return found if type(found) is int else list(found)

        warnings.clear()
        return outcome(run), list(warnings)

    odd = [*DATA, concoord.any_of(keys), concoord.any_of([])]
    conditions = [(Favourite.by_article, "ada")]
    options = {"reverse": True, "limit": 1, "start": 1, "prefix": "a", "where": conditions}
    for _ in range(400):
        arguments = (
            draws.choice([objects.count, objects.find, objects.distinct]),
            draws.choice([Favourite.by_pair, Favourite.by_article, Favourite.by_tag]),
            [draws.choice(draws.choice([keys, keys, odd])) for _ in range(draws.randint(0, 3))],
            {name: value for name, value in options.items() if draws.random() < 0.1},
        )
        with monkeypatch.context() as patch:
            for module in search, search_plans:
                patch.setattr(module, "are_single", lambda _: False)
            expected = results(*arguments)
        assert results(*arguments) == expected, arguments


class Author:
    def __init__(self) -> None:
        self.box = Box(content=["stored"])

    @concoord.readonly
    def profile(self) -> Any:
        return self.box


class Story:
    @concoord.readonly
    def summary(self) -> Any:
        profile = concoord.get(Author, "ada").profile()
        profile.content.append("for this row")
        return profile


def test_row_gets_its_own_copy_of_another_object_s_model():
    objects = LocalObjects(Author, Story)
    for cls, name in (Author, "ada"), (Story, "first"), (Story, "second"):
        concoord.create(objects.get(cls, name))
    rows = [it.result for it in objects.find(Story, call="summary")]
    assert rows == [objects.get(Story, "first").summary()] * 2
    assert rows[0].content == ["stored", "for this row"]
    assert objects.get(Author, "ada").profile().content == ["stored"]


class Diver:
    def dive(self, levels: int) -> None:
        if levels:
            self.dive(levels - 1)
        else:
            self.touch()

    @concoord.atomic
    def touch(self) -> None: ...


def test_stack_is_tested_from_the_same_depth_as_in_release_2_3(monkeypatch):
    """That release skips the test unless `check_stack` finds a frame at a fifth of the limit."""
    depths = []

    def check_stack(_: Host) -> None:
        frame, depth = sys._getframe(), 0
        while frame := frame.f_back:
            depth += 1
        depths.append(depth)

    monkeypatch.setattr(Host, "check_stack", check_stack)
    diver = LocalObjects(Diver).get(Diver)
    for levels in range(sys.getrecursionlimit() // 5):
        diver.dive(levels)
    assert min(depths) == sys.getrecursionlimit() // 5


def parts_of(code: types.CodeType) -> list[Any]:
    """Return the names and constants of some code, and of all code in it."""
    nested = [parts_of(it) if type(it) is types.CodeType else it for it in code.co_consts]
    return [code.co_filename, code.co_name, *nested]


def has_set(parts: Any) -> bool:
    return type(parts) is frozenset or (type(parts) in (list, tuple) and any(map(has_set, parts)))


READY_MADE_FILES = sorted(Path(concoord.object.__file__).parent.glob("*.py"))


def loaded_code(file: Path, text: bytes, package: str = "concoord.object") -> types.CodeType:
    name = f"{package}.{file.stem}"
    return importer._Loader(name, f"stored/{file.name}", text, str(file)).get_code(name)


def test_cached_code_of_ready_made_modules_equals_compiled_code(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "pycache_prefix", str(tmp_path))
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    for file in READY_MADE_FILES:
        text = file.read_bytes()
        compiled = compile(text, f"stored/{file.name}", "exec", dont_inherit=True)
        loaded_code(file, text)
        with monkeypatch.context() as patch:
            patch.setattr(importer, "compile", None, raising=False)
            patch.setattr(SourceFileLoader, "source_to_code", None)
            cached = loaded_code(file, text)
        assert cached == compiled
        # A pickle also shows which constants are the same object, as the record of an object does.
        assert pickle.dumps(constants_of(cached)) == pickle.dumps(constants_of(compiled))
        assert parts_of(cached) == parts_of(compiled)
        assert not has_set(parts_of(cached)), "a cached set may have another order"


def constants_of(code: types.CodeType) -> list[Any]:
    return [constants_of(it) if type(it) is types.CodeType else it for it in code.co_consts]


def test_stored_text_wins_over_the_file_of_this_release(tmp_path):
    for file in READY_MADE_FILES[0], tmp_path / "missing.py":
        assert "stored" in loaded_code(file, b"text = 'stored'").co_consts


def test_file_of_a_user_is_always_compiled(monkeypatch):
    monkeypatch.setattr(SourceFileLoader, "get_code", None)
    assert loaded_code(Path(__file__), Path(__file__).read_bytes(), "shop")
