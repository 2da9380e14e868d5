"""`concoord.edit` replaces stored values, all or none. These tests need no cluster."""

from __future__ import annotations

import collections
import copy
import dataclasses
import datetime
import decimal
import functools
import logging
import random
import types
import uuid
from typing import Any, NamedTuple

import attrs
import pydantic
import pytest
from edited import DEFAULT_LIMITS, Customer, Invoice, Price, Settings, Status
from support.frames import CallInfo, Raised, Refused, WorkerProcess

import concoord
from concoord._base.interface import CREATE, EDIT
from concoord._host.editing import advice, typed_texts
from concoord._host.json.errors import MismatchError
from concoord._host.state.state_tree import stable_text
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


class Box:
    shared = 1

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
        ({"number": {"a": 1}}, None, TypeError, "by_number"),
        ({"price": Price(1), "price.cents": 2}, None, ValueError, "both 'price' and 'price.cents'"),
        ({"lines": {}}, None, TypeError, "is a SortedDict"),
        ({"lines.tea": 1}, None, LookupError, "no stored value"),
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
def test_mutable_value_is_copied_too_without_its_setter(db: LocalObjects, source: str) -> None:
    box = box_with(db, source)
    concoord.edit(box, {"data.cents": 5})
    assert box.ask("self.data.cents, self.alias.cents") == (5, 1)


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
        ("None", "shared"),
        ("None", "computed"),
    ]:
        with pytest.raises(LookupError):
            concoord.edit(box_with(db, source), {path: 5})
    assert (Box.shared, logging.getLogger("edit").level) == (1, 0)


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
    ],
)
def test_text_gets_type_of_present_value(present: Any, text: str, expected: Any) -> None:
    assert repr(typed_texts.convert(text, present)) == repr(expected)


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
        ([], "[]"),
        (b"", "00"),
    ],
    ids=lambda it: repr(it)[:30],
)
def test_text_that_would_need_a_guess_is_refused(present: Any, text: str) -> None:
    with pytest.raises(MismatchError):
        typed_texts.convert(text, present)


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


@pytest.mark.parametrize("version", [4, 5])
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
