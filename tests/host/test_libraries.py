"""Hosted classes use common libraries, and what the standard library loads late."""

from __future__ import annotations

import datetime
import resource
import sys
from typing import TYPE_CHECKING

import pytest
from support import frames
from support.frames import Raised, WorkerProcess

import concoord
from concoord.exception import NonDeterministicError

if TYPE_CHECKING:
    from pathlib import Path

    from support.cluster import Cluster

# For each library: the code of the module, and an expression that makes an item of the state.
LIBRARIES = {
    "numpy": ("import numpy", "numpy.random.default_rng().random(3) * numpy.arange(n, n + 3)"),
    "pydantic": (
        "import pydantic\nclass Item(pydantic.BaseModel):\n    n: int\n"
        "    at: datetime = pydantic.Field(default_factory=datetime.now)",
        "Item(n=str(n))",
    ),
    "attrs": (
        "import attrs\n@attrs.frozen\nclass Item:\n    n: int\n"
        "    at: datetime = attrs.Factory(datetime.now)",
        "Item(n)",
    ),
    "pandas": (
        "import pandas",
        "pandas.DataFrame({'n': [n, 1], 'at': pandas.Timestamp.now()}).groupby('at').sum()",
    ),
    "yaml": ("import yaml", "yaml.safe_load(yaml.safe_dump({'n': n, 'at': datetime.now()}))"),
    "pendulum": ("import pendulum", "pendulum.now().add(days=n).diff(pendulum.now()).end"),
}

