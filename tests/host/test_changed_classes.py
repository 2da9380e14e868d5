"""Stored records keep their values by name when their class changes."""

from __future__ import annotations

import dataclasses
import itertools
import random
import sys
import textwrap
import types
from typing import TYPE_CHECKING

import pytest
from support import frames
from support.frames import Raised, WorkerProcess

import concoord
from concoord._values import dropped_values
from concoord.proxy.map import Map

if TYPE_CHECKING:
    from pathlib import Path

HEADER = """
import collections, dataclasses, enum, functools, typing, uuid
from dataclasses import dataclass, field
from typing import Any, NamedTuple
"""

SHOP = """
class Shop:
    def __init__(self):
        self.data = None

    def run(self, statement):
        exec(statement, globals(), {"self": self})

    def get(self, expression):
        return eval(expression, {**globals(), "self": self})
"""


def source(classes: str, migration: str = "") -> str:
    hook = f"\n    def __concoord_migrate__(self):\n        {migration}\n" if migration else ""
    imports = "".join(f"import {name}\n" for name in ["attrs", "pydantic"] if name in classes)
    return HEADER + imports + textwrap.dedent(classes) + SHOP + hook


@pytest.fixture
def upgrade(tmp_path: Path):
    """Store `data` with the old classes. Return `shown` with the new ones, or the refusal."""
    numbers = itertools.count()

    def worker(text: str) -> WorkerProcess:
        folder = tmp_path / str(next(numbers))
        folder.mkdir()
        (folder / "shop.py").write_text(text)
        worker = WorkerProcess("shop.Shop", folder=folder)
        assert worker.loaded[0] == "loaded", worker.loaded
        return worker

    def upgrade(old, data, new, shown="repr(self.data)", migration="", version=frames.VERSION):
        with worker(source(old)) as before, worker(source(new, migration)) as after:
            before.version = after.version = version
            assert before.call("run", f"self.data = {data}") is None
            if version > 1:
                result = after.migrate_from(before)
            else:
                _, result = after.ask(frames.migrate(before.snapshot(), version))
            if isinstance(result, Raised):
                return f"refused: {result.error}"
            after.normalize()
            return after.call("get", shown)

    return upgrade


KINDS = {
    "dataclass": "@dataclass({options})\nclass {name}:",
    "attrs": "@attrs.define({options})\nclass {name}:",
    "checked": "@pydantic.dataclasses.dataclass({options})\nclass {name}:",
    "model": "class {name}(pydantic.BaseModel, frozen={frozen}):",
    "tuple": "class {name}(NamedTuple):",
}
FACTORIES = {
    "dataclass": "field(default_factory=lambda: {})",
    "attrs": "attrs.Factory(lambda: {})",
    "checked": "pydantic.Field(default_factory=lambda: {})",
    "model": "pydantic.Field(default_factory=lambda: {})",
    "tuple": "{}",
}


def record(name, kind, fields, defaults, *, frozen, slots) -> str:
    options = f"frozen={frozen}, slots={slots}"
    lines = [f"    {each}: Any" for each in fields]
    lines += [f"    {each}: Any = {default}" for each, default in defaults.items()]
    return "\n".join([KINDS[kind].format(name=name, options=options, frozen=frozen), *lines, ""])


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.long_after(1)
def test_any_record_survives_reordering_slots_and_new_defaults(upgrade, seed: int) -> None:
    generator = random.Random(seed)
    old = new = ""
    created, expected = [], []
    for number in range(80):
        name, kind = f"Record{number}", generator.choice(list(KINDS))
        frozen, slots = generator.random() < 0.5, generator.random() < 0.5
        values = {
            field: generator.choice([generator.random(), field, (number, field), None])
            for field in generator.sample("abcdefgh", generator.randint(1, 6))
        }
        old += record(name, kind, values, {}, frozen=frozen, slots=slots)
        # Some records also become another kind of class. Only a tuple can stay a tuple.
        if generator.random() < 0.3:
            kind = generator.choice([each for each in KINDS if each != "tuple"])
        added = dict.fromkeys(generator.sample("xyz", generator.randint(0, 3)), number)
        defaults = {
            field: generator.choice(["{}", FACTORIES[kind]]).format(value)
            for field, value in added.items()
        }
        order = generator.sample(list(values), len(values))
        slots = generator.random() < 0.6
        new += record(name, kind, order, defaults, frozen=frozen, slots=slots)
        # A frozen record is also the key of a dict.
        created.append(f"{{{name}(**{values}): 1}}" if frozen else f"[{name}(**{values})]")
        expected.append((name, values | added))
    shown = f"""[
        (name, {{field: getattr(next(iter(stored)), field) for field in values}})
        for stored, (name, values) in zip(self.data, {expected})
        if globals()[name](**values) in stored
    ]"""
    assert upgrade(old, f"[{', '.join(created)}]", new, shown) == expected


