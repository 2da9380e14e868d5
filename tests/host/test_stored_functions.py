"""Objects that store lambdas, or functions that the worker replaces, such as `time.monotonic`."""

import functools
import pickle
import textwrap

import pytest
import version4
from support import frames
from support.frames import CallInfo, Raised, WorkerProcess
from support.ledger_site import FIXED, Site, with_method

import concoord
from concoord.testing import LocalObjects

KEEPER = "version4.Keeper"

SHOP = """
import collections
{top}
class Shop:
    def __init__(self):
        self.stock = collections.defaultdict({factory})
    def count(self, key):
        return self.stock[key]
    {rest}
"""


@pytest.fixture
def worker():
    with WorkerProcess(KEEPER) as started:
        yield started


@pytest.fixture
def shop(tmp_path_factory):
    """Return a function that starts a worker for a version of the class `Shop`."""

    def start(factory, top="", rest=""):
        folder = tmp_path_factory.mktemp("code")
        source = SHOP.format(top=top, factory=factory, rest=rest)
        (folder / "shop.py").write_text(textwrap.dedent(source))
        return WorkerProcess("shop.Shop", folder=folder)

    return start


def reopen(worker):
    assert worker.ask(frames.restore(worker.snapshot())) == ("restored", None)


@pytest.mark.heavy
def test_functions_give_the_same_results_after_they_were_stored(worker):
    def run(method):
        # Use a fixed entry and time, so that each run sees the same time and random numbers.
        worker.apply(("count", ("a",)))
        (result,) = worker.apply((method, (), CallInfo(sequence=1)), index=10**6, time_ms=10**12)
        assert not isinstance(result, Raised), (name, result)
        return result

    for name in version4.FUNCTIONS:
        assert worker.call("keep", name) is None, name
        before = run("run").partition(" at 0x")[0]
        # Save and load twice, because an unpickled lambda must be picklable again.
        for _ in range(2):
            reopen(worker)
            assert run("run").startswith(before.replace("<lambda>.<locals>.", "")[:21]), name
        if name != "nested":
            assert run("run") == before, name
        run("run_item")


def test_constructor_may_store_a_lambda_and_a_clock(worker):
    assert worker.loaded[0] == "loaded"
    assert worker.call("count", "a") == 8
    reopen(worker)
    assert [worker.call("count", "a"), worker.call("count", "b")] == [9, 8]


def test_defaults_of_a_lambda_are_parts_of_its_object(worker):
    worker.call("keep_with_defaults")
    reopen(worker)
    worker.call("count", "a")
    assert worker.call("run") == "16"
    with WorkerProcess(KEEPER) as new:
        assert new.migrate_from(worker) is None
        new.call("count", "a")
        assert new.call("run") == "18"


def test_atomic_method_of_an_object_with_a_lambda_is_undone():
    keeper = LocalObjects(version4.Keeper).get(version4.Keeper)
    keeper.count("a")
    with pytest.raises(ValueError, match="a"):
        keeper.count_and_fail("a")
    assert keeper.count("a") == 9


def test_version_3_stores_no_lambda(worker):
    worker.version = 3
    assert "can't be pickled" in str(worker.call("count_and_fail", "a").error)
    assert "can't be pickled" in str(worker.checkpoint().error)
    worker.version = 4
    assert isinstance(worker.checkpoint(), dict)


def test_pickles_of_users_are_unchanged():
    LocalObjects(version4.Keeper).get(version4.Keeper).count("a")
    with pytest.raises(pickle.PicklingError):
        pickle.dumps(functools.partial(version4.FUNCTIONS["constant"]))


@pytest.mark.parametrize(
    ("call", "ending"),
    [
        (
            ("keep_closure", 1),
            "(in self.kept.content). To replace the whole value, fill in any words in capitals, "
            "and run `concoord objects edit "
            "-b ADDRESS_OR_FOLDER version4.Keeper '' kept.content.KEY:=null`",
        ),
        (("remind",), "(in the arguments of a timer)"),
    ],
    ids=["attribute", "timer"],
)
def test_failed_checkpoint_names_the_attribute_but_no_key(worker, call, ending):
    worker.call(*call)
    assert str(worker.checkpoint().error).endswith(ending)


def test_stored_lambda_keeps_its_text_in_an_upgrade(shop):
    with shop("lambda: STEP + 1", "STEP = 10") as old, shop("lambda: 0", "STEP = 20") as new:
        assert old.call("count", "a") == 11
        assert new.migrate_from(old) is None
        assert new.call("count", "b") == 21
        assert new.apply(("count", ("b",), CallInfo(name="new"))) == [0]


@pytest.mark.heavy
def test_upgrade_is_refused_while_a_stored_lambda_uses_a_name_that_has_gone(shop):
    hook = "def __concoord_migrate__(self): self.stock.default_factory = lambda: 5"
    with shop("lambda: STEP + 1", "STEP = 10") as old:
        old.call("count", "a")
        with shop("int") as new:
            assert "STEP + 1` uses shop.STEP" in str(new.migrate_from(old).error)
        with shop("int", rest=hook) as new:
            assert new.migrate_from(old) is None
            assert new.call("count", "b") == 5


@pytest.mark.long
def test_cluster_begins_with_a_lambda_and_upgrades_and_exports_it(site: Site):
    first = FIXED.replace("DLock()", "DLock(); self.step = lambda by=2: by")
    source = with_method("run(self)", "return self.step()", source=first)
    site.write(0, source)
    site.start(0, "-o", "ledger.Ledger")
    site.start(1, "-b", site.address(0))
    with concoord.connect(site.address()) as ledger:
        assert concoord.create(ledger)
    site.upgrade(source.replace("by=2: by", "by=3: -by"))
    site.kill()
    for process in [site.launch(0), site.launch(1)]:
        assert "connected" in site.cluster.line_of(process)
    with concoord.connect(site.address()) as ledger:
        assert ledger.run() == 2
    export = site.command("dev", "export", "-b", site.address())
    output, errors = export.communicate(timeout=60)
    assert export.returncode == 0, errors
    assert "lambda by: by" in output


def test_lambda_follows_its_class_to_another_module(site: Site):
    source = SHOP.format(top="STEP = 1", factory="lambda: STEP", rest="")
    site.write(0, source, "shop.py")
    site.start(0, "-o", "shop.Shop")
    site.write("dev", source.replace("STEP = 1", "STEP = 2"), "store.py")
    words = "upgrade", "--rename", "shop.Shop=store.Shop", "-b", site.address()
    upgrade = site.command("dev", *words)
    _, errors = upgrade.communicate(timeout=60)
    assert upgrade.returncode == 0, errors
    with concoord.connect(site.address()) as shop:
        assert shop.count("a") == 2


PRIVATE = """
_Board__bonus = 10

class Board:
    class _Row:
        def __init__(self):
            self.__rank = 2
            self.key = lambda row: row.__rank

    def keep(self):
        self.__rank = 1
        self.row = self._Row()
        self.key = lambda __it, *, __by=3: __it.__rank * __by + __bonus + len(__it.__dict__)

    def keys(self):
        return [self.key(self), self.row.key(self.row)]
"""


def test_lambda_with_private_names_is_stored_from_version_5_on(tmp_path):
    (tmp_path / "board.py").write_text(PRIVATE)
    with WorkerProcess("board.Board", folder=tmp_path, version=4) as worker:
        worker.call("keep")
        assert isinstance(worker.checkpoint(), Raised)
        worker.version = 5
        for _ in range(2):
            reopen(worker)
            assert worker.call("keys") == [16, 2]
