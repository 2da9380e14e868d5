"""Pydantic models and attrs classes as arguments, results and items."""

from __future__ import annotations

import collections
import copy
import datetime
import json
import pathlib
import subprocess
import sys
from decimal import Decimal
from typing import Annotated, Any

import annotated_types
import attrs
import pydantic
import pytest
from catalog import (
    Cat,
    Closed,
    Codes,
    Dog,
    Entry,
    Even,
    Hashed,
    Item,
    Login,
    Loose,
    Meeting,
    Mount,
    Old,
    Open,
    Order,
    Page,
    Parcel,
    Person,
    Plugin,
    Price,
    Route,
    Shop,
    Site,
    Size,
    Sku,
    Slot,
    Tags,
    TooHeavyError,
    Unchecked,
    Upper,
)
from support import frames
from support.dev import CONCOORD
from support.frames import WorkerProcess

import concoord
from concoord import standin
from concoord._base import rules, tracebacks
from concoord._concoord import decode, encode
from concoord._values import effort, instances, kinds
from concoord.proxy import Map, PriorityQueue, Queue
from concoord.testing import Cluster, LocalObjects

PEN = Item(name="pen", price=Decimal("1.50"), size=Size.LARGE)
ORDER = Order(at="2026-01-31T10:00:00Z", items=[PEN], parent=Order())
VALUES = [
    PEN,
    ORDER,
    Page[Item](items=[PEN]),
    Page[Page[int] | None](items=[None, Page[int](items=[1])]),
    Page[dict[str, tuple[Size, ...]]](items=[]),
    Page(items=[1]),
    Tags(["a"]),
    pydantic.RootModel[int](3),
    {Sku(code="a"): 1},
    Person(firstName="Ann", address={"city": "Oslo"}),
    Open(type="a", more=[PEN], copy=1),
    Login(password="abc", roles="a,b", marks=[1], settings='{"a": 1}', token="YQ=="),
    Hashed(pin="1234", digits=" 7"),
    Codes(code="a", stripped=" b"),
    Upper(code="a"),
    Unchecked(pin="1234"),
    Old(low=1, high=[2]),
    Site(url="https://example.org/a", key="abc", quota="1KiB", size="l", pet=Dog()),
    pydantic.SecretBytes(b"a"),
    Mount(folder="/srv", host="::1", peers=["10.0.0.0/8"]),
    pathlib.PurePosixPath("a/b"),
    Entry(amount=1, memo="a"),
    Parcel(grams=2, code="x", note="soon"),
    {Slot(9)},
    Loose([PEN]),
]


class Shown(Even, hide_input_in_errors=False):
    """Its errors contain their input."""


def raw(cls: type, others: dict[str, Any] | None = None, /, **fields: Any) -> standin.Record:
    """Return what a client in another language sends."""
    origin = standin.Origin(standin.DATACLASS, False, False, cls.__module__, cls.__name__)
    return standin.Record(origin, fields, others or {})


def built(cls: type, /, **fields: Any) -> standin.Record:
    """Return what a Python client sends whose class has these fields."""
    return raw(cls, {"__unset__": []}, **fields)


def problems(raised: pytest.ExceptionInfo[pydantic.ValidationError]) -> list[tuple[str, Any]]:
    return [(each["type"], each["loc"]) for each in raised.value.errors()]


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, Shop) as cluster:
        yield cluster


@pytest.fixture
def shop(cluster: Cluster, request: pytest.FixtureRequest):
    with concoord.proxy_for(Shop)(cluster.address, name=request.node.name) as proxy:
        yield proxy


@pytest.mark.parametrize("value", VALUES, ids=lambda it: type(it).__name__)
def test_value_is_not_changed_by_being_sent(shop: Any, value: Any) -> None:
    name, back = shop.echo(value)
    assert (name, type(back)) == (type(value).__name__, type(value))
    assert back == value
    assert encode(back) == encode(value)


