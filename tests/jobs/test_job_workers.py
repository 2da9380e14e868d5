"""Job workers on a cluster of one replica: stopping, cancellation, Django and tracing."""

import asyncio
import contextlib
import enum
import inspect
import json
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest
from support.waiting import until

from concoord._jobs.client.fit import unfit_jobs
from concoord._jobs.run import run as run_module
from concoord.exception import JobInterrupted
from concoord.proxy.jobs import Jobs
from concoord.testing import Cluster


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, Jobs) as it:
        yield it


@pytest.fixture
def jobs(cluster, request):
    with Jobs(cluster.address, name=request.node.name) as jobs:
        yield jobs


@pytest.mark.parametrize("is_async", [False, True])
def test_stopping_worker_hands_each_job_back_once_its_steps_are_stored(jobs, caplog, is_async):
    caplog.set_level("INFO", "concoord.jobs")
    calls = []

    def work(name):
        calls.append(name)
        until(lambda: "gives running steps" in caplog.text)
        until(lambda: name == "quick" or handles[0].status() == "ready")

    def plain(job):
        job.step("work", work, job.id)
        job.step("next", calls.append, "next")

    async def awaiting(job):
        await asyncio.gather(job.step("work", asyncio.to_thread, work, job.id))
        await asyncio.gather(job.step("next", calls.append, "next"))

    task = jobs.task(max_attempts=1)(awaiting if is_async else plain)
    handles = [task.start(id=it) for it in ("quick", "slow")]
    with jobs.worker(grace=50):
        until(lambda: len(calls) == 2)
    assert ([it.status() for it in handles], len(calls)) == (["ready"] * 2, 2)
    with jobs.worker():
        assert [it.result(30) for it in handles] == [None] * 2
    assert sorted(calls) == ["next", "next", "quick", "slow"]


@pytest.mark.parametrize("where", ["step", "pool", "to_thread", "branch"])
def test_threads_of_a_step_are_interrupted_when_the_grace_period_ends(jobs, where):
    seen = []

    def work():
        try:
            seen.append("began")
            until(lambda: False)
        except BaseException as error:
            seen.append(type(error))

    async def awaiting(job):
        await job.step("a", asyncio.to_thread, work)

    tasks = {
        "step": lambda job: job.step("a", work),
        "pool": lambda job: pool.submit(job.step, "a", work).result(),
        "to_thread": awaiting,
        "branch": lambda job: job.timeout("a", 600, work),
    }
    handle = jobs.task(name="task")(tasks[where]).start()
    with ThreadPoolExecutor(1) as pool:
        with jobs.worker(grace=0):
            until(lambda: seen)
        until(lambda: len(seen) > 1)
        assert pool.submit(int).result() == 0
    assert (seen, handle.status()) == (["began", JobInterrupted], "ready")
    handle.cancel()


def test_worker_changes_nothing_in_the_standard_library(jobs):
    def members():
        classes = ThreadPoolExecutor, threading.Semaphore, asyncio.Semaphore, threading.Thread
        found = [it for cls in classes for it in vars(cls).values() if inspect.isfunction(it)]
        return {it.__code__.co_filename for it in found if "concoord" in it.__code__.co_filename}

    handle = jobs.task(lambda job: job.step("look", members)).start()
    with jobs.worker():
        assert handle.result(30) == set()


def test_inner_step_pauses_on_the_worker(jobs):
    outer = Mock(side_effect=lambda job: job.step("inner", card))
    card = Mock(side_effect=[OSError(), "paid"])
    handle = jobs.task(backoff=0.2)(lambda job: job.step("outer", outer, job)).start()
    with jobs.worker():
        assert (handle.result(30), outer.call_count) == ("paid", 1)
    (attempt,) = jobs.show(handle.id)["attempts"]
    assert attempt["ended"] - attempt["started"] >= 0.09


def test_inner_step_does_not_pause_again_after_the_time_limit(jobs):
    def inner(job):
        return job.step_with(backoff="1h")("inner", card)

    card = Mock(side_effect=[OSError(), "paid"])
    task = jobs.task(time_limit=1, backoff=0, max_attempts=20)
    handle = task(lambda job: job.step("outer", inner, job)).start()
    with jobs.worker():
        assert handle.result(15) == "paid"


