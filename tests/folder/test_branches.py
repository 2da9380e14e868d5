"""A folder follows its project from branch to branch, or names the way."""

from __future__ import annotations

import re
import shutil
from typing import TYPE_CHECKING

import pytest
from support.folders import OPEN, SHOP
from support.waiting import until

if TYPE_CHECKING:
    from support.folders import Project

COUPON = """
import collections
Terms = collections.namedtuple("Terms", "percent days")

class Coupon:
    by_cart = concoord.Index("cart", "code", references=Cart, on_remove="cascade")

    def __init__(self):
        self.cart = self.code = None
        self.terms = Terms(percent=10, days=30)
        self.notes = concoord.SortedDict()
        self.is_expired = False

    def give(self, cart):
        self.cart = cart
        self.notes[1] = self.terms

    def expire_soon(self):
        concoord.call_later(0, "expire_if_told")

    @concoord.atomic
    def expire_if_told(self):
        self.is_expired = len(concoord.get(Cart, self.cart).show()) > 1
        if not self.is_expired:
            concoord.call_later(0.1, "expire_if_told")

    @concoord.readonly
    def describe(self):
        return self.terms.percent, self.notes[1].days, self.is_expired
"""
GIVE = "cart.add(1); coupon = db.get(shop.Coupon, 'c'); coupon.give('ada')\n"
OUTCOME = """
def outcome(call):
    try:
        return call()
    except Exception as error:
        return f"{type(error).__name__}: {error}"
"""


def migration(number: int, name: str, statement: str) -> str:
    return f"\n    @concoord.migration({number})\n    def {name}(self):\n        {statement}\n"


@pytest.mark.long
def test_objects_of_a_missing_class_wait_for_its_return(project: Project) -> None:
    project.write("shop.py", SHOP + COUPON + "class Till: ...")
    project.output(OPEN + GIVE + "coupon.expire_soon()")
    project.write("shop.py", SHOP)
    with project.running(OPEN + OUTCOME) as program:
        connect = "concoord.connect(db._client.bootstrap, cls='shop.Coupon', name={!r})"
        for call in f"{connect.format('c')}.describe", f"{connect.format('new')}.expire_soon":
            assert "no longer defines shop.Coupon" in program.ask(f"outcome({call})")
        assert "BrokenReferenceError" in program.ask("outcome(lambda: concoord.remove(cart))")
        assert program.ask("cart.add(2), list(db.objects('shop.Coupon'))") == "(2, ['c'])"
        assert "no class shop.Till" in program.ask("outcome(lambda: list(db.objects('shop.Till')))")
        until(lambda: "Coupon" in project.command("timers", "list", "-b", "./data").stdout)

    # The class stays absent through a migration of the other class.
    migrated = SHOP + migration(1, "double", "self.items *= 2")
    project.write("shop.py", migrated)
    assert "no longer defines shop.Coupon" in project.python("-c", OPEN).stderr

    project.write("shop.py", migrated + COUPON.replace("percent days", "days percent"))
    with project.running(OPEN + "coupon = db.get(shop.Coupon, 'c')") as program:
        until(lambda: program.ask("coupon.describe()") == "(10, 30, True)")
        refused = project.command("upgrade", "-b", "./data", "--rollback")
        assert "the previous code lacks shop.Coupon" in refused.stderr
        assert program.ask("concoord.remove(cart) and concoord.exists(coupon)") == "False"


def test_cascade_spares_the_parents_of_a_missing_class_until_it_is_removed(
    project: Project,
) -> None:
    line = """
class Line:
    by_cart = concoord.Index("cart", references=Cart, on_remove="cascade")
    def __init__(self, cart): self.cart = cart
"""
    note = line.replace("Line", "Note").replace("Cart", "Line")
    project.write("shop.py", SHOP + line + note)
    project.output(
        OPEN + "cart.add(1); db.get(shop.Line, 'l', cart='ada'); db.get(shop.Note, 'n', cart='l')"
    )
    project.write("shop.py", SHOP + line)
    remove = OPEN + "concoord.remove(cart); print(list(db.objects(shop.Line)))"
    refused = project.python("-c", remove).stderr
    assert "BrokenReferenceError" in refused
    removed = project.follow_advice(refused, "upgrade")
    assert removed.returncode == 0, removed.stderr
    done = project.python("-c", remove)
    assert (done.stdout, done.stderr) == ("[]\n", "")


