"""The leader gives the ready-made classes the source of its release, and touches no other class."""

import contextlib
import os
import shutil
from pathlib import Path

import pytest
from support.cluster import DURABLE, NEVER_ALONE, Cluster

import concoord
from concoord.exception import NoSuchMethodError
from concoord.proxy.jobs import Jobs
from concoord.proxy.ratelimiter import RateLimiter

PACKAGE = Path(concoord.__file__).parent
LIMITER = "concoord/object/ratelimiter.py"
NEW_METHODS = {LIMITER: "remaining", "concoord/object/jobs.py": "admit_worker"}

DIARY = """
class Diary:
    def __init__(self):
        self.migrations = 0

    def count(self):
        self.opened = True
        return self.migrations

    def scribble(self):
        self.pages = (page for page in ())

    def __concoord_migrate__(self):
        self.migrations += 1
"""

DIARY_2 = f"{DIARY}\n    def edition(self):\n        return 2\n"


def limiter_of(cluster):
    return contextlib.closing(RateLimiter(cluster.bootstrap, name="api", rate=1, per="1w", burst=5))


@pytest.fixture
def earlier_release(tmp_path):
    """A folder with a copy of the package, which lacks the `NEW_METHODS`."""
    root = tmp_path / "earlier"
    caches = shutil.ignore_patterns("ratelimiter.*.pyc", "jobs.*.pyc")
    shutil.copytree(PACKAGE, root / "concoord", copy_function=os.symlink, ignore=caches)
    for file, method in NEW_METHODS.items():
        source = (root / file).read_text()
        assert f"def {method}(" in source
        (root / file).unlink()
        (root / file).write_text(source.replace(f"def {method}(", f"def _{method}("))
    return root


@pytest.fixture
def cluster(tmp_path, monkeypatch, earlier_release, size):
    """Replicas of the earlier release. A user's upgrade has migrated the diary once."""
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    (tmp_path / "diary.py").write_text(DIARY)
    own = "ratelimiter.RateLimiter", "jobs.Jobs"
    classes = "-odiary.Diary", *(f"-oconcoord.object.{it}" for it in own)
    with Cluster(tmp_path, DURABLE, NEVER_ALONE, *classes, size=size) as cluster:
        cluster.environment["PYTHONPATH"] = str(earlier_release)
        cluster.serve(range(size))
        assert cluster.ask("call", "count") == "0\n"
        (tmp_path / "diary.py").write_text(DIARY_2)
        earlier = [cluster.program[0], "-m", "concoord"]
        cluster.ask("upgrade", "diary.Diary", program=earlier)
        with limiter_of(cluster) as limiter:
            limiter.acquire("ada")
            with pytest.raises(NoSuchMethodError):
                limiter.remaining("ada")
        del cluster.environment["PYTHONPATH"]
        yield cluster


def check_renewed(cluster):
    with limiter_of(cluster) as limiter:
        assert limiter.remaining("ada") == 4
    cluster.ask("classes", "--write", code := cluster.folder / "code")
    assert (code / LIMITER).read_text() == (PACKAGE.parent / LIMITER).read_text()
    shutil.rmtree(code)


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
def test_first_call_finds_the_present_class_and_no_class_of_the_user_is_migrated(cluster):
    cluster.restart()
    check_renewed(cluster)
    assert cluster.ask("call", "count") == "1\n"
    assert "differs from the cluster's" not in cluster.logs()
    cluster.restart()
    check_renewed(cluster)
    assert cluster.ask("call", "count") == "1\n"
    cluster.compare()


@pytest.mark.parametrize("size", [1])
def test_rollback_undoes_the_upgrade_of_the_user_and_not_the_renewal(cluster):
    cluster.restart()
    assert cluster.ask("call", "edition") == "2\n"
    cluster.ask("upgrade", "--rollback", "--force")
    assert cluster.run("call", "edition", "-b", cluster.bootstrap).returncode != 0
    check_renewed(cluster)


@pytest.mark.long
@pytest.mark.parametrize("size", [1])
def test_restored_backup_of_the_earlier_release_is_renewed(cluster):
    cluster.ask("snapshot", "save", "backup")
    cluster.restart()
    check_renewed(cluster)
    cluster.ask("restore", "backup", "--replace")
    check_renewed(cluster)
    assert cluster.ask("call", "count") == "1\n"


@pytest.mark.long
@pytest.mark.parametrize("size", [1])
def test_object_that_cannot_be_saved_delays_the_renewal_and_stops_no_call(cluster):
    cluster.ask("call", "scribble")
    cluster.restart()
    assert "still have the source of another release" in cluster.log(0)
    assert cluster.ask("call", "count") == "1\n"
    with Jobs(cluster.bootstrap) as jobs:
        handle = jobs.task(name="task")(lambda job: 7).start()
        with pytest.raises(NoSuchMethodError, match="could not update the class Jobs"):
            jobs.run_forever()

        cluster.ask("objects", "edit", "Diary", "", "pages:=null")
        cluster.restart()
        check_renewed(cluster)
        with jobs.worker():
            assert handle.result() == 7