ITEM = "@dataclass({})\nclass Item: name: str; {}: int"


@pytest.mark.heavy
def test_cluster_version_1_migrates_as_release_2_0_does(upgrade) -> None:
    old, new = ITEM.format("frozen=True", "price"), ITEM.format("frozen=True, slots=True", "price")
    assert upgrade(old, "Item('tea', 3)", new) == "Item(name='tea', price=3)"
    assert upgrade(old, "Item('tea', 3)", new, version=1) == "Item(name='name', price='price')"


@pytest.mark.heavy
@pytest.mark.parametrize(
    "header",
    [
        "@dataclass\nclass Item:",
        "@dataclass(frozen=True)\nclass Item:",
        "@dataclass(slots=True)\nclass Item:",
        "@attrs.frozen\nclass Item:",
        "class Item(NamedTuple):",
        "class Item(pydantic.BaseModel):",
    ],
)
@pytest.mark.long_after(2)
def test_renamed_or_required_field_needs_a_migration(upgrade, header: str) -> None:
    old, data = f"{header} name: str; price: int", "[Item(name='tea', price=3)]"
    renamed = f"{header} name: str; cents: int = 0"
    assert "of Item have the field 'price'" in upgrade(old, data, renamed)
    assert "of Item lack the new field 'size'" in upgrade(old, data, f"{old}; size: int")
    migration = "self.data = [Item(name=it.name, cents=it.price * 100) for it in self.data]"
    assert upgrade(old, data, renamed, migration=migration) == "[Item(name='tea', cents=300)]"


@pytest.mark.parametrize("header", ["@dataclass\nclass Item:", "class Item(pydantic.BaseModel):"])
def test_migration_can_change_a_mutable_record_in_place(upgrade, header: str) -> None:
    migration = "self.data.cents = self.data.price * 100; del self.data.price"
    old, new = f"{header} price: int", f"{header} cents: int"
    assert upgrade(old, "Item(price=3)", new, migration=migration) == "Item(cents=300)"


def test_migration_sees_which_fields_are_new(upgrade) -> None:
    old = "@dataclass\nclass Item: name: str"
    new = f"{old}; tags: list = field(default_factory=list)"
    migration = "if not hasattr(self.data, 'tags'): self.data.tags = ['old']"
    assert upgrade(old, "Item('a')", new, migration=migration) == "Item(name='a', tags=['old'])"


def test_keys_that_differ_only_in_a_renamed_field_reach_the_migration(upgrade) -> None:
    old, new = (f"@dataclass(frozen=True)\nclass Key: {name}: int = 0" for name in "ab")
    migration = "self.data = {Key(key.a): value for key, value in self.data.items()}"
    shown = upgrade(old, "{Key(1): 'x', Key(2): 'y'}", new, migration=migration)
    assert shown == "{Key(b=1): 'x', Key(b=2): 'y'}"