@pytest.mark.long
def test_class_of_a_missing_file_runs_from_its_stored_source_if_it_can(project: Project) -> None:
    billing = project.folder / "billing"
    billing.mkdir()
    project.write("billing/__init__.py", "")
    project.write("billing/rates.py", "VAT = 20")
    source = """
        from shop import FEE
        class Till:
            def total(self):
                from billing import rates
                return FEE + rates.VAT
    """
    project.write("billing/tills.py", source)
    project.write("shop.py", SHOP + "FEE = 1")
    both = "import concoord, shop, billing.tills as it; db = concoord.open('./data', shop, it)\n"
    project.output(both + "db.get(it.Till, 't').total()")
    # Git leaves the folder of a package behind if that has a `__pycache__`.
    shutil.rmtree(billing)
    billing.mkdir()
    total = (
        "print(concoord.connect(db._client.bootstrap, cls='billing.tills.Till', name='t').total())"
    )
    project.write("shop.py", SHOP + "FEE = 2")
    done = project.python("-c", OPEN + total)
    assert (done.stdout, done.stderr) == ("22\n", "")
    project.write("shop.py", SHOP)
    assert "no longer defines billing.tills.Till" in project.error(OPEN + total)
    project.write("shop.py", SHOP + "FEE = 3")
    assert project.output(OPEN + total) == "23"


@pytest.mark.long
def test_class_that_may_have_moved_is_not_left_behind(project: Project) -> None:
    project.output(OPEN + "cart.add(1)")
    (project.folder / "shop.py").rename(project.folder / "store.py")
    assert "--rename shop.Cart=" in project.error(OPEN.replace("shop", "store"))


@pytest.mark.long
@pytest.mark.parametrize("has_moved", [True, False])
def test_absent_class_that_may_have_moved_is_not_left_behind(
    project: Project, has_moved: bool
) -> None:
    project.write("shop.py", SHOP + "class Till: ...")
    project.output(OPEN + "cart.add(1)")
    project.write("shop.py", "class Till: ...")
    project.output("import concoord, shop; concoord.open('./data', shop)")
    project.write("store.py", SHOP)
    program = OPEN.replace("shop", "store") + "print(cart.show())"
    moved, _, other = project.error(program).partition("If it is another class")
    assert "--rename shop.Cart=store.Cart" in moved
    done = project.follow_advice(moved if has_moved else other, "upgrade")
    assert done.returncode == 0, done.stderr
    assert project.output(program) == ("[1]" if has_moved else "[]")


@pytest.mark.long
def test_earlier_files_drop_no_constraint_without_force(project: Project) -> None:
    plain = SHOP + "class Card:\n    def __init__(self): self.cart = None\n"
    project.write("shop.py", plain)
    project.output(OPEN)
    index = "    by_cart = concoord.Index('cart', unique=True, references=Cart)\n"
    for name in "by_cart", "renamed":
        project.write("shop.py", plain + index.replace("by_cart", name))
        assert project.python("-c", OPEN).stderr == ""
    project.write("shop.py", plain)
    for program in OPEN.replace("shop)", "shop, upgrade='always')"), OPEN:
        refused = project.error(program)
        assert "drops the unique index shop.Card.renamed" in refused
        assert "drops the reference shop.Card.renamed" in refused
    forced = project.follow_advice(refused, "upgrade")
    assert forced.returncode == 0
    told = forced.stderr
    assert "goes back to an earlier version of shop.py" in told
    assert "drops the unique index shop.Card.renamed" in told
    assert "drops the reference shop.Card.renamed" in told

    project.write("shop.py", plain + index)
    assert "goes back to an earlier version of shop.py" in project.python("-c", OPEN).stderr


