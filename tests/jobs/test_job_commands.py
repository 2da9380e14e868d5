"""`concoord worker`, `concoord jobs`, and the metrics of jobs."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import subprocess
import urllib.request
from typing import TYPE_CHECKING

import pytest
from support.dev import CONCOORD
from support.needs import require
from support.paths import ROOT
from support.servers import reserved_port
from support.tokens import key_client
from support.waiting import until

import concoord
from concoord.exception import JobFailedError
from concoord.proxy.jobs import Jobs
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

HOSTILE = "\x1b[2J\nforged\u202e"

TASKS = """
import os, threading
from concoord.proxy.jobs import Jobs

jobs = Jobs(os.environ["ADDRESS"], name="worker")
idle = Jobs(os.environ["CLUSTER"])

@jobs.task
def hang(job):
    secret = job.step("read", lambda: os.environ["AWS_SECRET"])
    if "HANG" in os.environ:
        threading.Event().wait()
    return secret, job.attempt

@jobs.task(max_attempts=1)
def fail(job, text):
    import logging
    logging.warning("got %s", text)
    raise ValueError(text)
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, Jobs, options=["--session-timeout", "600"]) as cluster:
        yield cluster


@pytest.fixture
def run(cluster):
    def run(*words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        command = [*CONCOORD, "jobs", "-b", cluster.address, *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stderr
        return done

    return run


@contextlib.contextmanager
def filled(cluster: Cluster, queue: str) -> Iterator[Jobs]:
    """Yield a queue with the jobs `done`, `dead`, `sleeping` and `ready`."""
    with Jobs(cluster.address, name=queue) as jobs:

        @jobs.task(max_attempts=1)
        def charge(job, text):
            job.step("echo", str, text)
            if text == HOSTILE:
                raise ValueError(text)
            return 42

        with jobs.worker():
            charge.start("ada", id="done").result(20)
            with pytest.raises(JobFailedError):
                charge.start(HOSTILE, id="dead").result(20)
        charge.start("bob", id="sleeping", delay=3600)
        jobs.start('mail "all" \\', id="ready")
        yield jobs


def test_jobs_have_only_safe_integers(cluster, run):
    with Jobs(cluster.address, name="integers") as jobs:
        jobs.start("charge", [2**53], id="large")
    for words in ["list", "integers"], ["show", "integers", "large"]:
        printed = run(*words, "--json").stdout
        assert run(*words, "--json", "--safe-ints").stdout == printed
    assert json.loads(printed)["arguments"] == str(2**53)


@pytest.fixture
def worker(cluster, tmp_path):
    (tmp_path / "billing.py").write_text(TASKS)
    (tmp_path / "broken.py").write_text("1 / 0\n")

    @contextlib.contextmanager
    def worker(*words: str, **variables: str) -> Iterator[subprocess.Popen[str]]:
        environment = {**os.environ, "AWS_SECRET": "s"}
        environment |= {"ADDRESS": cluster.address, "CLUSTER": cluster.address, **variables}
        options = {"cwd": tmp_path, "env": environment, "stderr": subprocess.PIPE, "text": True}
        with subprocess.Popen([*CONCOORD, "worker", *words], **options) as process:
            try:
                yield process
            finally:
                process.kill()

    return worker


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_worker_limits_its_jobs_and_hands_them_back_at_a_signal(cluster, worker, number):
    with Jobs(cluster.address, name="worker") as jobs:
        handles = [jobs.start("hang") for _ in range(3)]
        grace = "0" if number == signal.SIGTERM else "1h"
        with worker("billing:jobs", "--concurrency", "2", "--grace", grace, HANG="1") as hanging:
            until(lambda: sum(len(jobs.show(it.id)["steps"]) for it in handles) == 2)
            assert [it.status() for it in handles] == ["running", "running", "ready"]
            hanging.send_signal(number)
            notice = next(it for it in hanging.stderr if "gives running steps" in it)
            assert ("steps 0 s" if grace == "0" else "steps 3600 s") in notice
            if grace != "0":
                hanging.send_signal(number)
            assert hanging.wait(20) == 0
        assert [it.status() for it in handles] == ["ready"] * 3
        with worker("billing:jobs", "-b", cluster.address, ADDRESS="127.0.0.1:1"):
            assert [it.result(20) for it in handles] == [("s", 1)] * 3


def write_tasks(folder, *lines):
    start = "import os, concoord, concoord.proxy\naddress = os.environ['ADDRESS']"
    task = "jobs.task(name='answer')(lambda job: 42)"
    (folder / "sharing.py").write_text("\n".join([start, *lines, task]))


@pytest.mark.parametrize(
    "lines",
    [
        ["db = concoord.open(address)", "jobs = db.jobs('shared')"],
        ["db = concoord.open(address)", "jobs = concoord.proxy.Jobs(address)"],
        ["jobs = concoord.proxy.Jobs(address)", "seen = jobs.session.get(concoord.proxy.Map)"],
    ],
)
def test_worker_refuses_to_split_the_queue_from_a_session(cluster, worker, tmp_path, lines):
    write_tasks(tmp_path, *lines)
    with (
        reserved_port() as port,
        worker("sharing:jobs", "-b", cluster.address, ADDRESS=f"127.0.0.1:{port}") as moved,
    ):
        assert f"tasks could still write to 127.0.0.1:{port}" in moved.stderr.readline()
        assert moved.wait(20) == 2


def test_worker_moves_a_queue_if_no_session_stays_behind(cluster, worker, tmp_path):
    with Jobs(cluster.address, name="shared") as jobs, reserved_port() as port:
        unused = f"127.0.0.1:{port}"
        for line, address in [
            ("jobs = concoord.open(address).jobs('shared')", unused),
            (
                "db = concoord.open(address); jobs = db.jobs('shared')",
                f"{cluster.address},{unused}",
            ),
        ]:
            write_tasks(tmp_path, line)
            with worker("sharing:jobs", "-b", cluster.address, ADDRESS=address) as moved:
                assert jobs.start("answer").result(20) == 42
                moved.terminate()
                moved.wait(20)


def test_history_names_the_module_of_a_worker(cluster, worker):
    with Jobs(cluster.address, name="worker") as jobs, worker("billing:jobs"):
        jobs.start("hang").result(20)
        until(lambda: "billing:jobs" in repr(list(concoord.history(jobs, limit=10))))


def test_log_of_a_worker_escapes_the_texts_of_users(cluster, worker):
    with Jobs(cluster.address, name="worker") as jobs, worker("billing:jobs") as process:
        with pytest.raises(JobFailedError):
            jobs.start("fail", [HOSTILE]).result(20)
        process.terminate()
        assert "got \\x1b[2J\n  forged\\u202e\n" in process.communicate()[1]


@pytest.mark.parametrize(
    ("target", "code", "message"),
    [
        ("billing", 2, "as module:variable"),
        ("billing.py:jobs", 2, "as module:variable"),
        ("missing:jobs", 4, "no module named 'missing'"),
        ("broken:jobs", 4, "ZeroDivisionError"),
        ("billing:hang", 4, "has no Jobs named 'hang'; it has jobs, idle"),
        ("billing:idle", 4, "has no tasks"),
    ],
)
def test_worker_explains_a_wrong_argument(worker, target, code, message):
    with worker(target) as process:
        assert (message in process.communicate()[1], process.returncode) == (True, code)


def test_worker_ends_if_the_cluster_has_no_jobs(worker):
    with Cluster(1) as plain, worker("billing:jobs", ADDRESS=plain.address) as process:
        assert ("concoord upgrade" in process.communicate()[1], process.returncode) == (True, 8)


def test_jobs_are_counted_listed_and_shown_and_their_texts_stay_text(cluster, run):
    def ids(*words: str) -> list[str]:
        return sorted(job["id"] for job in json.loads(run("list", "--json", *words).stdout))

    with filled(cluster, "shown") as jobs:
        assert re.search(r"^shown +1 +0 +1 +0 +1 +1 +0 +\d+ s ago$", run().stdout, re.MULTILINE)
        assert {**jobs.counts(), "queue": "shown"} in json.loads(run("queues", "--json").stdout)
        assert ids("shown") == ["dead", "done", "ready", "sleeping"]
        assert ids("shown", "--task", "charge", "--state", "dead") == ["dead"]
        assert set(ids("shown")) <= set(ids())
        limited = run("list", "shown", "--limit", "3")
        assert (len(limited.stdout.splitlines()), "more jobs" in limited.stderr) == (4, True)

        shown = json.loads(run("show", "shown", "dead", "--json").stdout)
        assert shown == {**jobs.show("dead"), "queue": "shown"}
        text = run("show", "shown", "dead").stdout
        assert re.search(r"^echo +step +1 .* s ", text, re.MULTILINE)
        assert re.search(r"^ +1 .* failed +ValueError", text, re.MULTILINE)
        assert "raise ValueError(text)" in text
        assert not re.search("\x1b|\u202e|^forged", text + run("list").stdout, re.MULTILINE)
        assert "has no job" in run("show", "shown", "missing", code=15).stderr


def test_jobs_are_retried_cancelled_and_deleted(cluster, run):
    with filled(cluster, "changed") as jobs:
        refused = run("retry", "changed", "missing", "dead", "done", code=8)
        assert (refused.stdout, refused.stderr.count("concoord: ")) == ("dead is retried\n", 2)
        assert "cancel it first" in run("delete", "changed", "dead", code=8).stderr
        words = "cancel", "changed", "--state", "ready", "--task", "charge", "--json"
        assert json.loads(run(*words).stdout) == [{"id": "dead", "cancelled": True}]
        run("delete", "changed", "dead", "done")
        assert sorted(job["id"] for job in jobs.find()["jobs"]) == ["ready", "sleeping"]
    run("cancel", "changed", "missing", code=15)
    run("cancel", "changed", code=2)
    assert "no queue" in run("cancel", "misspelled", "dead", code=15).stderr
    assert "misspelled" not in run().stdout


def test_retry_forgets_stored_failures_only_if_it_is_asked_to(cluster, run):
    with Jobs(cluster.address, name="failed steps") as jobs:

        @jobs.task(max_attempts=1)
        def order(job):
            try:
                return job.step("ship", lambda it: 1 // it, job.attempt - 1)
            finally:
                job.step("notify", int)

        handle = order.start()
        with jobs.worker():
            with pytest.raises(JobFailedError, match="is final"):
                handle.result(30)
            assert "--failed-steps" in run("retry", "failed steps", handle.id, code=8).stderr
            run("retry", "failed steps", handle.id, "--failed-steps")
            assert handle.result(30) == 1
        handle.delete()


def test_jobs_that_no_worker_serves_are_pointed_out(cluster, run):
    with Jobs(cluster.address, name="mail") as jobs, Jobs(cluster.address, name="post") as misspelt:
        jobs.task(name="send")(lambda job: None)
        misspelt.start("send")
        for name, task in ("later", "send"), ("misspelt", "sent"), ("cancelled", "sent"):
            jobs.start(task, id=name, delay=3600)
        jobs.handle("cancelled").cancel()
        with jobs.worker():
            until(jobs.workers)
            assert [
                it for it in run().stderr.splitlines() if re.search('"(mail|post)" has', it)
            ] == [
                'no worker of the queue "mail" has the task "sent" (unfinished jobs: 1)',
                'no worker of the queue "post" has the task "send" (unfinished jobs: 1)',
            ]
            (row,) = (it for it in run("list", "mail").stdout.splitlines() if "no worker" in it)
            assert re.search(r"misspelt +sent +sleeping \(no worker\)", row)
            assert "none of this queue has the task" in run("show", "mail", "misspelt").stdout
        assert jobs.counts()["unserved"] == {"send": 1, "sent": 1}


def test_queue_is_paused_and_resumed_and_lists_its_workers(cluster, run):
    with filled(cluster, "paused") as jobs, jobs.worker():
        assert run("pause", "paused").stdout == "paused is paused\n"
        assert 'the queue "paused" is paused' in run().stderr
        until(jobs.workers)
        assert re.search(r" 0 .* ago +charge$", run("workers", "paused").stdout)
        assert json.loads(run("resume", "paused", "--json").stdout)["changed"]
    run("pause", "misspelled", code=15)


@pytest.mark.long
def test_gateway_has_the_metrics_of_the_queues_that_a_token_may_read(cluster):
    require("promtool")
    command = [*key_client(), "prometheus", "--read", "Jobs/measured*"]
    headers = {"Authorization": f"Bearer {subprocess.check_output(command, text=True).strip()}"}
    command = [*CONCOORD, "gateway", "--listen", "127.0.0.1:0", "-b", cluster.address]
    with (
        filled(cluster, "measured"),
        filled(cluster, "secret"),
        subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as gateway,
    ):
        try:
            url = re.search(r"http://[\d.:]+", gateway.stdout.readline())[0]
            request = urllib.request.Request(f"{url}/v1/metrics", headers=headers)
            with urllib.request.urlopen(request) as reply:
                metrics = reply.read().decode()
        finally:
            gateway.kill()
    subprocess.run(["promtool", "check", "metrics"], input=metrics, text=True, check=True)
    assert {
        'concoord_job_queue_up{queue="measured"} 1',
        'concoord_jobs{queue="measured",state="dead"} 1',
        'concoord_jobs{queue="measured",state="running"} 0',
        r'concoord_task_jobs{queue="measured",task="mail \"all\" \\",state="ready"} 1',
        'concoord_job_events_total{queue="measured",event="started"} 4',
    } <= set(metrics.splitlines())
    assert 0 < float(re.search(r"ready_seconds\{.*\} (.*)", metrics)[1]) < 300
    assert "secret" not in metrics

    names, alerts = re.findall(r"# TYPE (\w+)", metrics), ROOT / "deploy/monitoring/job-alerts.yml"
    reference = (ROOT / "docs/reference/metrics.md").read_text()
    assert [name for name in names if f"`{name}`" not in reference] == []
    assert set(re.findall(r"concoord_\w+", alerts.read_text())) <= set(names)
    subprocess.run(["promtool", "check", "rules", alerts], check=True)
