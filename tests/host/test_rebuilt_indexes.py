"""The indexes of an earlier release get the objects with `None` before their first search."""

import os
import shutil
from pathlib import Path

import pytest
from shipping import Customer, Order
from support.cluster import DURABLE, NEVER_ALONE, Cluster
from support.paths import CLASSES

import concoord
from concoord.exception import DuplicateError, RefusedError

EARLIER = {
    "_host/code/classes.py": ("if sources is None or is_renewing:", "if False:"),
    "_host/old_versions/version5_indexes.py": ("not is_ready_made(base))", "False)"),
    "_host/runtime/parent_spellings.py": ("values.append(number)", "pass"),
}
"""The edits that make the package store the index entries of release 2.4."""

ORDERS = {
    "a": {"customer": 7, "shipped": 1, "receipt": 5},
    "b": {"customer": "7", "receipt": 5},
    "c": {"customer": 7},
    "d": {"customer": 7},
    "e": {"customer": 8, "rank": [1]},
}


@pytest.fixture
def cluster(tmp_path, monkeypatch, size):
    """Replicas of the earlier release, with the `ORDERS` and without ready-made classes."""
    package = tmp_path / "earlier/concoord"
    caches = shutil.ignore_patterns(*(f"{Path(it).stem}.*.pyc" for it in EARLIER))
    shutil.copytree(concoord.__path__[0], package, copy_function=os.symlink, ignore=caches)
    for file, (present, earlier) in EARLIER.items():
        source = (package / file).read_text()
        assert source.count(present) == 1
        (package / file).unlink()
        (package / file).write_text(source.replace(present, earlier))
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    shutil.copy(CLASSES / "shipping.py", tmp_path)
    with Cluster(tmp_path, DURABLE, NEVER_ALONE, "-oshipping.Order", size=size) as cluster:
        cluster.environment["PYTHONPATH"] = str(package.parent)
        cluster.serve(range(size))
        with concoord.Session(cluster.bootstrap) as db:
            db.get(Customer, "7").touch()
            db.get(Customer, "8").touch()
            for name, fields in ORDERS.items():
                db.get(Order, name).set(fields)
            assert names(db) == "a"
        # These calls have the present cluster version, so a replay would refuse the duplicate.
        cluster.ask("snapshot", "save", "backup")
        cluster.compare()
        del cluster.environment["PYTHONPATH"]
        yield cluster


def names(db, *values):
    return "".join(row.name for row in db.find(Order.by_customer, 7, *values))


def check_rebuilt(cluster):
    with concoord.Session(cluster.bootstrap) as db:
        assert names(db) == "bcda"
        assert db.count(Order.by_receipt, 7, 5) == 2
        # The object with an invalid key behind `None` stays out of that index.
        assert [db.count(Order.by_rank, it) for it in (7, 8)] == [4, 0]
        assert db.get(Order, "a").count() == 0
        db.get(Order, "b").set({"note": "a stored duplicate may still change"})
        with pytest.raises(DuplicateError):
            db.get(Order, "c").set({"receipt": 5})


@pytest.mark.long_after(1)
@pytest.mark.parametrize("size", [1, 3])
def test_first_search_finds_the_objects_with_none(cluster):
    for _ in range(2):
        cluster.restart()
        check_rebuilt(cluster)
    cluster.compare()


@pytest.mark.long
@pytest.mark.parametrize("size", [1])
def test_restored_backup_of_the_earlier_release_is_rebuilt(cluster):
    cluster.restart()
    cluster.ask("restore", "backup", "--replace")
    check_rebuilt(cluster)


@pytest.mark.long
@pytest.mark.parametrize("size", [1])
def test_search_that_might_miss_rows_is_refused_while_the_rebuild_fails(cluster):
    cluster.ask("call", "scribble")
    cluster.restart()
    with concoord.Session(cluster.bootstrap) as db:
        with pytest.raises(RefusedError, match="its rebuild has failed"):
            names(db)
        assert names(db, 1) == "a"
    cluster.ask("objects", "edit", "Order", "", "pages:=null")
    cluster.restart()
    check_rebuilt(cluster)


@pytest.mark.long
@pytest.mark.parametrize("size", [1])
def test_upgrade_counts_the_spellings_of_a_unique_reference_as_one(cluster, tmp_path):
    cluster.restart()
    check_rebuilt(cluster)
    file = tmp_path / "shipping.py"
    file.write_text(file.read_text().replace("by_receipt", "by_slip"))
    done = cluster.run("upgrade", "shipping.Order", "-b", cluster.bootstrap)
    assert "Order.by_slip: 'a', 'b'" in done.stderr