def test_model_has_the_encoding_of_a_dataclass(monkeypatch: pytest.MonkeyPatch) -> None:
    encoded = [encode(value) for value in VALUES]
    with monkeypatch.context() as patch:
        patch.delitem(sys.modules, "catalog")
        stand_ins = [decode(each) for each in encoded]
    pen = stand_ins[0]
    assert (pen.__concoord_class__, pen.name, pen.count) == ("catalog.Item", "pen", 1)
    assert [encode(each) for each in stand_ins] == encoded


def test_model_keeps_which_fields_were_set(shop: Any) -> None:
    _, back = shop.echo(Order(limit=100, items=[Item(name="a", count=1)]))
    assert back.model_dump(exclude_unset=True) == {
        "limit": 100,
        "items": [{"name": "a", "count": 1, "total": 0}],
    }
    assert shop.echo(raw(Item, name="a"))[1].model_fields_set == {"name"}


def test_computed_field_is_computed_again(shop: Any) -> None:
    item = Item(name="a", price=2)
    assert item.total == 2
    item.count = 3
    assert shop.echo(item)[1].total == 6


def test_generic_model_with_an_argument_that_has_no_name_arrives_as_its_origin(shop: Any) -> None:
    page = Page[Annotated[int, pydantic.Field(gt=0)]](items=[1])
    assert shop.echo(page) == ("Page", page)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (Item.model_construct(name="a", count=0), ("greater_than", ("count",))),
        (Item.model_construct(name="a", count="1"), ("int_type", ("count",))),
        (Price.model_construct(cents=-5), ("greater_than", ("cents",))),
        (Price.model_construct(cents="x"), ("int_type", ("cents",))),
        (Item.model_construct(), ("missing", ("name",))),
        ([{"a": PEN.model_copy(update={"name": ""})}], ("string_too_short", ("name",))),
        (Order.model_construct(items=[{"name": "a"}]), ("is_instance_of", ("items", 0))),
        (Order.model_construct(parent={}), ("is_instance_of", ("parent",))),
        (Page[int].model_construct(items=["a"]), ("int_type", ("items", 0))),
        (Tags.model_construct(["too long"]), ("string_too_long", (0,))),
        (Login.model_construct(password="abc", roles="a"), ("list_type", ("roles",))),
        (Old.model_construct(low="3", high=[2]), ("int_type", ("low",))),
        (raw(Even, number=1), ("odd", ("number",))),
        (built(Closed, name="a", more=1), ("extra_forbidden", ("more",))),
        (built(Plugin, target="this"), ("callable_type", ("target",))),
        (raw(Item, name="a", count=0), ("greater_than", ("count",))),
        (raw(Order, items=[{"name": ""}]), ("string_too_short", ("items", 0, "name"))),
        (raw(Site, url="ftp://a", key="abc"), ("url_scheme", ("url",))),
    ],
)
def test_method_does_not_run_with_an_invalid_model(shop: Any, value: Any, expected: Any) -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        shop.keep(value)
    assert problems(raised) == [expected]
    assert shop.all() == []


def test_call_with_an_invalid_model_creates_no_object(cluster: Cluster) -> None:
    with concoord.proxy_for(Shop)(cluster.address, name="refused") as shop:
        with pytest.raises(pydantic.ValidationError):
            shop.keep(Item.model_construct(name=""))
        assert not concoord.exists(shop)


def test_search_for_a_model_does_not_advise_to_host_it(shop: Any) -> None:
    with pytest.raises(concoord.exception.RefusedError, match="which is a model"):
        list(shop.session.objects(Item))


def test_error_of_the_check_says_how_to_turn_it_off(shop: Any) -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        shop.keep(Item.model_construct(name=""))
    assert 'revalidate_instances="never"' in raised.value.__notes__[0]


def test_class_whose_validator_changes_a_type_has_to_turn_the_check_off() -> None:
    class Kind(pydantic.BaseModel):
        pet: Annotated[Cat, pydantic.AfterValidator(lambda it: it.kind)]

    class Free(Kind, revalidate_instances="never"):
        pass

    with pytest.raises(pydantic.ValidationError) as raised:
        kinds.check_argument(Kind(pet=Cat()))
    assert 'class Kind(BaseModel, revalidate_instances="never")' in raised.value.__notes__[0]
    kinds.check_argument(Free(pet=Cat()))


