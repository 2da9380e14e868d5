"""`concoord.edit` replaces stored values, all or none. These tests need no cluster."""

from __future__ import annotations

import collections
import copy
import dataclasses
import datetime
import decimal
import enum
import functools
import logging
import pathlib
import random
import types
import uuid
import zoneinfo
from typing import Any, NamedTuple

import attrs
import pydantic
import pytest
from edited import DEFAULT_LIMITS, Customer, Invoice, Price, Settings, Status
from support.frames import CallInfo, Raised, Refused, WorkerProcess

import concoord
from concoord._base import rules
from concoord._base.interface import CREATE, EDIT
from concoord._host.editing import advice, routes, sharing, typed_texts
from concoord._host.json.errors import MismatchError
from concoord._host.state import inspection
from concoord._host.state.state_tree import show, stable_text
from concoord.exception import (
    BrokenReferenceError,
    ConflictError,
    DuplicateError,
    NoSuchObjectError,
    PartlyRunError,
)
from concoord.object.ratelimiter import RateLimiter
from concoord.testing import LocalObjects


class Pair(NamedTuple):
    currency: str
    cents: int


@dataclasses.dataclass(frozen=True, slots=True)
class Slotted:
    cents: int


@attrs.frozen(cache_hash=True)
class Hashed:
    cents: int


class FrozenModel(pydantic.BaseModel, frozen=True):
    cents: int = 1


class Model(pydantic.BaseModel, validate_assignment=True):
    cents: int = pydantic.Field(default=1, lt=2)


@attrs.define
class Validated:
    cents: int = attrs.field(validator=attrs.validators.lt(2))


class Guarded:
    def __init__(self, cents: int) -> None:
        vars(self)["cents"] = cents

    def __setattr__(self, name: str, value: object) -> None:
        raise AssertionError


class Opaque:
    """An undo of a method replaces an instance of this class by a copy."""

    def __init__(self, cents: int) -> None:
        self.cents = cents

    def __setstate__(self, state: dict[str, int]) -> None:
        vars(self).update(state)


@dataclasses.dataclass
class Doubling:
    cents: int

    @functools.cached_property
    def double(self) -> int:
        return 2 * self.cents


