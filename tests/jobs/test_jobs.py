"""Jobs on clusters, with workers in threads, in event loops and in processes."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pydantic
import pytest
from support.dev import CONCOORD
from support.stopwatch import takes_less_than
from support.tokens import key_client
from support.waiting import retried, until

import concoord
from concoord._concoord import IS_PORTABLE
from concoord._jobs.client.tasks import Policy
from concoord._jobs.worker import worker as worker_module
from concoord.aio.jobs import Jobs as AsyncJobs
from concoord.exception import (
    AccessDeniedError,
    CallTimeoutError,
    FatalJobError,
    JobCancelledError,
    JobFailedError,
    NoSuchJobError,
    NoSuchMethodError,
    QuotaError,
    RefusedError,
    TooLargeError,
)
from concoord.proxy.jobs import Jobs
from concoord.testing import Cluster, LocalObjects

SESSION_TIMEOUT = 3


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, Jobs, options=["--session-timeout", str(SESSION_TIMEOUT)]) as it:
        yield it


@pytest.fixture
def jobs(cluster, request):
    with Jobs(cluster.address, name=request.node.name) as jobs:
        yield jobs


@pytest.fixture
def spawn(cluster, request):
    """Start a process of `job_worker.py`."""
    program = Path(__file__).with_name("job_worker.py")
    command = [sys.executable, program, cluster.address, request.node.name]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with contextlib.ExitStack() as stack:

        def spawn():
            process = stack.enter_context(subprocess.Popen(command, **pipes, text=True, bufsize=1))
            stack.callback(process.kill)
            return process

        yield spawn


def asked(process, step):
    """Wait until a worker runs a step. Return attempt, token and step key."""
    line = next(it for it in process.stdout if it.startswith(step))
    _, attempt, token, key = line.split()
    return int(attempt), int(token), key


def outcomes(jobs, handle):
    return [it["outcome"] for it in jobs.show(handle.id)["attempts"]]


def parked(cluster, jobs):
    """Return how many calls wait at the queue."""
    command = [*CONCOORD, "objects", "show", "Jobs", jobs._client.name, "--json"]
    return json.loads(subprocess.check_output([*command, "-b", cluster.address]))["parked"]


def wait_for_workers(jobs, count=1):
    """Give workers the time to wait in `take`. Tests hold also if they don't."""
    jobs.counts()
    time.sleep(0.2 * count)


@dataclasses.dataclass
class Receipt:
    cents: int


class Order(pydantic.BaseModel):
    item: str


def test_job_sleeps_and_waits_without_a_worker_and_repeats_no_step(cluster, jobs):
    calls = []

    @jobs.task
    def invoice(job, order, cents=0):
        receipt = job.step("charge", lambda: calls.append(order) or Receipt(cents))
        job.sleep("grace", days=3)
        with pytest.raises(TimeoutError, match="'objection'"):
            job.wait_for("objection", hours=1)
        return receipt, job.wait_for("early"), job.wait_for("approval"), job.attempt

    handle = invoice.start(Order(item="pen"), cents=5, id="invoice-17")
    invoice.start(Order(item="other"), id="invoice-17")
    assert handle.signal("early", Receipt(1))
    assert not handle.signal("early", Receipt(2))
    with jobs.worker(concurrency=1):
        until(lambda: handle.status() == "sleeping")
        cluster.advance(days=3)
        until(lambda: handle.status() == "waiting")
        cluster.advance(hours=1)
        until(lambda: len(jobs.show(handle.id)["steps"]) == 5)
        with pytest.raises(TimeoutError, match="is still waiting"):
            handle.result(timeout=0.1)
        assert handle.signal("approval")
        assert handle.result(30) == (Receipt(5), Receipt(1), None, 1)
    assert calls == [Order(item="pen")]
    shown = json.loads(json.dumps(jobs.show(handle.id)))
    assert shown["arguments"] == "Order(item='pen'), cents=5"
    charge, grace, *_ = shown["steps"]
    assert (charge["result"], grace["kind"]) == ("Receipt(cents=5)", "sleep")
    assert grace["ended"] - grace["started"] == pytest.approx(3 * 86400, abs=30)
    cluster.advance(days=7)
    with pytest.raises(NoSuchJobError):
        handle.status()