def test_check_calls_no_predicate_or_discriminator() -> None:
    calls = []

    def tag(value: Any) -> str:
        calls.append(value)
        return "cat"

    class Home(pydantic.BaseModel):
        name: Annotated[str, annotated_types.Predicate(tag)]
        pet: Annotated[
            Annotated[Cat, pydantic.Tag("cat")] | Annotated[Dog, pydantic.Tag("dog")],
            pydantic.Discriminator(tag),
        ]

    kinds.check_argument(Home.model_construct(name="a", pet=Cat()))
    with pytest.raises(pydantic.ValidationError) as raised:
        kinds.check_argument(Home.model_construct(name=1, pet=PEN))
    assert {place[0] for _, place in problems(raised)} == {"name", "pet"}
    assert calls == []


def test_dataclass_of_pydantic_arrives_unchecked_as_in_release_2_0(shop: Any) -> None:
    entry = Entry(amount=1, memo="a")
    for amount in [0, "2"]:
        entry.amount = amount
        assert vars(shop.echo(entry)[1]) == {"amount": amount, "memo": "<a>", "tags": []}


def test_exception_of_attrs_keeps_its_fields(shop: Any) -> None:
    assert shop.echo(TooHeavyError(3))[1].grams == 3


def test_method_does_not_run_with_an_invalid_attrs_instance(shop: Any) -> None:
    for value in [raw(Parcel, grams=0), built(Parcel, grams=0)]:
        with pytest.raises(ValueError, match="'grams' must be > 0"):
            shop.keep(value)
    with pytest.raises(TypeError, match="Parcel of the replica needs the field 'grams'"):
        shop.keep(built(Parcel))
    with pytest.raises(TypeError, match="Parcel of the replica lacks 'more'"):
        shop.keep(built(Parcel, grams=1, more=1))
    assert shop.all() == []


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        (raw(Login, password="abc", roles="a,b"), Login(password="abc", roles="a,b")),
        (raw(Person, first_name="A", city="B"), Person(firstName="A", address={"city": "B"})),
        (raw(Person, firstName="A"), Person(firstName="A")),
        (raw(Site, url="http://a.b", key="abc"), Site(url="http://a.b", key="abc")),
        (raw(Tags, root=["a"]), Tags(["a"])),
        (raw(Parcel, grams=2, _code="x"), Parcel(grams=2, code="x")),
    ],
)
def test_input_from_other_languages_is_validated_once(shop: Any, sent: Any, expected: Any) -> None:
    assert shop.echo(sent)[1] == expected


def test_input_is_refused_if_its_validation_depends_on_the_host(shop: Any) -> None:
    with pytest.raises(TypeError, match="Plugin contains ImportString"):
        shop.echo(raw(Plugin, target="this"))
    tomorrow = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
    with pytest.raises(TypeError, match="Meeting contains a future datetime"):
        shop.echo(raw(Meeting, at=tomorrow))
    assert shop.echo(Meeting(at=tomorrow))[1].at == tomorrow


def turns(depth: int) -> Any:
    """Return input whose validation takes twice as long with each level."""
    return {"side": "left", "next": turns(depth - 1) if depth else None}


@pytest.mark.parametrize("unrelated", [int, Cat | Dog])
def test_large_input_outside_of_unions_takes_no_steps(unrelated: Any) -> None:
    cls = pydantic.create_model("Large", rows=(list[list[int]], ...), other=(unrelated, None))
    budget = effort.Budget()
    effort.Effort(cls.__pydantic_core_schema__).count({"rows": [[1] * 1001] * 1000}, budget)
    assert budget.steps == 0


def test_large_input_is_accepted() -> None:
    assert len(decode(encode(raw(Page, items=[1] * 1_000_001))).items) == 1_000_001


