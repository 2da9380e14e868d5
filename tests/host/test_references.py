"""References between objects, and the cascades that remove children."""

import itertools
import uuid

import pytest
from lending import Author, Book, Desk, Loan, Publisher
from support.cluster import DURABLE, NEVER_ALONE, Cluster
from support.paths import CLASSES

import concoord
from concoord import Index
from concoord._host.code.load import LoadError
from concoord.exception import BrokenReferenceError, ConcoordWarning, PartlyRunError, RefusedError
from concoord.testing import LocalObjects

SOURCE = (CLASSES / "lending.py").read_text()


@pytest.fixture
def db():
    db = LocalObjects(Desk)
    db.get(Author, "ann").touch()
    db.get(Book, "tea").set(author="ann", year=1)
    return db


def test_write_that_names_a_missing_object_is_undone(db):
    for name in "tea", "new":
        with pytest.raises(BrokenReferenceError, match=r"'bob' of lending\.Author") as raised:
            db.get(Book, name).set(author="bob", title="lost")
        assert raised.value.index == "by_author"
        assert not isinstance(raised.value, PartlyRunError)
    assert (db.names(Book), db.get(Book, "tea").title) == (["tea"], None)
    with pytest.raises(TypeError, match=r"Book\.by_author.*a str, an int or a UUID, not float"):
        db.get(Book, "tea").set(author=1.5)


@pytest.mark.parametrize("name", ["07", 7, -7, uuid.UUID(int=7)])
def test_children_may_name_a_parent_as_get_does(db, name):
    db.get(Author, name).touch()
    db.get(Book, "other").set(author=name)
    db.get(Book, "text").set(author=str(name), year=1)
    assert db.remove(Author, name)
    assert db.names(Book) == ["tea"]


def test_child_prevents_each_way_of_removing_its_parent(db):
    publisher = db.get(Publisher, "pen")
    publisher.touch()
    db.get(Book, "tea").set(publisher="pen")
    for remove in (
        lambda: concoord.remove(publisher),
        lambda: concoord.remove(publisher, erase=True),
        lambda: db.get(Desk).run([("remove", "Publisher", "pen")]),
        publisher.close,
    ):
        with pytest.raises(BrokenReferenceError, match=r"while Book\.by_publisher refers to it"):
            remove()
    db.get(Desk).run([("remove", "Book", "tea"), ("remove", "Publisher", "pen")])
    assert db.names(Publisher) == []


class Node:
    by_parent = Index("parent", references="Node")

    def __init__(self):
        self.parent = None

    def set(self, parent):
        self.parent = parent

    @concoord.atomic
    def leave_and_adopt(self, child):
        concoord.remove_self()
        concoord.get(Node, child).set(concoord.object_name())


def test_object_may_name_itself_but_not_one_that_is_leaving():
    db = LocalObjects(Node)
    db.get(Node, "a").set("a")
    with pytest.raises(BrokenReferenceError):
        db.get(Node, "a").leave_and_adopt("b")
    assert db.remove(Node, "a")


def test_large_cascade_keeps_the_name_until_it_has_ended(db):
    db.get(Desk).write("ann", 0, 599)
    assert db.remove(Author, "ann")
    assert db.count(Book.by_author, "ann") == 350
    with pytest.raises(BrokenReferenceError, match="still being removed"):
        db.get(Author, "ann").touch()
    with pytest.raises(BrokenReferenceError, match="does not exist"):
        db.get(Book, "late").set(author="ann")
    db.get(Book, "ann 598").set(author=None)
    db.advance(1)
    db.get(Author, "ann").touch()
    assert db.names(Book) == ["ann 598"]


def test_timer_starts_a_cascade_and_an_undo_prevents_one(db):
    with pytest.raises(ZeroDivisionError):
        db.get(Desk).run([("remove", "Author", "ann"), ("fail", "Book", "")])
    db.get(Desk).remove_later("ann")
    assert db.names(Book) == ["tea"]
    db.advance(1)
    assert db.names(Book) == []


