"""`@concoord.atomic` on a class."""

import pickle
import textwrap

import pydantic
import pytest
from support.frames import Raised, WorkerProcess
from wallets import Base, Hooked, Point, Pouch, Purse, Saved, Table, Tally, Wallet

import concoord
from concoord._host.code.load import LoadError
from concoord._tools.check import main as check
from concoord.testing import LocalObjects


@pytest.fixture
def objects():
    return LocalObjects(Base, Wallet, Purse, Pouch, Saved, Table, Tally, Point)


@pytest.mark.parametrize("cls", [Wallet, Purse])
@pytest.mark.parametrize(
    "call",
    [
        lambda it: it.own(),
        lambda it: it.inherited(),
        lambda it: it.marked(),
        lambda it: it.static(),
        lambda it: list(it.generator()),
        lambda it: it.lazy,
        lambda it: it.__setitem__(1, 2),
    ],
    ids=["own", "inherited", "marked", "static", "generator", "property", "operator"],
)
def test_call_that_raises_changes_nothing(objects, cls, call):
    wallet = objects.get(cls, "a")
    wallet.add("first")
    with pytest.raises(ValueError):  # noqa: PT011
        call(wallet)
    assert wallet.show() == ["first"]
    assert not objects.exists(Wallet, "other")


def test_failed_first_call_creates_no_object(objects):
    with pytest.raises(ValueError):  # noqa: PT011
        objects.get(Purse, "a").added()
    assert not objects.exists(Purse, "a")


@pytest.mark.parametrize(
    ("method", "log"),
    [("own", ["caught"]), ("inherited", ["caught"]), ("_fail", ["private", "caught"])],
)
def test_public_method_is_also_undone_if_its_own_object_catches_the_error(objects, method, log):
    wallet = objects.get(Wallet, "a")
    wallet.catching(method)
    assert wallet.show() == log


def test_method_of_a_base_that_is_not_hosted_is_atomic():
    pouch = LocalObjects(Pouch).get(Pouch)
    pouch.added()
    assert pouch.show() == ["caught"]


def test_base_of_an_atomic_class_stays_plain(objects):
    with pytest.raises(ValueError):  # noqa: PT011
        objects.get(Base).inherited()
    assert objects.get(Base).log == ["inherited"]


@pytest.mark.parametrize("method", ["_fail", "own", "inherited"])
def test_timer_that_raises_changes_nothing(objects, method):
    wallet = objects.get(Wallet, "a")
    wallet.later(method)
    with pytest.raises(ValueError):  # noqa: PT011
        objects.advance(1)
    assert wallet.show() == []


def test_private_timer_may_call_other_objects(objects):
    objects.get(Wallet, "a").later("_tell")
    objects.advance(1)
    assert objects.get(Wallet, "other").show() == ["timer"]


def test_call_when_lost_is_atomic_but_a_hook_is_not():
    objects = LocalObjects(Wallet, Hooked)
    objects.get(Wallet, "a").on_loss()
    objects.get(Hooked, "a").add()
    with pytest.raises(ValueError):  # noqa: PT011
        objects.end_session()
    assert objects.get(Wallet, "a").show() == []
    assert objects.get(Hooked, "a").log == ["added", "hook"]


def test_constructor_and_hooks_for_saving_may_call_public_methods():
    with WorkerProcess("wallets.Saved", cached_objects=1) as worker:
        worker.call("add", "good")
        worker.checkpoint()
        assert type(worker.call("add", "bad").error) is ValueError
        worker.checkpoint()
        assert worker.call("dump") == ["good"]


def test_internal_method_stays_hidden_under_its_alias(objects):
    for name in "secret", "alias":
        with pytest.raises(AttributeError):
            getattr(objects.get(Wallet), name)()


@pytest.mark.parametrize("cls", [Table, Tally])
def test_container_undoes_its_methods_and_keeps_its_reads(objects, cls):
    table = objects.get(cls, "a")
    assert table.get("key") is None
    assert not concoord.exists(table)
    table["old"] = 1
    with pytest.raises((TypeError, ValueError)):
        table.update([("new", 1), ["no", "pair", "or", "key"]])
    assert list(table) == ["old"]


