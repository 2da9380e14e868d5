"""An upgrade refuses a renamed attribute or another container, unless a migration adapts it."""

import itertools
import textwrap

import pytest
from support import frames
from support.cluster import DURABLE, Cluster
from support.folders import OPEN, SHOP
from support.frames import WorkerProcess

import concoord

RENAMED = "lack the attribute 'amount', and have 'balance'"
RETYPED = "have a list in the attribute 'items', but new objects get a"


def module(body):
    members = textwrap.indent(textwrap.dedent(body), "    ")
    imports = "import collections, dataclasses, concoord\n"
    return f"{imports}class Account:\n{members}\n    def run(self, code): return eval(code)\n"


def account(start="def __init__(self): self.{0} = 0", name="balance", forgotten=None):
    return module(f"""
        {start.format(name)}
        def deposit(self):
            self.{name} = getattr(self, "{name}", 0) + 50
            return self.{name}
        def clear(self): self.{forgotten or name} = 0
    """)


def migration(statement):
    return f"    @concoord.migration(1)\n    def adapt(self): {statement}\n"


def starting_with(value):
    return module(f"def __init__(self): self.items = {value}\ndef deposit(self): pass")


@pytest.fixture
def upgrade(tmp_path):
    """Call `deposit` with the old code. Return `shown` with the new code, or the refusal."""
    numbers = itertools.count()

    def worker(source, version):
        (folder := tmp_path / str(next(numbers))).mkdir()
        (folder / "bank.py").write_text(source)
        return WorkerProcess("bank.Account", folder=folder, version=version)

    def upgrade(old, new, shown="self.deposit()", version=frames.VERSION):
        with worker(old, version) as before, worker(new, version) as after:
            before.call("deposit")
            refusal = after.migrate_from(before)
            return str(refusal.error) if refusal else after.call("run", shown)

    return upgrade


def test_attribute_that_moves_into_a_helper_of_the_constructor_is_not_lost(upgrade):
    new = account("def __init__(self): self.clear()") + "    def see(self): self.seen = True\n"
    assert upgrade(account(), new) == 100


@pytest.mark.parametrize("call", ["super().setup()", "Base.setup(self)"])
def test_attribute_that_moves_into_a_helper_of_a_base_class_is_not_lost(upgrade, call):
    base = "class Base:\n    def setup(self): self.balance = 0\nclass Account(Base)"
    new = account(f"def __init__(self): {call}") + "    def see(self): self.seen = True\n"
    assert upgrade(account(), new.replace("class Account", base)) == 100


@pytest.mark.parametrize(
    "start",
    [
        "def __init__(self): self.{0} = 0",
        "{0} = 0",
        "__slots__ = 'amount', 'balance'\n        def __init__(self): self.{0} = 0",
    ],
    ids=["constructor", "class", "slots"],
)
def test_incomplete_rename_needs_a_migration(upgrade, start):
    old, new = account(start), account(start, "amount", forgotten="balance")
    assert RENAMED in upgrade(old, new)
    assert upgrade(old, new + migration("self.amount = self.balance")) == 100


@pytest.mark.parametrize("start", ["{0} = 0", "pass"])
def test_rename_outside_of_the_constructor_needs_a_migration(upgrade, start):
    assert RENAMED in upgrade(account(start), account(start, "amount"))


@pytest.mark.parametrize("start", ["def __init__(self): self.balance = 0", "balance = 0"])
def test_rename_of_an_attribute_that_is_only_incremented_needs_a_migration(upgrade, start):
    deposit = "\ndef deposit(self): self.{0} += 50; return self.{0}"
    old = module(start + deposit.format("balance"))
    new = module("amount = 0" + deposit.format("amount"))
    assert RENAMED in upgrade(old, new)
    assert upgrade(old, new + migration("self.amount = self.balance")) == 100
    extended = "balance = visits = 0\ndef visit(self): self.visits += 1"
    assert upgrade(old, module(extended + deposit.format("balance"))) == 100


@pytest.mark.parametrize("is_frozen", [False, True])
def test_renamed_field_of_a_data_class_names_the_migration(upgrade, is_frozen):
    def with_field(name):
        loan = f"@dataclasses.dataclass(frozen={is_frozen})\nclass Loan:\n    {name}: int = 0\n"
        source = module("def deposit(self): self.loan = Loan(3)")
        return source.replace("class Account", loan + "class Account")

    old, new = with_field("days"), with_field("period")
    assert "move the value in a method with @concoord.migration" in upgrade(old, new)
    moved = new + migration("self.loan = Loan(self.loan.days)")
    assert upgrade(old, moved, "self.loan.period") == 3


