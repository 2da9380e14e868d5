"""Programs of release 2.0 keep their behaviour: with `CONCOORD_COMPAT=2.0` where 2.1 differs."""

import asyncio
import contextlib
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import quote

import pytest
from support.dev import CONCOORD, Api
from support.paths import CLASSES
from support.waiting import until

import concoord
from concoord import aio
from concoord.aio import schedule as aio_schedule
from concoord.exception import AccessDeniedError, BlockingReturn, ConcoordError, SessionExpiredError
from concoord.object import schedule as hosted
from concoord.object.meshmembership import MeshMembership
from concoord.proxy import Counter, Lock, Queue
from concoord.proxy.ratelimiter import RateLimiter
from concoord.proxy.schedule import Schedule
from concoord.testing import Cluster

VARIABLE = "CONCOORD_COMPAT"
LOOSE = ["2026-01-31", "test", "5", None, 1, {"city": "Bern", "zip": 3000}]
"""Arguments of `Almanac.show` that release 2.1 converts or refuses."""


@contextlib.contextmanager
def compat(value):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(VARIABLE, value)
        yield


def run(*words, code=0, folder=None):
    done = subprocess.run([*CONCOORD, *words], capture_output=True, text=True, cwd=folder)
    assert done.returncode == code, done
    return done


def token(*options):
    return run("key", "client", "web", *options).stdout.strip()


@pytest.fixture(scope="module")
def cluster():
    with contextlib.ExitStack() as stack:
        with compat("2.0"):
            cluster = stack.enter_context(Cluster(1, ["almanac.Almanac", hosted.Schedule]))
        yield cluster


@pytest.fixture(scope="module")
def gateways(cluster):
    """A gateway with the variable, and one without it."""
    command = [*CONCOORD, "gateway", "-b", cluster.address, "--listen", "127.0.0.1:0"]
    with contextlib.ExitStack() as stack:

        def start(value):
            with compat(value):
                process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
            return Api(process.stdout.readline().split()[-1], token("--call", "*"))

        yield start("2.0"), start("")


@pytest.fixture(params=["2.0", "2.1"])
def is_old(request, cluster):
    with compat(request.param):
        yield request.param == "2.0"


@pytest.mark.cluster
def test_invalid_value_is_refused_before_anything_starts():
    message = f'{VARIABLE}="2" is not valid: write 2.0'
    with compat("2"):
        for words in ["call", "add"], ["gateway"], ["dev"], ["check", "almanac.Lax"]:
            assert message in run(*words, code=2).stderr
        for connect in Counter, aio.Counter, concoord.Session, concoord.connect:
            with pytest.raises(ValueError, match=message):
                connect("127.0.0.1:1")


def test_replica_ignores_the_variable_and_its_worker_lacks_it(cluster):
    with compat("2"):
        run("replica", "-o", "no.Such", "-a", cluster.replicas[0].host, code=4)
    with concoord.connect(cluster.address) as almanac:
        assert almanac.variable() is None


def test_gateway_passes_json_unchanged(gateways):
    old, new = gateways
    assert old.ask("POST", "call/Almanac/show", LOOSE) == repr(LOOSE)
    assert old.ask("GET", f"call/Almanac/show?args={quote(json.dumps(LOOSE))}") == repr(LOOSE)
    calls = [{"class": "Almanac", "method": "show", "args": LOOSE}]
    assert old.ask("POST", "transaction", {"calls": calls}) == {"results": [repr(LOOSE)]}
    assert new.ask("POST", "call/Almanac/show", LOOSE).startswith("422")


def test_command_passes_json_unchanged(cluster, is_old):
    done = run("call", "show", json.dumps(LOOSE), "-b", cluster.address, code=0 if is_old else 7)
    assert done.stdout.strip() == (json.dumps(repr(LOOSE)) if is_old else "")


def test_openapi_promises_no_conversion(gateways):
    old, new = (each.ask("GET", "openapi.json")["paths"] for each in gateways)
    assert old.keys() == new.keys()
    assert '"format": "date"' in json.dumps(new["/v1/call/Almanac/add"])
    assert '"format": "date"' not in json.dumps(old["/v1/call/Almanac/add"])


def test_idempotency_key_holds_at_gateways_of_both_kinds(gateways):
    for count, order in enumerate([gateways, gateways[::-1]], 1):
        for api in order:
            key = f"key-{count}"
            assert api.ask("POST", "call/Almanac/add", LOOSE[:1], Idempotency_Key=key) == count


def test_gateway_has_the_old_statuses(gateways):
    assert [it.ask("GET", "call/Almanac/other")[:3] for it in gateways] == ["400", "404"]
    assert [it.ask("PUT", "status")[:3] for it in gateways] == ["404", "405"]


def test_token_for_some_objects_lists_none(cluster, gateways, is_old, tmp_path):
    file = tmp_path / "token"
    token("--read", "Map/none", "-o", file)
    listed = Api(gateways[0 if is_old else 1].url, file.read_text().strip()).ask("GET", "objects")
    assert listed == ("403 missing-right" if is_old else [])
    run("objects", "-b", cluster.address, "--key", file, code=8 if is_old else 0)


def test_unknown_class_has_no_objects_and_default_object_stays(cluster):
    objects = "objects", "--json", "-b", cluster.address
    with compat("2.0"):
        assert json.loads(run(*objects, "list", "no.Such").stdout) == []
        assert "can't be removed" in run(*objects, "remove", "almanac.Almanac", code=7).stderr
        run(*objects, "remove", "almanac.Almanac", "named")