@pytest.mark.parametrize("is_async", [False, True])
def test_refund_waits_for_a_try_that_has_passed_the_time_limit(jobs, is_async):
    def ship():
        if calls:
            calls.append("failed")
            raise OSError
        calls.append("began")
        until(lambda: "failed" in calls)
        has_refunded.wait(0.5)
        calls.append("shipped")

    def refund():
        calls.append("refund")
        has_refunded.set()

    def plain(job):
        with contextlib.suppress(OSError):
            job.step_with(attempts=1)("ship", ship)
        job.step("refund", refund)

    async def awaiting(job):
        with contextlib.suppress(OSError):
            await job.step_with(attempts=1)("ship", asyncio.to_thread, ship)
        await job.step("refund", refund)

    calls, has_refunded = [], threading.Event()
    task = jobs.task(time_limit=1, backoff=0, max_attempts=20)(awaiting if is_async else plain)
    with jobs.worker():
        task.start().result(30)
    assert [it for it in calls if it != "failed"][:3] == ["began", "shipped", "refund"]


def test_task_that_waits_for_its_interrupted_thread_does_not_keep_its_slot(jobs):
    def task(job):
        def pay():
            with contextlib.suppress(JobInterrupted):
                job.step("card", card)
                is_paid.set()

        is_paid = threading.Event()
        threading.Thread(target=pay).start()
        until(is_paid.is_set)

    card = Mock(side_effect=[OSError(), "paid"])
    handle = jobs.task(backoff=0.01)(task).start()
    with jobs.worker(concurrency=1):
        assert handle.result(30) is None


def test_time_limit_ends_the_wait_for_the_step_of_a_losing_branch(jobs):
    def book():
        has_begun.set()
        is_free.wait()

    def task(job):
        try:
            job.race("booking", book=lambda: job.step("book", book), late=has_begun.wait)
        finally:
            job.step("cancel", effects.append, "cancel")

    effects = []
    has_begun = threading.Event()
    is_free = threading.Event()
    handle = jobs.task(time_limit=1, max_attempts=1)(task).start()
    with jobs.worker():
        until(lambda: handle.status() == "dead")
    is_free.set()
    assert not effects


def test_work_that_a_finished_job_has_left_in_a_pool_outlives_the_worker(jobs):
    has_stopped = threading.Event()
    left = []
    handle = jobs.task(lambda job: left.append((job, pool.submit(has_stopped.wait)))).start()
    with ThreadPoolExecutor() as pool:
        try:
            with jobs.worker(grace=30):
                handle.result(30)
        finally:
            has_stopped.set()
    assert left[0][1].result()


BLOCKED = """
import asyncio, atexit, sys, threading
from concurrent.futures import ThreadPoolExecutor
from concoord.proxy.jobs import Jobs

jobs = Jobs(sys.argv[1], name=sys.argv[2])
own = ThreadPoolExecutor(1)
is_blocked = threading.Event()

def block():
    print("blocked", flush=True)
    is_blocked.set()
    threading.Event().wait()

@jobs.task
async def to_thread(job):
    await job.step("a", asyncio.to_thread, block)

@jobs.task
async def abandons(job):
    await job.race("a", slow=asyncio.to_thread(block), late=asyncio.to_thread(is_blocked.wait))

atexit.register(print, "at exit")
jobs.run_forever(grace=0)
own.submit(lambda: threading.Event().wait(0.2) or print("own work"))
sys.exit(3)
"""


@pytest.mark.parametrize("task", ["to_thread", "abandons"])
def test_blocked_thread_of_asyncio_does_not_keep_the_process_alive(cluster, jobs, task):
    handle = jobs.start(task)
    state = "done" if task.startswith("abandons") else "ready"
    command = [sys.executable, "-c", BLOCKED, cluster.address, handle.queue]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command, **pipes, text=True) as worker:
        try:
            assert worker.stdout.readline() == "blocked\n"
            if state == "done":
                handle.result(30)
            worker.terminate()
            assert worker.communicate(timeout=30)[0] == "own work\nat exit\n"
        finally:
            worker.kill()
    assert (worker.returncode, handle.status()) == (3, state)
    handle.cancel()


@pytest.mark.parametrize("is_async", [False, True])
def test_job_timeout_continues_on_another_worker(jobs, is_async):
    calls = []

    def approve(job):
        return job.wait_for("approval")

    def plain(job):
        job.step_with(backoff=0.01)("card", lambda: calls.append(0) or 1 / (len(calls) - 1))
        return job.timeout("approve", 600, approve, job)

    async def awaiting(job):
        await job.step_with(backoff=0.01)("card", lambda: calls.append(0) or 1 / (len(calls) - 1))
        return await job.timeout("approve", 600, approve, job)

    handle = jobs.task(max_attempts=1)(awaiting if is_async else plain).start()
    with jobs.worker():
        until(lambda: handle.status() == "waiting")
    handle.signal("approval", "carol")
    with jobs.worker():
        assert (handle.result(30), len(calls)) == ("carol", 2)