class Forgetful:
    def __init__(self) -> None:
        self.cents = 1
        self.seen = [1]

    def __getstate__(self) -> dict[str, int]:
        return {"cents": self.cents}

    def __setstate__(self, state: dict[str, int]) -> None:
        self.cents = state["cents"]
        self.seen = [1 // self.cents or 1]


class Packed:
    def __init__(self, kept: int = 0) -> None:
        self.kept = kept
        self.lost = 1

    def __concoord_snapshot__(self) -> int:
        return self.kept

    def __concoord_restore__(self, kept: int) -> None:
        self.kept = kept


class Tagged:
    by_tag = concoord.Index(concoord.each("tags"))

    def __init__(self, tags: list[str]) -> None:
        self.tags = tags
        self.data = {"tags": tags}


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Box:
    shared = 1
    _key = "size"
    options = {"size": 1}  # noqa: RUF012

    @functools.cached_property
    def total(self) -> int:
        return self.data.double + 1

    def __init__(self, data: Any = None) -> None:
        self.data = data
        self.alias = data

    def ask(self, expression: str) -> Any:
        return eval(expression, {**globals(), "self": self})

    def run(self, statement: str) -> None:
        exec(statement, {**globals(), "self": self})

    @property
    def computed(self) -> int:
        raise AssertionError


@pytest.fixture
def db() -> LocalObjects:
    db = LocalObjects(Invoice, Customer, Settings, Box)
    concoord.create(db.get(Customer, "ada"))
    for number in 1, 2:
        concoord.create(db.get(Invoice, number), number)
    return db


def box_with(db: LocalObjects, source: str) -> Box:
    box = db.get(Box, "box")
    box.run(f"self.data = self.alias = {source}")
    return box


def names(db: LocalObjects, index: concoord.Index, value: object) -> list[str]:
    return [row.name for row in db.find(index, value)]


def test_edit_replaces_public_and_private_values(db: LocalObjects) -> None:
    invoice = db.get(Invoice, 1)
    changes = {"status": Status.PAID, "price.cents": 7, "_secret": "shown"}
    assert concoord.edit(invoice, changes, expect={"status": Status.OPEN}) is None
    assert (invoice.status, invoice.price, invoice.secret()) == (Status.PAID, Price(7), "shown")
    assert names(db, Invoice.by_cents, 7) == ["1"]
    assert names(db, Invoice.by_cents, 500) == ["2"]


@pytest.mark.parametrize(
    ("changes", "expect", "error", "words"),
    [
        ({}, {"number": 2}, ConflictError, "'number' of Invoice '1' is 1, but the edit expects 2"),
        ({}, {"number": "1"}, ConflictError, "Their types are int and str"),
        ({}, {"absent": None}, ConflictError, "does not exist"),
        ({"absent": 1}, None, LookupError, "no stored value at 'absent'"),
        ({"number": 2}, None, DuplicateError, "by_number"),
        ({"customer": "bob"}, None, BrokenReferenceError, "bob"),
        ({"customer": {"a": 1}}, None, TypeError, "by_customer"),
        ({"number": 1.5}, None, TypeError, "'number': the present type is int.*change_types=True"),
        ({"number": True}, None, TypeError, "this bool has no exact conversion"),
        ({"number": "one"}, None, TypeError, "expected an integer"),
        ({"rate": 0.1 + 0.2}, None, TypeError, "no exact conversion"),
        ({"weight": 2**60 + 1}, None, TypeError, "no exact conversion"),
        ({"status": "late"}, None, TypeError, "one of OPEN, PAID"),
        ({"tags": ["a", "a"]}, None, TypeError, "would drop some"),
        ({"tags": ["a", 1]}, None, TypeError, r"'tags'\[1\]: the present type is str"),
        ({"tags": {}}, None, TypeError, "the present type is set"),
        ({"tags": "ab"}, None, TypeError, "the present type is set"),
        ({"sent_at": datetime.datetime(2030, 1, 1)}, None, TypeError, "with an offset"),
        ({"price": Price(1), "price.cents": 2}, None, ValueError, "both 'price' and 'price.cents'"),
        ({"lines": {}}, None, TypeError, "is a SortedDict"),
        ({"lines.gin": 1}, None, LookupError, "no stored value"),
        ({"lines._place": 1}, None, LookupError, "no stored value"),
        ({"status._value_": 1}, None, LookupError, "no stored value"),
        ({"id.int": 1}, None, LookupError, "no stored value"),
        ({"by_number": 1}, None, LookupError, "no stored value"),
        ({"__class__": 1}, None, ValueError, "two underscores"),
        ({7: 1}, None, TypeError, "must be a str"),
        (dict.fromkeys(map(str, range(300))), None, ValueError, "at most 256"),
    ],
)
def test_failed_edit_changes_nothing(
    db: LocalObjects, changes: Any, expect: Any, error: type[Exception], words: str
) -> None:
    invoice = db.get(Invoice, 1)
    with pytest.raises(error, match=words) as raised:
        concoord.edit(invoice, {"note": "edited", **changes}, expect=expect)
    assert not isinstance(raised.value, PartlyRunError)
    assert (invoice.note, invoice.number, invoice.customer) == ("new", 1, None)
    assert names(db, Invoice.by_number, 1) == ["1"]


def test_mistaken_arguments_are_explained(db: LocalObjects) -> None:
    with pytest.raises(ValueError, match="at least one change"):
        concoord.edit(db.get(Invoice, 1), {})
    with pytest.raises(TypeError, match="changes must be a dict"):
        concoord.edit(db.get(Invoice, 1), [("note", "")])
    with pytest.raises(TypeError, match="expected a proxy, not Settings"):
        concoord.edit(Settings(), {"owner": "ada"})
    with pytest.raises(RuntimeError, match="a method can't edit"):
        db.get(Invoice, 1).edit_other("2")
    with pytest.raises(TypeError, match="ready-made"):
        concoord.edit(LocalObjects(RateLimiter).get(RateLimiter), {"rate": 1})


def test_edit_creates_no_object(db: LocalObjects) -> None:
    for cls in Settings, Invoice:
        with pytest.raises(NoSuchObjectError):
            concoord.edit(db.get(cls, "absent"), {"owner": "ada"})
        assert not db.exists(cls, "absent")


def test_new_reference_protects_its_parent(db: LocalObjects) -> None:
    concoord.edit(db.get(Invoice, 1), {"customer": "ada"})
    with pytest.raises(BrokenReferenceError):
        db.remove(Customer, "ada")
    concoord.edit(db.get(Invoice, 1), {"customer": None})
    assert db.remove(Customer, "ada")


@pytest.mark.parametrize(
    "source", ["Price(1)", "Slotted(1)", "Hashed(1)", "Pair('', 1)", "FrozenModel()"]
)
def test_frozen_value_is_replaced_by_changed_copy(db: LocalObjects, source: str) -> None:
    box = box_with(db, source)
    box.run("self.keys = {self.data: 'kept'}")
    concoord.edit(box, {"data.cents": 5})
    assert box.ask("self.data.cents, self.alias.cents, self.keys[self.alias]") == (5, 1, "kept")
    assert box.ask("type(self.data) is type(self.alias) and hash(self.data) != hash(self.alias)")


@pytest.mark.parametrize(
    "source",
    ["Model()", "Validated(1)", "Guarded(1)", "Opaque(1)", "types.SimpleNamespace(cents=1)"],
)
def test_shared_value_changes_for_all_references_without_its_setter(
    db: LocalObjects, source: str
) -> None:
    box = box_with(db, source)
    box.run("self.further = {'pair': ([self.data], 1)}")
    concoord.edit(box, {"data.cents": 5})
    assert box.ask("self.data.cents") == 5
    assert box.ask("self.data is self.alias is self.further['pair'][0][0]")


def test_cached_property_is_no_stored_value(db: LocalObjects) -> None:
    """A read fills the cache on only one replica, so the cache must not affect an edit."""
    box = box_with(db, "Doubling(1)")
    assert box.ask("self.data.double") == 2
    with pytest.raises(LookupError):
        concoord.edit(box, {"data.double": 5})
    with pytest.raises(ConflictError, match=r"is Doubling\(cents=1\), but"):
        concoord.edit(box, {"alias": None}, expect={"data": None})


def test_dicts_keep_their_keys_and_order(db: LocalObjects) -> None:
    box = box_with(db, "collections.OrderedDict([(7, Pair('', {'a': 1})), ('b', 2)])")
    concoord.edit(box, {"data.7.cents.a": 5})
    assert box.data == collections.OrderedDict([(7, Pair("", {"a": 5})), ("b", 2)])


@pytest.mark.parametrize("source", ["Model()", "FrozenModel()"])
def test_edited_field_of_model_counts_as_set(db: LocalObjects, source: str) -> None:
    box = box_with(db, source)
    with pytest.raises(ConflictError), db.transaction():  # noqa: PT012
        concoord.edit(box, {"data.cents": 5})
        concoord.edit(box, {"data.cents": 6}, expect={"data.cents": 1})
    assert box.ask("self.data.model_dump(exclude_unset=True)") == {}
    concoord.edit(box, {"data.cents": 5})
    assert box.ask("self.data.model_dump(exclude_unset=True)") == {"cents": 5}


def test_edit_leaves_values_of_the_code_unchanged(db: LocalObjects) -> None:
    settings = db.get(Settings, "a", owner="ada")
    concoord.edit(settings, {"limits.daily.cents": 5})
    assert settings.limits == {"daily": {"cents": 5}}
    concoord.edit(box_with(db, "dict(DEFAULT_LIMITS)"), {"data.daily.cents": 5})
    assert DEFAULT_LIMITS == {"daily": {"cents": 100}}
    for source, path in [
        ("Box", "data.shared"),
        ("logging", "data.root"),
        ("logging.getLogger('edit')", "data.level"),
        ("None", "computed"),
    ]:
        with pytest.raises(LookupError):
            concoord.edit(box_with(db, source), {path: 5})
    assert (Box.shared, logging.getLogger("edit").level) == (1, 0)


@pytest.mark.parametrize(
    ("path", "given", "stored"),
    [
        ("status", "paid", Status.PAID),
        ("rate", 10.5, decimal.Decimal("10.5")),
        ("rate", 3, decimal.Decimal(3)),
        ("number", "5000", 5000),
        ("number", 7.0, 7),
        ("weight", 2, 2.0),
        ("due", "2030-06-01", datetime.date(2030, 6, 1)),
        ("tags", ["gift"], {"gift"}),
        ("price", {"currency": "USD", "cents": "7"}, Price(7, "USD")),
        ("note", None, None),
        ("known", [1], [1]),
    ],
)
def test_value_gets_the_present_type(db: LocalObjects, path: str, given: Any, stored: Any) -> None:
    invoice = db.get(Invoice, 1)
    concoord.edit(invoice, {path: given})
    assert repr(getattr(invoice, path)) == repr(stored)
    concoord.edit(invoice, {"weight": "5"}, change_types=True)
    assert invoice.weight == "5"


def test_parts_of_a_container_keep_their_types(db: LocalObjects) -> None:
    box = box_with(
        db, "{7: [decimal.Decimal(1)], 8: [{'v': 1}, {'v': '5'}], 9: (1.5, Status.OPEN)}"
    )
    concoord.edit(box, {"data": {"7": [2.5, "3"], 8: [{"v": "6"}], 9: [1, "paid"], 10: "007"}})
    expected = {
        7: [decimal.Decimal("2.5"), decimal.Decimal(3)],
        8: [{"v": "6"}],
        9: (1.0, Status.PAID),
        10: "007",
    }
    assert box.ask("repr(self.data)") == repr(expected)


def test_default_of_the_class_is_overridden_for_one_object(db: LocalObjects) -> None:
    box = box_with(db, "None")
    with pytest.raises(ConflictError), db.transaction():  # noqa: PT012
        concoord.edit(box, {"shared": 2})
        concoord.edit(box, {"shared": 3}, expect={"shared": 1})
    assert box.ask("'shared' not in vars(self)")
    with pytest.raises(LookupError, match="leads into the default of 'options'"):
        concoord.edit(box, {"options.size": 2})
    concoord.edit(box, {"shared": "2", "options": {"size": 2}}, expect={"shared": 1})
    assert box.ask("self.shared, self.options") == (2, {"size": 2})
    assert (Box.shared, Box.options) == (1, {"size": 1})


def test_edit_shows_no_value_of_the_class_body(db: LocalObjects) -> None:
    box = box_with(db, "None")
    for path, words in ("_key", "does not exist"), ("options", "still has the default"):
        with pytest.raises(ConflictError, match=words) as raised:
            concoord.edit(box, {"data": 1}, expect={path: ""})
        assert "size" not in str(raised.value)
    with pytest.raises(LookupError):
        concoord.edit(box, {"_key": ""})
    (shown,) = box._concoord_edit({"changes": {"options": {}}, "show": True})
    assert shown["old"] == "(the default)"


@dataclasses.dataclass
class Blank:
    fee: decimal.Decimal | None = None
    due: datetime.date | None = None
    code: str | None = None
    either: decimal.Decimal | float | None = None


def test_value_over_none_gets_the_declared_type(db: LocalObjects) -> None:
    texts = {"data.fee": "19.90", "data.due": "2030-06-01", "data.code": "42"}
    for kind in "texts", "changes":
        box = box_with(db, "Blank()")
        box._concoord_edit({"texts": dict.fromkeys(texts, "None")})
        assert box.ask("self.data == Blank()")
        box._concoord_edit({kind: texts})
        assert box.ask("repr(self.data)") == repr(
            Blank(decimal.Decimal("19.90"), NOON.date(), "42")
        )
    box = box_with(db, "Blank()")
    with pytest.raises(TypeError, match=r"the declared type is str.*change_types=True"):
        concoord.edit(box, {"data.code": 42})
    concoord.edit(box, {"data.code": 42}, change_types=True)
    assert box.ask("self.data.code") == 42


@pytest.mark.parametrize("change_types", [False, True])
def test_fraction_over_none_needs_a_type(db: LocalObjects, *, change_types: bool) -> None:
    box = box_with(db, "Blank()")
    with pytest.raises(ValueError, match=r"write Decimal\(19\.90\) or float\(19\.90\)"):
        box._concoord_edit({"texts": {"data.either": "19.90"}, "change_types": change_types})


@pytest.mark.parametrize("word", ["None", "null"])
def test_bare_none_over_a_text_is_refused(db: LocalObjects, word: str) -> None:
    box = box_with(db, "'007'")
    advice = f"data:=null for no value, or data:='\"{word}\"' for the text"
    with pytest.raises(ValueError, match=advice):
        box._concoord_edit({"texts": {"data": word}})
    box._concoord_edit({"texts": {"data": repr(word)}})
    assert box.data == word
    with pytest.raises(ValueError, match=advice):
        box._concoord_edit({"changes": {"alias": None}, "expect_texts": {"data": word}})


@pytest.mark.parametrize("change_types", [False, True])
@pytest.mark.parametrize("form", ["{}", "{{'a': [{}]}}", "Slotted({})", "Pair('a', {})"])
def test_typed_value_keeps_what_its_notation_omits(
    db: LocalObjects, form: str, *, change_types: bool
) -> None:
    for present, typed in {
        "collections.deque([Status.PAID], 2)": "collections.deque([Status.PAID])",
        "collections.defaultdict(int, a=1)": "collections.defaultdict(None, a=1)",
        "NOON.astimezone(BERLIN)": "datetime.datetime.fromisoformat('2030-06-01T14:00+02:00')",
    }.items():
        box = box_with(db, form.format(present))
        before = box.ask("repr(self.data)")
        changes = {"data": eval(form.format(typed))}
        box._concoord_edit({"changes": changes, "change_types": change_types, "show": True})
        assert box.ask("repr(self.data)") == before
        concoord.edit(box, changes)
        assert box.ask("repr(self.data)") == repr(changes["data"])


def test_typed_item_does_not_get_the_limit_of_its_neighbour(db: LocalObjects) -> None:
    box = box_with(db, "[collections.deque([1], 2), collections.deque([1])]")
    typed = [collections.deque([1]), collections.deque([2])]
    with pytest.raises(ValueError, match="differ in their maxlen"):
        box._concoord_edit({"changes": {"data": typed}, "show": True})
    box._concoord_edit({"changes": {"data.1": typed[1]}, "show": True})
    assert box.ask("[it.maxlen for it in self.data]") == [2, None]


def test_typed_value_keeps_its_own_limit_and_factory_and_all_its_items(db: LocalObjects) -> None:
    box = box_with(db, "(collections.deque([1], 2), collections.defaultdict(int))")
    with pytest.raises(ValueError, match="keeps at most 2 items"):
        box._concoord_edit({"changes": {"data.0": collections.deque([1, 2, 3])}, "show": True})
    own = collections.deque([1, 2, 3], 5), collections.defaultdict(list)
    box._concoord_edit({"changes": {"data": own}, "show": True})
    assert box.ask("repr(self.data)") == repr(own)


def test_number_becomes_a_combination_of_flags(db: LocalObjects) -> None:
    box = box_with(db, "Access.READ")
    for number in 0, 3:
        concoord.edit(box, {"data": number})
        assert box.ask(f"self.data is Access({number})")
    for number in -1, 4:
        with pytest.raises(TypeError, match=r"READ, WRITE, or several with \|"):
            concoord.edit(box, {"data": number})


def test_result_has_fields_in_their_declared_order(monkeypatch: pytest.MonkeyPatch) -> None:
    assert stable_text(Blank()) == show(Blank(), {}, [], 0)["text"]
    monkeypatch.setattr(rules, "current", rules.VERSION_5)
    assert stable_text(Blank()) == "Blank(code=None, due=None, either=None, fee=None)"


def test_state_says_that_it_has_no_defaults() -> None:
    contents: Any = types.SimpleNamespace(instance=Box(), waits=None)
    with pytest.raises(LookupError, match="no class defaults"):
        inspection.state(contents, 0, ["shared"], 0)


def test_refused_edit_restores_a_list_before_the_items_in_it(db: LocalObjects) -> None:
    box = box_with(db, "[{'notes': concoord.SortedDict({5: [n]})} for n in (0, 1)]")
    with pytest.raises(TypeError, match="contains a SortedDict"):
        concoord.edit(box, {"data.1.notes.5.0": 7}, delete=["data.0"])
    assert box.ask("[it['notes'][5] for it in self.data]") == [[0], [1]]


def test_deletions_through_a_shared_list_name_its_earlier_items(db: LocalObjects) -> None:
    box = box_with(db, "[['a'], ['b'], ['c', 'd']]")
    box.run("self.far = {'a': {'b': self.data}}")
    with pytest.raises(ValueError, match="which share a value"):
        concoord.edit(box, delete=["far.a.b.0", "data.0"])
    concoord.edit(box, delete=["far.a.b.0", "data.1", "alias.2.0"])
    assert box.ask("self.data, self.data is self.far['a']['b']") == ([["d"]], True)


@pytest.mark.parametrize("changes", [{"data.cents": 2}, {"data": None, "alias": None}])
def test_edit_drops_no_sorted_dict_in_a_cache(db: LocalObjects, changes: Any) -> None:
    box = box_with(db, "Doubling(1)")
    box.run("vars(self.data)['double'] = concoord.SortedDict(a=1)")
    with pytest.raises(TypeError, match="contains a SortedDict"):
        concoord.edit(box, changes)
    assert box.ask("self.data.cents, dict(self.data.double)") == (1, {"a": 1})


class Notebook:
    title = ""

    @functools.cached_property
    def notes(self):  # concoord: ignore
        return concoord.SortedDict()

    @concoord.readonly
    def count(self):
        return len(self.notes)

    def note(self, text):
        self.notes[text] = None


def test_edit_drops_no_sorted_dict_that_a_read_has_cached() -> None:
    notebook = LocalObjects(Notebook).get(Notebook, "a")
    concoord.create(notebook)
    assert notebook.count() == 0
    notebook.note("kept")
    with pytest.raises(TypeError, match="contains a SortedDict"):
        concoord.edit(notebook, {"title": "x"})
    assert notebook.count() == 1


def test_new_key_takes_the_type_of_the_other_values(db: LocalObjects) -> None:
    box = box_with(db, "{'tea': decimal.Decimal(2)}")
    expected = repr({"gin": decimal.Decimal("3.5"), "rum": decimal.Decimal(4)})
    assert repr(typed_texts.convert("{'gin': 3.5, 'rum': 4}", dict(box.data))) == expected
    for text in "007", "+4912345":
        with pytest.raises(TypeError, match="change_types"):
            concoord.edit(box, {"data": {"code": text}})
    concoord.edit(box, {"data": {"gin": 3.5, "rum": 4}})
    assert box.ask("repr(self.data)") == expected


def test_edit_empties_the_caches_on_its_path(db: LocalObjects) -> None:
    box = box_with(db, "Doubling(1)")
    box.run("self.data.double, self.total")
    concoord.edit(box, {"data.cents": 5})
    assert box.ask("self.alias.double, self.total") == (10, 11)


def test_edit_that_would_not_last_is_refused(db: LocalObjects) -> None:
    box = box_with(db, "Forgetful()")
    for arguments in {"changes": {"data.seen": [7]}}, {"delete": ["data.seen.0"]}:
        with pytest.raises(TypeError, match="would be lost when the object is next loaded"):
            concoord.edit(box, **arguments)
    with pytest.raises(TypeError, match=r"could not be saved and loaded.*ZeroDivisionError"):
        concoord.edit(box, {"data.cents": 0})
    concoord.edit(box, {"data.cents": 2})
    assert box.ask("self.data.cents, self.data.seen") == (2, [1])

    packed = LocalObjects(Packed).get(Packed, "a", kept=1)
    with pytest.raises(TypeError, match="would be lost"):
        concoord.edit(packed, {"kept": 2, "lost": 2})
    concoord.edit(packed, {"kept": 3})
    assert (packed.kept, packed.lost) == (3, 1)


def test_edit_drops_no_sorted_dict(db: LocalObjects) -> None:
    box = box_with(db, "{'profile': types.SimpleNamespace(notes=concoord.SortedDict(a=1))}")
    for arguments in {"changes": {"data.profile": None}}, {"delete": ["data.profile"]}:
        with pytest.raises(TypeError, match="contains a SortedDict, which would be lost"):
            concoord.edit(box, **arguments)
    concoord.edit(box, {"alias": None})
    assert box.ask("dict(self.data['profile'].notes)") == {"a": 1}


def test_path_enters_a_sorted_dict_and_deletes_items(db: LocalObjects) -> None:
    box = box_with(db, "concoord.SortedDict({1: {'text': 'pin 1234'}, 2: (1, 2), 3: 'c', 4: 'd'})")
    changes = {"data.1.text": "[removed]", "data.2.0": 7, "data.3": "C"}
    before = box.ask("len(self.data), dict(self.data)")
    with pytest.raises(ConflictError), db.transaction():  # noqa: PT012
        concoord.edit(box, changes, delete=["data.4"])
        concoord.edit(box, {"alias": None}, expect={"data.3": "c"})
    box.run("self.other = Forgetful()")
    with pytest.raises(TypeError, match="would be lost"):
        concoord.edit(box, changes, delete=["data.4", "other.seen.0"])
    assert box.ask("len(self.data), dict(self.data)") == before
    concoord.edit(box, changes, delete=["data.4"], expect={"data.1.text": "pin 1234"})
    expected = {1: {"text": "[removed]"}, 2: (7, 2), 3: "C"}
    assert box.ask("len(self.data), dict(self.data)") == (3, expected)


def test_refusal_of_an_index_restores_the_items(db: LocalObjects) -> None:
    invoice = db.get(Invoice, 1)
    with pytest.raises(DuplicateError):
        concoord.edit(invoice, {"number": 2}, delete=["lines.tea"])
    assert invoice.all_lines() == (1, {"tea": {"count": 1}})


@pytest.mark.parametrize("container", ["dict", "concoord.SortedDict"])
@pytest.mark.parametrize(
    ("key", "name"),
    [
        ("'ann@example.org'", "'ann@example.org'"),
        ("''", '""'),
        ("datetime.date(2030, 6, 1)", "2030-06-01"),
        ("(1, 'a')", "(1, 'a')"),
        ("Status.PAID", "'Status.PAID'"),
    ],
)
def test_path_names_any_key(db: LocalObjects, container: str, key: str, name: str) -> None:
    box = box_with(db, f"{container}({{{key}: [1, 2]}})")
    concoord.edit(box, {f"data.{name}.1": 5})
    assert box.ask("dict(self.data)") == box.ask(f"{{{key}: [1, 5]}}")
    concoord.edit(box, delete=[f"data.{name}"])
    assert box.ask("len(self.data)") == 0


def test_indexes_of_deleted_items_mean_the_list_before_the_edit(db: LocalObjects) -> None:
    box = box_with(db, "[[n, -n] for n in range(12)]")
    concoord.edit(
        box, {"data.11.0": 99}, delete=[f"data.{it}" for it in (2, 10, "3.0", *range(4, 9))]
    )
    assert box.alias == [[0, 0], [1, -1], [-3], [9, -9], [99, -11]]
    with pytest.raises(TypeError, match="no item of a list"):
        concoord.edit(box, delete=["data"])
    with pytest.raises(TypeError, match="delete must be a list"):
        concoord.edit(box, delete="data.0")


def test_index_follows_a_shared_value_and_a_deleted_item() -> None:
    db = LocalObjects(Tagged)
    tagged = db.get(Tagged, "a", tags=["tea", "gin"])
    concoord.edit(tagged, {"data.tags.0": "rum"}, delete=["tags.1"])
    assert [row.key for row in db.find(Tagged.by_tag)] == [("rum",)]


@pytest.mark.parametrize(
    ("statement", "words"),
    [
        ("self.next = iter(self.data)", "an instance of list_iterator shares"),
        ("concoord.call_later(60, 'ask', self.data)", "a timer or a waiting call shares"),
    ],
)
def test_reference_that_would_keep_the_old_value_is_refused(
    db: LocalObjects, statement: str, words: str
) -> None:
    box = box_with(db, "[1]")
    box.run(statement)
    with pytest.raises(TypeError, match=f"{words}.*replace the whole attribute 'data'"):
        concoord.edit(box, {"data.0": 2})
    assert box.alias == [1]


def test_unshared_value_is_edited_without_a_copy(db: LocalObjects) -> None:
    box = box_with(db, "None")
    box.run("self.data = {'a': {'b': 1, 'c': 1}}")
    before = box.ask("id(self.data), id(self.data['a'])")
    concoord.edit(box, {"data.a.b": 2, "data.a.c": 2})
    assert box.ask("id(self.data), id(self.data['a'])") == before
    assert sharing.may_be_shared(Box([]), [routes.Step("data", is_attribute=True)])


def test_transaction_has_edits_and_methods(db: LocalObjects) -> None:
    first, second = db.get(Invoice, 1), db.get(Invoice, 2)
    with db.transaction() as transaction:
        concoord.edit(first, {"number": 0})
        second.renumber(1)
        concoord.edit(first, {"number": 2, "_secret": "a"}, expect={"number": 0})
        first.secret()
    assert transaction.results == [None, None, None, "a"]
    assert [row.name for row in db.find(Invoice.by_number)] == ["2", "1"]


def test_undo_finds_value_that_was_copied_for_later_method(db: LocalObjects) -> None:
    box = box_with(db, "Opaque(1)")
    with pytest.raises(ZeroDivisionError), db.transaction():  # noqa: PT012
        concoord.edit(box, {"data.cents": 2})
        box.run("self.data.cents = 3; 1 / 0")
    assert box.ask("self.data.cents, self.alias.cents") == (1, 1)


@pytest.mark.parametrize("changed", ["data", "alias"])
def test_undo_of_a_later_method_covers_the_replaced_value(db: LocalObjects, changed: str) -> None:
    box = box_with(db, "Opaque(1)")
    box.run("self.data.lines = []")
    with pytest.raises(ZeroDivisionError), db.transaction():  # noqa: PT012
        concoord.edit(box, {"data.cents": 2})
        box.run(f"self.{changed}.lines.append('undone'); 1 / 0")
    assert box.ask("self.data.cents, self.data.lines, self.data is self.alias") == (1, [], True)


def test_failed_edit_keeps_two_references_to_one_value(db: LocalObjects) -> None:
    box = box_with(db, "{'a': 1, 'b': 2}")
    with pytest.raises(ConflictError), db.transaction():  # noqa: PT012
        concoord.edit(box, {"data.a": 5, "data.b": 6})
        concoord.edit(box, {"data.a": 7}, expect={"data.a": 1})
    assert box.ask("self.data is self.alias, self.data") == (True, {"a": 1, "b": 2})


def test_path_through_the_object_itself_is_refused(db: LocalObjects) -> None:
    with pytest.raises(LookupError, match="leads back to its object"):
        concoord.edit(box_with(db, "{'owner': self}"), {"data.owner.alias": None})


def test_object_that_cannot_be_pickled_is_edited_and_undone(db: LocalObjects) -> None:
    invoice = db.get(Invoice, 1)
    invoice.remember({"tea": 1})
    with pytest.raises(DuplicateError) as raised:
        concoord.edit(invoice, {"known": None, "number": 2})
    assert not isinstance(raised.value, PartlyRunError)
    with pytest.raises(ConflictError), db.transaction():  # noqa: PT012
        concoord.edit(invoice, {"known": None, "number": 3})
        concoord.edit(invoice, {"number": 4}, expect={"number": 1})
    with pytest.raises(TypeError, match="can't be pickled"), db.transaction():  # noqa: PT012
        concoord.edit(invoice, {"known": None})
        invoice.renumber(3)
    assert names(db, Invoice.by_number, 1) == ["1"]
    with db.transaction():
        concoord.edit(invoice, {"known": None})
        concoord.edit(invoice, {"number": 3})
    assert (invoice.known, invoice.number) == (None, 3)


@pytest.mark.parametrize("seed", range(3))
def test_random_transactions_agree_with_model(db: LocalObjects, seed: int) -> None:
    rng = random.Random(seed)
    model = {"1": {"number": 1, "price.cents": 500}, "2": {"number": 2, "price.cents": 500}}

    def add_call(state: dict[str, dict[str, int]]) -> bool:
        """Add a random call, apply it to `state`, and return whether it succeeds."""
        name, number = rng.choice("123"), rng.randrange(6)
        invoice, existed = db.get(Invoice, name), name in state
        kind = rng.choice(["edit", "edit", "edit", "method", "create", "remove"])
        if kind == "remove":
            concoord.remove(invoice)
            state.pop(name, None)
            return True
        if kind == "create":
            concoord.create(invoice, number)
            state.setdefault(name, {"number": number, "price.cents": 500})
        elif kind == "method":
            invoice.renumber(number)
            state.get(name, {})["number"] = number
        else:
            changes = {rng.choice(["number", "price.cents"]): number}
            concoord.edit(invoice, changes)
            state.get(name, {}).update(changes)
        is_unique = len({it["number"] for it in state.values()}) == len(state)
        return is_unique and (existed or kind == "create")

    for _ in range(150):
        state = copy.deepcopy(model)
        try:
            with db.transaction():
                succeeds = [add_call(state) for _ in range(rng.randint(1, 4))]
        except (DuplicateError, NoSuchObjectError):
            assert not all(succeeds)
        else:
            assert all(succeeds)
            model = state
        for index, path in (Invoice.by_number, "number"), (Invoice.by_cents, "price.cents"):
            rows = sorted((it[path], name) for name, it in model.items())
            assert [(*row.key, row.name) for row in db.find(index)] == rows
        for name, values in model.items():
            invoice = db.get(Invoice, name)
            assert {"number": invoice.number, "price.cents": invoice.price.cents} == values


UTC = datetime.UTC
NOON = datetime.datetime(2030, 6, 1, 12, tzinfo=UTC)
BERLIN = zoneinfo.ZoneInfo("Europe/Berlin")


@pytest.mark.parametrize(
    ("present", "text", "expected"),
    [
        ("a", "007", "007"),
        ("a", '"x"', '"x"'),
        (1, "-7", -7),
        (1.5, "2", 2.0),
        (False, "True", True),
        (decimal.Decimal(1), "1.50", decimal.Decimal("1.50")),
        (Status.OPEN, "PAID", Status.PAID),
        (Status.OPEN, "paid", Status.PAID),
        (uuid.UUID(int=1), str(uuid.UUID(int=2)), uuid.UUID(int=2)),
        (NOON.date(), "2030-06-01", NOON.date()),
        (NOON, "2030-06-01T12:00:00Z", NOON),
        (datetime.timedelta(), "1h30m", datetime.timedelta(minutes=90)),
        ("a", "None", "None"),
        ("a", "\"'x'\"", "'x'"),
        (1, "None", None),
        ({"a"}, '["gift"]', {"gift"}),
        (["a"], "['gift', 'tea']", ["gift", "tea"]),
        (frozenset(), "frozenset({'a'})", frozenset("a")),
        ({"a": True}, '{"a": false, "b": null}', {"a": False, "b": None}),
        (decimal.Decimal(1), "Decimal('1.10')", decimal.Decimal("1.10")),
        (Access.READ, "Access.READ | Access.WRITE", Access.READ | Access.WRITE),
        (Access.READ, "3", Access.READ | Access.WRITE),
        (None, "[float(1.5), inf]", [1.5, float("inf")]),
        (None, "timedelta(days=1, seconds=0.5)", datetime.timedelta(1, 0.5)),
        (None, "Decimal(1.10)", decimal.Decimal("1.10")),
        (None, "<Status.PAID: 'paid'>", Status.PAID),
        (None, "[1, 'a', 2030-06-01]", [1, "a", NOON.date()]),
        (None, "datetime.date(2030, 6, 1)", NOON.date()),
        (None, "timedelta(days=1, seconds=2, microseconds=0)", datetime.timedelta(1, 2)),
        (None, "datetime('2030-06-01T14:00:00+02:00[Europe/Berlin]')", NOON.astimezone(BERLIN)),
        (NOON, "2030-06-01 12:00 UTC", NOON),
        (b"", "bytes(00ff)", b"\0\xff"),
        (collections.deque([0], 2), "deque([1, 2])", collections.deque([1, 2], 2)),
        (collections.deque([["a", 1]]), "deque([['b', 2]])", collections.deque([["b", 2]])),
    ],
)
def test_text_gets_type_of_present_value(present: Any, text: str, expected: Any) -> None:
    assert repr(typed_texts.convert(text, present, globals())) == repr(expected)


SHOWN = [
    *('it\'s "so"\n\x00\u00e9\U0001f600', b"a'\xff", bytearray(b"a"), -7, 2**305, -1e20, 1 + 2j),
    *(False, decimal.Decimal("1.10"), uuid.UUID(int=1), Status.PAID, Access.READ | Access.WRITE),
    *(NOON, NOON.astimezone(BERLIN), NOON.date(), NOON.time(), NOON.timetz(), range(1, 9, 2)),
    *(datetime.timedelta(-1, 5, 7), datetime.timedelta(hours=11), pathlib.PosixPath("/a b")),
    *([], {}, set(), (1,), {(1, 2)}, frozenset({1}), collections.deque([[1]]), Pair("EUR", 1)),
    *(collections.OrderedDict(a=1), collections.defaultdict(list, a=[1]), collections.Counter("a")),
    *(Price(1), Slotted(1), FrozenModel(), types.SimpleNamespace(a=NOON.date())),
    [decimal.Decimal("1.10"), 2.5, "a", None],
    {NOON.date(): decimal.Decimal(2), 7: Status.OPEN},
]


@pytest.mark.parametrize("value", SHOWN, ids=lambda it: type(it).__name__)
def test_what_the_state_shows_can_be_typed_back(value: Any) -> None:
    for each in value, [value], {"key": value}:
        text = show(each, {}, [], 0)["text"]
        if "…" not in text:
            assert repr(typed_texts.convert(text, each)) == repr(each), text
    assert repr(typed_texts.convert(stable_text(value), value)) == repr(value)


@pytest.mark.parametrize(
    ("present", "text"),
    [
        (1, "1.5"),
        (1, "9" * 5000),
        (1.5, "1,5"),
        (False, "yes"),
        (decimal.Decimal(1), "NaN"),
        (Status.OPEN, "late"),
        (NOON, "2030-06-01T12:00:00"),
        (NOON.replace(tzinfo=None), "2030-06-01T12:00:00Z"),
        (None, "a"),
        (b"", "00"),
        (None, "007"),
        ([], "[1.10]"),
        (Access.READ, "7"),
        (None, "12:00:00"),
        (None, "__import__('os')"),
        (None, "Price(cents=1, currency='EUR')"),
        (None, "[" * 5000),
        (["a"], "{}"),
        (["a"], "gift"),
        (["a"], "['gift' 'tea']"),
        (["a"], "[gift]"),
        (["a"], "[1]"),
        (["a"], "{'a', 'b'}"),
        ({"a"}, "[[1]]"),
        ({}, "{[]: 1}"),
        ([1], "[1, …]"),
        ("a", stable_text("a" * 200)),
        (Price(1), "Price(cents=1)"),
        (collections.Counter("a"), "Counter(items={'a': 1})"),
        (None, "deque(items=[1], maxlen=2)"),
        (None, "deque([1], 2)"),
    ],
    ids=lambda it: repr(it)[:30],
)
def test_text_that_would_need_a_guess_is_refused(present: Any, text: str) -> None:
    with pytest.raises(MismatchError):
        typed_texts.convert(text, present)


@pytest.mark.parametrize(
    ("present", "advice"),
    [
        (1, "expected an integer such as 42"),
        ({"a"}, "expected a set such as {'a', 'b'}"),
        (Price(1), "expected Price(cents=..., currency=...)"),
    ],
)
def test_refusal_of_a_text_has_advice_for_its_type(present: Any, advice: str) -> None:
    for text in "abc", "1.5", "(":
        with pytest.raises(MismatchError) as raised:
            typed_texts.convert(text, present)
        assert raised.value.flaws == [((), advice)]
    changed = [typed_texts.convert(it, present, change_type=True) for it in ("abc", "1.5")]
    assert changed == ["abc", 1.5]


def test_shown_set_does_not_depend_on_its_order() -> None:
    assert stable_text([{8, 0}]) == stable_text([{0, 8}]) == "[set(0, 8)]"
    assert stable_text(set(range(100))) == "set(…)"


@pytest.mark.parametrize(
    ("data", "attribute", "assignment"),
    [
        ({}.keys(), "self.data", "data:=null"),
        ({"a": {}.keys()}, "self.data", "data.KEY:=null"),
        ([{}.keys()], "self.data", "data:=JSON"),
        (types.SimpleNamespace(a=KeyError()), "self.data.a.b", "data.a:=null"),
        (None, None, "PATH:=JSON"),
    ],
)
def test_advice_names_path_and_drops_no_container(
    data: Any, attribute: str | None, assignment: str
) -> None:
    text = advice.for_unpicklable("shop.Box", "it's", Box(data), attribute)
    assert text.endswith(f""" shop.Box 'it'"'"'s' {assignment}`""")


@pytest.mark.parametrize("version", [4, 5, 6])
def test_worker_edits_evicted_object_from_version_5_on(version: int) -> None:
    def call(name: str, method: str, *args: Any, **kwargs: Any) -> Any:
        return worker.apply((method, args, kwargs, CallInfo(name=name)))[0]

    with WorkerProcess(
        "edited.Invoice", "edited.Customer", version=version, cached_objects=1
    ) as worker:
        for number in range(5):
            call(str(number), CREATE, number)
        worker.checkpoint()
        outcomes = [call(name, EDIT, changes={"_secret": name}) for name in "01234"]
        if version == 4:
            assert all(isinstance(it, Refused) for it in outcomes)
            assert call("0", "secret") == "hidden"
            return
        assert outcomes == [None] * 5
        worker.checkpoint()
        taken = call("0", EDIT, changes={"_secret": "lost", "number": 4})
        assert isinstance(taken, Raised)
        worker.checkpoint()
        assert [call(name, "secret") for name in "01234"] == [*"01234"]


def test_edit_of_version_5_keeps_its_results() -> None:
    def call(method: str, *args: Any, **kwargs: Any) -> Any:
        return worker.apply((method, args, kwargs, CallInfo(name="a")))[0]

    with WorkerProcess("tangled.Trip", version=5) as worker:
        call(CREATE, shares_limits=True)
        changes = {"level": "gold", "best.row": 9, "span.days": 3, "meter.scratch": "lost"}
        assert (
            call(EDIT, changes=changes, texts={"pair": "x"})
            .error.args[0]
            .startswith("'pair': the present value is of type tuple, so a text can't be converted.")
        )
        assert call(EDIT, changes=changes, texts={"weight": "2"}) is None
        places = ["level"], ["best", "row"], ["seats", 0, "row"], ["span", "days"], ["weight"]
        assert [call("value_at", it) for it in places] == ["gold", 9, 1, 3, 2.0]
        assert isinstance(call(EDIT, changes={"messages.0": "a"}).error, LookupError)
        assert isinstance(call(EDIT, delete=["seats.0"]).error, TypeError)
