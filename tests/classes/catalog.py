"""Pydantic models and attrs classes as people write them, and a hosted class that takes them."""

from __future__ import annotations

import datetime  # noqa: TC003 - pydantic reads the annotations
import enum
import functools
import ipaddress  # noqa: TC003
import pathlib  # noqa: TC003
import random
import uuid
import warnings
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, TypeVar

import attrs
import pydantic
import pydantic_core
from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, PrivateAttr
from typing_extensions import TypedDict

import concoord

T = TypeVar("T")


class Size(enum.Enum):
    SMALL = "s"
    LARGE = "l"


class Item(BaseModel):
    name: str = Field(min_length=1)
    count: int = Field(1, gt=0)
    price: Decimal = Decimal(0)
    size: Size = Size.SMALL
    note: str = None

    @pydantic.computed_field
    @functools.cached_property  # concoord: ignore
    def total(self) -> Decimal:
        return self.count * self.price


class Order(BaseModel):
    id: uuid.UUID = Field(default_factory=uuid.uuid4)
    at: datetime.datetime | None = None
    items: list[Item] = []
    parent: Order | None = None
    limit: int = 100

    @pydantic.model_validator(mode="after")
    def within_limit(self) -> Order:
        if sum(item.count for item in self.items) > self.limit:
            raise ValueError("too many items")
        return self


class Page(BaseModel, Generic[T]):
    items: list[T]


class Tags(pydantic.RootModel[list[Annotated[str, Field(max_length=5)]]]):
    pass


class Sku(BaseModel, frozen=True):
    code: str
    variant: int = 0


class Person(BaseModel):
    first_name: str = Field(alias="firstName")
    city: str = Field("", validation_alias=pydantic.AliasPath("address", "city"))


class Open(BaseModel, extra="allow"):
    type: str = ""
    default: int = 0


class Closed(BaseModel, extra="forbid"):
    name: str


def _append(values: list[int]) -> list[int]:
    values.append(0)
    return values


class Login(BaseModel):
    """Each validator changes or refuses its own output."""

    password: Annotated[str, Field(min_length=3), AfterValidator(lambda it: f"hash({it})")]
    roles: Annotated[list[str], BeforeValidator(lambda it: it.split(","))]
    marks: Annotated[list[int], AfterValidator(_append)] = []
    settings: pydantic.Json[dict[str, int]] = None
    token: pydantic.Base64Str = ""
    visits: int = 0
    _secret: str = PrivateAttr("none")

    def model_post_init(self, _context: Any) -> None:
        self.visits += 1
        self._secret = f"after {self.visits}"

    @pydantic.model_validator(mode="after")
    def count(self) -> Login:
        self.visits += 10
        return self


class Hashed(BaseModel, revalidate_instances="never"):
    pin: Annotated[str, Field(max_length=4), AfterValidator(lambda it: f"hash({it})")]
    digits: Annotated[str, AfterValidator(lambda it: int(it.strip()))] = "0"


class Codes(BaseModel):
    code: Annotated[str, pydantic.StringConstraints(pattern="^[a-z]*$", to_upper=True)]
    stripped: Annotated[
        str,
        AfterValidator(lambda it: it.strip()),
        pydantic.StringConstraints(pattern="^[a-z]*$"),
        pydantic.StringConstraints(to_upper=True),
    ]


class Upper(BaseModel, str_to_upper=True):
    code: str = Field(pattern="^[a-z]+$")


class Price(BaseModel):
    cents: int = Field(gt=0)

    @pydantic.field_validator("cents")
    @classmethod
    def is_round(cls, cents: int) -> int:
        if cents % 5:
            raise ValueError("not round")
        return cents


class Unchecked(BaseModel, revalidate_instances="never"):
    pin: str = Field(max_length=4)

    @pydantic.model_validator(mode="after")
    def hash_pin(self) -> Unchecked:
        self.pin = f"hash({self.pin})"
        return self