def test_dead_job_keeps_its_errors_and_can_be_retried(cluster, jobs):
    keys, calls = [], []

    @jobs.task(max_attempts=2, backoff=0.01)
    def flaky(job):
        job.step("once", calls.append, job.attempt)
        job.step("call", lambda: keys.append(job.step_key) or 1 / (len(keys) == 3))
        return job.attempt

    handle = flaky.start()
    with jobs.worker():
        with pytest.raises(JobFailedError, match="ZeroDivisionError: division by zero"):
            handle.result(30)
        cluster.advance(days=30)
        (dead,) = jobs.find("dead")["jobs"]
        assert "in flaky" in jobs.show(dead["id"])["attempts"][1]["traceback"]
        assert handle.retry()
        assert handle.result(30) == 2
        assert [it["error"] for it in jobs.find("done")["jobs"]] == [None]
        assert (calls, len(keys), len(set(keys))) == ([1], 3, 1)
        # A new job with the same id has other keys.
        assert handle.delete()
        with pytest.raises(JobFailedError):
            flaky.start(id=handle.id).result(30)
    assert len(set(keys)) == 2


def test_argument_that_no_longer_fits_its_class_waits_for_other_code(jobs, monkeypatch):
    handle = jobs.task(max_attempts=1)(lambda job, orders: orders[0].item).start([Order(item="a")])
    renamed = pydantic.create_model("Order", __module__=__name__, article=(str, ...))
    monkeypatch.setitem(globals(), "Order", renamed)
    with jobs.worker():
        until(lambda: "fits the class test_jobs.Order" in str(jobs.show(handle.id)["waits_for"]))
        monkeypatch.undo()
        assert handle.result(30) == "a"


def raise_(error):
    raise error


@pytest.mark.parametrize(
    ("body", "text", "attempts"),
    [
        (lambda job: job.step("open", object), "the result of the step 'open' can't be stored", 1),
        (lambda job: threading.Lock(), "the result can't be stored: .*lock", 1),
        (lambda job: bytes(300 << 20), "the result can't be stored: .*3 MiB", 1),
        (lambda job: bytes(5 << 20), "the result can't be stored: .*3 MiB", 1),
        (lambda job: [job.step(it, bytes, 2 << 20) for it in "ab"], "step 'b' can't be stored", 1),
        (lambda job: job.step("a", bytes, 2 << 20), "the result can't be stored: .*3 MiB", 1),
        (lambda job: [job.step("a", int) for _ in "12"], "two steps with the name 'a'", 1),
        (lambda job: raise_(FatalJobError("no such \udcff")), r"no such \\udcff", 1),
        (lambda job: job.step("a", str, job.step_key), "exists only inside a step", 2),
        (lambda job: sys.exit(3), "SystemExit: 3", 2),
    ],
    ids=range(10),
)
def test_mistake_of_a_task_gives_a_clear_error(jobs, caplog, body, text, attempts):
    # pytest-xdist can't pass on a report whose captured log has a lone surrogate.
    caplog.set_level("CRITICAL")
    handle = jobs.task(max_attempts=2, backoff=0)(body).start()
    with jobs.worker(), pytest.raises(JobFailedError, match=text):
        handle.result(30)
    assert outcomes(jobs, handle) == ["failed"] * attempts


def test_mistakes_in_a_start_are_found_without_a_call():
    jobs = Jobs("127.0.0.1:1")
    task = jobs.task(name="task")(lambda job, customer, key=None: None)
    with pytest.raises(TypeError, match="missing a required argument: 'customer'"):
        task.start()
    with pytest.raises(TypeError, match="key= is an option of start"):
        task.start("bob", key="k")
    with pytest.raises(ValueError, match="there is a task 'task' already"):
        jobs.task(name="task")(lambda job: None)
    with pytest.raises(TypeError, match="needs a first parameter"):
        jobs.task(lambda: None)
    with pytest.raises(ValueError, match="max_attempts"):
        jobs.task(max_attempts=0)(lambda job: None)


