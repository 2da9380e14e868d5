"""Runs the code and the commands of `docs/recipes`, with the real packages and servers."""

from __future__ import annotations

import contextlib
import http.server
import json
import os
import re
import runpy
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import psycopg
import pytest
from pottery import Redlock
from redis import Redis
from support import servers
from support.dev import CONCOORD
from support.pages import blocks
from support.paths import ROOT
from support.waiting import until

from concoord.proxy.jobs import Jobs
from concoord.proxy.lock import Lock
from concoord.proxy.ratelimiter import RateLimiter
from concoord.proxy.schedule import Schedule
from concoord.testing import Cluster

pytestmark = [pytest.mark.long, pytest.mark.pages, pytest.mark.timeout(120)]

ADDRESS = "127.0.0.1:14000"


class Reader:
    """Follows the pages in a folder. All processes that it starts print into one file."""

    def __init__(self, folder: Path, cluster: Cluster, stack: contextlib.ExitStack) -> None:
        self.folder, self.cluster, self.stack = folder, cluster, stack
        self.replacements = {ADDRESS: cluster.address}
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self.environment = {**os.environ, "PATH": path, "PYTHONUNBUFFERED": "1"}

    def adapt(self, text: str) -> str:
        for old, new in self.replacements.items():
            text = text.replace(old, new)
        return text

    def save(self, page: str, block: int, file: str) -> None:
        (self.folder / file).write_text(self.adapt(blocks(f"docs/{page}.md", "python")[block]))

    def command(self, page: str, start: str) -> str:
        """Return the command of a page that starts with these words."""
        text = "".join(blocks(f"docs/{page}.md", "console"))
        return self.adapt(re.search(rf"^\$ ({start}.*)$", text, re.MULTILINE)[1])

    def start(self, command: str) -> subprocess.Popen:
        with (self.folder / "output").open("a") as output:
            process = subprocess.Popen(
                f"exec {command}",
                shell=True,
                cwd=self.folder,
                env=self.environment,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.stack.enter_context(process)
        self.stack.callback(kill, process)
        return process

    def run(self, command: str) -> None:
        assert self.start(command).wait() == 0

    def found(self, pattern: str) -> list:
        return re.findall(pattern, (self.folder / "output").read_text())

    def wait_for(self, pattern: str, count: int = 1) -> list:
        until(lambda: len(self.found(pattern)) >= count)
        return self.found(pattern)

    def wait_for_waiters(self, name: str, count: int) -> None:
        with Schedule(self.cluster.address, name=name) as schedule:
            until(lambda: schedule.text().endswith(f", {count} waiting"))

    def wait_for_lock_waiters(self, count: int) -> None:
        def waiters() -> int:
            command = [*CONCOORD, "locks", "--json", "-b", self.cluster.address]
            return sum(len(it["waiters"]) for it in json.loads(subprocess.check_output(command)))

        until(lambda: waiters() == count)

    def use_redis(self) -> Redis:
        port = self.stack.enter_context(servers.redis())
        self.replacements["localhost:6379"] = f"127.0.0.1:{port}"
        return self.stack.enter_context(Redis("127.0.0.1", port))

    def use_postgresql(self) -> psycopg.Connection:
        variables = self.stack.enter_context(servers.postgresql())
        self.environment.update(variables)
        host, user = variables.values()
        db = psycopg.connect(host=host, user=user, dbname="shop", autocommit=True)
        return self.stack.enter_context(db)


def kill(process: subprocess.Popen) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def reader(tmp_path):
    with contextlib.ExitStack() as stack:
        cluster = Cluster(1, [Schedule, RateLimiter, Jobs], options=["--session-timeout", "3"])
        (tmp_path / "output").touch()
        yield Reader(tmp_path, stack.enter_context(cluster), stack)
    print((tmp_path / "output").read_text())


def test_each_recipe_is_tested_and_listed():
    tests, index = Path(__file__).read_text(), (ROOT / "docs/recipes/README.md").read_text()
    for page in (ROOT / "docs/recipes").glob("[a-z]*.md"):
        assert f'"recipes/{page.stem}"' in tests
        assert f"({page.name})" in index


def test_two_celery_workers_send_a_task_once_a_day(reader):
    page = "recipes/job-once-a-night"
    redis = reader.use_redis()
    reader.save(page, 1, "tasks.py")
    command = reader.command(page, "celery")
    workers = [reader.start(f"{command} --concurrency 1 -n {name}") for name in "ab"]
    reader.wait_for_waiters("report", 2)
    reader.cluster.advance(hours=50)
    with Schedule(reader.cluster.address, name="report") as schedule:
        reader.wait_for("report for", 2)
        reader.wait_for_waiters("report", 2)
        # Kill one worker. Celery loses a task that Redis gives to a dying one, so wait for its end.
        until(lambda: redis.info()["blocked_clients"] == 2)
        kill(workers[0])
        workers[0].wait()
        until(lambda: redis.info()["blocked_clients"] == 1)
        due = schedule.next_due()
        reader.cluster.advance(hours=25)
        until(lambda: schedule.next_due() > due)
        reader.wait_for(f"report for {due.date()}")
    days = reader.found(r"report for (\S+)")
    assert len(days) == len(set(days))


def test_second_celery_beat_starts_when_the_first_one_has_died(reader):
    page = "recipes/job-once-a-night"
    reader.use_redis()
    reader.save(page, 1, "tasks.py")
    command = reader.command(page, "concoord lock")
    first = reader.start(command)
    reader.wait_for("celery beat .* is starting")
    reader.start(command)
    reader.wait_for_lock_waiters(1)
    assert len(reader.found("is starting")) == 1
    kill(first)
    reader.wait_for("is starting", 2)


def test_guide_on_jobs_charges_once_and_mails_after_three_days(reader):
    page = "guide/jobs"
    reader.replacements["./data"] = reader.cluster.address
    for block, file in (0, "billing.py"), (1, "start.py"), (-1, "test_billing.py"):
        reader.save(page, block, file)
    worker = reader.start(reader.command(page, "python"))
    reader.run("python start.py")
    reader.run("python start.py")
    with Jobs(reader.cluster.address, name="billing") as jobs:
        until(lambda: jobs.counts()["states"]["sleeping"])
        reader.cluster.advance(days=3)
        assert jobs.handle("invoice-17").result(30) == "receipt for bob"
    assert reader.found("charging|mailing") == ["charging", "mailing"]
    worker.terminate()
    assert worker.wait() == 0
    reader.run("python -m pytest test_billing.py")


def test_second_worker_ships_the_order_without_reserving_it_again(reader):
    page = "recipes/from-celery"
    reader.save(page, 0, "tasks.py")
    first = reader.start(reader.command(page, "python tasks"))
    client = reader.start(reader.command(page, "python -c"))
    reader.wait_for("shipping 17 from shelf 7")
    reader.replacements["sleep(20)"] = "sleep(0)"
    reader.save(page, 0, "tasks.py")
    reader.start(reader.command(page, "python tasks"))
    kill(first)
    assert client.wait() == 0
    assert reader.found("reserved|shipping|parcel") == ["reserved", *["shipping"] * 2, "parcel"]


def test_agent_repeats_only_the_call_that_has_failed(reader):
    page, requests, may_answer = "recipes/agent-with-a-slow-api", [], threading.Event()

    class Model(http.server.BaseHTTPRequestHandler):
        """Refuses the second call, and answers the third too late."""

        def do_POST(self):
            turn = len(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            requests.append((turn, self.headers["Idempotency-Key"]))
            if len(requests) == 3:
                may_answer.wait()
                return
            self.send_response(429 if len(requests) == 2 else 200)
            self.end_headers()
            self.wfile.write(json.dumps({"text": f"answer {turn}", "is_final": turn == 3}).encode())

    server = reader.stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Model))
    threading.Thread(target=server.serve_forever).start()
    reader.stack.callback(server.shutdown)
    reader.stack.callback(may_answer.set)
    reader.replacements[":8000"] = f":{server.server_port}"
    reader.environment["no_proxy"] = "127.0.0.1"
    reader.save(page, 0, "agent.py")
    first = reader.start(reader.command(page, "python agent"))
    reader.run(reader.command(page, r"python -c .*research\.start"))
    until(lambda: len(requests) == 3)
    kill(first)
    reader.start(reader.command(page, "python agent"))
    reader.run(reader.command(page, "python -c .*approval"))
    assert reader.found(r"answer \d") == ["answer 3"]
    assert [turn for turn, _ in requests] == [1, 2, 2, 2, 3]
    assert len(set(requests)) == len({key for _, key in requests}) == 3