def test_hooks_of_children_run_but_cannot_refuse(db):
    db.get(Book, "gin").set()
    db.get(Loan, "1").set("tea", ("move", "3", "gin"))
    db.get(Loan, "2").set("tea", "refuse")
    db.get(Loan, "3").set("tea")
    with pytest.warns(ConcoordWarning, match="has not done its work"):
        assert db.remove(Author, "ann")
    assert (db.names(Loan), db.get(Desk, "returns").read_notes()) == (["3"], ["1"])
    with pytest.raises(RefusedError):
        db.advance()


def test_erasure_reaches_children_whoever_removes_them(db):
    db.get(Desk).write("ann", 2, 400)
    db.get(Book, "kept").set()
    db.get(Loan, "1").set("tea", ("remove", "ann 398"))
    concoord.remove(db.get(Author, "ann"), erase=True)
    assert db.emitted(Book, "ann 399") == ["set"]
    assert db.remove(Book, "ann 399")
    db.advance(1)
    assert not any(db.emitted(Book, f"ann {it}") for it in range(400))
    assert (db.emitted(Book, "tea"), db.emitted(Book, "kept")) == ([], ["set"])


def test_erasure_takes_over_the_running_cascade_of_a_removal(db):
    db.get(Desk).run([("set", "Book", f"c{it:03}", {"original": "tea"}) for it in range(900)])
    db.remove(Author, "ann")
    with pytest.warns(ConcoordWarning, match="Book may have been removed"):
        concoord.remove(db.get(Author, "ann"), erase=True)
    assert db.emitted(Book, "c899") == ["set"]
    db.advance(1)
    assert db.emitted(Book, "c899") == []


@pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")
def test_erasure_gives_no_warning_if_it_can_miss_no_child(db):
    db.get(Publisher, "no child").touch()
    db.remove(Publisher, "no child")
    concoord.remove(db.get(Book, "tea"), erase=True)
    db.get(Author, "bob").touch()
    db.get(Desk).write("bob", 0, 400)
    db.get(Loan, "with a hook").set("bob 0")
    for _ in range(2):
        concoord.remove(db.get(Author, "bob"), erase=True)
    db.advance(1)
    concoord.remove(db.get(Author, "ann"), erase=True)


@pytest.mark.parametrize("exists", [True, False])
@pytest.mark.parametrize(
    ("removed", "name", "missed"),
    [
        (Author, "ann", "Book, lending.Loan"),
        (Book, "tea", "Book, lending.Loan"),
        (Loan, "1", "Loan"),
    ],
)
def test_erasure_warns_of_descendants_that_were_removed_earlier(db, removed, name, missed, exists):
    db.get(Loan, "1").set("tea")
    db.remove(removed, name)
    if exists:
        db.get(Author, "ann").touch()
    with pytest.warns(ConcoordWarning, match=f"of lending.{missed} may have been removed"):
        concoord.remove(db.get(Author, "ann"), erase=True)


def test_erasure_warns_of_a_child_that_left_its_parent_before_its_removal(db):
    db.get(Book, "tea").set(author=None)
    db.remove(Book, "tea")
    with pytest.warns(ConcoordWarning, match="Book may have been removed"):
        concoord.remove(db.get(Author, "ann"), erase=True)


def test_removal_during_an_erasure_erases_a_very_deep_descendant(db, recwarn):
    db.get(Desk).write("ann", 2, 400)
    names = ["ann 399", *map(str, range(101))]
    for original, name in itertools.pairwise(names):
        db.get(Book, name).set(original=original)
    concoord.remove(db.get(Author, "ann"), erase=True)
    assert db.remove(Book, "100")
    assert db.remove(Book, "99")
    assert (db.emitted(Book, "100"), db.emitted(Book, "99")) == ([], [])
    assert not recwarn


def test_erasure_reaches_a_grandchild_that_a_client_removes(db):
    db.get(Desk).write("ann", 2, 400)
    db.get(Book, "copy").set(original="ann 399")
    concoord.remove(db.get(Author, "ann"), erase=True)
    assert db.remove(Book, "copy")
    assert db.emitted(Book, "copy") == []