def test_task_gets_arguments_that_are_named_like_options(jobs):
    task = jobs.task(lambda job, *, id: (job.id, id))  # noqa: A006 - the case under test
    with jobs.worker():
        assert task.start_with(id="job")(id=7).result(30) == ("job", 7)


def test_hanging_thread_loses_its_job_and_its_place(jobs):
    is_released, steps = threading.Event(), []

    @jobs.task(time_limit=1, backoff=0, max_attempts=20)
    def hang(job):
        try:
            if job.attempt == 1:
                is_released.wait()
            return job.step("late", lambda: job.attempt)
        finally:
            steps.append(job.attempt)

    handle = hang.start()
    with jobs.worker(concurrency=1):
        result = handle.result(30)
        is_released.set()
        until(lambda: 1 in steps)
    assert handle.result() == result > 1
    assert outcomes(jobs, handle)[0] == "timed_out"


def test_cancelled_job_ends_at_its_next_step(jobs):
    is_running, is_cancelled, reached = threading.Event(), threading.Event(), []

    @jobs.task
    def long(job):
        try:
            job.step("first", lambda: is_running.set() or is_cancelled.wait())
            reached.append("second")
        except Exception:
            reached.append("handler")
        finally:
            reached.append("end")

    with jobs.worker():
        handle = long.start()
        is_running.wait()
        assert handle.cancel()
        is_cancelled.set()
        assert until(lambda: reached) == ["end"]
    with pytest.raises(JobCancelledError):
        handle.result()


def test_limits_hold_across_workers_and_many_clients_get_results(cluster, jobs):
    running, seen = [], []

    def count(job, group):
        running.append(group)
        seen.append((group, running.count(group)))
        if group == "all":
            until(lambda: ("all", 2) in seen)
        time.sleep(0.02)
        running.remove(group)
        return group

    limited = jobs.task(name="limited", concurrency=2)(count)
    keyed = jobs.task(name="keyed")(count)
    groups = ["all", "x", "y"] * 16
    handles = [limited.start(it) if it == "all" else keyed.start(it, key=it) for it in groups]
    with ThreadPoolExecutor(len(handles)) as pool:
        results = pool.map(lambda it: it.result(30), handles)
        until(lambda: parked(cluster, jobs) == len(handles))
        with jobs.worker(), jobs.worker():
            assert list(results) == groups
    assert dict(sorted(seen)) == {"all": 2, "x": 1, "y": 1}


def test_waiting_client_gets_the_result_of_a_job_that_is_deleted_at_once(cluster, jobs):
    handle = jobs.start("task")
    (job,) = jobs._call("take", "worker", {"task": vars(Policy())}, 1)
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(handle.result, 30)
        until(lambda: parked(cluster, jobs))
        with jobs.session.transaction():
            jobs._call("finish", handle.id, job["token"], concoord.encode(7))
            handle.delete()
        assert result.result() == 7


def test_large_result_is_read_by_each_of_several_clients(cluster, jobs):
    async def awaited():
        async with AsyncJobs(cluster.address, name=jobs._client.name) as other:
            return await other.handle(handle.id).result(30)

    jobs.keep_finished(0)
    handle = jobs.task(name="large")(lambda job: bytes(1_500_000)).start()
    with ThreadPoolExecutor(3) as pool:
        results = pool.submit(handle.result, 30), pool.submit(asyncio.run, awaited())
        reply = pool.submit(handle._call, "wait", 30)
        until(lambda: parked(cluster, jobs) == 3)
        with jobs.worker():
            assert [len(it.result()) for it in results] == [1_500_000] * 2
    assert list(reply.result()) == ["done", None, None]