def test_dash_is_a_file(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with compat("2.0"):
        assert token("-o", "-") == ""
        assert Path("-").read_text().startswith("concoord-token-")
        run("snapshot", "save", "-", "-b", cluster.address)
        assert "almanac.Almanac" in run("snapshot", "show", "-").stdout


@pytest.mark.parametrize("is_guarded", [False, True])
def test_closing_a_borrower_ends_the_session(cluster, is_old, is_guarded):
    with contextlib.closing(Lock(cluster.address, name="threads")) as lock:
        lock.acquire()
        counter = Counter(session=lock.session)
        with counter.guarded_by(lock) if is_guarded else counter:
            pass
        with contextlib.closing(Lock(cluster.address, name="threads")) as other:
            assert bool(other.holders()) is not is_old


@pytest.mark.parametrize("is_guarded", [False, True])
def test_closing_an_asyncio_borrower_ends_the_session(cluster, is_old, is_guarded):
    async def main():
        lock = aio.Lock(cluster.address, name="tasks")
        await lock.acquire()
        counter = aio.Counter(session=lock)
        async with counter.guarded_by(lock) if is_guarded else counter:
            pass
        assert lock.state == ("closed" if is_old else "connected")
        await lock.close()

    asyncio.run(main())


def test_closing_a_borrower_ends_its_waiting_call(cluster, gateways):
    session = concoord.Session(cluster.address)
    with compat("2.0"), ThreadPoolExecutor() as pool, contextlib.closing(session):
        queue = Queue(session=session)
        waiting = pool.submit(queue.get)
        until(lambda: gateways[0].ask("GET", "objects/Queue")["parked"])
        queue.close()
        assert isinstance(waiting.exception(30), SessionExpiredError)


def test_rate_limiter_connects_at_once(is_old):
    with pytest.raises(ConcoordError) if is_old else contextlib.nullcontext():
        RateLimiter("127.0.0.1:1", 0.1, rate=1).close()


@pytest.mark.parametrize("is_async", [False, True])
def test_death_with_a_run_is_no_failure(cluster, is_old, is_async):
    name, attempts = f"deaths-{is_old}-{is_async}", []

    async def die():
        async with aio_schedule.Schedule(cluster.address, name=name) as dying:
            await dying.take()

    def job(run):
        if run.attempt == 1:
            schedule.close()
        else:
            attempts.append(run.attempt)
            raise OSError

    with Schedule(cluster.address, name=name, every=1) as schedule:
        if is_async:
            asyncio.run(die())
        else:
            with Schedule(cluster.address, name=name) as dying:
                dying.take()
        schedule.run_forever(job, retry_delay=0)
    assert attempts == ([2, 3, 4] if is_old else [2, 3])


def test_run_forever_raises_a_missing_right(cluster, tmp_path):
    token("--read", "*", "-o", tmp_path / "token")
    address = f"{cluster.address}?key={tmp_path}/token"
    with compat("2.0"), Schedule(address) as schedule, pytest.raises(AccessDeniedError):
        schedule.run_forever(print)


@pytest.mark.heavy
def test_later_rules_of_the_check_are_notes():
    def rules(name):
        done = run("check", "--json", name, code=14, folder=CLASSES)
        return [each["rule"] for each in json.loads(done.stdout)]

    assert rules("almanac.Lax") == ["generator", "async", "readonly", "network"]
    with compat("2.0"):
        assert run("check", "almanac.Lax", folder=CLASSES).stderr.count(": note: ") == 4
        assert rules("almanac.Wrong") == ["host"]


@pytest.mark.long
def test_token_expires_at_its_time_of_day(cluster, tmp_path):
    end = datetime.now(timezone.utc) + timedelta(seconds=5)
    token("--call", "*", "--expires", end.replace(tzinfo=None).isoformat(), "-o", tmp_path / "t")
    with Counter(f"{cluster.address}?key={tmp_path}/t") as counter:
        counter.increment()
        # The replica closes the connection, perhaps during a call.
        with pytest.raises(ConcoordError):
            until(counter.increment)
    assert datetime.now(timezone.utc) >= end
    assert (
        "expired"
        in run("call", "variable", "-b", cluster.address, "--key", tmp_path / "t", code=8).stderr
    )


def test_time_of_an_expiry_is_never_dropped(is_old, tmp_path):
    done = run("key", "client", "web", "--expires", "2099-06-01T08:00:00", "-o", tmp_path / "t")
    assert done.stderr.split()[-1] == "2099-06-01T08:00:00Z"


def test_mesh_takes_a_command_in_each_position_and_forgets_it():
    mesh = MeshMembership()
    mesh.add_group("db", 1)
    mesh.add_group("web", 1)
    calls = [SimpleNamespace(client=SimpleNamespace(session=each)) for each in range(2)]
    calls += [object(), ("client", 1), "command"]
    for wait in (
        lambda: mesh.wait("web", calls[0]),
        lambda: mesh.wait("web", None, calls[1]),
        lambda: mesh.wait("web", _concoord_command=calls[2]),
        lambda: mesh.wait("web", calls[3]),
        lambda: mesh.wait("web", calls[4]),
    ):
        with pytest.raises(BlockingReturn):
            wait()
    assert mesh.wait("web", 0) is False
    mesh.__concoord_cancelled__(calls[0])
    mesh.__concoord_lost__(1)
    assert mesh.groups["web"].waiting == calls[2:]