@pytest.mark.filterwarnings("ignore::concoord.exception.ConcoordWarning")
@pytest.mark.parametrize("copies", [0, 600])
def test_hook_of_a_descendant_does_not_bring_the_parent_back(db, copies):
    db.get(Desk).run([("set", "Book", f"c{it:03}", {"original": "tea"}) for it in range(copies)])
    db.get(Loan, "1").set("tea", ("touch", "ann"))

    def remove():
        db.remove(Author, "ann")
        db.advance(1)

    with pytest.raises(BrokenReferenceError, match="still being"):
        remove()
    assert db.names(Author) == db.names(Book) == db.names(Loan) == []
    db.get(Author, "ann").touch()


def test_long_chain_of_children_goes(db):
    for start in range(0, 3000, 1000):
        chain = [{"original": str(it - 1) if it else "tea"} for it in range(start, start + 1000)]
        db.get(Desk).run([("set", "Book", str(at), it) for at, it in enumerate(chain, start)])
    db.remove(Author, "ann")
    db.advance(1)
    assert db.names(Book) == []


class Note:
    by_book = Index("book", references=Book)
    book = None


class Stray:
    by_owner = Index("owner", references="Nobody")
    owner = None


@pytest.mark.parametrize(
    ("cls", "error"),
    [
        (Note, r"Book\.by_\w+ cascades, but Note\.by_book could refuse"),
        (Stray, "references Nobody, which is not hosted"),
    ],
)
def test_references_are_checked_when_the_code_is_loaded(cls, error):
    with pytest.raises(LoadError, match=error):
        LocalObjects(cls)


@pytest.fixture
def cluster(tmp_path):
    (tmp_path / "lending.py").write_text(SOURCE)
    with Cluster(tmp_path, DURABLE, NEVER_ALONE) as cluster:
        yield cluster


def upgrade(cluster, source):
    (cluster.folder / "lending.py").write_text(source)
    return cluster.run("upgrade", "lending.Desk", "-b", cluster.bootstrap)


