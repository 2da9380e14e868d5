"""A path finds the stored values of an object, and nothing else."""

from __future__ import annotations

import collections
import dataclasses
import enum
import logging
import types
import uuid
from typing import Any, Generic, NamedTuple, TypeVar

import attrs
import pydantic
import pytest

from concoord import SortedDict
from concoord._base.paths import MISSING, Path, storage_of
from concoord._values.frozen import frozen
from concoord.standin import DATACLASS, Origin, Record
from concoord.threadingobject.dlock import DLock

T = TypeVar("T")


class Holder(Generic[T]):
    shared = "of the class"

    def __init__(self, data: Any) -> None:
        self.data = data


@dataclasses.dataclass(frozen=True, slots=True)
class Slotted:
    cents: int


@attrs.frozen
class Attributed:
    cents: int


class Pair(NamedTuple):
    currency: str
    cents: int


class Model(pydantic.BaseModel, extra="allow"):
    cents: int
    _note: str = "private"


class Color(enum.Enum):
    RED = 1


def at(text: str, data: Any) -> Any:
    return Path(text).follow(Holder(data))


@pytest.mark.parametrize(
    "data",
    [
        {"cents": 5},
        frozen({"cents": 5}),
        collections.OrderedDict(cents=5),
        collections.defaultdict(list, cents=5),
        collections.Counter(cents=5),
        types.SimpleNamespace(cents=5),
        Slotted(5),
        Attributed(5),
        Pair("EUR", 5),
        Model(cents=5),
        Record(Origin(DATACLASS, False, False, "shop", "Price"), {"cents": 5}, {}),
    ],
)
def test_path_passes_through_instances_and_dicts(data: Any) -> None:
    assert at("data", data) is data
    assert at("data.data.cents", Holder(data)) == 5
    assert at("data.other", data) is MISSING
    assert at("data.other.more", data) is MISSING
    assert at("data.cents.real", data) is MISSING


def test_model_has_extra_and_private_attributes() -> None:
    model = Model.model_validate({"cents": 1, "tip": 2})
    assert at("data.tip", model) == 2
    assert at("data._note", model) == "private"
    assert storage_of(Model).attribute_names(model) == ["cents", "tip", "_note"]


def test_digits_find_text_key_before_integer_key() -> None:
    assert at("data.7", {7: "number"}) == "number"
    assert at("data.-7", {-7: "number"}) == "number"
    assert at("data.7", {7: "number", "7": "text"}) == "text"
    assert at("data.07", {7: "number"}) is MISSING
    assert at("data.0", ["item"]) is MISSING


def test_path_does_not_leave_record() -> None:
    def function() -> None: ...

    vars(function)["tag"] = 1
    assert at("shared", None) is MISSING
    assert at("data.shared", Holder) is MISSING
    assert at("data.tag", function) is MISSING
    assert at("data.root", logging) is MISSING
    assert at("data._value_", Color.RED) is MISSING
    assert at("data.name", logging.getLogger("paths")) is MISSING
    assert at("data.int", uuid.UUID(int=1)) is MISSING
    assert at("data.key", SortedDict({"key": 1})) is MISSING
    assert not storage_of(SortedDict).is_open
    assert not storage_of(DLock).is_open


def test_no_code_of_user_runs() -> None:
    ran: list[object] = []

    class Meta(type):
        def __hash__(cls) -> int:
            ran.append("hash")
            return 0

    class Nosy(dict[str, int], metaclass=Meta):
        def __getattribute__(self, name: str) -> Any:
            ran.append(name)

        def __getitem__(self, key: str) -> Any:
            ran.append(key)

        __missing__ = __getitem__
        total = property(ran.append)

    nosy = Nosy(key=1)
    nosy.stored = 2
    ran.clear()
    found = [at(f"data.{name}", nosy) for name in ("key", "stored", "total", "other")]
    assert found == [1, 2, MISSING, MISSING]
    assert ran == []


def test_path_with_underscore_is_private() -> None:
    assert Path("data.net_cents").is_public
    assert not Path("_data.cents").is_public
    assert not Path("data._cents").is_public


@pytest.mark.parametrize("text", ["", "a.", ".a", "a..b", "__class__", "a.__dict__", "a" * 1001])
def test_malformed_path_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="path"):
        Path(text)


def test_path_must_be_text() -> None:
    with pytest.raises(TypeError, match="not int"):
        Path(7)  # type: ignore[arg-type]