def test_cancellation_reaches_plain_and_async_tasks_and_frees_the_worker(jobs):
    seen = []

    @jobs.task
    def plain(job):
        seen.append(job.lost)
        seen.append(until(lambda: job.lost))
        job.step("send", seen.append, "sent")

    @jobs.task
    async def awaiting(job):
        seen.append(job.lost)
        try:
            await asyncio.Event().wait()
        finally:
            seen.append(job.lost)

    last = jobs.task(lambda job: seen)
    with jobs.worker(concurrency=1):
        for task in plain, awaiting:
            handle = task.start()
            until(lambda: seen[-1:] == [False])
            handle.cancel()
            until(lambda: seen[-1])
        assert last.start().result(30) == [False, True] * 2


def test_parent_that_blocks_in_result_leaves_room_for_its_child(jobs):
    child = jobs.task(name="child")(lambda job: 1)
    parent = jobs.task(name="parent")(lambda job: child.start().result(30)).start()
    with jobs.worker(concurrency=1):
        assert parent.result(30) == 1
    assert "use job.result_of" in jobs.show(parent.id)["warnings"][0]


def test_job_in_a_thread_ends_while_a_step_blocks_the_loop(jobs, monkeypatch):
    monkeypatch.setattr(run_module, "BLOCKING_SECONDS", 0)
    is_blocked = threading.Event()
    plain = jobs.task(lambda job: is_blocked.wait()).start()

    @jobs.task
    async def blocking(job):
        await job.step("get", until, lambda: is_blocked.set() or plain.status() == "done")

    handle = blocking.start()
    with jobs.worker():
        handle.result(30)
    assert "asyncio.to_thread" in jobs.show(handle.id)["warnings"][0]


def test_paused_queue_gives_its_workers_no_job(jobs):
    task = jobs.task(name="task")(lambda job: jobs.workers())
    assert (jobs.pause(), jobs.pause(), jobs.counts()["paused"]) == (True, False, True)
    handle = task.start()
    with jobs.worker():
        assert until(jobs.workers)[0]["running"] == 0
        assert jobs.show(handle.id)["waits_for"] == "the end of the queue's pause"
        assert jobs.resume()
        assert [(it["tasks"], it["running"]) for it in handle.result(30)] == [(["task"], 1)]
    assert jobs.workers() == []


@pytest.mark.long
def test_outage_counts_towards_delays_and_sleeps():
    with Cluster(1, Jobs, durable=True) as cluster, Jobs(cluster.address) as jobs:
        task = jobs.task(lambda job: job.sleep("nap", 10))
        with jobs.worker():
            task.start()
            task.start(delay=10)
            until(lambda: jobs.counts()["states"]["sleeping"] == 2)
        cluster.replicas[0].kill()
        time.sleep(10)
        cluster.restart()
        back = jobs.show(task.start().id)["created"]
        until(lambda: jobs.counts()["states"]["ready"] == 3)
        assert max(it["changed"] for it in jobs.find()["jobs"]) < back + 5


Color = enum.Enum("Color", "RED BLUE")


def test_jobs_that_no_longer_fit_are_counted_by_task_and_reason(jobs, monkeypatch):
    jobs.task(name="paint")(lambda job, color: None)
    with jobs.session.transaction():
        for number in range(101):
            jobs.start("gone", id=str(number))
        jobs.start("paint", [Color.RED])
        jobs.start("paint", [Color.BLUE], id="blue", delay=60)
        jobs.start("paint", id="bare")
        jobs.start("paint", [1], id="signalled").signal("color", Color.BLUE)
        jobs.start("paint").cancel()
    monkeypatch.setitem(globals(), "Color", enum.Enum("Color", "RED"))
    found = {it.example: it for it in unfit_jobs(jobs.session).misfits}
    assert {name: it.jobs for name, it in found.items()} == {
        "0": 101,
        "blue": 1,
        "bare": 1,
        "signalled": 1,
    }
    assert found["blue"].reason == f"an argument no longer fits the class {__name__}.Color"
    assert "only its first 5 jobs" in unfit_jobs(jobs.session, limit=5).gaps[0]


