"""The gateway and `concoord call` convert JSON to the annotated types, and publish schemas."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

import jsonschema
import pytest
from annotated import ANNOTATIONS
from openapi_spec_validator import validate
from support.dev import CONCOORD, Dev
from support.paths import CLASSES
from support.waiting import until

import concoord

if TYPE_CHECKING:
    from collections.abc import Iterator

ID = "30313233-3435-3637-3839-616263646566"
LINE = "Line(unit_price=Decimal('1.50'), count=1, checks=1)"

# The method, a plain argument, its `repr` in the method, and the plain result if that differs.
ACCEPTED: list[tuple[Any, ...]] = [
    ("int", 5.0, "5"),
    ("float", 5, "5.0"),
    ("bool", True, "True"),
    ("str", "5", "'5'"),
    ("bytes", "AP8=", r"b'\x00\xff'"),
    ("optional", None, "None"),
    ("text_or_date", "2026-01-31", "'2026-01-31'"),
    ("number", 5, "5"),
    ("literal", 1, "1"),
    ("colour", "red", "<Colour.RED: 'red'>"),
    ("mode", 2, "<Mode.WRITE: 2>"),
    ("pair", [1, "a"], "(1, 'a')"),
    ("tuple", [2], "(<Level.HIGH: 2>,)"),
    ("set", [[1, 2]], "frozenset({(1, 2)})"),
    ("decimals", [1.5], "{Decimal('1.5')}", ["1.5"]),
    (
        "by_int",
        {"-7": "PT90M"},
        "{-7: datetime.timedelta(seconds=5400)}",
        {"-7": "P0DT1H30M0S"},
    ),
    (
        "by_int",
        {"1": "1m30s", "2": 0.5},
        "{1: datetime.timedelta(seconds=90), 2: datetime.timedelta(microseconds=500000)}",
        {"1": "P0DT0H1M30S", "2": "P0DT0H0M0.5S"},
    ),
    (
        "by_colour",
        {"red": {"amount": 1, "note": None}},
        "{<Colour.RED: 'red'>: Item(amount=1, note=None)}",
    ),
    ("sequence", ["1.10"], "[Decimal('1.10')]"),
    ("iterable", [1], "[1]"),
    (
        "datetime",
        "2026-01-31T10:00:00.5Z",
        "datetime.datetime(2026, 1, 31, 10, 0, 0, 500000, tzinfo=datetime.timezone.utc)",
        "2026-01-31T10:00:00.500000+00:00",
    ),
    ("ids", [ID], f"[UUID('{ID}')]"),
    (
        "entry",
        {"items": [], "date": "2026-01-31"},
        "Entry(items=[], date=datetime.date(2026, 1, 31), tags=set())",
        {"items": [], "date": "2026-01-31", "tags": []},
    ),
    ("chain", {"next": {"next": None}}, "Left(next=Left(next=None))"),
    ("page", {"rows": [ID]}, f"Page(rows=[UUID('{ID}')])"),
    (
        "days",
        {"rows": [], "next": {"rows": ["2026-01-31"], "next": None}},
        "Days(rows=[], next=Days(rows=[datetime.date(2026, 1, 31)], next=None))",
    ),
    ("point", [1, 2], "Point(x=1.0, y=2.0)"),
    ("point", {"x": 1}, "Point(x=1.0, y=0.0)", [1, 0]),
    ("session", {"since": "10:00:00", "z": 1}, "{'since': datetime.time(10, 0), 'z': 1}"),
    ("box", {"size": 3, "level": 2}, "Box(_size=3, level=<Level.HIGH: 2>)"),
    (
        "order",
        {"lines": [{"unitPrice": "1.50"}], "due": "2026-01-31"},
        f"Order(lines=[{LINE}], due=datetime.date(2026, 1, 31), parent=None, note=None)",
        {
            "lines": [{"unitPrice": "1.50", "count": 1, "checks": 1}],
            "due": "2026-01-31",
            "parent": None,
            "note": None,
        },
    ),
    ("coupons", [{"percent": 5}], "[Coupon(percent=5)]"),
    ("positive", 1, "1"),
    ("short", ["a", "5"], "['a', '5']"),
    ("pattern", "ab", "'ab'"),
    ("json", {"a": [1, {"b": "c"}]}, "{'a': [1, {'b': 'c'}]}"),
    ("hidden", [{"a": 1}], "[{'a': 1}]"),
    ("any", [1.5], "[1.5]"),
]

# The method, an argument that contradicts its schema, and the fields that the error names.
REFUSED = [
    ("int", 0.5, ""),
    ("int", True, ""),
    ("int", "5", ""),
    ("int", None, ""),
    ("bool", 1, ""),
    ("str", 5, ""),
    ("optional", "a", ""),
    ("literal", True, ""),
    ("colour", "RED", ""),
    ("pair", [1], ""),
    ("pair", [1, 2], "[1]"),
    ("by_int", {"a": "P1D"}, ".a"),
    ("by_colour", {"red": {}}, ".red.amount"),
    ("by_colour", {"dark red": {"amount": 1}}, '["dark red"]'),
    ("sequence", "12", ""),
    ("entry", {"items": [{"amount": 1}, {"amount": 1}, {"amount": "1"}]}, ".items[2].amount"),
    ("entry", {"items": [], "colour": 1, "date": 5}, ".colour .date"),
    ("chain", {"next": {"next": 5}}, ".next.next"),
    ("page", {"rows": [5]}, ".rows[0]"),
    ("session", {"user": "ada"}, ".since"),
    ("order", {"lines": [{"unitPrice": 0}, {}]}, ".lines[0].unitPrice .lines[1].unitPrice"),
    ("order", {"lines": [{"unitPrice": 1, "count": "2"}]}, ".lines[0].count"),
    ("order", {"lines": [], "parent": {}}, ".parent.lines"),
    ("coupons", [{"percent": 101}], "[0].percent"),
    ("positive", 0, ""),
    ("short", ["a"] * 3, ""),
    ("pattern", "xa", ""),
    ("json", {"a": [None]}, ".a[0]"),
    ("hidden", 5, ""),
]


def instance(class_name: str, **fields: Any) -> dict[str, Any]:
    named = {"kind": "dataclass", "module": "annotated", "name": class_name}
    return {"$instance": {**named, "fields": fields}}


# As above, for what the schema can't tell.
INVALID = [
    ("bytes", "?", ""),
    ("datetime", "2026-02-30T10:00:00", ""),
    ("by_int", {"1": "P"}, '["1"]'),
    ("by_int", {"1": "1s", "1.0": "2s"}, '["1.0"]'),
    ("sequence", ["NaN"], "[0]"),
    ("sequence", [1234567890.123456789], "[0]"),
    ("int", 1e23, ""),
    ("mode", 4, ""),
    ("int", {"$decimal": "1"}, ""),
    ("entry", {"items": [{"amount": -1}]}, ".items[0]"),
    ("entry", {"items": [instance("Item", amount="1")]}, ".items[0].amount"),
    ("box", {"size": 10}, ""),
    ("decimals", [str(n * (2**61 - 1)) for n in range(100)], ""),
]


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    folder = tmp_path_factory.mktemp("types")
    shutil.copy(CLASSES / "annotated.py", folder)
    with Dev(folder, "annotated.Types", "annotated.Shop") as dev:
        yield dev


@pytest.fixture(scope="module")
def document(dev: Dev) -> dict[str, Any]:
    return dev.ask("GET", "openapi.json")


def problem(dev: Dev, method: str, path: str, body: Any = None) -> dict[str, Any]:
    with contextlib.closing(dev.send(method, path, body)) as connection:
        return json.load(connection.getresponse())


def refused(dev: Dev, path: str, body: Any, method: str = "POST") -> list[str]:
    """Return the fields that the refusal of a call names."""
    reply = problem(dev, method, f"call/{path}", body)
    assert (reply.get("status"), reply.get("type")) == (422, "urn:concoord:raised"), reply
    assert reply["exception"]["name"] == "TypeError", "as in release 2.0"
    return [error["field"] for error in reply["errors"]]


def fits(document: dict[str, Any], part: dict[str, Any], value: Any) -> bool:
    schema = {**part["content"]["application/json"]["schema"], "components": document["components"]}
    return jsonschema.Draft202012Validator(schema).is_valid(value)


def test_each_annotation_is_tried() -> None:
    assert {case[0] for case in ACCEPTED} == set(ANNOTATIONS)


@pytest.mark.parametrize("case", ACCEPTED, ids=lambda case: case[0])
def test_plain_json_becomes_the_type_and_returns_as_the_schema_says(
    dev: Dev, document: dict[str, Any], case: tuple[Any, ...]
) -> None:
    name, value, shown, *other = case
    assert dev.ask("POST", f"call/Types/show_{name}", [value]) == shown
    result = dev.ask("POST", f"call/Types/echo_{name}?plain=true", {"value": value})
    assert [result] == (other or [value])
    operation = document["paths"][f"/v1/call/Types/echo_{name}"]["post"]
    assert fits(document, operation["requestBody"], {"value": value})
    assert fits(document, operation["responses"]["200"], {"result": result})


@pytest.mark.parametrize("case", ACCEPTED, ids=lambda case: case[0])
def test_get_takes_the_argument_as_the_document_says(
    dev: Dev, document: dict[str, Any], case: tuple[Any, ...]
) -> None:
    name, value, shown, *_ = case
    parameter = document["paths"][f"/v1/call/Types/show_{name}"]["get"]["parameters"][-1]
    texts = [json.dumps(value)]
    if "schema" in parameter and name != "any":
        items = value if isinstance(value, list) else [value]
        texts = [it if isinstance(it, str) else json.dumps(it) for it in items]
    assert dev.ask("GET", f"call/Types/show_{name}?{urlencode({'value': texts}, True)}") == shown


@pytest.mark.parametrize("case", ACCEPTED, ids=lambda case: case[0])
def test_result_with_tags_is_accepted_as_an_argument(dev: Dev, case: tuple[Any, ...]) -> None:
    name, value, shown, *_ = case
    tagged = dev.ask("POST", f"call/Types/echo_{name}", [value])
    assert dev.ask("POST", f"call/Types/show_{name}", [tagged]) == shown


@pytest.mark.parametrize(
    ("name", "value", "fields"), REFUSED + INVALID, ids=lambda it: f"{it}"[:30]
)
def test_refusal_names_the_fields(
    dev: Dev, document: dict[str, Any], name: str, value: Any, fields: str
) -> None:
    expected = [
        "value" + field for field in (fields.split(" ") if '["' not in fields else [fields])
    ]
    assert refused(dev, f"Types/echo_{name}", [value]) == expected
    body = document["paths"][f"/v1/call/Types/echo_{name}"]["post"]["requestBody"]
    assert (name, value, fields) in INVALID or not fits(document, body, {"value": value})


@pytest.mark.long
def test_document_is_valid_and_names_the_classes(document: dict[str, Any]) -> None:
    validate(document)
    schemas = document["components"]["schemas"]
    assert {"Entry", "EntryResult", "Order", "Line", "Json", "Colour", "Session2"} <= set(schemas)
    assert "ColourResult" not in schemas
    assert schemas["Session"]["required"] == ["session", "ttl"]
    assert {"$ref": "#/components/schemas/Left"} in schemas["Left"]["properties"]["next"]["anyOf"]
    assert document["paths"]["/v1/call/Shop/book"].keys() == {"post"}


def test_number_becomes_a_decimal_with_the_digits_that_were_written(dev: Dev) -> None:
    numbers = ["19.90", "19.9", "20.00", "-0.50", "1E+2", "7"]
    shown = ", ".join(f"Decimal('{it}')" for it in numbers)
    body = f"[[{', '.join(numbers)}]]".encode()
    assert dev.ask("POST", "call/Types/show_sequence", body) == f"[{shown}]"
    calls = b'{"calls": [{"class": "Types", "method": "show_sequence", "args": %s}]}' % body
    assert dev.ask("POST", "transaction", calls) == {"results": [f"[{shown}]"]}
    order = b'{"value": {"lines": [{"unitPrice": 1.50, "count": 1}]}}'
    assert LINE in dev.ask("POST", "call/Types/show_order", order)
    assert "Decimal('2.0')" in dev.ask(
        "POST", "call/Types/show_order", order.replace(b"1.50", b"2.0")
    )
    assert dev.ask("POST", "call/Types/show_any", b"[[1.50]]") == "[1.5]"


@pytest.mark.parametrize("number", [b"12345678901234567.89", b"0.10000000000000000001", b"1e-400"])
def test_number_with_too_many_digits_for_a_decimal_is_refused_with_the_limit(
    dev: Dev, number: bytes
) -> None:
    for name, value in ("sequence", b"[%s]"), ("order", b'{"lines": [{"unitPrice": %s}]}'):
        reply = problem(dev, "POST", f"call/Types/show_{name}", b"[%s]" % (value % number))
        assert "15 digits: write a longer decimal in quotes" in reply["detail"]


def test_refused_call_creates_no_object(dev: Dev) -> None:
    assert refused(dev, "Shop/book?name=never", {}) == ["entry"]
    assert refused(dev, "Shop/__concoordcreate__?name=never", ["soon"]) == ["opened"]
    assert dev.ask("POST", "call/Shop/__concoordcreate__?name=never", ["2026-01-31"]) is None
    assert dev.ask("GET", "call/Shop/describe?name=never") == "datetime.date(2026, 1, 31) 0"


def test_all_kinds_of_parameter_are_converted(dev: Dev) -> None:
    spread = "(1, (datetime.date(2026, 1, 31),), {})"
    assert dev.ask("POST", "call/Shop/spread", [1, "2026-01-31"]) == spread
    assert refused(dev, "Shop/spread", [1, "2026-01-31", 5]) == ["days[1]"]
    assert refused(dev, "Shop/spread", {"tea": "1.5", "milk": []}) == ["first", "milk"]
    assert refused(dev, "Shop/untyped", [1, 2, 3]) == ["[2]"]
    assert refused(dev, "Shop/untyped", {"value": 1, "size": 2}) == ["size"]
    assert dev.ask("POST", "call/Shop/untyped", [{"$set": [1]}, None]) == "({1}, None)"
    assert dev.ask("POST", "call/Shop/decorated", [2]) == "adaada"


def test_no_name_of_a_client_is_imported(dev: Dev) -> None:
    assert refused(dev, "Shop/install", {"plugin": {"module": "json"}}) == ["plugin"]
    assert refused(dev, "Shop/install", {"module": "json"}) == ["module"]


def test_model_with_tags_is_validated_too(dev: Dev) -> None:
    assert dev.ask("POST", "call/Shop/add_line", [instance("Line", unitPrice=0)]) == "422 raised"


def test_model_gets_no_number_that_has_lost_digits(dev: Dev) -> None:
    assert refused(dev, "Shop/add_line", [{"unitPrice": 1234567890.1234567}]) == ["line.unitPrice"]
    assert refused(dev, "Shop/add_line", [{"unitPrice": 1.5, "count": 1e18}]) == ["line.count"]


def test_nested_unions_take_no_exponential_time(dev: Dev) -> None:
    value: Any = 5
    for _ in range(90):
        value = {"next": value}
    assert refused(dev, "Types/echo_chain", [value]) == ["value" + ".next" * 90]


@pytest.mark.long
def test_input_that_would_stall_pydantic_is_refused(dev: Dev) -> None:
    def nested(field: str, depth: int) -> Any:
        return {"op": "and", field: nested(field, depth - 1) if depth else None}

    assert dev.ask("POST", "call/Shop/search", [[nested("slow", 8), nested("fast", 80)]]) is None
    # The limit is for the whole call.
    assert refused(dev, "Shop/search", [[nested("slow", 15), nested("slow", 16)]]) == ["filters[1]"]
    for line in [
        {"unitPrice": 1, "count": {"$decimal": "1e999999999"}},
        {"unitPrice": {"$int": "0x" + "f" * 5000}},
    ]:
        assert refused(dev, "Shop/add_line", [line]) == ["line"]
        assert (
            "4300 digits"
            in problem(dev, "POST", "call/Shop/add_line", [instance("Line", **line)])["detail"]
        )


def test_query_has_the_arguments_of_a_get(dev: Dev) -> None:
    assert dev.ask("GET", "call/Shop/find?name=s&arg.name=1&note=2&limit=3") == "('1', '2', 3)"
    assert (
        dev.ask("GET", 'call/Shop/find?args=["a"]&limit=3'.replace('"', "%22")) == "('a', None, 3)"
    )
    assert refused(dev, "Shop/find?arg.name=a&limit=many", None, "GET") == ["limit"]
    assert refused(dev, "Shop/find?arg.name=a&limit=1&limit=2", None, "GET") == ["limit"]
    assert dev.ask("GET", "call/Shop/find?arg.name=a&size=1") == "400 bad-request"
    assert dev.ask("POST", "call/Shop/find?limit=1", ["a"]) == "400 bad-request"
    assert (
        dev.ask("GET", "call/Shop/find?arg.name=a", Sec_Fetch_Site="cross-site") == "403 cross-site"
    )
    with contextlib.closing(dev.send("GET", "call/Shop/describe")) as connection:
        assert connection.getresponse().headers["Cache-Control"] == "no-store"
    assert dev.ask("GET", "call/Shop/book") == "400 bad-request"
    assert dev.ask("GET", "call/Shop/unknown") == "404 not-found"


def test_plus_of_an_offset_needs_no_escape_in_the_query(dev: Dev) -> None:
    assert "seconds=3600" in dev.ask("GET", "call/Types/show_datetime?value=2027-01-01T10:00+01:00")
    assert "tzinfo" not in dev.ask("GET", "call/Types/show_datetime?value=2027-01-01+10:00")


def test_built_in_objects_have_plain_results_and_arguments_in_the_query(dev: Dev) -> None:
    dev.ask("POST", "call/Map/put?name=m", [5, {"$tuple": [{"$date": "2026-01-31"}]}])
    assert dev.ask("GET", "call/Map/get?name=m&key=5&plain") == ["2026-01-31"]
    assert dev.ask("GET", "call/Map/get?name=m&key=five") is None


def test_named_tuple_is_an_array_in_plain_json(dev: Dev) -> None:
    point = dev.ask("POST", "call/Types/echo_point", [[1, 2]])
    assert dev.ask("POST", "call/Types/echo_any?plain", [point]) == [1, 2]
    dev.ask("POST", "call/Map/put?name=points", [1, point])
    assert dev.ask("GET", "call/Map/get?name=points&key=1&plain") == [1, 2]


def test_path_is_a_text_in_plain_json(dev: Dev) -> None:
    path = instance("PosixPath", root="/srv")
    path["$instance"]["module"] = "pathlib"
    assert dev.ask("POST", "call/Types/show_any", [path]) == "PosixPath('/srv')"
    assert dev.ask("POST", "call/Types/echo_any?plain", [path]) == "/srv"


def test_parked_call_gets_a_plain_result(dev: Dev) -> None:
    line = {"unitPrice": "1", "count": 1, "checks": 1}
    with contextlib.closing(dev.send("POST", "call/Shop/next_line?name=w&plain")) as connection:
        until(lambda: dev.ask("GET", "call/Shop/waiters?name=w"))
        assert dev.ask("POST", "call/Shop/add_line?name=w&plain", [{"unitPrice": 1}]) == line
        assert json.load(connection.getresponse()) == {"result": line}


def test_watchers_see_the_arguments_as_they_were_sent(dev: Dev) -> None:
    with contextlib.closing(dev.send("GET", "watch/Shop?name=watched")) as connection:
        lines = (it for it in connection.getresponse() if it.startswith(b"data"))
        next(lines)
        dev.ask("POST", "call/Shop/untyped?name=watched", {"value": 1})
        change = json.loads(next(lines).removeprefix(b"data:"))["change"]
    assert change == ["untyped", {"$tuple": []}, {"value": 1}]


def test_command_converts_and_python_clients_are_not_checked(
    dev: Dev, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CONCOORD_TOKEN", dev.token)

    def call(*words: str) -> subprocess.CompletedProcess[str]:
        command = [*CONCOORD, "call", "-b", dev.bootstrap, *words]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    assert call("echo_sequence", '[["1.10"]]').stdout == '[{"$decimal":"1.10"}]\n'
    assert call("echo_sequence", "[[1.10]]").stdout == '[{"$decimal":"1.10"}]\n'
    assert call("echo_point", "[[1, 2]]", "--plain").stdout == "[1.0,2.0]\n"
    assert call("echo_colour", '["red"]', "--plain", "--json").stdout == '{"returned":"red"}\n'
    failed = call("book", '{"entry": {"items": [{"amount": 0.5}]}}', "--class", "Shop")
    assert failed.returncode == 2
    assert "entry.items[0].amount: expected an integer, not a number" in failed.stderr
    with concoord.connect(dev.bootstrap) as types:
        assert types.show_int("five") == "'five'"


@pytest.mark.long
def test_upgrade_changes_the_conversion_together_with_the_code(dev: Dev) -> None:
    """It comes last, since it changes the classes. `concoord dev` upgrades when a file changes."""
    source = dev.folder / "annotated.py"
    line = {"unitPrice": "1", "count": 1, "checks": 1}
    with contextlib.closing(dev.send("POST", "call/Shop/next_line?name=u&plain")) as connection:
        until(lambda: dev.ask("GET", "call/Shop/waiters?name=u"))
        changed = source.read_text().replace('"str": "Sku"', '"str": "Decimal"')
        source.write_text(changed.replace("return repr(value)", "return 'new ' + repr(value)"))
        while (shown := dev.ask("GET", "call/Types/show_str?value=5")) == "'5'":
            pass
        assert shown == "new Decimal('5')"
        assert '"decimal"' in json.dumps(
            dev.ask("GET", "openapi.json")["paths"]["/v1/call/Types/show_str"]
        )
        dev.ask("POST", "call/Shop/add_line?name=u", [{"unitPrice": 1}])
        assert json.load(connection.getresponse()) == {"result": line}
