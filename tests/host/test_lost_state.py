"""Which code loses a value or keeps a stale one, and which only looks as if it did."""

from __future__ import annotations

import linecache
import sys
import textwrap
from pathlib import Path

import pytest

from concoord._host.check.refusal import refuse_lost_state
from concoord._host.code.installed import Installed
from concoord._host.code.load import LoadError, load_class
from concoord._tools.check import check

HEAD = """\
import collections, copy, dataclasses, enum, functools, itertools, logging, time
import concoord

SEEN, NUMBERS, PLANS = {}, itertools.count(), {"basic": {"tags": [], "size": 1}}
OPTIONS = PLANS["basic"]

class Stats:
    def __init__(self): self.hits = 0
    def hit(self): self.hits += 1
    def add(self, more): return self.hits + more
"""

# A line with a finding ends with the name of its rule. All other lines must have none.
SOURCES = {
    "list in the class body": """
        class Shop:
            visits = []
            def visit(self, day):
                self.visits.append(day)  # shared
            def extend(self, day):
                self.visits += [day]  # shared
            def clear(self): self.visits = []
    """,
    "instance in the class body": """
        class Shop:
            stats = Stats()
            def visit(self):
                self.stats.hit()  # shared
            def total(self): return self.stats.add(1)
    """,
    "list in the body of a helper class": """
        class Cart:
            items = []
        class Shop:
            def __init__(self): self.cart, self.items = Cart(), []
            def f(self):
                self.cart.items.append(1)  # shared
                self.cart.items += [1]  # shared
                cart = Cart()
                cart.items.append(1)  # shared
    """,
    "helpers with their own lists": """
        import pydantic
        class Base:
            def __init__(self): self.rows = []
        class Table(Base):
            rows = []
        class Cart:
            items = []
        class Model(pydantic.BaseModel):
            tags: list[int] = []
        @dataclasses.dataclass
        class Page:
            stats: Stats = Stats()
        class Shop:
            def __init__(self):
                self.table, self.cart, self.model = Table(), Cart(), Model()
                self.cart.items, self.page = [], Page(Stats())
            def f(self):
                self.table.rows.append(1)
                self.cart.items.append(1)
                self.model.tags.append(1)
                self.page.stats.hits += 1
    """,
    "loops on one line": """
        class Shop:
            SIZES = [{"n": 0}]
            def f(self):
                for size in self.SIZES: size["n"] += 1  # shared
                for size2 in copy.deepcopy(self.SIZES): size2["n"] += 1
            @concoord.readonly
            def g(self):
                for loan in self.loans: loan.days += 1  # readonly
                for days in self.days: days += 1
    """,
    "counter of a class": """
        class Invoice:
            last = 0
            def __init__(self):
                Invoice.last += 1  # shared
        class Shop:
            def bill(self): return Invoice()
            def count(self):
                self.__class__.total = 1  # shared
                type(self).total = 1  # shared
            @classmethod
            def configure(cls):
                cls.rate = 2  # shared
    """,
    "global variables": """
        STATS = Stats()
        def note(table, key): table[key] = True
        def number():
            return next(NUMBERS)  # shared
        @dataclasses.dataclass
        class Item:
            id: int = dataclasses.field(default_factory=number)
        class Shop:
            def f(self, key):
                global total
                total = 1  # shared
                globals()["total"] = 1  # shared
                SEEN.setdefault(key, []).append(Item())  # shared
                STATS.hit()  # shared
                note(SEEN, key)  # shared
                for plan in PLANS.values():
                    plan["size"] = 2  # shared
    """,
    "variables of a decorator": """
        def remembered(method):
            results, calls = {}, 0
            def wrapper(self):
                nonlocal calls
                calls += 1  # shared
                results[0] = method(self)  # shared
            return wrapper
        class Shop:
            @remembered
            def f(self): return 1
    """,
    "result of a cached function": """
        @functools.cache
        def registry(): return {}
        class Shop:
            def f(self):
                registry()[1] = 2  # shared
    """,
    "defaults": """
        class Shop:
            def __init__(self, items=[], tags=[]):
                self.items = items  # default
                self.tags = tags
            def add(self, item, stats=Stats()):
                self.items.append(item)
                stats.hit()  # default
    """,
    "shared values in attributes": """
        class Shop:
            EMPTY = {"tags": []}
            def __init__(self, seen=None):
                self.seen = seen or SEEN  # copy
                self.plan = PLANS["basic"]  # copy
                self.options = dict(self.EMPTY)  # copy
            def f(self):
                self.seen[1] = self.plan["size"] = 2
                self.options["tags"].append(1)
    """,
    "reads that write": """
        class Shop:
            def __init__(self): self.rows, self.stats, self._pin = [], Stats(), None
            @property
            def pin(self):
                self._pin = self._pin or 1
                return self._pin
            @concoord.readonly
            def f(self):
                self._pin = 1  # readonly
                self.stats.hit()  # readonly
                vars(self)["views"] = 1  # readonly
                for row in self.rows:
                    row.seen = True  # readonly
                return self.pin  # readonly
    """,
    "caches": """
        @dataclasses.dataclass
        class Line:
            @functools.cached_property  # cached
            def total(self): return 1
        @functools.cache  # cached
        def rate(): return concoord.get(Shop, "rates").days
        @functools.cache  # cached
        def today(): return time.time()
        class Shop:
            def add(self, line: Line): self.lines.append(line)
            @functools.cached_property  # cached
            def fee(self): return self.days * rate() * today()
            @functools.lru_cache(maxsize=8)  # cached
            def _price(self, count): return self.days * count
    """,
    "harmless caches": """
        @functools.cache
        def square(number): return number * number
        class Report:
            @functools.cached_property
            def total(self): return 1
        @dataclasses.dataclass(frozen=True)
        class Point:
            x: int
            @functools.cache
            def norm(self): return abs(self.x)
        class Shop:
            def f(self): self.total, self.point = Report().total + square(2), Point(1)
            @staticmethod
            @functools.cache
            def _cube(number): return number**3
    """,
    "tables that the import fills": """
        def register(function):
            SEEN[function.__name__] = function
            return function
        def route(name):
            def decorate(function):
                SEEN[name] = function
                return concoord.atomic(function)
            return decorate
        class Unit:
            ALL = []
            def __init__(self): Unit.ALL.append(self)
            def __init_subclass__(cls): cls.ALL.append(cls)
            @classmethod
            def add(cls, unit): cls.ALL.append(unit)
        GRAM = Unit()
        class Shop:
            @register
            def f(self): self.items.add(len(Unit.ALL)), isinstance(GRAM, Unit)
            @route("g")
            def g(self): return SEEN["f"]
    """,
    "defaults of a class that each instance replaces": """
        import pydantic
        class Cart(pydantic.BaseModel):
            items: list[int] = []
            def add(self): self.items.append(1)
        class Node:
            children = []
            def add(self): self.children.append(1)
        class Shop:
            items = []
            def __init__(self): self._reset()
            def _reset(self): self.items = []
            def f(self):
                self.items.append(Cart().add())
                node = Node()
                node.children = []
                node.add()
    """,
    "values that only look shared": """
        LOG, ZERO = logging.getLogger(), Stats()
        class Shop:
            def f(self, name):
                LOG.disabled = False
                cls = self.classes[name]
                cls.pupils.append(ZERO.add(1))
                def walk(seen=set()): seen.add(1)
                count = 0
                def step():
                    nonlocal count
                    count += 1
    """,
    "copies that suffice": """
        class Shop:
            def __init__(self):
                self.flat, self.deep, self.lazy = dict(OPTIONS), copy.deepcopy(OPTIONS), OPTIONS
                self.own = dict(OPTIONS)
                self.own["tags"] = []
                self.mixed = {"tags": []}
                self.mixed["plans"] = PLANS
            def f(self):
                self.flat["size"] += 1
                self.deep["tags"].append(1)
                self.own["tags"].append(1)
                self.mixed["tags"].append(1)
                self.lazy = dict(self.lazy)
                self.lazy["size"] = 2
    """,
    "reads that change only their own values": """
        def ordered(rows):
            rows = list(rows)
            rows.sort()
        class Shop:
            def load(self):
                import numpy
                self.scores = numpy.zeros(3)
            def get(self, key): return dict(self.rows[key])
            @concoord.readonly
            def best(self, ids):
                self.get(1)["shown"] = True
                self.scores[ids].sort()
            @property
            def names(self): return list(self.rows)
            def _row(self, key, create=False):
                if create: self.rows[key] = []
            @concoord.readonly
            def f(self):
                names = self.names
                names.sort()
                large = self.frame[self.frame.size > 1]
                large["double"] = 2
                return self.price.add(1), self._row(1), ordered(self.rows)
    """,
    "changes before an instance has its own list": """
        class Order: pass
        class Shop:
            items, seen, sizes = [], set(), ()
            def trim(self):
                self.items.append(1)  # shared
                self.items = self.items[-100:]
            def rotate(self):
                if len(self.items) > 9: self.clear()
                self.items.append(1)  # shared
            def begin(self, day):
                if day != self.day: self.clear()
                self.items.append(1)
            def extend(self, more):
                self.items += more  # shared
                self.seen |= set(more)  # shared
                self.sizes += more
            def clear(self): self.items = []
            def order(self):
                order = Order()
                order.items = []
    """,
    "local variables that look global": """
        rest = []
        class Shop:
            def f(self, command):
                try: import yaml
                except ImportError: yaml = None
                from shop import SEEN
                SEEN = dict(SEEN)
                SEEN[1] = 2
                match command:
                    case {"name": _, **rest}: rest.pop("id")
            def g(self, command):
                match command:
                    case [_, *rest]: rest.pop()
    """,
    "class methods that only the import calls": """
        class Shop:
            handlers = {}
            @classmethod
            def _configure(cls): cls.rate = 2
            @classmethod
            def register(cls, name):
                def add(function): cls.handlers[name] = function
                return add
            @classmethod
            def _count(cls):
                cls.total = 1  # shared
            def f(self): self._count()
        @Shop.register("tea")
        def tea(): Shop._configure()
    """,
    "shared values that nothing changes": """
        class Open:
            def add(self, shop): shop.lines.append(1)
        class Stage(enum.Enum):
            NEW = 1
        OPEN, STATS = Open(), Stats()
        class Shop:
            def __init__(self):
                self.state, self.rows = OPEN, {}
                self.own = OPTIONS | {"tags": []}
                self.sized = OPTIONS | {"size": 2}  # copy
                self.stats = STATS  # copy
            def begin(self, key): self.rows[key] = Stage.NEW
            def f(self, key):
                self.state.add(self)
                self.rows[key]["size"] = 1
                self.own["tags"].append(1)
                self.sized["tags"].append(1)
                self.stats.hit()
    """,
    "options that rule out a change": """
        class Shop:
            def _price(self, commit=False):
                if commit: concoord.emit("sold", 1)
            def _total(self, commit): return self._price(commit)
            def _row(self, key, mode="r"):
                if mode == "w": self.rows[key] = []
            def _ensure(self, key):
                if key not in self.rows: self.rows[key] = []
            @concoord.readonly
            def f(self, key):
                self._price(commit=False), self._total(False), self._row(key)
                self._price(key)  # readonly
                self._ensure("tea")  # readonly
    """,
    "caches behind other functions": """
        def fetch(): return concoord.get(Shop, "rates").days
        def log(): print(time.time())
        @functools.cache  # cached
        def rate(): return fetch()
        @functools.cache  # cached
        def total(shop): return sum(shop.items)
        @functools.cache
        def table(size): log(); return size
        class Line:
            @classmethod
            def new(cls, depth=0):
                if depth: return cls.new(depth - 1)
                return cls()
            @functools.cached_property  # cached
            def fee(self): return 1
        class Shop:
            def f(self): self.line, self.sum = Line.new(), total(self) * rate() * table(self.size)
    """,
    "caches that are not stored": """
        class Color(enum.Enum):
            RED = 1
            @functools.cached_property
            def label(self): return self.name.title()
        class Shop:
            color: Color
            @functools.cached_property
            def pattern(self): return 1
            @functools.cached_property  # cached
            def fee(self): return 1
            def __getstate__(self): return {k: v for k, v in vars(self).items() if k != "pattern"}
    """,
    "accepted lines": """
        class Shop:
            def _fill(self):
                self.cache = SEEN[1] = 1  # concoord: ignore
            @concoord.readonly
            def f(self): self._fill()
            @functools.cached_property  # concoord: ignore
            def fee(self): return 1
            @functools.cache
            def tax(self): return self.rate  # concoord: ignore
    """,
}

