"""A cluster that is restored from a backup starts some jobs again, with the same step keys.

A payment provider that gets a step key as its idempotency key then does not charge twice.
"""

import shutil
import time

import fees
from support.cluster import DURABLE, Cluster

import concoord
from concoord.proxy.jobs import Jobs
from concoord.proxy.schedule import Schedule

CLASSES = "fees.Fees", "concoord.object.jobs.Jobs", "concoord.object.schedule.Schedule"
DAY = 24 * 3600


def queue_of(cluster, keys):
    jobs = cluster.enter_context(Jobs(cluster.bootstrap, name="fees"))

    @jobs.task
    def charge(job, customer):
        job.step("charge", lambda: keys.append((customer, job.step_key)))
        if customer == "carol":
            job.step("child", lambda: charge.start("child", id="child").id)

    return jobs


def run_all(cluster, jobs, keys):
    with jobs.worker():
        cluster.until(lambda: jobs.counts()["states"]["done"] == 6)
    return sorted(keys)


def test_jobs_started_by_timers_schedules_and_steps_keep_their_step_keys(tmp_path, monkeypatch):
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    shutil.copy(fees.__file__, tmp_path)
    clock = tmp_path / "clock"
    clock.write_text("0")
    options = [word for it in CLASSES for word in ("-o", it)]
    with Cluster(tmp_path, DURABLE, size=1) as cluster:
        cluster.environment["CONCOORD_TEST_CLOCK"] = str(clock)
        cluster.serve([0], *options)
        jobs = queue_of(cluster, keys := [])
        proxy = concoord.proxy_for(fees.Fees)(session=jobs.session)
        proxy.plan(time.time() + DAY)
        schedule = Schedule(session=jobs.session, name="daily")
        schedule.set_rule(every=DAY, task=jobs.tasks["charge"], args=["daily"])
        cluster.ask("snapshot", "save", tmp_path / "backup")
        (tmp_path / "later").write_text(str(DAY * 1000 + 60_000))
        (tmp_path / "later").replace(clock)
        schedule.next_due()
        before = run_all(cluster, jobs, keys)
        assert len({key for _, key in before}) == 6
        by_client = {proxy.collect_now() for _ in "12"}
        assert len(by_client) == 2

    (tmp_path / "new").mkdir()
    with Cluster(tmp_path / "new", DURABLE) as cluster:
        cluster.environment["CONCOORD_KEY_FILE"] = str(tmp_path / "key")
        cluster.environment["CONCOORD_TEST_CLOCK"] = str(clock)
        cluster.restore(tmp_path / "backup", None, tmp_path / "new")
        assert "Leases that have ended since then are valid again" in cluster.logs()
        # The backup has no job, but its schedule starts one again.
        assert f"concoord jobs resume fees -b '{cluster.bootstrap}'" in cluster.logs()
        jobs = queue_of(cluster, keys := [])
        assert jobs.resume()
        assert run_all(cluster, jobs, keys) == before
