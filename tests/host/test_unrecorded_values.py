"""The history, watches, logs and metrics show no values, unless a method is marked as recorded."""

from __future__ import annotations

import contextlib
import itertools
import json
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pydantic
import pytest
from passwords import Credentials, Desk, Keys, Member, Pin, Porter, Ring
from support.dev import CONCOORD, Api
from support.tokens import key_client
from support.waiting import until

import concoord
from concoord.exception import JobFailedError
from concoord.object.jobs import Jobs as HostedJobs
from concoord.object.schedule import Schedule as HostedSchedule
from concoord.proxy import Jobs, Lock, Map, Queue, Schedule
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

PASSWORD = "hunter-7f3a9c"
MASK = "**********"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    options = ["--slow-call=1ms"]
    classes = [Member, Desk, Porter, HostedJobs, HostedSchedule]
    with Cluster(3, classes, durable=True, options=options) as cluster:
        yield cluster


@pytest.fixture
def db(cluster: Cluster) -> Iterator[concoord.Session]:
    with contextlib.closing(concoord.Session(cluster.address)) as session:
        yield session


@pytest.fixture(scope="module")
def url(cluster: Cluster) -> Iterator[str]:
    command = [*CONCOORD, "gateway", "-b", cluster.address, "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline().split()[-1]
        finally:
            process.kill()


def output(*words: object) -> str:
    return subprocess.check_output([*CONCOORD, *map(str, words)], text=True)


def token(*rights: str) -> str:
    return subprocess.check_output([*key_client(), "tester", *rights], text=True).strip()


def reply(api: Api, method: str, path: str, body: object = None) -> str:
    with contextlib.closing(api.send(method, path, body)) as connection:
        return connection.getresponse().read().decode()


def watch(db: concoord.Session, cls: type, name: str):
    return concoord.proxy_for(cls)(session=db, name=name).watch()


def plant(db: concoord.Session, address: object) -> str:
    """Pass the password in all ways. Return what a watch and the history show of these calls."""
    ada = db.get(Member, "ada", password=PASSWORD)
    ada.echo(None)
    with contextlib.closing(watch(db, Member, "ada")) as changes:
        assert ada.keep(Credentials(user="ada", password=PASSWORD)).password == PASSWORD
        assert ada.echo(password=PASSWORD) == ada.relay("bob", "echo", PASSWORD) == PASSWORD
        for call in lambda: ada.reject(PASSWORD), lambda: ada.relay("bob", "reject", PASSWORD):
            with pytest.raises(KeyError, match=PASSWORD):
                call()
        with pytest.raises(KeyError, match=PASSWORD), db.transaction():
            ada.reject(PASSWORD)
        concoord.edit(ada, {"password": PASSWORD})
        ada.dawdle(PASSWORD)
        ada.reject_soon(PASSWORD)
        watched = list(itertools.islice(changes, 9))
    assert watched[0] == ("keep", (), {})
    assert watched[-1] == ("reject_soon", (), {})
    words = "call", "--class=Member", "--name=ada", "echo", json.dumps([PASSWORD])
    assert PASSWORD in output(*words, "-b", address)
    until(lambda: "timer" in [it.kind for it in concoord.history(ada)])
    records = list(db.history(Member))
    raised = [it.value for it in records if it.status == "raised" and it.name != "eve"]
    assert [(type(it), it.args) for it in raised] == [(KeyError, ())] * 5
    table = output("objects", "history", "--since=1h", "-b", address)
    assert all(it in table for it in ("echo(…)", "  returned", "raised KeyError\n"))
    lines = output("objects", "history", "--since=1h", "--json", "-b", address)
    return repr([watched, records, table, lines])


def test_cluster_shows_a_password_in_no_history_watch_log_or_metric(cluster, db, url) -> None:
    Map(session=db, name="logins").put(PASSWORD, PASSWORD)
    queue = Queue(session=db, name="resets")
    queue.put(PASSWORD)
    assert queue.get() == PASSWORD
    Jobs(session=db, name="mail").start("send", [PASSWORD])
    admin = Api(url, token("--admin=*"))
    invalid = {"user": "ada", "password": PASSWORD, "age": PASSWORD}
    assert admin.ask("POST", "call/Member/keep?name=eve", [invalid]) == "422 raised"
    stranger = Api(url, token("--read=nothing"))
    assert stranger.ask("POST", "call/Member/echo", [PASSWORD]) == "403 missing-right"

    shown = [plant(db, cluster.address), reply(admin, "GET", "history")]
    shown.append(reply(admin, "GET", "metrics"))
    for replica in cluster.replicas:
        until(lambda it=replica: "reject of the Member object 'ada' has failed" in it.log)
        until(lambda it=replica: "dawdle" in it.log)
        with urllib.request.urlopen(f"http://{replica.address}/metrics") as metrics:
            shown += [replica.log, metrics.read().decode()]
        shown += [it.read_text("latin-1") for it in replica._data.glob("history-*/*")]
    log = "".join(it.log for it in cluster.replicas)
    assert all(it in log for it in ("raise KeyError(password)", "ValueError", "request_refused"))
    assert [it for it in shown if PASSWORD in it] == []


def test_folder_shows_a_password_in_no_history_watch_or_log(tmp_path: Path, capfd) -> None:
    folder = tmp_path / "data"
    with contextlib.closing(concoord.open(folder, Member, Desk)) as db:
        shown = [plant(db, folder)]
    files = [*folder.glob("history-*/*"), *folder.glob("*.log")]
    shown += [*capfd.readouterr(), *(it.read_text("latin-1") for it in files)]
    assert any("reject of the Member object 'ada' has failed" in it for it in shown)
    assert [it for it in shown if PASSWORD in it] == []


@pytest.mark.parametrize("level", ["INFO", "DEBUG"])
def test_job_worker_logs_exception_texts_only_for_debugging(cluster, db, caplog, level) -> None:
    caplog.set_level(level, "concoord.jobs")
    jobs = Jobs(session=db, name=level)

    def reject(password):
        raise ExceptionGroup("several", [KeyError(password)])

    @jobs.task(max_attempts=2, backoff=0.001)
    def log_in(job, password):
        job.step("reject", reject, password)

    with jobs.worker(), pytest.raises(JobFailedError):
        log_in.start(PASSWORD, id="ada").result()
    assert "try 1 of the step 'reject' has failed" in caplog.text
    assert caplog.text.count("\nKeyError" if level == "INFO" else "| KeyError") >= 2
    assert (PASSWORD in caplog.text) == (level == "DEBUG")
    assert PASSWORD in output("jobs", "show", level, "ada", "-b", cluster.address)


def test_schedule_logs_no_text_of_an_exception(db, caplog) -> None:
    schedule = Schedule(session=db, name="logins")

    def log_in(run):
        db.get(Member, "scheduled").reject(PASSWORD)

    with ThreadPoolExecutor() as pool, contextlib.closing(schedule):
        schedule.set_rule(every=0.05)
        pool.submit(schedule.run_forever, log_in, max_failures=2, retry_delay=0)
        until(lambda: "will not be tried again" in caplog.text)
    assert "will be tried again" in caplog.text
    assert ("KeyError" in caplog.text, PASSWORD in caplog.text) == (True, False)


def calls(db: concoord.Session, cls: type, name: str) -> list[tuple]:
    return [(it.method, it.args, it.value) for it in db.history(cls, name)][::-1]


def test_marks_decide_which_values_are_recorded(db) -> None:
    member, desk = db.get(Member, "marks"), db.get(Desk, "marks")
    member.rename("Ada")
    member.tell_desk(PASSWORD)
    desk.echo(1)
    desk.whisper(PASSWORD)
    concoord.edit(desk, {"note": PASSWORD})
    assert calls(db, Member, "marks") == [("rename", ("Ada",), "Ada"), ("tell_desk", (), None)]
    assert calls(db, Desk, "marks")[:2] == [("echo", (1,), 1), ("whisper", (), None)]
    assert calls(db, Desk, "told") == [("echo", ("public",), "public"), ("echo", (), None)]
    assert [it.unrecorded for it in concoord.history(desk)] == [True, True, False]


def test_lock_keeps_its_fencing_tokens(db) -> None:
    lock = Lock(session=db, name="door")
    with lock as fencing_token:
        (record,) = concoord.history(lock)
    assert (record.method, record.args, record.value) == ("acquire", (), fencing_token)


SECRETS = {
    "text": (pydantic.SecretStr(PASSWORD), MASK),
    "bytes": (pydantic.SecretBytes(PASSWORD.encode()), MASK),
    "generic": (pydantic.Secret[str](PASSWORD), MASK),
    "subclass": (Pin(PASSWORD), MASK),
    "nested": ({"a": [(Pin(PASSWORD), 1)], Pin(PASSWORD): 2}, {"a": [(MASK, 1)], MASK: 2}),
    "model": (Ring([Keys(owner="ada", key=PASSWORD)]), None),
    "long": ([pydantic.SecretStr(PASSWORD * 100), *range(1000)], None),
}


@pytest.mark.parametrize("name", SECRETS)
def test_secret_types_are_masked_in_recorded_calls(cluster, db, name: str) -> None:
    secret, masked = SECRETS[name]
    desk = db.get(Desk, name)
    with contextlib.closing(watch(db, Desk, name)) as changes:
        assert desk.echo(secret) == desk.forward("inner", secret) == secret
        with pytest.raises(KeyError):
            desk.fail(secret)
        _, (watched,), _ = next(changes)
    assert masked is None or [watched, *calls(db, Desk, name)[0][1]] == [masked] * 2
    # The `repr` of a secret would hide it anyway.
    assert PASSWORD.encode() not in concoord.encode(watched)
    lines = output("objects", "history", "Desk", "--json", "--limit=4", "-b", cluster.address)
    assert (lines.count(MASK) >= 5, PASSWORD in lines) == (True, False)


def test_arguments_that_may_become_secrets_are_not_recorded(db, url) -> None:
    api = Api(url, token("--call=*"))
    ring = {"keys": [{"owner": "ada", "key": PASSWORD}]}
    with contextlib.closing(watch(db, Desk, "json")) as changes:
        assert api.ask("POST", "call/Desk/log_in?name=json", ["ada", PASSWORD]) is None
        assert api.ask("POST", "call/Desk/hang_up?name=json", [ring]) is None
        api.ask("POST", "call/Desk/echo?name=json", [1])
        db.get(Desk, "json").log_in("ada", PASSWORD)
        watched = [args for _, args, _ in itertools.islice(changes, 4)]
    recorded = [args for _, args, _ in calls(db, Desk, "json")]
    assert watched == recorded == [(), (), (1,), ()]
    db.get(Porter, "json").log_in(PASSWORD)
    assert calls(db, Desk, "checker") == [("echo", (), None)] * 3


@pytest.mark.parametrize(("right", "args"), [("read", ()), ("call", ()), ("admin", (1,))])
def test_only_admins_watch_the_arguments_of_recorded_calls(cluster, db, tmp_path, right, args):
    (key := tmp_path / "token").touch(0o600)
    key.write_text(token(f"--{right}=watched"))
    with contextlib.closing(concoord.Session(f"{cluster.address}?key={key}")) as watcher:
        changes = watch(watcher, Desk, "watched")
        puts = Map(session=watcher, name="watched").watch()
        db.get(Desk, "watched").echo(1)
        Map(session=db, name="watched").put("key", right)
        assert next(changes) == ("echo", args, {})
        assert next(puts) == ("put", "key", right)


def test_metrics_need_only_the_right_to_counts(db, url) -> None:
    for name in "eu-mail", "us-mail":
        Jobs(session=db, name=name).start("send", [PASSWORD])
    api = Api(url, token("--read=Jobs/eu-*.counts"))
    text = reply(api, "GET", "metrics")
    assert 'concoord_jobs{queue="eu-mail",state="ready"} 1' in text
    assert "us-mail" not in text
    assert api.ask("GET", "objects/Jobs?name=eu-mail") == "403 missing-right"


@pytest.mark.parametrize(("name", "is_admin"), [("own", True), ("other", False)])
def test_http_errors_have_tracebacks_only_for_admins(url, name: str, is_admin: bool) -> None:
    api = Api(url, token("--call=*", "--admin=Desk/own"))
    calls = [
        {"class": "Desk", "name": "own" if name == "other" else "other", "method": "echo"},
        {"class": "Desk", "name": name, "method": "fail"},
    ]
    for path, body in [
        (f"call/Desk/fail?name={name}", ["why"]),
        ("transaction", {"calls": [it | {"args": ["why"]} for it in calls]}),
    ]:
        text = reply(api, "POST", path, body)
        exception = json.loads(text)["exception"]
        assert (exception["name"], exception["args"]) == ("KeyError", ["why"])
        assert ("raise KeyError(value)" in text, bool(exception["traceback"])) == (is_admin,) * 2