def output_of(program, *arguments):
    return json.loads(subprocess.check_output([sys.executable, "-c", program, *arguments]))


DJANGO = """
import json, sys
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from concoord.proxy.jobs import Jobs

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[2]}
settings.configure(DATABASES={"default": database})
jobs = Jobs(sys.argv[1], name="django")

@jobs.task(max_attempts=1)
def query(job):
    (one,) = connection.cursor().execute("select 1").fetchone()
    connection.connection.close()  # as a restart of the database does
    return one

@jobs.task(max_attempts=1)
async def awaited(job):
    return await sync_to_async(query.function)(job)

with jobs.worker(concurrency=1):
    print(json.dumps([it.start().result(30) for it in (query, awaited) * 2]))
"""


DJANGO_AT_ONCE = """
import asyncio, json, sys, threading
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from concoord.proxy.jobs import Jobs

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[2]}
settings.configure(DATABASES={"default": database})
jobs = Jobs(sys.argv[1], name="django at once")

@jobs.task(max_attempts=1)
async def pong(job):
    return await sync_to_async(lambda: connection.cursor().execute("select 0").fetchone()[0])()

def pong_twice():
    return [pong.start().result(30) for _ in "12"]

@jobs.task(max_attempts=1)
async def read(job):
    cursor = await sync_to_async(lambda: connection.cursor().execute("select 1 union select 2"))()
    between = await asyncio.to_thread(pong_twice)
    during = await sync_to_async(pong_twice)()
    return [between, during, await sync_to_async(cursor.fetchall)()]

with jobs.worker():
    print(json.dumps(read.start().result(50)))
"""


def test_async_jobs_share_neither_the_connection_nor_the_thread_of_django(cluster, tmp_path):
    pytest.importorskip("django")
    between, during, rows = output_of(DJANGO_AT_ONCE, cluster.address, tmp_path / "db")
    assert (between, during, rows) == ([0, 0], [0, 0], [[1], [2]])


def test_broken_connection_of_django_does_not_reach_the_next_job(cluster, tmp_path):
    pytest.importorskip("django")
    assert output_of(DJANGO, cluster.address, tmp_path / "db") == [1] * 4


TRACED = """
import asyncio, json, sys
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, export
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from concoord import aio, proxy

jobs = proxy.Jobs(sys.argv[1], name="traced")
provider, exporter = TracerProvider(), InMemorySpanExporter()
provider.add_span_processor(export.SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)

@jobs.task
async def count(job):
    await job.step("add", aio.Counter(session=jobs.session).increment)
    await job.sleep("nap")

with trace.get_tracer("test").start_as_current_span("request"):
    handle = count.start()
with jobs.worker():
    handle.result(30)
spans = {it.context.span_id: it for it in exporter.get_finished_spans()}
if len(sys.argv) > 2:
    print(json.dumps({it.name: dict(it.attributes) for it in spans.values()}))
    sys.exit()
inner = [it for it in spans.values() if it.parent and it.status.is_ok]
print(json.dumps([f"{spans[it.parent.span_id].name} > {it.name} {it.kind.name}" for it in inner]))
"""


def test_trace_continues_into_the_job_its_steps_and_their_calls(cluster):
    pytest.importorskip("opentelemetry.sdk")
    assert output_of(TRACED, cluster.address) == [
        "request > Jobs/start CLIENT",
        "step add > Counter/increment CLIENT",
        "job count > step add INTERNAL",
        *["request > job count CONSUMER"] * 2,
    ]


OLD = {"rpc.system": "concoord", "rpc.service": "concoord.object.jobs.Jobs", "rpc.method": "start"}
STABLE = {"rpc.method": "concoord.object.jobs.Jobs/start"}


@pytest.mark.parametrize(
    ("choice", "facts"), [("http", OLD), ("rpc", STABLE), ("rpc, rpc/dup", OLD | STABLE)]
)
def test_spans_follow_the_chosen_conventions(cluster, monkeypatch, choice, facts):
    pytest.importorskip("opentelemetry.sdk")
    monkeypatch.setenv("OTEL_SEMCONV_STABILITY_OPT_IN", choice)
    spans = output_of(TRACED, cluster.address, "attributes")
    always = {"rpc.system.name": "concoord", "concoord.object": "traced"}
    assert spans["Jobs/start"] == always | facts
    assert spans["job count"]["messaging.system"] == "concoord"