def test_unions_in_the_text_of_a_json_field_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(effort, "STEPS_MAX", 1000)
    assert decode(encode(raw(Route, text=json.dumps(turns(3))))).text == turns(3)
    with pytest.raises(ValueError, match="take too long"):
        decode(encode(raw(Route, text=json.dumps(turns(12)))))
    with pytest.raises(pydantic.ValidationError, match="Invalid JSON"):
        decode(encode(raw(Route, text="{")))


@pytest.mark.long
def test_all_models_of_a_call_share_one_budget(shop: Any) -> None:
    routes = [raw(Route, first=turns(10)), built(Route, first=turns(10))]
    shop.echo(None)  # a call of an object that exists takes a shorter way
    with pytest.raises(ValueError, match="take too long"):
        shop.keep(routes * 100)
    shop.keep(routes[0])
    assert shop.all() == [Route.model_construct(first=turns(10))]


@pytest.mark.long
def test_all_calls_of_a_transaction_share_one_budget(shop: Any) -> None:
    def keep_many() -> None:
        with shop.session.transaction():
            for _ in range(200):
                shop.keep(raw(Route, first=turns(10)))

    with pytest.raises(ValueError, match="take too long"):
        keep_many()
    assert shop.all() == []


def test_long_list_in_a_union_with_a_scalar_takes_no_budget() -> None:
    budget = effort.Budget()
    effort.Effort(pydantic.TypeAdapter(str | list[int]).core_schema).count([1] * 1000, budget)
    assert budget.steps < 10


def test_local_objects_have_a_budget_for_each_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(effort, "STEPS_MAX", 1000)
    objects = LocalObjects(Shop)
    shop, route = objects.get(Shop), Route(first=turns(5))
    with pytest.raises(ValueError, match="take too long"):
        shop.keep([route.model_copy() for _ in range(20)])
    with pytest.raises(ValueError, match="take too long"), objects.transaction():
        [shop.keep(route) for _ in range(20)]
    shop.keep(route)
    assert shop.all() == [route]


def test_check_looks_for_no_file(shop: Any, tmp_path: pathlib.Path) -> None:
    (tmp_path / "key").touch()
    mount = Mount(folder="/srv", key=tmp_path / "key", host="::1")
    mount.key.unlink()
    assert shop.echo(mount)[1] == mount


def test_class_may_have_a_field_more_or_less_than_that_of_the_sender(shop: Any) -> None:
    with pytest.raises(TypeError, match="lacks the field 'color'"):
        shop.echo(built(Item, name="a", color="red"))
    _, back = shop.echo(raw(Item, {"__unset__": ["color"]}, name="a", color=""))
    assert (back, back.model_fields_set) == (Item(name="a"), {"name"})
    assert shop.echo(built(Open, color="red"))[1] == Open(color="red")
    assert shop.echo(built(Slot, hour=9))[1] == Slot(9, "a")
    # A client that can't create the instance still gets the result.
    for result in [built(Item, count=2), built(Closed, name="a", more=1), built(Slot, more=1)]:
        assert decode(encode(result)) == result


def test_field_without_an_encoding_is_named(shop: Any) -> None:
    with pytest.raises(TypeError, match=r"attribute 'items', item 0: cannot encode object"):
        shop.echo(Page(items=[object()]))


def test_long_range_never_reaches_a_validator(shop: Any) -> None:
    with pytest.raises(ValueError, match="more than 4 MiB"):
        shop.echo(Page.model_construct(items=range(10**18)))


def test_built_in_objects_store_models(cluster: Cluster) -> None:
    with Map(cluster.address, name="m") as kept, Queue(cluster.address, name="q") as queue:
        kept.put(Sku(code="a"), ORDER)
        assert kept.get(Sku(code="a", variant=0)) == ORDER
        with pytest.raises(TypeError, match="unhashable type: 'Item'"):
            kept.put(PEN, 1)
        queue.put(raw(Item, name="a", count="2"))
        assert queue.get() == Item(name="a", count=2)
        queue.put(raw(Item, name=""))
        assert "at least 1 character" in queue.get().reason
    with PriorityQueue(cluster.address, name="p") as slots:
        for hour in [11, 9, 10]:
            slots.put(Slot(hour))
        assert [slots.get().hour for _ in range(3)] == [9, 10, 11]


