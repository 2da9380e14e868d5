"""Fencing tokens of hosted objects, and `concoord.caller`: in workers, clusters and unit tests."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
from pathlib import Path

import pytest
from leases import Careless, Curious, Lease, Page
from support.dev import CONCOORD, Api
from support.frames import CallInfo, Fenced, WorkerProcess, read
from support.tokens import key_client
from test_stored_objects import continued

import concoord
import concoord.aio
from concoord import Caller
from concoord.exception import FenceError
from concoord.proxy import Counter, Lock
from concoord.testing import Cluster, LocalObjects

LEASE, PAGE, CARELESS = CLASSES = "leases.Lease", "leases.Page", "leases.Careless"
LOST, SKIPPED = "__concoordlost__", "__concoordskipped__"


def lease(method: str, *args: object, name: str = "a", session: int = 1):
    return (method, args, {}, CallInfo(session=session, of=LEASE, name=name))


def page(method: str, *args: object, **info):
    return (method, args, {}, CallInfo(of=PAGE, **info))


def guarded(token: int, name: str = "a", of: str = LEASE):
    return page("write", token, session=2, guard=(of, name, token))


def stored_names(worker: WorkerProcess, of: str) -> list[bytes]:
    return [key[1:] for key in worker.snapshot().get(of, {}) if key.startswith(b"o")]


@pytest.fixture
def worker():
    with WorkerProcess(*CLASSES) as worker:
        yield worker


def test_call_runs_only_while_its_token_is_valid(worker) -> None:
    worker.number = 1000
    (first,) = worker.apply(lease("acquire"))
    assert first == 1001
    outcomes = worker.apply(guarded(first), lease("release"), lease("acquire"), guarded(first))
    assert outcomes == [None, None, 1004, Fenced('Lease "a"', first)]
    assert worker.apply(guarded(1004), page("read")) == [None, [first, 1004]]


def test_refused_call_creates_neither_object(worker) -> None:
    assert worker.apply(guarded(1)) == [Fenced('Lease "a"', 1)]
    assert (stored_names(worker, LEASE), stored_names(worker, PAGE)) == ([], [])


def test_tokens_of_one_step_differ_and_grow_across_removal_restart_and_upgrade(worker) -> None:
    many, _, again = worker.apply(lease("issue", 100), lease("destroy"), lease("acquire"))
    assert [*many, again] == list(range(1, 102))
    worker.snapshot()
    with continued(worker, *CLASSES) as restarted, WorkerProcess(*CLASSES) as upgraded:
        assert restarted.apply(guarded(101), lease("issue", 1)) == [None, [102]]
        assert upgraded.migrate_from(restarted, ["a"]) is None
        assert upgraded.apply(guarded(101), lease("issue", 1)) == [None, [103]]


def test_timer_issues_another_token_than_the_first_call_of_its_entry(worker) -> None:
    worker.apply(lease("issue_later"))
    worker.number = 1000
    assert worker.apply(lease("issue", 1), lease("look"), clock_ms=1000) == [[1002], 1001]


def test_rollback_makes_the_old_token_valid_again_and_never_reuses_the_new_one(worker) -> None:
    old, failure = worker.apply(lease("acquire"), lease("steal_and_fail"))
    (new,) = failure.error.args
    assert worker.apply(guarded(old), guarded(new)) == [None, Fenced('Lease "a"', new)]
    assert worker.apply(lease("issue", 1))[0][0] > new


@pytest.mark.parametrize("ending", ["timer", "session"])
def test_lease_is_refused_although_its_end_waits_behind_many_others(worker, ending) -> None:
    names = [f"{number:04}" for number in range(600)]
    tokens = worker.apply(*(lease("acquire", name=name) for name in names))
    worker.snapshot()
    with continued(worker, *CLASSES, cached_objects=3) as worker:
        assert worker.apply(guarded(tokens[-1], names[-1])) == [None]
        first, clock_ms = ((LOST,), 0) if ending == "session" else (page("read"), 10_000)
        calls = lease("look", name=names[-2], session=2), guarded(tokens[-1], names[-1])
        _, _, outcome = worker.apply(first, *calls, clock_ms=clock_ms)
        assert outcome == Fenced('Lease "0599"', tokens[-1])
        # The end of the others is still pending.
        waiting = read([(9999, lease("look", name=names[-3]))])
        assert worker.ask(waiting)[1] == [(9999, tokens[-3])]


def test_expired_lease_is_refused_in_an_entry_that_fires_no_timers(worker) -> None:
    (token,) = worker.apply(lease("acquire"))
    assert worker.apply((SKIPPED,), guarded(token), clock_ms=10_000)[1] == Fenced('Lease "a"', 1)


def test_mistakes_of_a_class_are_named_and_let_no_call_pass(worker) -> None:
    worker.apply(("create", (), {}, CallInfo(of=CARELESS)))
    outcomes = worker.apply(guarded(0, "", CARELESS), guarded(0, "", PAGE), lease("issue_in_read"))
    words = ["must return a bool", "has no method __concoord_guards__", "may change"]
    assert all(word in str(it.error) for word, it in zip(words, outcomes, strict=True))
    assert worker.apply(page("read")) == [[]]


def test_each_call_sees_its_own_caller_also_in_other_objects(worker) -> None:
    alice, bob = Caller("alice", "h", "p", 4), Caller("bob", "", "q", 5)
    calls = (
        page("ask", "other", session=4, origin=("alice", "h", "p")),
        page("who", session=5, origin=("bob", "", "q")),
    )
    assert worker.apply(*calls) == [(alice, alice, alice), bob]
    assert worker.ask(read([(99, calls[1])]))[1] == [(99, bob)]
    worker.snapshot()
    with continued(worker, *CLASSES) as restarted:
        assert restarted.apply(page("read", name="other")) == [[alice]]


def test_stored_caller_survives_an_upgrade(worker) -> None:
    worker.of = PAGE
    (caller,) = worker.apply(page("sign"))
    with WorkerProcess(*CLASSES) as upgraded:
        assert upgraded.migrate_from(worker) is None
        assert upgraded.apply(page("read"), page("is_caller", caller)) == [[caller], True]


def test_timers_and_calls_for_lost_sessions_have_no_caller(worker) -> None:
    worker.apply(page("sign_later"))
    *_, lines = worker.apply(page("who"), (LOST,), page("read", session=2), clock_ms=1000)
    assert len(lines) == 2
    assert all("pass them the caller as an argument" in line for line in lines)


def test_functions_are_refused_in_version_1() -> None:
    with WorkerProcess(*CLASSES, version=1) as worker:
        for outcome in worker.apply(lease("issue", 1), page("who")):
            assert "2.1 or later" in str(outcome.error)


def test_call_when_lost_refuses_an_unknown_method() -> None:
    page = LocalObjects(Page).get(Page)
    with pytest.raises(AttributeError, match="has no method '_forgett'"):
        page.call_when_lost("_forgett")
    assert page.call_when_lost("_try_to_sign") > 0


def test_local_objects_have_callers_and_guards(monkeypatch) -> None:
    monkeypatch.setenv("CONCOORD_CHECK_READONLY", "1")
    objects = LocalObjects(Lease, Page, Careless)
    lease, page = objects.get(Lease), objects.get(Page)
    assert page.who() == Caller()
    objects.caller = alice = Caller("alice", session=2)
    fenced = page.guarded_by(lease, lease.acquire())
    assert fenced.sign() == alice
    objects.caller = Caller("bob", session=3)
    objects.end_session()
    assert fenced.read() == [alice]
    objects.caller = alice
    objects.end_session()
    with pytest.raises(FenceError):
        fenced.sign()
    objects.get(Careless).create()
    with pytest.raises(concoord.exception.NonDeterministicError, match="must only read"):
        page.guarded_by(objects.get(Careless), 1).read()
    with pytest.raises(RuntimeError, match="LocalObjects"):
        concoord.caller()


def test_guard_depends_only_on_its_own_object() -> None:
    objects = LocalObjects(Curious, Lease, Page)
    curious = objects.get(Curious)
    curious.create()
    for token, function in enumerate(["concoord.get", "concoord.caller", "log_time"]):
        with pytest.raises(RuntimeError, match=f"^{function} "):
            objects.get(Page).guarded_by(curious, token).write(token)


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, [Lease, Page], durable=True) as cluster:
        yield cluster


@pytest.fixture
def session(cluster):
    with contextlib.closing(concoord.Session(cluster.address)) as session:
        yield session


def test_cluster_refuses_writes_and_reads_after_the_lease_has_expired(cluster, session) -> None:
    lease = concoord.proxy_for(Lease)(session=session)
    page = concoord.proxy_for(Page)(session=session, name="expired")
    token = lease.acquire(3600)
    fenced = page.guarded_by(lease, token)
    fenced.write("early")
    assert fenced.read() == ["early"]
    with pytest.raises(TypeError, match="can only guard methods of hosted objects"):
        Counter(session=session).guarded_by(lease, token).increment()
    with pytest.raises(TypeError, match="needs its fencing token"):
        page.guarded_by(lease)
    cluster.advance(hours=2)
    for call in (fenced.read, fenced.sign):
        with pytest.raises(FenceError, match=f"fencing token {token}"):
            call()
    assert lease.acquire() > token


def test_asyncio_proxy_takes_a_token_of_any_object(session) -> None:
    lock = Lock(session=session)

    async def main() -> None:
        lease = concoord.aio.proxy_for(Lease)(session=session, name="asyncio")
        page = concoord.aio.proxy_for(Page)(session=session, name="asyncio")
        token = await lease.acquire()
        await page.guarded_by(lease, token).write(1)
        await page.guarded_by(concoord.aio.Lock(session=session), lock.token).write(2)
        with pytest.raises(FenceError):
            await page.guarded_by(lease, token + 1).write(3)
        with pytest.raises(TypeError, match="needs the fencing token"):
            page.guarded_by(lease)
        assert await page.read() == [1, 2]

    with lock:
        asyncio.run(main())


@pytest.fixture
def api(cluster):
    """A client of a gateway, with a token for the name `web`."""
    token = subprocess.check_output([*key_client(), "web", "--call", "*"], text=True)
    command = [*CONCOORD, "gateway", "-b", cluster.address, "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as gateway:
        yield Api(gateway.stdout.readline().split()[-1], token.strip())
        gateway.kill()


def test_gateway_passes_the_token_of_its_client_and_guards(api, session) -> None:
    token = api.ask("POST", "call/Lease/acquire?name=http", [60])
    sign = "call/Page/sign?name=http&guard=Lease/http/"
    api.ask("POST", f"{sign}{token}")
    opened = api.ask("POST", "sessions", {"label": "editor"})["session"]
    api.ask("POST", f"{sign}{token}", Concoord_Session=opened)
    assert api.ask("POST", f"{sign}{token + 1}", Idempotency_Key="a") == "412 fenced"
    assert api.ask("POST", f"{sign}{token}", Idempotency_Key="a") == "412 fenced"
    callers = concoord.proxy_for(Page)(session=session, name="http").read()
    assert [(it.name, it.host, it.program) for it in callers] == [
        ("web", "", "concoord gateway"),
        ("web", "127.0.0.1", "editor"),
    ]


def test_command_guards_a_call(cluster, session) -> None:
    def write(guard: str) -> subprocess.CompletedProcess[str]:
        words = ["call", "write", "[1]", "--class", "Page", "--name", "shell", "--guard", guard]
        command = [*CONCOORD, *words, "-b", cluster.address]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    token = concoord.proxy_for(Lease)(session=session, name="a/b").acquire(60)
    assert write(f"Lease/a/b/{token}").returncode == 0
    assert "no longer held" in write(f"Lease/a/b/{token + 1}").stderr
    assert "CLASS/NAME/TOKEN" in write("Lease/a").stderr
    assert concoord.proxy_for(Page)(session=session, name="shell").read() == [1]


def kill_workers(cluster: Cluster) -> None:
    for pid in (replica._running().pid for replica in cluster.replicas):
        (worker,) = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        os.kill(int(worker), signal.SIGKILL)


@pytest.mark.parametrize("end", [kill_workers, Cluster.restart])
def test_new_workers_repeat_the_callers_and_tokens_of_an_ended_session(cluster, end) -> None:
    name = end.__name__
    with contextlib.closing(concoord.Session(cluster.address)) as session:
        page = concoord.proxy_for(Page)(session=session, name=name)
        with Lock(session=session, name=name):
            (holder,) = concoord.holders(Lock(session=session, name=name))
        caller = page.sign()
        assert caller == page.who() == Caller("", holder.host, holder.program, holder.session)
        tokens = concoord.proxy_for(Lease)(session=session, name=name).issue(1000)
    end(cluster)
    for replica in cluster.replicas:
        with contextlib.closing(concoord.Session(replica.address)) as session:
            assert concoord.proxy_for(Page)(session=session, name=name).read() == [caller]
            (token,) = concoord.proxy_for(Lease)(session=session, name=name).issue(1)
            assert token > tokens[-1]