@pytest.mark.long
def test_upgrade_lists_all_misfits_of_all_classes_in_one_go(cluster):
    loose = SOURCE.replace(", unique=True", "").replace('concoord.each("tags"), ', "")
    for parent in "Author", "Book":
        loose = loose.replace(f', references={parent}, on_remove="cascade"', "")
    (cluster.folder / "lending.py").write_text(loose)
    cluster.start("lending.Desk")
    with concoord.Session(cluster.bootstrap) as db:
        books = [{"author": f"a{it}", "codes": [it // 2]} for it in range(60)]
        books += [{"tags": "tea"}] * 3
        db.get(Desk).run([("set", "Book", f"b{at}", it) for at, it in enumerate(books)])
        db.get(Author, "a0").touch()
        db.get(Loan, "1").set("gone")
        error = upgrade(cluster, SOURCE).stderr
        assert [error.count(it) for it in ("by_code:", "by_author:", "each needs")] == [30, 59, 3]
        assert "Loan.by_book: 'gone', for example in '1'" in error

        db.get(Desk).run([("remove", "Book", f"b{it}") for it in range(1, 63)])
        db.get(Loan, "1").set("b0")
        assert upgrade(cluster, SOURCE).returncode == 0
        assert concoord.remove(db.get(Author, "a0"))
        assert [*db.objects(Book), *db.objects(Loan)] == []


def test_erasure_warns_of_a_removal_from_before_an_upgrade_and_a_restart(cluster):
    (cluster.folder / "lending.py").write_text(SOURCE)
    cluster.start("lending.Desk")
    with concoord.Session(cluster.bootstrap) as db:
        db.get(Author, "ann").touch()
        db.get(Book, "tea").set(author="ann")
        concoord.remove(db.get(Book, "tea"))
        assert upgrade(cluster, SOURCE.replace('"title", "room"', '"title"')).returncode == 0
        cluster.restart()
        with pytest.warns(ConcoordWarning, match="Book may have been removed"):
            concoord.remove(db.get(Author, "ann"), erase=True)


def test_erasure_warns_of_an_undone_removal_also_after_a_checkpoint(cluster):
    (cluster.folder / "lending.py").write_text(SOURCE)
    cluster.start("lending.Desk")
    with concoord.Session(cluster.bootstrap) as db:
        for author in "ann", "bob":
            db.get(Author, author).touch()
        db.get(Book, "tea").set(author="ann")
        cluster.ask("snapshot", "save", "before")
        with pytest.raises(ZeroDivisionError):
            db.get(Desk).run([("remove", "Book", "tea"), ("fail", "Book", "tea")])
        with pytest.warns(ConcoordWarning, match="Book may have been removed"):
            concoord.remove(db.get(Author, "bob"), erase=True)
        cluster.ask("snapshot", "save", "after")
        cluster.restart()
        with pytest.warns(ConcoordWarning, match="Book may have been removed"):
            concoord.remove(db.get(Author, "ann"), erase=True)


@pytest.mark.long
def test_erasing_cascade_survives_an_upgrade_and_a_restart(cluster):
    slow = SOURCE.replace("class Book:", f"class Book:\n{SLOW_HOOK}")
    (cluster.folder / "lending.py").write_text(slow)
    cluster.start("lending.Desk")
    with concoord.Session(cluster.bootstrap) as db:
        position = db.events(Book).position
        db.get(Author, "ann").touch()
        db.get(Desk).write("ann", 0, 900)
        db.get(Book, "kept").set()
        concoord.remove(db.get(Author, "ann"), erase=True)
        cluster.restart()
        assert db.count(Book.by_author) > 0
        migrating = SOURCE.replace(
            "class Author:", "class Author:\n    x = concoord.Index('y')\n    y = 1"
        )
        assert upgrade(cluster, migrating).returncode == 0
        cluster.until(lambda: list(db.objects(Book)) == ["kept"])
        events = db.events(Book, after=position)
        assert [it.name for it in iter(lambda: events.next(0), None)] == ["kept"]
        cluster.until(lambda: {it.name for it in db.history(Book)} == {"(erased)", "kept"})


SLOW_HOOK = """
    def __concoord_removing__(self):
        sum(range(1_000_000))
"""


def test_hook_that_crashes_does_not_stop_a_cascade(cluster):
    crashing = SOURCE.replace('raise concoord.exception.RefusedError("no")', "os._exit(1)")
    (cluster.folder / "lending.py").write_text(
        crashing.replace("import concoord", "import os, concoord")
    )
    cluster.start("lending.Desk")
    with concoord.Session(cluster.bootstrap) as db:
        db.get(Book, "tea").set()
        for name, on_removal in {"1": None, "2": "refuse", "3": None}.items():
            db.get(Loan, name).set("tea", on_removal)
        with pytest.warns(ConcoordWarning, match="ObjectCrashedError"):
            assert concoord.remove(db.get(Book, "tea"))
        assert (list(db.objects(Loan)), db.get(Desk, "returns").read_notes()) == ([], ["1", "3"])


@pytest.mark.long
@pytest.mark.parametrize(
    "count", [3000, pytest.param(100_000, marks=[pytest.mark.long, pytest.mark.timeout(1800)])]
)
def test_cascade_ends_although_leaders_are_killed(cluster, count):
    cluster.start("lending.Desk", 3)
    with concoord.Session(cluster.bootstrap, timeout=60) as db:
        db.get(Author, "ann").touch()
        for start in range(0, count, 1000):
            db.get(Desk).write("ann", start, start + 1000)
        assert concoord.remove(db.get(Author, "ann"))
        left_at_kills = []
        for share in 1, 0.7, 0.4:
            cluster.until(lambda share=share: db.count(Book.by_author) <= share * count)
            leader = cluster.leader()
            left_at_kills.append(db.count(Book.by_author))
            cluster.kill(leader)
            cluster.serve([leader])
        cluster.until(lambda: not list(db.objects(Book, limit=1)))
        db.get(Author, "ann").touch()
        print("children at the kills:", left_at_kills)
        assert left_at_kills[0] > 0
        cluster.compare()