NOTES = """
from datetime import datetime
import resource
import concoord
{}
class Notes:
    def __init__(self):
        self.items = []

    def add(self, n):
        self.items.append({})
        return self.show()

    @concoord.readonly
    def show(self):
        return [repr(item) for item in self.items]
"""


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.long
def test_class_with_a_library_survives_a_backup_and_a_join(
    library: str, cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def shown(address: str) -> list[str]:
        with concoord.connect(address) as notes:
            return notes.show()

    monkeypatch.setenv("CONCOORD_CHECK_READONLY", "1")
    (tmp_path / "notes.py").write_text(NOTES.format(*LIBRARIES[library]))
    cluster.start("notes.Notes", 3, folder=tmp_path)
    with concoord.connect(cluster.bootstrap) as notes:
        saved = notes.add(1)
        done = cluster.run("snapshot", "save", "backup", "-b", cluster.bootstrap, folder=tmp_path)
        assert done.returncode == 0, done.stderr
        cluster.start("notes.Notes", folder=tmp_path)
        latest = notes.add(2)
    assert len(set(latest)) == 2
    assert [shown(address) for address in cluster.addresses] == [latest] * 4
    cluster.restore(tmp_path / "backup", "notes.Notes", tmp_path)
    assert shown(cluster.addresses[-1]) == saved


def host(folder: Path, body: str, header: str = "") -> WorkerProcess:
    """Start a worker whose method `run` has this body."""
    (folder / "hosted.py").write_text(f"{header}\nclass Hosted:\n    def run(self, x=0): {body}\n")
    worker = WorkerProcess("hosted.Hosted", folder=folder)
    assert worker.loaded[0] == "loaded", worker.loaded
    return worker


def test_dates_have_their_real_classes(tmp_path: Path) -> None:
    header = "from datetime import date, datetime\nclass Day(date): pass"
    body = "return type(datetime.now()) is datetime, isinstance(5, Day), repr(Day.today())"
    with host(tmp_path, body, header) as worker:
        assert worker.call("run") == (True, False, "Day(2023, 11, 14)")


@pytest.mark.heavy
def test_method_imports_modules_that_have_no_bytecode_from_version_2_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPYCACHEPREFIX", str(tmp_path / "cache"))
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    header = "import datetime\nclass Base:\n    def __init__(self): import statistics"
    body = "return datetime.datetime.strptime(x, '%Y-%m-%d'), 'a'.encode('cp1252')"
    (tmp_path / "hosted.py").write_text(f"{header}\nclass Hosted(Base):\n def run(self, x): {body}")
    with WorkerProcess("hosted.Hosted", folder=tmp_path) as worker:
        worker.version = 1
        assert isinstance(worker.call("run", "2027-01-31").error, NonDeterministicError)
        worker.version = 2
        assert worker.call("run", "2027-01-31") == (datetime.datetime(2027, 1, 31), b"a")


def test_result_does_not_depend_on_the_call_that_first_imports_a_module(tmp_path: Path) -> None:
    # The worker would load the package of an import statement in advance.
    late = "import random, time\n__import__('numpy.random')\nVALUES = random.random(), time.time()"
    (tmp_path / "late.py").write_text(late)
    body = "import random; a = random.random(); import late; return a, random.random(), late.VALUES"
    with host(tmp_path, body) as old, host(tmp_path, body) as restarted:
        old.call("run")
        results = [
            worker.apply(("run", (), {}, frames.CallInfo(sequence=2)), index=2)
            for worker in (old, restarted)
        ]
        assert not isinstance(results[0][0], Raised)
        assert results[0] == results[1]


def test_module_is_the_same_whether_a_call_or_a_restore_imports_it(tmp_path: Path) -> None:
    (tmp_path / "late.py").write_text("import random\nSALT = random.random()\nclass Note: pass")
    body = "import late; self.note = late.Note(); return late.SALT"
    with host(tmp_path, body) as old, host(tmp_path, body) as joined:
        salt = old.call("run")
        assert joined.ask(frames.restore(old.snapshot())) == ("restored", None)
        assert joined.call("run") == salt


def test_resources_of_a_package_are_found_beside_it(tmp_path: Path) -> None:
    package = tmp_path / "src" / "app"
    package.mkdir(parents=True)
    (package / "__init__.py").touch()
    (package / "greeting.txt").write_text("hello")
    (package / "shop.py").write_text(
        "from importlib.resources import files\n"
        "TEXT = (files('app') / 'greeting.txt').read_text()\n"
        "class Shop:\n    def greet(self): return TEXT\n"
    )
    with WorkerProcess("app.shop.Shop", folder=package.parent) as worker:
        assert worker.call("greet") == "hello"


CHAIN = """
class Node:
    def __init__(self, next):
        self.next = next
        if next: next.previous = self

class Chain:
    def __init__(self): self.head = None

    def grow(self, count):
        for _ in range(count): self.head = Node(self.head)

    def length(self):
        count, node = 0, self.head
        while node: count, node = count + 1, node.next
        return count
"""


@pytest.mark.long
@pytest.mark.heavy
def test_long_chain_of_objects_is_saved_and_migrated(tmp_path: Path) -> None:
    (tmp_path / "chain.py").write_text(CHAIN)
    with WorkerProcess("chain.Chain", folder=tmp_path) as worker:
        worker.call("grow", 20_000)
        assert worker.ask(frames.restore(worker.snapshot())) == ("restored", None)
        assert worker.migrate_from(worker) is None
        assert worker.call("length") == 20_000


@pytest.mark.long
@pytest.mark.heavy
def test_long_chain_is_saved_under_a_memory_limit(tmp_path: Path) -> None:
    (tmp_path / "chain.py").write_text(CHAIN)
    with WorkerProcess("chain.Chain", folder=tmp_path) as worker:
        resource.prlimit(worker.process.pid, resource.RLIMIT_DATA, (1 << 30, 1 << 30))
        worker.call("grow", 20_000)
        worker.snapshot()
        worker.snapshot(lambda number: frames.export_page(number, "chain.Chain", [b"o"]))
        # From 3.14 on, Python uses all of a stack.
        worker.call("grow", 100_000 if sys.version_info < (3, 14) else 600_000)
        assert "for the memory limit" in str(worker.checkpoint().error)


@pytest.mark.long
@pytest.mark.heavy
def test_endless_recursion_of_pickle_fails_only_the_snapshot(tmp_path: Path) -> None:
    header = "class Endless:\n    def __reduce__(self): return list, ([Endless()],)"
    with host(tmp_path, "self.value = Endless() if x else None", header) as worker:
        if sys.version_info >= (3, 14):
            # It would fill the largest stack, which takes long.
            resource.prlimit(worker.process.pid, resource.RLIMIT_DATA, (1 << 30, 1 << 30))
        worker.call("run", 1)
        assert "nested too deeply" in str(worker.checkpoint().error)
        worker.call("run", 0)
        worker.snapshot()


BANK = """
import os
import concoord
from concoord.proxy.counter import Counter

EARLY = Counter(os.environ["OTHER"]) if "OTHER" in os.environ else None

class Account:
    def __init__(self): self.balance = 100

    def add(self, n):
        self.balance += n
        return self.balance

    def transfer(self, address, to, n):
        self.balance -= n
        concoord.proxy_for(Account)(address, name=to).add(n)

    def count(self):
        return EARLY.increment_and_get()
"""


def test_proxy_in_a_method_raises_and_calls_nothing(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "bank.py").write_text(BANK)
    cluster.start("bank.Account", 3, folder=tmp_path)
    with concoord.connect(cluster.bootstrap) as account:
        with pytest.raises(NonDeterministicError, match="can't use a proxy"):
            account.transfer(cluster.bootstrap, "bob", 10)
        # As after any exception, the object keeps what the method has changed before.
        assert account.add(0) == 90
    listed = cluster.run("objects", "list", "-b", cluster.bootstrap, folder=tmp_path).stdout
    assert "bank.Account" in listed
    assert "bob" not in listed


def test_proxy_is_refused_in_a_constructor_and_in_a_module_that_a_method_imports(tmp_path) -> None:
    call = "import concoord; concoord.connect('127.0.0.1:1')"
    (tmp_path / "late.py").write_text(call)
    with host(tmp_path, "import late") as worker:
        assert isinstance(worker.call("run").error, NonDeterministicError)
    (tmp_path / "early.py").write_text(f"class Early:\n    def __init__(self): {call}")
    with WorkerProcess("early.Early", folder=tmp_path) as worker:
        assert "can't use a proxy" in worker.loaded[1]


def test_proxy_that_a_module_has_created_is_refused_from_version_2_on(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "bank.py").write_text(BANK)
    cluster.start("concoord.object.counter.Counter")
    monkeypatch.setenv("OTHER", cluster.bootstrap)
    with WorkerProcess("bank.Account", folder=tmp_path) as worker:
        assert isinstance(worker.call("count").error, NonDeterministicError)
        worker.version = 1
        assert worker.call("count") == 1