@pytest.mark.long
def test_members_of_enums_keep_their_names(upgrade) -> None:
    def enums(names: str) -> str:
        kinds = {"Plain": "Enum", "Number": "IntEnum", "Bits": "Flag"}
        return "\n".join(
            f"{name} = enum.{kind}('{name}', '{names}')" for name, kind in kinds.items()
        )

    data = "[Plain.B, {Number.C: 1}, Bits.A | Bits.C, Bits(0)]"
    assert upgrade(enums("A B C"), data, enums("C N B A"), f"self.data == {data}") is True
    assert "contain Plain.B, which" in upgrade(enums("A B C"), data, enums("A N C"))
    assert "contain Bits.C, which" in upgrade(enums("A B C"), "Bits.A | Bits.C", enums("A B N"))
    migration = "self.data = Plain.N if self.data.name == 'B' else self.data"
    assert upgrade(enums("A B"), "Plain.B", enums("N"), migration=migration) == "<Plain.N: 1>"


def test_keys_that_would_become_equal_are_refused(upgrade) -> None:
    old = "class Kind(enum.Enum): A = 1; B = 2"
    assert "now equal <Kind.A: 1>" in upgrade(
        old, "{Kind.A: 10, Kind.B: 20}", old.replace("2", "1")
    )
    assert upgrade(old, "{Kind.B: 20, 0: 0}", old.replace("2", "1")) == "{<Kind.A: 1>: 20, 0: 0}"
    old = "@dataclass(frozen=True)\nclass Key: a: int; b: int"
    new = f"{old} = field(compare=False)"
    assert "now equal (0, Key(a=1" in upgrade(old, "{(0, Key(1, 1)), (0, Key(1, 2))}", new)


@pytest.mark.parametrize("base", ["Exception", "list"])
def test_renamed_field_of_a_dataclass_with_a_built_in_base_is_refused(upgrade, base: str) -> None:
    old, new = (f"@dataclass\nclass Item({base}): {name}: int = 0" for name in "ab")
    assert "of Item have the field 'a'" in upgrade(old, "Item(5)", new)


@pytest.mark.long
@pytest.mark.heavy
def test_plain_class_can_become_a_record_with_slots(upgrade) -> None:
    old = "class Item:\n    def __init__(self, **values): vars(self).update(values)"
    new = ITEM.format("frozen=True, slots=True", "price")
    assert upgrade(old, "Item(price=3, name='tea')", new) == "Item(name='tea', price=3)"
    renamed = "@dataclass\nclass Item: cents: int = 0"
    assert "of Item have the field 'price'" in upgrade(old, "[Item(price=3), Item()]", renamed)
    cached = f"{renamed}\nItem.price = functools.cached_property(lambda _: 0)"
    assert upgrade(old, "Item(price=3)", cached, "self.data.price") == 3
    hidden = f"{renamed}\nItem.price = property(lambda _: 0)"
    assert "of Item have the field 'price'" in upgrade(old, "Item(price=3)", hidden)
    assert "of Item have the attribute 'note'" in upgrade(old, "Item(name=1, price=2, note=3)", new)


def test_cycles_shared_objects_and_own_formats_stay(upgrade) -> None:
    classes = """
        @dataclass(slots=True)
        class Node: {}
        class Own:
            def __getstate__(self): return "own"
            def __setstate__(self, state): self.state = state
    """
    old, new = classes.format("next: Any; own: Any"), classes.format("own: Any; next: Any")
    data = "[Node([], Own())] * 2; self.data[0].next.append(self.data[0])"
    shown = "self.data[0] is self.data[1] is self.data[0].next[0], self.data[0].own.state"
    assert upgrade(old, data, new, shown) == (True, "own")


@pytest.mark.long
@pytest.mark.heavy
def test_model_keeps_extra_values_and_gets_new_private_attributes(upgrade) -> None:
    old = "class Item(pydantic.BaseModel, extra='allow'): name: str"
    data = "Item(name='tea', size=2, note='x')"
    new = f"{old}; size: int = 0; unit: str = 'g'; _seen: list = pydantic.PrivateAttr([])"
    shown = "self.data.model_dump(), self.data._seen, sorted(self.data.model_fields_set)"
    dumped = {"name": "tea", "size": 2, "unit": "g", "note": "x"}
    assert upgrade(old, data, new, shown) == (dumped, [], ["name", "note", "size"])
    assert "have the field 'note'" in upgrade(old, data, new.replace("allow", "ignore"))