with warnings.catch_warnings():
    warnings.simplefilter("ignore")

    class Old(BaseModel):
        """It has the validators of pydantic 1."""

        low: int
        high: list[int]

        @pydantic.validator("high")
        @classmethod
        def extend(cls, high: list[int]) -> list[int]:
            return _append(high)

        @pydantic.root_validator(skip_on_failure=True)
        @classmethod
        def in_order(cls, values: dict[str, Any]) -> dict[str, Any]:
            if values["low"] > values["high"][0]:
                raise ValueError("low is too high")
            return values


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Site(BaseModel):
    model_config = ConfigDict(use_enum_values=True)

    url: pydantic.HttpUrl
    key: pydantic.SecretStr = Field(min_length=3)
    quota: pydantic.ByteSize = 0
    size: Size = Size.SMALL
    pet: Cat | Dog = Field(Cat(), discriminator="kind")


class Mount(BaseModel):
    folder: pathlib.Path
    key: pydantic.FilePath | None = None
    host: pydantic.IPvAnyAddress
    peers: list[ipaddress.IPv4Network] = []


class Left(TypedDict):
    side: Literal["left"]
    next: Left | Right | None


class Right(TypedDict):
    side: Literal["right"]
    next: Left | Right | None


class Route(BaseModel):
    first: Left | None = None
    text: pydantic.Json[Left] = None


class Plugin(BaseModel):
    target: pydantic.ImportString


class Meeting(BaseModel):
    at: pydantic.FutureDatetime


class Even(BaseModel, hide_input_in_errors=True):
    number: Any

    @pydantic.field_validator("number")
    @classmethod
    def is_even(cls, number: Any) -> Any:
        if not isinstance(number, int) or number % 2:
            raise pydantic_core.PydanticCustomError("odd", "{what} is odd", {"what": "it"})
        return number


@pydantic.dataclasses.dataclass
class Entry:
    amount: int = Field(gt=0)
    memo: Annotated[str, AfterValidator(lambda it: f"<{it}>")] = ""
    tags: list[str] = Field(default_factory=list)


@attrs.define(kw_only=True)
class Parcel:
    grams: int = attrs.field(converter=lambda kilos: kilos * 1000, validator=attrs.validators.gt(0))
    _code: str = "none"
    label: str = attrs.field(init=False)
    note: str = attrs.field(default="", eq=False)

    def __attrs_post_init__(self) -> None:
        self.label = f"{self.grams} g"


@attrs.frozen(order=True, cache_hash=True)
class Slot:
    hour: int
    room: str = "a"


@attrs.define(slots=False)
class Loose:
    items: list[Item] = attrs.Factory(list)


@attrs.define
class TooHeavyError(Exception):
    grams: int


Wide = pydantic.create_model("Wide", **{f"field_{number}": (int, 0) for number in range(40)})


class Shop:
    def __init__(self) -> None:
        self.kept: list[Any] = []

    def echo(self, value: Any) -> tuple[str, Any]:
        return type(value).__name__, value

    def keep(self, value: Any) -> None:
        self.kept.append(value)

    @concoord.readonly
    def all(self) -> list[Any]:
        return self.kept

    def page(self) -> Page[Item]:
        self.kept.append(Page[Item](items=[Item(name="pen")]))
        return self.kept[-1]

    def parse(self, data: Any) -> Order:
        self.kept.append(data)
        return Order.model_validate(data)

    def fill(self, size: int) -> None:
        self.kept += [Wide() for _ in range(20)] + [bytes(size)]

    def set_fields(self, seed: int) -> None:
        chance = random.Random(seed)
        for model in self.kept[:20]:
            for name in chance.sample(sorted(Wide.model_fields), 12):
                setattr(model, name, 1)

    @concoord.readonly
    def orders(self) -> list[list[str]]:
        return [list(model.model_fields_set) for model in self.kept[:20]]

    def share_set(self) -> None:
        self.kept.append(self.kept[0].model_fields_set)

    @concoord.atomic
    def change_and_fail(self) -> None:
        self.kept[0].items[0].count = 7
        Item(name="")

    @concoord.atomic
    def ask(self, other: str, data: Any) -> Any:
        try:
            return concoord.get(Shop, other).parse(data)
        except pydantic.ValidationError as error:
            error.errors()[0]["input"].clear()
            return error
