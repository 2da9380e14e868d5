"""A hosted class that stores any argument, for tests of instances, keys and times."""

from __future__ import annotations

import dataclasses
import datetime
import enum
import zoneinfo
from collections.abc import Hashable, Sequence  # noqa: TC003 - the worker evaluates annotations
from typing import Annotated, Literal, NamedTuple, Protocol, TypedDict

import attrs
import pydantic

import concoord
import concoord.object


class Tag(pydantic.BaseModel):
    name: str = pydantic.Field(max_length=5)


class Draft(pydantic.BaseModel):
    title: str
    tags: list[Tag] = []


@dataclasses.dataclass(frozen=True)
class Author:
    name: str
    karma: int = 0


@attrs.define
class Image:
    url: str


class Place(NamedTuple):
    x: int
    y: int = 0


class Mood(enum.Enum):
    GLAD = 1


@dataclasses.dataclass
class Entry:
    mood: Mood


class Named(Protocol):
    name: str


class Bundle(TypedDict):
    author: Author


class Login(pydantic.BaseModel):
    password: str = pydantic.Field(min_length=3, max_length=8, pattern="^[a-z]+$")
    codes: list[Annotated[str, pydantic.Field(max_length=2)]] = []
    key: pydantic.SecretStr = pydantic.Field("", max_length=2)
    name: str = pydantic.Field("", max_length=2)

    @pydantic.field_validator("password")
    @classmethod
    def hashed(cls, password: str) -> str:
        return f"hash({password})"

    @pydantic.field_validator("codes")
    @classmethod
    def marked(cls, codes: list[str]) -> list[str]:
        return [f"code {it}" for it in codes]

    @pydantic.field_validator("key")
    @classmethod
    def salted(cls, key: pydantic.SecretStr) -> pydantic.SecretStr:
        return pydantic.SecretStr(f"salt{key.get_secret_value()}")


class Pin(pydantic.BaseModel):
    digits: str = pydantic.Field(max_length=4)

    @pydantic.model_validator(mode="after")
    def hashed(self) -> Pin:
        self.digits = f"hash({self.digits})"
        return self


@concoord.recorded
class Post:
    by_key = concoord.Index("key")
    by_pair = concoord.Index("group", "key")

    def __init__(self, draft: Draft | None = None):
        self.draft = draft
        self.group = None
        self.key = None
        self.items = concoord.SortedDict()

    def save(self, draft: Draft):
        self.draft = draft

    def keep(self, value):
        self.draft = value

    def refuse(self, value):
        raise ValueError(value)

    def encoded(self, value):
        return concoord.encode(value)

    def announce(self, value):
        concoord.emit(value)

    @concoord.readonly
    def shown(self):
        return repr(self.draft)

    @concoord.readonly
    def kept(self):
        return self.draft

    @concoord.readonly
    def show(
        self,
        *authors: Author,
        images: dict[Author, list[Image | None]] | None = None,
        pair: tuple[Place, Mood] | None = None,
        bundle: Bundle | None = None,
        **others: Author | Draft,
    ):
        return repr([*authors, *filter(None, [images, pair, bundle]), *others.values()])

    @concoord.readonly
    def is_glad(
        self,
        mood: Mood | None = None,
        moods: list[Mood] | dict[Mood, int] | None = None,
        glad: Literal[Mood.GLAD] | None = None,
        anything=None,
    ):
        return mood == Mood.GLAD

    @concoord.readonly
    def describe(self, level: int, point: Sequence[int], named: Named, keys: list[Hashable]):
        return level == 2, point[0], named.name

    def set(self, key, group=None):
        self.key = key
        self.group = group

    def put(self, key):
        self.items[key] = None

    @concoord.readonly
    def item(self, key):
        return self.items[key]

    @concoord.readonly
    def count(self, key):
        return concoord.count(Post.by_key, key)

    def queued(self):
        queue = concoord.object.Queue()
        queue.put(datetime.datetime(2027, 3, 27, 12, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin")))
        return str(queue.get().tzinfo)

    def next_day(self, time: datetime.datetime):
        return time + datetime.timedelta(days=1)