def test_removed_job_frees_its_key_and_its_clients(cluster, jobs):
    first, second = (jobs.start("task", key="key") for _ in range(2))
    jobs._call("take", "worker", {"task": vars(Policy())}, 1)
    with pytest.raises(RefusedError, match="the queue still has jobs"):
        concoord.remove(jobs)
    name = f"{jobs._client.name}/{first.id}"
    stored = concoord.connect(cluster.address, cls="concoord.object.storedjob.StoredJob", name=name)
    with stored, ThreadPoolExecutor(1) as pool:
        result = pool.submit(first.result, 30)
        until(lambda: parked(cluster, jobs))
        assert concoord.remove(stored)
        with pytest.raises(NoSuchJobError, match="was removed"):
            result.result()
    jobs.task(name="task", concurrency=1)(lambda job: 2)
    with jobs.worker():
        assert second.result(30) == 2


def test_unknown_task_waits_for_a_worker_that_knows_it(cluster, jobs):
    known = jobs.task(name="known")(lambda job: 1)
    with jobs.worker(), Jobs(cluster.address, name=known.queue) as newer:
        handle = jobs.start("new", [2], priority=9)
        assert known.start().result(30) == 1
        assert handle.status() == "ready"
        newer.task(name="new")(lambda job, number: number)
        with newer.worker():
            assert handle.result(30) == 2


def test_ready_job_says_what_it_waits_for(jobs):
    def waits_for(name):
        return jobs.show(name)["waits_for"]

    for name, key in ("ab", "bob"), ("a", "bob"), ("c", None):
        jobs.start("task", id=name, key=key)
    assert waits_for("a") == "a worker: none of this queue has the task 'task'"
    jobs._call("take", "busy", {"task": vars(Policy())}, 1, 0)
    jobs._call("hand_back", "busy", [])
    assert waits_for("a") == "a slot of the key 'bob', held by 'ab'"
    assert waits_for("ab") == waits_for("c") == "a worker: no idle one has the task 'task'"
    is_released = threading.Event()
    jobs.task(name="task", concurrency=1)(lambda job: is_released.wait())
    with jobs.worker():
        until(lambda: waits_for("c") == "the limit of the task 'task': concurrency=1")
        assert (waits_for("ab"), jobs.show("ab")["per_key"]) == (None, 1)
        is_released.set()


def test_transaction_starts_all_of_its_jobs_or_none(jobs):
    def start(*ids):
        with jobs.session.transaction():
            return [jobs.start("task", id=it) for it in ids]

    with pytest.raises(ValueError, match="the id of a job"):
        start("a", "")
    assert [it.status() for it in start("b", None)] == ["ready", "ready"]
    assert jobs.show("a") is None


def test_asyncio_runs_both_kinds_of_tasks_and_hands_jobs_back(cluster):
    async def main():
        jobs, is_hanging = AsyncJobs(cluster.address, name="asyncio"), asyncio.Event()

        @jobs.task
        async def both(job, number):
            async def key():
                await asyncio.sleep(0.01)
                return job.step_key

            keys = await asyncio.gather(job.step("a", key), job.step("b", key))
            await job.sleep("nap", 0.01)
            return len(set(keys)), await job.step("c", abs, number), await job.wait_for("go")

        @jobs.task(time_limit=1, max_attempts=1)
        async def hang(job):
            is_hanging.set()
            await asyncio.Event().wait()

        plain = jobs.task(name="plain")(lambda job: job.step("a", threading.get_ident))
        async with jobs:
            async with jobs.worker():
                handle = await both.start(-3, delay=0.01)
                await handle.signal("go", "now")
                assert await handle.result(30) == (2, 3, "now")
                assert await (await plain.start()).result(30) != threading.get_ident()
                hanging = await hang.start()
                await is_hanging.wait()
            assert await hanging.status() == "ready"
            async with jobs.worker():
                with pytest.raises(JobFailedError, match="time limit of 1 s"):
                    await hanging.result(30)
            assert (await jobs.counts())["totals"]["timed_out"] == 1

    asyncio.run(main())