def test_nightly_job_runs_on_one_server(reader):
    page = "recipes/job-once-a-night"
    reader.save(page, 0, "nightly.py")
    for _ in range(2):
        reader.start(reader.command(page, "python"))
    (day,) = set(reader.wait_for(r"next run: (.+)", 2))
    reader.cluster.advance(hours=25)
    reader.wait_for("invoices for")
    reader.wait_for_waiters("invoices", 2)
    assert reader.found(f"invoices for {re.escape(day)} (.*)") == ["attempt 1"]


def test_processes_and_web_requests_share_rate_limits(reader):
    page = "recipes/rate-limit-across-processes"
    reader.replacements["range(30)"] = "range(10)"
    reader.save(page, 0, "fetch.py")
    start = time.time()
    programs = [reader.start(reader.command(page, "python")) for _ in range(2)]
    assert [program.wait() for program in programs] == [0, 0]
    times = sorted(map(float, reader.found(r"(\d+\.\d\d) fetching")))
    assert len(times) == 20
    assert all(at >= start + index * 0.1 - 0.02 for index, at in enumerate(times))

    # On a busy machine, a slow reply would let a request pass.
    reader.replacements["timeout=0.5"] = "timeout=30"
    reader.save(page, 1, "app.py")
    names = runpy.run_path(str(reader.folder / "app.py"))
    replies = [names["app"].test_client().get("/") for _ in range(6)]
    names["db"].close()
    assert [reply.status_code for reply in replies] == [200] * 5 + [429]
    assert 0 < int(replies[-1].headers["Retry-After"]) <= 60