@pytest.mark.parametrize(
    "fail",
    [
        lambda: Order(items=[{"name": "", "count": "x"}, {}], at=[]),
        lambda: Order(items=[PEN], limit=0),
        lambda: Order.model_validate_json("[]"),
        lambda: Shown(number=3),
        lambda: Site(url="a", key=""),
    ],
)
def test_validation_error_keeps_its_errors(fail: Any) -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        fail()
    error, back = raised.value, decode(encode(raised.value))
    assert type(back) is pydantic.ValidationError
    assert (back.title, back.error_count()) == (error.title, error.error_count())
    assert repr(back.errors(include_url=False)) == repr(error.errors(include_url=False))
    assert ("input_value" in str(back)) == ("input_value" in str(error))


def test_validation_error_replaces_input_that_cannot_be_sent() -> None:
    for value, expected in [
        ([object()], "[<object object>]"),
        ([0.5] * 9999, "[cut: a large list]"),
    ]:
        with pytest.raises(pydantic.ValidationError) as raised:
            Shown(number=value)
        assert b"0x" not in encode(raised.value), "an address differs between replicas"
        assert decode(encode(raised.value)).errors()[0]["input"] == expected


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dict[int, int], {object(): 1}),
        (dict[Any, int], {object(): "a"}),
        (Annotated[Cat | Dog, pydantic.Field(discriminator="kind")], {"kind": object()}),
    ],
)
def test_validation_error_has_no_address_of_a_key_or_tag(annotation: Any, value: Any) -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        pydantic.TypeAdapter(annotation).validate_python(value)
    assert b"0x" not in encode(raised.value)
    assert "0x" not in tracebacks.text(raised.value)
    assert "<object object>" in str(decode(encode(raised.value)))


def test_validation_error_sends_no_hidden_input() -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        Even(number="secret")
    assert b"secret" not in encode(raised.value)
    assert "input_value" not in str(decode(encode(raised.value)))


def test_client_catches_the_validation_error_of_a_method(shop: Any) -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        shop.parse({"items": [{"name": "a", "count": 0}]})
    with pytest.raises(pydantic.ValidationError) as local:
        Order(items=[{"name": "a", "count": 0}])
    assert raised.value.errors() == local.value.errors()
    assert str(raised.value) == str(local.value)
    assert "in parse" in str(raised.value.__cause__)
    with pytest.raises(pydantic.ValidationError, match="40000 validation errors"):
        shop.parse({"items": [{}] * 40_000})


def test_program_without_pydantic_gets_the_errors_as_data(
    cluster: Cluster, tmp_path: pathlib.Path
) -> None:
    program = """if True:
        import sys, concoord
        with concoord.connect(sys.argv[1]) as shop:
            print(shop.parse({"limit": 3}).limit)
            try:
                shop.parse({"limit": []})
            except ValueError as error:
                print(error.title, error.errors[0]["loc"])
        assert not {"pydantic", "pydantic_core", "attr"} & sys.modules.keys()
    """
    command = [sys.executable, "-c", program, cluster.address]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert (done.stderr, done.stdout) == ("", "3\nOrder ('limit',)\n")


def test_command_line_shows_the_errors_as_data(cluster: Cluster) -> None:
    command = [*CONCOORD, "call", "-b", cluster.address, "parse", '[{"limit": "x"}]']
    done = subprocess.run([*command, "--json"], capture_output=True, text=True)
    attributes = json.loads(done.stdout)["raised"]["attributes"]
    (error,) = attributes["errors"]
    assert (attributes["title"], error["type"], error["input"]) == ("Order", "int_parsing", "x")
    done = subprocess.run(command, capture_output=True, text=True)
    assert r"1 validation error for Order\nlimit\n" in done.stderr