@concoord.atomic
class Model(pydantic.BaseModel):
    x: int = 0

    def move(self, by):
        self.x += by
        if self.model_dump()["x"] < 0:
            raise ValueError


@pytest.mark.parametrize("cls", [Point, Model])
def test_data_class_and_model_can_be_atomic(cls):
    point = LocalObjects(cls).get(cls)
    point.move(1)
    with pytest.raises(ValueError):  # noqa: PT011
        point.move(-2)
    assert point.x == 1


def test_class_stays_an_ordinary_class_outside_of_a_host():
    wallet = Wallet()
    with pytest.raises(ValueError):  # noqa: PT011
        wallet.inherited()
    assert pickle.loads(pickle.dumps(wallet)).log == ["inherited"]
    assert pickle.loads(pickle.dumps(Wallet.inherited)) is Wallet.inherited


def test_base_whose_override_would_be_skipped_is_refused():
    class Audited(Base):
        def inherited(self):
            self._audit()

        def _audit(self):
            self.log.append("audit")

    with pytest.raises(LoadError, match="list Audited before Wallet"):
        LocalObjects(type("Wrong", (Wallet, Audited), {}))
    right = type("Right", (Audited, Wallet), {})
    wallet = LocalObjects(right).get(right)
    wallet.inherited()
    assert wallet.show() == ["audit"]


def test_cluster_of_version_4_refuses_an_atomic_class():
    with (
        WorkerProcess("wallets.Point", version=4) as old,
        WorkerProcess("wallets.Point", version=4) as new,
    ):
        refusal = new.migrate_from(old)
        assert isinstance(refusal, Raised)
        assert "needs cluster version 5" in str(refusal.error)


SHOP = """
import concoord

{decorator}
class Cart:
    def __init__(self):
        self.items = []

    def add(self, item):
        self.items.append(item)
        concoord.call_later(3600, "_expire", item)
        if item == "bad":
            raise ValueError

    def _expire(self{parameter}):
        concoord.get(Cart, "archive").add("expired")
{more}
"""

MIGRATION = """
    @concoord.migration(1)
    def shout(self):
        self.items = [it.upper() for it in self.items]
        self.count()

    def count(self):
        return len(self.items)
"""

ADD_BAD = """
import contextlib, concoord, shop
cart = concoord.open("./data", shop).get(shop.Cart, "ada")
with contextlib.suppress(ValueError):
    cart.add("bad")
print(cart.items)
"""


@pytest.mark.long
@pytest.mark.cluster
def test_upgrade_adds_the_decorator_and_still_checks_timers(project):
    def write(decorator, parameter=", item", more=""):
        project.write("shop.py", SHOP.format(decorator=decorator, parameter=parameter, more=more))

    write("")
    assert project.output(ADD_BAD) == "['bad']"
    write("@concoord.atomic", more=MIGRATION)
    assert project.output(ADD_BAD) == "['BAD']"
    write("@concoord.atomic", parameter="", more=MIGRATION)
    assert "_expire" in project.error(ADD_BAD)


def test_check_knows_which_methods_the_class_makes_atomic(tmp_path, monkeypatch, capsys):
    source = """
        import concoord

        @concoord.atomic
        class Parent:
            def public(self):
                concoord.get(Child, "public")
                concoord.call_later(1, "_timer")

            def _timer(self):
                self._helper()

            def _helper(self):
                concoord.get(Child, "helper")

        class Child(Parent):
            def added(self):
                concoord.get(Child, "added")

            def __concoord_removing__(self):
                self.added()
                concoord.get(Child, "hook")
    """
    (tmp_path / "checked_family.py").write_text(textwrap.dedent(source))
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    assert check(["checked_family.Parent"]) == 0
    assert check(["checked_family.Child"]) == 14
    output, notes = capsys.readouterr()
    assert [line for line in output.splitlines() if ".py" in line] == [
        "checked_family.py:22: concoord.get fails when a timer or hook runs "
        "__concoord_removing__: it is not atomic"
    ]
    assert notes == ""