def test_web_requests_pass_while_the_cluster_is_down_and_are_limited_afterwards(tmp_path, caplog):
    code = blocks("docs/recipes/rate-limit-across-processes.md", "python")[1]
    with Cluster(1, RateLimiter, durable=True) as cluster:
        (tmp_path / "app.py").write_text(code.replace(ADDRESS, cluster.address))
        cluster.replicas[0].kill()
        names = runpy.run_path(str(tmp_path / "app.py"))
        browser = names["app"].test_client()

        def check_outage() -> None:
            caplog.clear()
            start = time.monotonic()
            assert browser.get("/").status_code == 200
            assert time.monotonic() - start < 20
            assert "passes without a limit" in caplog.text

        check_outage()
        cluster.restart()
        until(lambda: browser.get("/").status_code == 429)
        cluster.replicas[0].pause()
        check_outage()
        cluster.replicas[0].resume()
        until(lambda: browser.get("/").status_code == 429)
        names["db"].close()


def test_postgresql_refuses_the_write_of_a_paused_holder(reader):
    page = "recipes/fence-postgresql"
    db = reader.use_postgresql()
    reader.save(page, 0, "fenced.py")
    first = reader.start(reader.command(page, "python"))
    reader.wait_for("Press Enter")
    first.send_signal(signal.SIGSTOP)
    second = reader.start(reader.command(page, "python"))
    second.communicate(b"\n")
    first.send_signal(signal.SIGCONT)
    first.communicate(b"\n")
    assert (first.returncode, second.returncode) == (1, 0)
    assert reader.found("StaleToken: the lock payouts")
    assert db.execute("SELECT count(*) FROM payout").fetchone() == (1,)


def test_lock_replaces_redlock(reader):
    page = "recipes/redlock-and-kazoo"
    reader.save(page, 0, "first.py")
    reader.run("python first.py")
    assert reader.found("working with fencing token")
    old = Redlock(key="reindex", masters={reader.use_redis()}, auto_release_time=60)
    reader.save(page, 1, "both.py")
    lock = Lock(reader.cluster.address, name="reindex")
    with contextlib.closing(lock), old:
        program = reader.start("python both.py")
        until(lock.locked)
        with pytest.raises(subprocess.TimeoutExpired):
            program.wait(0.5)
    assert program.wait() == 0