@pytest.mark.long
def test_job_of_a_killed_worker_moves_on_in_time(cluster, jobs, spawn):
    handle, first = jobs.start("dialogue"), spawn()
    first.stdin.write("one\n")
    _, token, key = asked(first, "second")
    second = spawn()
    until(lambda: parked(cluster, jobs))
    with takes_less_than(SESSION_TIMEOUT + 2):
        first.kill()
        attempt, later_token, later_key = asked(second, "second")
    assert (attempt, later_key) == (2, key)
    assert later_token > token
    second.kill()
    with pytest.raises(JobFailedError, match="the worker has died"):
        handle.result(30)
    assert outcomes(jobs, handle) == ["lost", "lost"]


def test_paused_worker_is_refused_and_then_works_again(jobs, spawn):
    handle, first = jobs.start("dialogue"), spawn()
    asked(first, "first")
    first.send_signal(signal.SIGSTOP)
    second = spawn()
    asked(second, "first")
    first.stdin.write("late\n")
    first.send_signal(signal.SIGCONT)
    next(it for it in first.stdout if "its late result is dropped" in it)
    other = jobs.start("dialogue")
    first.stdin.write("c\nd\n")
    assert other.result(30) == ("c", "d")
    second.stdin.write("a\nb\n")
    assert handle.result(30) == ("a", "b")


def test_sigterm_hands_the_job_back_without_using_an_attempt(jobs, spawn):
    handle, first = jobs.start("dialogue"), spawn()
    first.stdin.write("one\n")
    asked(first, "second")
    first.terminate()
    assert first.stdout.readline() == "stopped\n"
    assert (handle.status(), outcomes(jobs, handle)) == ("ready", ["handed_back"])
    assert asked(spawn(), "second")[0] == 1


@pytest.mark.skipif(IS_PORTABLE, reason="only Linux lists the children of a thread")
def test_sigterm_ends_the_processes_of_a_step_that_outlasts_the_grace(jobs, spawn):
    handle, worker = jobs.start("convert"), spawn()
    assert worker.stdout.readline() == "started\n"
    worker.terminate()
    # The output ends only when no process has it open.
    assert worker.communicate(timeout=30)[0].endswith("stopped\n")
    assert outcomes(jobs, handle) == ["handed_back"]


def test_worker_logs_its_start_its_hand_back_and_its_stop(jobs, caplog):
    caplog.set_level("INFO", "concoord.jobs")
    is_running = threading.Event()

    @jobs.task
    def slow(job):
        job.step("a", lambda: is_running.set() or until(lambda: "has stopped" in caplog.text))

    handle = slow.start()
    with jobs.worker(grace=0):
        is_running.wait()
    assert outcomes(jobs, handle) == ["handed_back"]
    for text in "starts with the tasks slow", "handed back 1 of its jobs", "has stopped":
        assert text in caplog.text


def test_worker_warns_once_of_jobs_with_another_per_key(jobs, caplog):
    task = jobs.task(name="task", per_key=2)(lambda job: None)
    with jobs.worker():
        for handle in task.start(key="k"), jobs.start("task"), jobs.start("task", key="k"):
            handle.result(30)
        assert "per_key" not in caplog.text
        for _ in range(2):
            jobs.start("task", key="k", per_key=1).result(30)
    assert caplog.text.count("started with per_key=1, so per_key=2") == 1


def test_further_signals_do_not_end_the_hand_back(jobs, monkeypatch):
    call = worker_module.call

    async def signal_again(client, method, args, kwargs):
        if method == "hand_back":
            signal.raise_signal(signal.SIGTERM)
            await asyncio.sleep(0.05)
        return await call(client, method, args, kwargs)

    @jobs.task
    async def stop(job):
        signal.raise_signal(signal.SIGTERM)
        await asyncio.Event().wait()

    monkeypatch.setattr(worker_module, "call", signal_again)
    handle = stop.start()
    jobs.run_forever()
    assert outcomes(jobs, handle) == ["handed_back"]