@pytest.mark.long
def test_conflict_with_a_migration_names_the_backup_from_before_it(project: Project) -> None:
    first = migration(1, "to_cents", "self.items = [100 * it for it in self.items]")
    second = migration(2, "double", "self.items *= 2")
    project.output(OPEN + "cart.add(1)")
    for source in first, first + second:
        project.write("shop.py", SHOP + source)
        project.output(OPEN)

    def restore(number: int) -> str:
        data = project.data
        return f"`concoord restore {data}/concoord-open/migration-{number} -b {data} --replace`"

    project.write("shop.py", SHOP)
    refused = project.error(OPEN)
    assert "lost its migration 2" in refused
    assert restore(1) in refused

    project.write("shop.py", SHOP + first + migration(2, "reverse", "self.items.reverse()"))
    refused = project.error(OPEN)
    assert "objects have run double under that number" in refused
    assert restore(2) in refused

    project.write("shop.py", SHOP + first.replace("100", "1000") + second)
    done = project.python("-c", OPEN + "print(cart.show())")
    assert done.stdout == "[100, 100]\n"
    assert "its new text will not run" in done.stderr
    assert restore(1) in done.stderr


@pytest.mark.long
def test_code_that_would_lose_values_names_the_option_that_drops_them(project: Project) -> None:
    def branch(field: str, attribute: str) -> str:
        item = f"\n@dataclasses.dataclass\nclass Item:\n    name: str\n    {field}: int = 0\n"
        init = f"self.items = []; self.{attribute} = 0"
        return "import dataclasses" + SHOP.replace("self.items = []", init) + item

    project.write("shop.py", branch("grams", "visits"))
    project.output(OPEN + "cart.add(shop.Item('tea', 50))")
    project.write("shop.py", branch("cents", "views"))
    refused = project.error(OPEN)
    assert "--drop-values`" in refused
    dropped = project.follow_advice(refused, "upgrade")
    assert dropped.returncode == 0, dropped.stderr
    assert (project.data / "concoord-open/dropped-1").exists()
    shown = project.output(OPEN + "print(cart.show(), db.get(shop.Cart, 'ada').views)")
    assert shown == "[Item(name='tea', cents=0)] 0"

    project.write("shop.py", branch("cents", "views").replace("cents: int = 0", "price: int"))
    assert "--drop-values" not in project.error(OPEN)


@pytest.mark.long
def test_edits_that_rewrite_objects_displace_no_backup_of_a_migration(project: Project) -> None:
    project.output(OPEN + "cart.add(1)")
    migrated = SHOP + migration(1, "clear", "self.items = []")
    for edit in range(4):
        hook = f"\n    def __concoord_migrate__(self): self.items.append({edit})\n"
        project.write("shop.py", migrated + hook)
        project.output(OPEN)
    project.write("shop.py", SHOP)
    assert project.follow_advice(project.error(OPEN), "restore").returncode == 0
    assert project.output(OPEN + "print(cart.show())") == "[1]"


@pytest.mark.long
def test_branch_from_before_a_move_gets_the_options_that_move_back(project: Project) -> None:
    values = "import collections\nItem = collections.namedtuple('Item', 'name')\n"
    values += "Size = collections.namedtuple('Size', 'cm')\n"
    project.write("shop.py", values + SHOP)
    project.output(OPEN + "cart.add([shop.Item('tea'), shop.Size(3)])")
    project.write("carts.py", values + SHOP)
    (project.folder / "shop.py").unlink()
    renames = "--rename=shop.Cart=carts.Cart", "--rename=shop.*=carts.*"
    assert project.command("upgrade", "-b", "./data", *renames).returncode == 0

    (project.folder / "carts.py").rename(project.folder / "shop.py")
    error, options = project.error(OPEN), []
    for _ in "the hosted class", "the classes of values":
        options += re.search(r"add `(--rename [^`]+)`", error)[1].split()
        error = project.command("upgrade", "-b", "./data", *options).stderr
    assert project.output(OPEN + "print(cart.show())") == "[[Item(name='tea'), Size(cm=3)]]"
