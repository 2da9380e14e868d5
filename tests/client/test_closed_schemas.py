"""JSON is refused for an unknown key only if no class or validator may use that key."""

import dataclasses
import json
from collections.abc import Sequence

import pydantic
import pytest

from concoord._values.closed_schemas import ClosedSchema, unknown_keys


class Place(pydantic.BaseModel):
    city: str


class Before(pydantic.BaseModel):
    city: str

    @pydantic.model_validator(mode="before")
    @classmethod
    def rename(cls, data):
        return {"city": data["town"], **data}


class Wrap(pydantic.BaseModel):
    city: str

    @pydantic.model_validator(mode="wrap")
    @classmethod
    def rename(cls, data, handler):
        return handler({"city": data["town"], **data})


class Hook(pydantic.BaseModel, extra="ignore"):
    place: Place


@dataclasses.dataclass
class Line:
    price: int
    total: int = dataclasses.field(init=False)

    def __post_init__(self):
        self.total = 2 * self.price


class Trip(pydantic.BaseModel):
    stops: Sequence[Place] = ()
    before: Before | None = None
    wrap: Wrap | None = None
    hook: Hook | None = None
    line: Line | None = None

    @pydantic.computed_field
    @property
    def length(self) -> int:
        return len(self.stops)


@pytest.fixture(params=["json", "python"])
def validate(request):
    def run(validator, data):
        if request.param == "json":
            return validator.validate_json(json.dumps(data))
        return validator.validate_python(data)

    return lambda data: ClosedSchema(Trip.__pydantic_core_schema__).validate(data, run)


@pytest.mark.parametrize(
    "data",
    [
        {"before": {"town": "Rome"}},
        {"wrap": {"town": "Rome"}},
        {"hook": {"place": {"city": "Rome", "zip": 1}}},
        {"line": {"price": 1, "total": 2}, "length": 0},
    ],
)
def test_key_that_the_model_uses_or_tolerates_is_accepted(validate, data):
    assert validate(data) == Trip.model_validate(data)


@pytest.mark.parametrize("key", ["zip", "length", "total"])
def test_key_that_only_another_class_takes_is_refused(validate, key):
    with pytest.raises(pydantic.ValidationError) as raised:
        validate({"stops": [{"city": "Rome", key: 1}], "length": 1})
    assert unknown_keys(raised.value) == [("stops", 0, key)]