@pytest.mark.parametrize("error", [QuotaError, AccessDeniedError, asyncio.TimeoutError])
def test_failed_hand_back_is_repeated_while_the_proxy_is_open(jobs, monkeypatch, caplog, error):
    call = worker_module.call

    async def fail_hand_back(client, method, args, kwargs):
        if method == "hand_back":
            raise error
        return await call(client, method, args, kwargs)

    @jobs.task
    async def hang(job):
        await asyncio.Event().wait()

    monkeypatch.setattr(worker_module, "call", fail_hand_back)
    handle = hang.start()
    with jobs.worker(grace=0):
        until(lambda: handle.status() == "running")
    until(lambda: outcomes(jobs, handle) == ["handed_back"])
    assert "will hand back later" in caplog.text


def test_sigterm_for_a_forked_child_ends_only_that(jobs, spawn):
    spawn()
    for _ in range(2):
        assert jobs.start("terminate_child").result(30) == -signal.SIGTERM


def test_silent_idle_worker_delays_no_job(jobs):
    policy = vars(jobs.task(name="task")(lambda job: job.attempt).policy)
    with ThreadPoolExecutor(1) as pool:
        # It is told of the job, and never calls again.
        silent = pool.submit(jobs._call, "take", "silent", {"task": policy}, 1)
        wait_for_workers(jobs)
        with jobs.worker():
            wait_for_workers(jobs)
            assert jobs.start("task").result(10) == 1
        assert silent.result() == []


def test_job_in_a_lost_reply_is_handed_back(jobs, monkeypatch):
    call, lost = worker_module.call, []

    async def lose_first_jobs(client, method, args, kwargs):
        reply = await call(client, method, args, kwargs)
        if method == "take" and reply and not lost:
            lost.append(reply)
            raise CallTimeoutError
        return reply

    monkeypatch.setattr(worker_module, "call", lose_first_jobs)
    handle = jobs.task(lambda job: job.attempt).start()
    with jobs.worker():
        assert handle.result(30) == 1
    assert outcomes(jobs, handle) == ["handed_back", "done"]


def test_command_line_starts_and_signals_a_job_with_json(cluster, jobs):
    def call(method, *words):
        command = [*CONCOORD, "call", "-b", cluster.address, "--name", task.queue, method, *words]
        return json.loads(subprocess.check_output(command))

    task = jobs.task(name="add")(lambda job, a, b: a + b + job.wait_for("c"))
    started = call("start", '["add", [1], {"b": 2}]')
    assert call("signal", json.dumps([started, "c", 4])) is True
    with jobs.worker():
        assert jobs.handle(started).result(30) == 7
    assert call("show", json.dumps([started]))["result"] == "7"


def test_token_for_one_queue_reaches_its_jobs_and_no_others(cluster, tmp_path):
    token = tmp_path / "token"
    command = [*key_client(), "web", "--call", "Jobs/mine", "--call", "StoredJob/*"]
    subprocess.run([*command, "-o", token], check=True, capture_output=True)
    address = f"{cluster.address}?key={token}"
    with Jobs(address, name="mine") as mine, Jobs(address, name="other") as other:
        with Jobs(cluster.address, name="other") as operator:
            operator.start("task", id="job")
        handle = mine.task(name="task")(lambda job: job.step("a", int)).start()
        with mine.worker():
            assert handle.result(30) == 0
        other.task(name="task")(lambda job: None)
        with pytest.raises(AccessDeniedError):
            other.run_forever()
    stored = concoord.connect(address, cls="concoord.object.storedjob.StoredJob", name="other/job")
    with stored:
        for method in "details", "cancel":
            with pytest.raises(NoSuchMethodError):
                stored._call(method)


def test_worker_whose_token_may_not_store_steps_takes_no_job(cluster, tmp_path):
    token = tmp_path / "token"
    methods = "take", "finish", "fail", "hand_back"
    rights = [word for it in methods for word in ("--call", f"Jobs/narrow.{it}")]
    command = [*key_client(), "worker", *rights, "-o", token]
    subprocess.run(command, check=True, capture_output=True)
    with (
        Jobs(cluster.address, name="narrow") as operator,
        Jobs(f"{cluster.address}?key={token}", name="narrow") as narrow,
    ):
        handle = operator.start("task")
        narrow.task(name="task")(lambda job: job.step("a", int))
        with pytest.raises(AccessDeniedError, match=r"needs --call concoord\.\S*Jobs/narrow$"):
            narrow.run_forever()
        assert operator.show(handle.id)["attempts"] == []