def test_attribute_may_move_to_the_class_or_behind_a_property(upgrade):
    moved = account("{0} = 0\n        def __init__(self): self.tags = []")
    assert upgrade(account(), moved, "[self.deposit(), self.tags]") == [100, []]
    delegating = account(name="amount") + (
        "    amount = property(lambda it: it.balance, lambda it, new: setattr(it, 'balance', new))"
    )
    assert upgrade(account(), delegating) == 100


def test_logged_upgrade_of_version_5_is_not_refused(upgrade):
    assert upgrade(account(), account(name="amount", forgotten="balance"), version=5) == 50
    new = starting_with("concoord.SortedDict()")
    assert upgrade(starting_with("[]"), new, "self.items", version=5) == []


@pytest.mark.parametrize(
    "members",
    [
        "def __init__(self): self.items = concoord.SortedDict()",
        "def __init__(self, owner): self.owner, self.items = owner, concoord.SortedDict()",
        "def __init__(self): self.reset()\ndef reset(self): self.items: dict = {}",
        "def __init__(self): self.items = collections.deque(maxlen=9)",
    ],
)
def test_other_container_needs_a_migration(upgrade, members):
    assert RETYPED in upgrade(starting_with("[]"), module(members))


@pytest.mark.parametrize("new", ["concoord.SortedDict", "lambda: collections.defaultdict(list)"])
def test_other_container_of_a_dataclass_needs_a_migration(upgrade, new):
    def with_factory(factory):
        members = f"items: object = dataclasses.field(default_factory={factory})"
        source = module(members + "\ndef deposit(self): pass")
        return source.replace("class Account", "@dataclasses.dataclass\nclass Account")

    assert RETYPED in upgrade(with_factory("list"), with_factory(new))


def test_other_container_of_a_model_needs_a_migration(upgrade):
    def with_field(field):
        source = module(f"items: {field}\ndef deposit(self): pass")
        return source.replace("class Account", "import pydantic\nclass Account(pydantic.BaseModel)")

    assert RETYPED in upgrade(with_field("list = []"), with_field("dict = {}"))


def test_other_default_of_a_defaultdict_needs_a_migration(upgrade):
    old, new = (starting_with(f"collections.defaultdict({it})") for it in ("list", "set"))
    assert "new objects get a defaultdict(set)" in upgrade(old, new)
    same = starting_with("collections.defaultdict(lambda: set())")
    assert upgrade(same, new, "self.items[0]") == set()


@pytest.mark.long
def test_container_that_fits_is_accepted(upgrade):
    mapping = starting_with("concoord.SortedDict()")
    converted = mapping + migration("self.items = concoord.SortedDict(enumerate(self.items))")
    assert upgrade(starting_with("['tea']"), converted, "self.items[0]") == "tea"
    counter = starting_with("collections.Counter('a')")
    assert upgrade(counter, starting_with("{}"), "self.items['a']") == 1
    assert upgrade(starting_with("None"), starting_with("[]"), "self.items") is None
    assert "use another attribute" in upgrade(mapping, starting_with("[]"))


@pytest.mark.long
def test_folder_refuses_both_edits_and_keeps_its_values(project):
    project.output(OPEN + "cart.add(1)")
    forgotten = "\n    def clear(self): self.items = []\n"
    project.write("shop.py", SHOP.replace("items", "lines") + forgotten)
    assert "lack the attribute 'lines', and have 'items'" in project.error(OPEN)
    project.write("shop.py", SHOP.replace("[]", "concoord.SortedDict()"))
    assert RETYPED in project.error(OPEN)
    project.write("shop.py", SHOP)
    assert project.output(OPEN + "print(cart.show())") == "[1]"
    assert not list(project.data.glob("*/backup-*"))


@pytest.mark.long
def test_cluster_refuses_both_edits_and_keeps_its_values(tmp_path):
    def refusal(source):
        (tmp_path / "bank.py").write_text(source)
        done = cluster.run("upgrade", "bank.Account", "-b", cluster.bootstrap)
        assert done.returncode == 8
        return done.stderr

    start = "def __init__(self): self.items = []\n        {0} = 0"
    (tmp_path / "bank.py").write_text(account(start))
    with Cluster(tmp_path, DURABLE) as cluster:
        cluster.start("bank.Account", 3)
        with concoord.connect(cluster.bootstrap) as proxy:
            assert proxy.deposit() == 50
            assert RENAMED in refusal(account(start, "amount", forgotten="balance"))
            assert RETYPED in refusal(account(start.replace("[]", "concoord.SortedDict()")))
            assert proxy.deposit() == 100