@pytest.mark.heavy
def test_generic_model_keeps_its_arguments_and_gets_new_fields(upgrade) -> None:
    old = """
        T = typing.TypeVar("T")
        class Item(pydantic.BaseModel): name: str
        class Page(pydantic.BaseModel, typing.Generic[T]): items: list[T]
    """
    new = old.replace("str", "str; size: int = 1").replace("items:", "next: int = 2; items:")
    shown = "type(self.data).__name__, self.data.model_dump(), self.data.model_fields_set"
    dumped = {"next": 2, "items": [{"name": "tea", "size": 1}]}
    data = "Page[Item](items=[Item(name='tea')])"
    assert upgrade(old, data, new, shown) == ("Page[Item]", dumped, {"items"})


@pytest.mark.heavy
def test_random_defaults_differ_between_records_but_not_between_replicas(upgrade) -> None:
    old = "@dataclass\nclass A: n: int\n@dataclass(frozen=True)\nclass B: n: int"
    new = old.replace("n: int", "n: int; id: Any = field(default_factory=uuid.uuid4)")
    arguments = old, "[A(1), A(2), B(1), B(2)]", new, "[each.id for each in self.data]"
    ids = upgrade(*arguments)
    assert len(set(ids)) == 4
    assert upgrade(*arguments) == ids


@pytest.mark.long
@pytest.mark.heavy
def test_random_default_is_refused_if_a_set_has_no_fixed_order(upgrade) -> None:
    old = "@dataclass(eq=False)\nclass Item: n: int"
    new = f"{old}; id: Any = field(default_factory=uuid.uuid4)"
    assert "the default of Item.id is random" in upgrade(old, "{Item(1), Item(2)}", new)
    assert "is random" in upgrade(old, "{('a', Item(1)), ('a', Item(2))}", new)
    holder = "\nclass Holder:\n    def __init__(self, n): self.item = Item(n)"
    detach = "self.data = [vars(each).pop('item') for each in self.data]"
    data = "{Holder(1), Holder(2)}"
    assert "is random" in upgrade(old + holder, data, new + holder, migration=detach)
    assert upgrade(old, "[Item(1), {KeyError, OSError}]", new, "len(self.data)") == 2
    assert upgrade(old, "{Item(1), Item(2)}", f"{old}; id: int = 0", "len(self.data)") == 2


@pytest.mark.long
def test_upgrade_and_restore_match_fields_by_name(cluster, tmp_path: Path) -> None:
    def write(fields: str) -> None:
        (tmp_path / "shop.py").write_text(source(f"class Item(NamedTuple): {fields}"))

    def item(address: str) -> str:
        with concoord.connect(address) as shop:
            return shop.get("repr(self.data)")

    write("name: str; price: int")
    cluster.start("shop.Shop", 2, folder=tmp_path)
    boot = ("-b", cluster.bootstrap)
    with concoord.connect(cluster.bootstrap) as shop:
        shop.run("self.data = Item('tea', 3)")
    assert cluster.run("snapshot", "save", "backup", *boot, folder=tmp_path).returncode == 0

    write("name: str")
    refused = cluster.run("upgrade", "shop.Shop", *boot, folder=tmp_path)
    assert refused.returncode == 8
    assert "of Item have the field 'price'" in refused.stderr

    write("price: int; name: str; size: int = 1")
    assert cluster.run("upgrade", "shop.Shop", *boot, folder=tmp_path).returncode == 0
    cluster.restore(tmp_path / "backup", "shop.Shop", tmp_path)
    assert {item(each) for each in cluster.addresses} == {"Item(price=3, name='tea', size=1)"}