LOSING = (
    "import os\nclass Shop:\n    visits = []\n    def f(self): self.visits.append(os.getpid())\n"
)


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Run in an empty folder, and forget its modules afterwards."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield
    for file in tmp_path.rglob("*.py"):
        sys.modules.pop(file.stem, None)
    linecache.clearcache()


def refusal(files: dict[str, str], installed: dict[str, str] | None = None) -> str:
    for name, text in files.items():
        Path(name).write_text(text)
    sources = {name: text.encode() for name, text in files.items()}
    old = installed and {name: text.encode() for name, text in installed.items()}
    before = old and Installed({"shop.Shop": {}}, old, None, {}, keeps_missing=False)
    try:
        refuse_lost_state({"shop.Shop": load_class("shop.Shop")}, sources, before)
    except LoadError as error:
        return str(error)
    return ""


@pytest.mark.parametrize("name", SOURCES)
def test_check_and_refusal_name_exactly_the_faulty_lines(name: str) -> None:
    source = HEAD + textwrap.dedent(SOURCES[name])
    comments = enumerate((it.partition("  # ")[2] for it in source.splitlines()), 1)
    expected = [(line, rule) for line, rule in comments if rule.isalpha()]
    refused = [it.split(":")[1] for it in refusal({"shop.py": source}).split("\nshop.py")[1:]]
    assert [(it.line, it.rule) for it in check(load_class("shop.Shop"))] == expected
    assert refused == [str(line) for line, _ in expected]