@pytest.mark.long
def test_upgrade_adds_the_classes_that_jobs_need(tmp_path):
    def upgrade(*words):
        command = [*CONCOORD, "upgrade", "-b", cluster.address, *words]
        return subprocess.run(command, capture_output=True, text=True, check=False, cwd=tmp_path)

    with Cluster(1, "booking.Booking") as cluster, Jobs(cluster.address) as jobs:
        task = jobs.task(lambda job: 1)
        with pytest.raises(RefusedError, match="concoord upgrade"):
            jobs.run_forever()
        notes = upgrade("Jobs").stderr
        assert "booking.Booking is not here" in notes
        assert "No object needs a migration" in notes
        with jobs.worker():
            assert task.start().result(30) == 1
    with Cluster(1, Jobs) as cluster:
        assert "already runs" in upgrade("Jobs").stdout
        assert "__concoord_needs__" in upgrade("--remove", "JobPage").stderr


@pytest.mark.long
def test_jobs_in_each_state_survive_a_migration_and_a_restart(tmp_path, monkeypatch):
    (tmp_path / "till.py").write_text("class Till:\n    pass\n")
    monkeypatch.chdir(tmp_path)
    cluster = Cluster(1, ["till.Till", Jobs], durable=True, options=["--cache", "16KiB"])
    with cluster, Jobs(cluster.address) as jobs:
        is_upgraded = threading.Event()
        running = jobs.task(name="running")(lambda job: is_upgraded.wait()).start()
        waiting = jobs.task(name="waiting")(lambda job: job.wait_for("go")).start()
        with jobs.session.transaction():
            sleeping = [jobs.start("later", key="key", delay=3600) for _ in range(20)]
        with jobs.worker():
            until(lambda: (running.status(), waiting.status()) == ("running", "waiting"))
            (tmp_path / "till.py").write_text("class Till:\n    version = 2\n")
            upgrade = [*CONCOORD, "upgrade", "till.Till", "-b", cluster.address]
            assert "upgraded" in subprocess.check_output(upgrade, text=True)
            cluster.restart()
            is_upgraded.set()
            waiting.signal("go", 5)
            assert (running.result(30), waiting.result(30)) == (True, 5)
        cluster.advance(hours=1)
        until(lambda: jobs.counts()["states"]["ready"] == 20)
        assert {it["id"] for it in jobs.find("ready", limit=1000)["jobs"]} == {
            it.id for it in sleeping
        }


def test_worker_and_jobs_survive_an_outage(concoord_cluster_of):
    is_down, steps = threading.Event(), []
    cluster = concoord_cluster_of(Jobs, size=1, durable=True)
    with retried(lambda: Jobs(cluster.address, timeout=1, name="outage")) as jobs:

        @jobs.task(max_attempts=9)
        def task(job, number):
            job.step("before", steps.append, number)
            return job.step("during", lambda: is_down.wait() and number)

        with Jobs(cluster.address, name="outage") as client, jobs.worker(concurrency=4):
            handles = [client.start("task", [it]) for it in range(3)]
            until(lambda: all(client.show(it.id)["steps"] for it in handles))
            cluster.replicas[0].kill()
            is_down.set()
            time.sleep(2)
            cluster.restart()
            assert [it.result(60) for it in handles] == [0, 1, 2]
            assert client.start("task", [3]).result(60) == 3
    assert sorted(steps) == [0, 1, 2, 3]


class Starter:
    @concoord.atomic
    def start(self, size):
        concoord.start_job("", "task", bytes(size))


def test_huge_value_is_refused_at_the_limit_of_a_job(jobs):
    size = 300 << 20
    for send in (
        lambda: jobs.start("task", [bytes(size)]),
        lambda: jobs.start("task").signal("go", bytes(size)),
        lambda: LocalObjects(Starter, concoord.object.jobs.Jobs).get(Starter).start(size),
    ):
        with pytest.raises(TooLargeError, match="may take 3 MiB"):
            send()