@pytest.fixture(params=["cluster", "local"])
def shops(request: pytest.FixtureRequest, cluster: Cluster):
    """Return two objects and the name of the second one."""
    names = request.node.name, f"{request.node.name} 2"
    if request.param == "local":
        objects = LocalObjects(Shop)
        yield *(objects.get(Shop, name) for name in names), names[1]
        return
    proxy = concoord.proxy_for(Shop)
    with proxy(cluster.address, name=names[0]) as one, proxy(cluster.address, name=names[1]) as two:
        yield one, two, names[1]


def test_atomic_method_undoes_changes_of_generic_models(shops: Any) -> None:
    shop, *_ = shops
    page = shop.page()
    shop.keep(Page[Sku | None](items=[]))
    with pytest.raises(pydantic.ValidationError):
        shop.change_and_fail()
    kept, other = shop.all()
    assert (kept, type(kept), type(other)) == (page, Page[Item], Page[Sku | None])
    assert kept.items[0].model_fields_set == {"name"}


def test_validation_error_of_another_object_shares_nothing_with_it(shops: Any) -> None:
    shop, other, name = shops
    error = shop.ask(name, {"limit": [1]})
    assert (type(error), error.errors()[0]["loc"]) == (pydantic.ValidationError, ("limit",))
    assert other.all() == [{"limit": [1]}]


def test_local_objects_check_arguments_as_a_cluster_does(shops: Any) -> None:
    shop, *_ = shops
    parcel = Parcel(grams=1)
    object.__setattr__(parcel, "grams", 0)
    for invalid in [Loose([Item.model_construct(name="")]), parcel]:
        with pytest.raises(ValueError, match=r"at least 1|must be > 0"):
            shop.keep(invalid)
    shop.keep(VALUES)
    assert shop.all() == [VALUES]


def continued(worker: WorkerProcess) -> WorkerProcess:
    other = WorkerProcess("catalog.Shop")
    assert other.ask(frames.restore(worker.store.tables)) == ("restored", None)
    other.index, other.number = worker.index, worker.number
    return other


@pytest.mark.long
def test_large_object_with_models_has_the_same_orders_after_a_restart() -> None:
    with WorkerProcess("catalog.Shop") as worker:
        worker.call("fill", 2 << 20)
        worker.call("keep", [*VALUES[:-2], Page[Sku](items=[])])
        for seed in range(3):
            worker.call("set_fields", seed)
            # A large object stays as it is, and has a mark at its end.
            assert worker.checkpoint()["catalog.Shop"][b"o"][1].endswith(b".L")
            with continued(worker) as other:
                assert other.call("orders") == worker.call("orders")
        worker.call("share_set")
        assert worker.checkpoint() is None, "the object itself has a set now"


def test_method_of_version_1_gets_and_returns_no_models() -> None:
    with WorkerProcess("catalog.Shop", version=1) as worker:
        assert worker.call("echo", PEN) == ("Record", PEN)
        assert worker.call("echo", raw(Entry, amount=0, memo="", tags=[]))[1].amount == 0
        assert str(worker.call("parse", {}).error) == "the result: cannot encode catalog.Order"
        assert worker.call("parse", {"limit": []}).error.args == ()


def test_worker_of_version_1_has_no_models(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        Item()
    sent = encode([PEN, Slot(9), raised.value])
    monkeypatch.setattr(rules, "current", rules.VERSION_1)
    for value in [PEN, Slot(9), pydantic.SecretStr("a")]:
        with pytest.raises(TypeError, match="cannot encode"):
            encode(value)
    kinds = [type(each).__name__ for each in decode(sent)]
    assert kinds == ["Record", "Record", "RemoteError"]
    assert decode(encode(raised.value)).args == ()


def test_predicate_agrees_with_the_encoder() -> None:
    @attrs.define(slots=False)
    class Numbers(list):
        pass

    for value in [*VALUES, None, 1j, Size.SMALL, KeyError(), datetime.date.min, bytearray()]:
        assert instances.can_encode(type(value))
        encode(copy.copy(value))
    for value in [object(), collections.UserDict(), Numbers(), len]:
        assert not instances.can_encode(type(value))
        with pytest.raises(TypeError, match="cannot encode"):
            encode(value)