def test_refusal_shows_the_line_and_its_correction() -> None:
    assert refusal({"shop.py": LOSING}).splitlines() == [
        "the code is refused, because it would lose a value or keep a stale one:",
        "shop.py:4: self.visits changes, but belongs to the class or module",
        "    def f(self): self.visits.append(os.getpid())",
        "    Create the value in __init__, and store it in an attribute of self.",
        "To accept a line as it is, add the comment `# concoord: ignore` to it.",
    ]


def test_class_is_refused_only_if_one_of_its_files_has_changed() -> None:
    shop = "import ids\nclass Shop:\n    def f(self): return ids.take()\n"
    ids = "FREE = [1]\ndef take(): return FREE.pop()\n"
    files = {"shop.py": shop, "ids.py": ids, "other.py": ""}
    assert refusal(files, files) == ""
    assert refusal(files, files | {"other.py": "old"}) == ""
    assert "ids.py:2: FREE changes" in refusal(files, files | {"shop.py": "old"})
    assert "ids.py:2: FREE changes" in refusal(files, files | {"ids.py": "old"})


def test_installed_package_is_not_refused(tmp_path, monkeypatch) -> None:
    (libraries := tmp_path / "site-packages").mkdir()
    (libraries / "visited.py").write_text(LOSING)
    monkeypatch.syspath_prepend(libraries)
    assert refusal({"shop.py": "import visited\nclass Shop(visited.Shop): pass\n"}) == ""
