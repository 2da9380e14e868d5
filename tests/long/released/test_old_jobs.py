"""Jobs that an old release has stored finish, after the leader has renewed the class `Jobs`."""

import shutil
import sys

import pytest
from long.released.builds import HERE, python_of
from released.readings import VERSION
from support.cluster import DURABLE, PATIENCE_SECONDS, Cluster

from concoord.object.jobpage import JobPage
from concoord.proxy.jobs import Jobs

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]


@pytest.mark.parametrize("release", ["2.1", "2.2", "2.3", "2.4"])
def test_jobs_in_each_state_finish(tmp_path, monkeypatch, release):
    old, clock = python_of(release), tmp_path / "clock"
    count = 300 if release == "2.1" else 3  # several pages, and several parts of their conversion
    shutil.copy(HERE / "job_states.py", tmp_path)
    clock.write_text("0")
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    with Cluster(tmp_path, DURABLE, size=1) as cluster:
        cluster.environment.update(
            BOOT=cluster.bootstrap, QUEUE="a/b", CONCOORD_TEST_CLOCK=str(clock)
        )
        cluster.serve([0], "-o", "concoord.object.jobs.Jobs", program=[old, "-m", "concoord"])
        filler = cluster.spawn("filler", old, "job_states.py", count)
        cluster.line_of(filler)
        cluster.restart("-o", "concoord.object.jobs.Jobs")
        cluster.until(lambda: cluster.status()["version"] == VERSION)
        jobs = cluster.enter_context(Jobs(cluster.bootstrap, name="a/b"))
        before = {it["id"]: jobs.show(it["id"]) for it in jobs.find(limit=1000)["jobs"]}
        assert all(jobs.counts()["states"].values())

        cluster.restart()
        cluster.until(lambda: not list(jobs.session.objects(JobPage)))
        assert {name: jobs.show(name) for name in before} == before

        filler.kill()
        cluster.spawn("worker", sys.executable, "-m", "concoord", "worker", "job_states:jobs")
        assert all(jobs.handle(it).retry() for it in ("dead", "cancelled"))
        assert all(jobs.handle(it).signal("go", 7) for it in ("waiting", "cancelled"))
        (tmp_path / "later").write_text("3700000")
        (tmp_path / "later").replace(clock)
        assert [jobs.handle(it).result(PATIENCE_SECONDS) for it in before] == list(before)

    steps = (tmp_path / "a-b.steps").read_text().splitlines()
    assert len(steps) == len(set(steps)) == 2 * len(before)
    ordered = [f"{it} {step}" for it in ("running", *range(count)) for step in ("first", "last")]
    assert [it for it in steps if it in ordered] == ordered