def test_map_finds_keys_after_their_fields_are_reordered(cluster, monkeypatch) -> None:
    def key_class(*fields: str) -> type:
        module = types.ModuleType("edited")
        monkeypatch.setitem(sys.modules, "edited", module)
        module.Key = dataclasses.make_dataclass("Key", fields, frozen=True)
        module.Key.__module__ = "edited"
        return module.Key

    cluster.start("concoord.object.counter.Counter")
    with Map(cluster.bootstrap, name="edited") as stored:
        key = key_class("a", "b")
        stored.put(key(a=1, b=2), key(a=3, b=4))
        key = key_class("b", "a")
        assert stored.get(key(a=1, b=2)) == key(a=3, b=4)
        assert stored.get(key(a=2, b=1)) is None


PRICE = """
class Price(pydantic.BaseModel, frozen={}):
    code: typing.Annotated[str, pydantic.AfterValidator(lambda it: it + "!")]
    {}
"""
RENAMING = """cents: int = 0
    @pydantic.model_validator(mode="before")
    @classmethod
    def rename(cls, data):
        data["cents"] = f"{data.pop('total')}00"
        return data"""


def decoded(monkeypatch, old, data, new):
    """Do what `upgrade` does, for a value in a job, an event or a built-in object."""
    monkeypatch.setitem(sys.modules, "shop", module := types.ModuleType("shop"))
    exec(compile(source(old) + f"data = {data}", "", "exec", dont_inherit=True), vars(module))
    stored = concoord.encode(module.data)
    exec(compile(source(new), "", "exec", dont_inherit=True), vars(module))
    return repr(concoord.decode(stored))


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        *(
            (PRICE.format(frozen, "total: int"), PRICE.format(frozen, field), f"code='a!', {shown}")
            for frozen in (False, True)
            for field, shown in [
                ("cents: int = pydantic.Field(validation_alias='total')", "cents=7"),
                (RENAMING, "cents=700"),
            ]
        ),
        (
            "@dataclass\nclass Price: code: str; total: int",
            "@dataclass\nclass Price: total: int; code: str; n: list = field(default_factory=list)",
            "total=7, code='a', n=[]",
        ),
        (
            "class Price(NamedTuple): code: str; total: int",
            "class Price(NamedTuple): total: int; code: str; tip: int = 0",
            "total=7, code='a', tip=0",
        ),
    ],
)
def test_objects_and_encoded_values_follow_one_rule(upgrade, monkeypatch, old, new, expected):
    edit = old, "Price(code='a', total=7)", new
    assert upgrade(*edit) == decoded(monkeypatch, *edit) == f"Price({expected})"


FILTERING = RENAMING.partition('data["cents"]')[0] + "return {'code': data['code'], 'cents': 0}"
MERGING = RENAMING.replace('data["cents"] =', 'data["cents"] = 0; data["code"] +=')


@pytest.mark.heavy
@pytest.mark.parametrize("fields", ["cents: int = 0", FILTERING, MERGING])
def test_no_value_is_dropped_in_silence(upgrade, monkeypatch, caplog, fields):
    dropped_values._warn_once.cache_clear()
    old, new = (PRICE.format(False, it) for it in ("total: int = 0", fields))
    decoded(monkeypatch, old, "Price(code='a')", new)
    assert not caplog.text
    decoded(monkeypatch, old, "Price(code='a', total=7)", new)
    assert "Price lacks the field 'total', so this program can't read" in caplog.text
    assert "have the field 'total'" in upgrade(old, "Price(code='a', total=7)", new)


@pytest.mark.heavy
def test_failed_conversion_is_reported_and_stops_an_upgrade(upgrade, monkeypatch):
    new = PRICE.format(False, RENAMING)
    edit = PRICE.format(False, "total: float"), "Price(code='a', total=0.5)", new
    with dropped_values.collecting() as reports:
        decoded(monkeypatch, *edit)
    assert "a validator of Price raises ValidationError" in reports[0]
    assert "have the field 'total'" in upgrade(*edit)


@pytest.mark.heavy
def test_cluster_version_2_follows_no_alias(upgrade):
    fields = "total: int", "cents: int = pydantic.Field(validation_alias='total')"
    old, new = (PRICE.format(False, it) for it in fields)
    assert "have the field 'total'" in upgrade(old, "Price(code='a', total=7)", new, version=2)
